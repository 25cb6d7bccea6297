// Loading indicators, error messages and periodic refresh.

import { Problem } from "./api.js";
import { fill, h } from "./dom.js";
import { button, prose } from "./parts.js";

/** @type {Record<number, string>} */
const TITLES = {
  0: "The node is not responding",
  401: "You are not signed in",
  403: "Permission denied",
  404: "Not found, or not visible to you",
  412: "Conflicting change",
};

/** Redraws the page, after the catalog or the session has changed. @param {string} hash */
export function refresh(hash = location.hash) {
  if (hash === location.hash) dispatchEvent(new Event("hashchange"));
  else location.hash = hash;
}

/** @param {unknown} error @param {() => unknown} [retry] */
export function failure(error, retry) {
  const status = error instanceof Problem ? error.status : -1;
  const mayPass = status === 0 || status >= 429;
  return h(
    "div",
    { class: "notice down", role: "alert" },
    h("strong", "", TITLES[status] ?? "Something went wrong"),
    h("p", "", prose(error instanceof Error ? error.message : String(error))),
    retry && mayPass && button("Try again", retry),
    retry && status === 401 && button("Sign in", () => refresh()),
  );
}

export const skeleton = () => h("div", { class: "skeleton", role: "img", "aria-label": "Loading" });

/** An element that loads its own content. @param {() => Promise<Child>} load */
export function later(load) {
  const place = h("div", "stack");
  async function run() {
    fill(place, skeleton());
    fill(place, await load().catch((error) => failure(error, run)));
  }
  run();
  return place;
}

/** Calls `update` periodically while the returned element, which shows errors, is on the page.
 * It pauses while the window or the element's tab is hidden.
 * @param {number} everyMs @param {() => Promise<void>} update */
export function live(everyMs, update) {
  const place = h("div", "stack", skeleton());
  let told = "";
  async function run() {
    try {
      await update();
      told = "";
      fill(place);
    } catch (error) {
      if (told !== String(error))
        fill(
          place,
          failure(error, () => refresh()),
        );
      told = String(error);
    }
    place.classList.toggle("outdated", told !== "");
    setTimeout(again, everyMs);
  }
  function again() {
    if (!place.isConnected) return;
    if (document.hidden || place.closest("[role=tabpanel][hidden]")) setTimeout(again, 500);
    else run();
  }
  run();
  return place;
}

/** Like `fill`, but leaves unchanged content alone and preserves the keyboard focus.
 * @param {Element} place @param {Child[]} children */
export function renew(place, ...children) {
  const next = /** @type {Element} */ (place.cloneNode());
  fill(next, children);
  if (next.isEqualNode(place)) return;
  const stops = () => /** @type {HTMLElement[]} */ ([...place.querySelectorAll("a, button, [tabindex]")]);
  const at = stops().findIndex((stop) => stop === document.activeElement);
  fill(place, [...next.childNodes]);
  stops()[at]?.focus({ preventScroll: true });
}

/** Marks a section, and keeps it in view while the page around it loads, until the user acts or leaves.
 * @param {HTMLElement} page @param {string} title In lower case. */
export function reveal(page, title) {
  const target = [...page.querySelectorAll("section")].find((one) => one.ariaLabel?.toLowerCase() === title);
  if (!target) return;
  target.classList.add("revealed");
  target.tabIndex = -1;
  const observer = new ResizeObserver(() => {
    target.scrollIntoView();
    target.focus({ preventScroll: true });
  });
  observer.observe(page);
  for (const event of ["wheel", "pointerdown", "keydown", "hashchange"])
    addEventListener(event, () => observer.disconnect(), { once: true });
}
