// The parameters in a page's address, which make its selections linkable.

import { ROOT } from "./api.js";

const current = () => new URLSearchParams(location.hash.split("?")[1]);

/** @param {string} name */
export const parameter = (name) => current().get(name) ?? "";

/** @param {Record<string, string | null>} changes Null removes a parameter. */
export function addressWith(changes) {
  const all = current();
  for (const [name, value] of Object.entries(changes)) {
    if (value === null) all.delete(name);
    else all.set(name, value);
  }
  return `${ROOT}${location.hash.split("?")[0]}${all.size ? `?${all}` : ""}`;
}

/** Neither redraws the page nor adds to the browser's history. @param {Record<string, string | null>} changes */
export const setParameters = (changes) => history.replaceState(null, "", addressWith(changes));
