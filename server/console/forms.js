// Fields, forms and dialogs.

import { fill, h } from "./dom.js";
import { failure } from "./loading.js";
import { button } from "./parts.js";

export const NAME = { required: true, pattern: "[a-z][a-z0-9_]{0,63}", title: "a-z, 0-9 and _, starting with a letter" };

/** @type {(label: Child, control: HTMLElement, hint?: Child) => HTMLElement} */
export const labelled = (label, control, hint) =>
  h("div", "field", h("label", "", h("span", "", label), control), hint && h("small", "muted", hint));

/** @type {(label: string, name: string, attributes?: import("./dom.js").Attributes, hint?: Child) => HTMLElement} */
export const field = (label, name, attributes, hint) =>
  labelled(label, h("input", { name, autocomplete: "off", autocapitalize: "off", ...attributes }), hint);

/** @param {string} label @param {string} name @param {string[]} values @param {Child} [hint] */
export function select(label, name, values, hint) {
  const options = values.map((value) => h("option", "", value));
  return labelled(label, h("select", { name }, options), hint);
}

/** @type {(label: string, name: string, text: string, rows: number) => HTMLElement} */
export const area = (label, name, text, rows) => labelled(label, h("textarea", { name, rows, spellcheck: "false" }, text));

/** Shows the result of `submit` below the form until a field changes, so that an outdated plan cannot be applied.
 * @param {Child} fields @param {string} verb @param {(values: Record<string, string>) => Promise<Child | void>} submit */
export function form(fields, verb, submit) {
  let edits = 0;
  const outcome = h("div", { class: "stack", "aria-live": "polite" });
  const go = h("button", "primary", verb);
  const element = h("form", { class: "stack", submit: run, input: forget }, fields, go);
  function forget() {
    edits++;
    fill(outcome);
  }
  /** @param {Event} event */
  async function run(event) {
    event.preventDefault();
    if (go.ariaDisabled) return;
    go.ariaDisabled = "true";
    const seen = edits;
    const values = Object.fromEntries([...new FormData(element)].map(([name, value]) => [name, String(value)]));
    const result = await submit(values).catch(failure);
    go.ariaDisabled = null;
    if (seen === edits) fill(outcome, result ?? null);
    if (element.closest("dialog")) outcome.scrollIntoView({ block: "nearest" });
  }
  return h("div", "stack", element, outcome);
}

/** A button that opens a dialog. @param {string} title @param {() => Child} content @param {string} [look] */
export function action(title, content, look) {
  function open() {
    const dialog = h("dialog", { "aria-label": title, close: (event) => /** @type {Element} */ (event.target).remove() });
    fill(
      dialog,
      h("h2", "", title),
      h("div", "stack", content()),
      button("Close", () => dialog.close(), "quiet"),
    );
    document.body.append(dialog);
    dialog.showModal();
  }
  return button(title, open, look);
}
