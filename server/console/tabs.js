// Tabs within a page. The address names the selected one, and a tab loads its content when it is first selected.

import { addressWith, parameter, setParameters } from "./address.js";
import { fill, h } from "./dom.js";

/** @typedef {{title: string, draw: () => Child, sections?: string[]}} Tab `sections` are the titles that `?show=` finds in it. */

/** A page has at most one set of tabs. The first is the default. @param {(Tab | false | undefined)[]} offered */
export function tabs(...offered) {
  const all = offered.filter((tab) => !!tab);
  const names = all.map(({ title }) => title.toLowerCase().replaceAll(" ", "-"));
  const parametersOf = (/** @type {number} */ at) => ({ tab: at ? names[at] : null, show: null });
  const panels = names.map((name) => h("div", { role: "tabpanel", id: `panel-${name}`, "aria-labelledby": `tab-${name}`, tabindex: 0 }));
  const links = names.map((name, at) => h("a", { role: "tab", id: `tab-${name}`, "aria-controls": `panel-${name}` }, all[at].title));
  const list = h("div", { role: "tablist", "aria-label": "Parts of this page" }, links);
  const drawn = new Set();

  /** @param {number} selected */
  function show(selected) {
    links.forEach((link, at) => {
      Object.assign(link, { ariaSelected: String(at === selected), tabIndex: at === selected ? 0 : -1 });
      link.href = addressWith(parametersOf(at));
      panels[at].hidden = at !== selected;
    });
    if (!drawn.has(selected)) fill(panels[selected], all[selected].draw());
    drawn.add(selected);
  }
  /** @param {Event} event @param {number} at */
  function select(event, at) {
    event.preventDefault();
    setParameters(parametersOf(at));
    show(at);
    links[at].focus();
  }
  links.forEach((link, at) => {
    link.addEventListener("click", (event) => hasModifier(event) || select(event, at));
    link.addEventListener("keydown", (event) => {
      const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: -1, " ": at }[event.key];
      if (next !== undefined && !hasModifier(event)) select(event, (next + all.length) % all.length);
    });
  });
  const withSection = all.findIndex(({ sections }) => sections?.some((title) => title.toLowerCase() === parameter("show")));
  show(withSection >= 0 ? withSection : Math.max(0, names.indexOf(parameter("tab"))));
  return h("div", "tabs", list, panels);
}

/** Such events belong to the browser, which opens a new window or goes back. @param {MouseEvent | KeyboardEvent} event */
const hasModifier = (event) => event.altKey || event.ctrlKey || event.metaKey || event.shiftKey;
