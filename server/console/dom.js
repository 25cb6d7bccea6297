// Creates DOM elements. Strings become text nodes and never markup, so user input is safe to show anywhere.

/** @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => unknown)>} Attributes Functions are listeners. */

/** @type {<K extends keyof HTMLElementTagNameMap>(tag: K, classOrAttributes?: string | Attributes, ...children: Child[]) => HTMLElementTagNameMap[K]} */
export const h = (tag, attributes = {}, ...children) => dress(document.createElement(tag), attributes, children);

/** @type {(tag: string, classOrAttributes: string | Attributes, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes, ...children) =>
  dress(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {Element} parent @param {Child[]} children */
export function fill(parent, ...children) {
  parent.replaceChildren(...nodes(children));
}

/** @param {string} id One of index.html. */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {<E extends Element>(element: E, attributes: string | Attributes, children: Child[]) => E} */
const dress = (element, attributes, children) => {
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes || undefined } : attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  fill(element, children);
  return element;
};

/** @param {Child} child @returns {(Node | string)[]} */
function nodes(child) {
  if (Array.isArray(child)) return child.flatMap(nodes);
  if (child instanceof Node) return [child];
  return child || child === 0 ? [String(child)] : [];
}
