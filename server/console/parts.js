// Components that all pages share.

import { ROOT } from "./api.js";
import { byId, fill, h } from "./dom.js";
import { whole } from "./format.js";

/** The number of rows drawn at a time, because a view can have 4,096 features. */
const ROWS_AT_ONCE = 25;
/** On a phone, a table with more columns shows each row as a block of labelled values. */
const NARROW_COLUMNS_MAX = 3;

/** @type {(eyebrow: Child, title: string, lead?: Child) => HTMLElement} */
export const heading = (eyebrow, title, lead) =>
  h("div", "heading", h("p", "eyebrow", eyebrow), h("h1", "", title), lead && h("p", "lead", lead));

/** @type {(title: string, ...children: Child[]) => HTMLElement} */
export const section = (title, ...children) => h("section", { "aria-label": title }, h("h2", "", title), children);

/** @type {(label: string, click: () => unknown, look?: string) => HTMLButtonElement} */
export const button = (label, click, look) => h("button", { type: "button", class: look, click }, label);

/** @type {(text: string, tone?: string) => HTMLElement} */
export const badge = (text, tone = "") => h("span", `badge ${tone}`, text);

/** @type {(...text: Child[]) => HTMLElement} */
export const note = (...text) => h("p", "muted", text);

/** @type {(title: string, text: string) => HTMLElement} */
export const empty = (title, text) => h("div", "empty", h("strong", "", title), note(prose(text)));

/** @type {(kind: string, name: string, label?: Child) => HTMLElement} */
export const link = (kind, name, label = name) => h("a", { href: `${ROOT}#/${kind}/${name}` }, label);

/** Names the members of the federation that a response lacks. @param {Gathered} response */
export const missingClusters = ({ unreachable_clusters = [] }) =>
  unreachable_clusters.map(({ cluster, reason }) => h("p", "notice troubled", `Cluster ${cluster} is not included: ${reason}`));

/** @param {string} text With commands between backticks. */
export const prose = (text = "") => text.split("`").map((part, at) => (at % 2 ? h("code", "", part) : part));

/** @param {Record<string, Child>} terms Those without a value are left out. @param {string} look */
export const pairs = (terms, look) =>
  h(
    "dl",
    look,
    Object.entries(terms).map(([term, value]) => value && h("div", "", h("dt", "", term), h("dd", "", value))),
  );

/** @param {string[]} head @param {Child[][]} rows */
export function table(head, rows) {
  const titles = h(
    "tr",
    "",
    head.map((title) => h("th", { scope: "col" }, title)),
  );
  const cells = (/** @type {Child[]} */ row) => row.map((cell, at) => h("td", { "data-label": head[at] }, cell));
  const lines = rows.map((row) => h("tr", "", cells(row)));
  const look = head.length > NARROW_COLUMNS_MAX ? "wide" : "";
  return h("div", { class: "card scroll", tabindex: 0 }, h("table", look, h("thead", "", titles), h("tbody", "", lines)));
}

/** A table that can be filtered by name once it is long.
 * @template {{name: string}} T
 * @param {string[]} head @param {T[]} items @param {(item: T) => Child[]} row */
export function longTable(head, items, row) {
  let shown = ROWS_AT_ONCE;
  const place = h("div");
  const filter = h("input", { type: "search", "aria-label": "Filter by name", placeholder: "Filter by name", input: draw });
  const more = button("", () => {
    shown *= 4;
    draw();
  });
  function draw() {
    const fitting = items.filter(({ name }) => name.includes(filter.value.trim().toLowerCase()));
    fill(place, fitting.length ? table(head, fitting.slice(0, shown).map(row)) : note("No matching names."));
    fill(more, `Show more (${whole(fitting.length)} total)`);
    more.hidden = fitting.length <= shown;
  }
  draw();
  return h("div", "stack", items.length > ROWS_AT_ONCE && filter, place, more);
}

/** @param {string} text */
export function code(text) {
  const tokens = text.split(/("(?:[^"\\\n]|\\.)*")/).map((part, at) => (at % 2 && at < 4000 ? h("span", "string", part) : part));
  const block = h("pre", { tabindex: 0 }, tokens);
  async function copy() {
    try {
      await navigator.clipboard.writeText(text);
      toast("Copied");
      fill(copier, "Copied");
    } catch {
      // Pages without TLS have no clipboard.
      getSelection()?.selectAllChildren(block);
    }
  }
  const copier = button("Copy", copy);
  return h("div", "code", block, copier);
}

/** A group of toggle buttons, exactly one of which is selected.
 * @param {string} label @param {Record<string, string>} options @param {string} first @param {(value: string) => void} choose */
export function choice(label, options, first, choose) {
  const values = Object.keys(options);
  const mark = (/** @type {string} */ value) =>
    buttons.forEach((one, at) => one.setAttribute("aria-pressed", String(values[at] === value)));
  const buttons = values.map((value) =>
    button(options[value], () => {
      mark(value);
      choose(value);
    }),
  );
  mark(first);
  return h("div", { class: "choice", role: "group", "aria-label": label }, buttons);
}

/** @param {string} text */
export function toast(text) {
  const message = h("p", "", text);
  fill(byId("toast"), message);
  setTimeout(() => message.remove(), 4000);
}
