// The landing page: an overview, which search results replace. The node runs the search, so the page loads only what it shows.

import { ask, query, ROOT } from "./api.js";
import { fill, h } from "./dom.js";
import { count, whole } from "./format.js";
import { forgetResults, freshness } from "./freshness.js";
import { failure, skeleton } from "./loading.js";
import { overview } from "./overview.js";
import { ownerOf } from "./owners.js";
import { badge, button, choice, empty, heading, link, pairs } from "./parts.js";

const KINDS = { "": "All", feature: "Features", group: "Feature groups", view: "Views", source: "Sources", project: "Projects" };
const FILTER = /\b(project|owner|tag|entity|type):(?:"([^"]*)"|(\S+))/g;
const FIRST = 30;
/** The node's limit on results. */
const FOUND_MAX = 1000;
const TYPING_PAUSE_MS = 120;
const NO_RESULTS = "Try fewer keywords. Results from restricted projects depend on your permissions.";

/** @type {(filter: string, value: string, label?: Child) => HTMLElement} */
export const filterLink = (filter, value, label = value) =>
  h("a", { href: `${ROOT}#/?${query({ q: `${filter}:"${value}"` })}` }, label);

/** @param {URLSearchParams} parameters */
export function findPage(parameters) {
  let kind = parameters.get("kind") ?? "";
  let [searches, timer] = [0, 0];
  const input = h("input", {
    id: "search",
    type: "search",
    "aria-label": "Search the catalog",
    placeholder: "Keywords, or owner: tag: type: project:",
    autocomplete: "off",
    value: parameters.get("q") ?? "",
    input: changed,
  });
  const total = h("p", { class: "muted", role: "status" });
  const list = h("div", "stack", skeleton());

  function changed() {
    history.replaceState(null, "", `#/?${query({ q: input.value, kind })}`);
    clearTimeout(timer);
    timer = setTimeout(search, TYPING_PAUSE_MS, FIRST);
  }
  /** @param {number} limit */
  async function search(limit) {
    const mine = ++searches;
    try {
      if (!input.value.trim() && !kind) {
        const content = await overview();
        if (mine !== searches) return;
        fill(total);
        fill(list, content);
        return;
      }
      /** @type {Finds} */
      const finds = await ask(`search?${query({ ...terms(input.value), kind, limit: String(limit) })}`);
      if (mine !== searches) return;
      const isCut = finds.total > finds.found.length;
      const focused = links().find((one) => one === document.activeElement);
      fill(total, isCut && `Top ${whole(finds.found.length)} of `, count(finds.total, "result"));
      fill(
        list,
        finds.total ? results(finds.found) : empty("No results", NO_RESULTS),
        isCut && limit < FOUND_MAX && button("Show more", () => more(limit)),
      );
      // The arrow keys may have reached a result of an earlier search.
      const same = focused && links().find((one) => one.href === focused.href);
      same?.focus();
    } catch (error) {
      if (mine === searches)
        fill(
          list,
          failure(error, () => search(limit)),
        );
    }
  }
  /** @param {number} shown */
  async function more(shown) {
    await search(Math.min(shown * 3, FOUND_MAX));
    list.querySelectorAll("a")[shown]?.focus();
  }

  search(FIRST);
  const kinds = choice("Kind", KINDS, kind, (chosen) => {
    kind = chosen;
    changed();
  });
  const page = h("div", "stack", h("div", { role: "search" }, input), h("div", "row apart", kinds, total), list);
  const links = () => [...list.querySelectorAll("a")].filter((one) => !one.closest(".health"));
  page.addEventListener("keydown", (event) => walk(event, [input, ...links()]));
  return [heading("Overview", "Find projects, views and features"), page];
}

/** @param {Found[]} found */
export function results(found) {
  forgetResults();
  return h("ul", "card results", found.map(result));
}

/** @param {Found} found */
function result(found) {
  const [group, feature] = found.name.split(".");
  const hasRows = found.kind === "feature" || found.kind === "group";
  const title = h(
    "div",
    "row",
    link(found.kind, found.name, feature ?? group),
    feature ? h("small", "muted", group) : badge(found.kind, "accent"),
    found.cluster && badge(`in ${found.cluster}`),
    found.deprecated && badge("deprecated", "troubled"),
  );
  const facts = {
    // A source inherits from its feature group, which the result does not name.
    Owner: found.kind !== "source" && (found.name.includes("/") ? ownerOf(found.owner, found.name) : found.owner || "not set"),
    Type: found.type && h("code", "", found.type),
    Entity: found.kind === "group" && found.entity,
    "Newest event": hasRows && freshness(group),
    "Used by": hasRows && count(found.readers, "view"),
  };
  return h("li", "", h("div", "", title, h("p", "muted clamp", found.description)), pairs(facts, ""));
}

/** @param {string} text */
function terms(text) {
  const filters = [...text.matchAll(FILTER)].map(([, name, quoted, bare]) => [name, quoted ?? bare]);
  return { ...Object.fromEntries(filters), q: text.replace(FILTER, "").trim() };
}

/** @param {KeyboardEvent} event @param {HTMLElement[]} stops */
function walk(event, stops) {
  const at = stops.findIndex((stop) => stop === event.target);
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (at < 0 || !step) return;
  event.preventDefault();
  stops[at + step]?.focus();
}
