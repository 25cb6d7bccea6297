// The links between a view and its log.

import { ask, query, send } from "./api.js";
import { h } from "./dom.js";
import { link } from "./parts.js";

/** @param {Description} described */
export const isLog = ({ entity }) => entity === "stoa_log_row";

/** A view's `logging` setting with a link to its log, or nothing if it has none. @param {string} view */
export async function logOfView(view) {
  // The rest of the page does not need the metadata leader, so it waits only briefly.
  const exported = send(`definitions?${query({ kind: "view", name: view })}`, { headers: { "Stoa-Deadline-Ms": "3000" } });
  const yaml = await exported.then((response) => response.text()).catch(() => "");
  // The value is on the same line, or on the indented lines below it.
  const setting = /^logging:(.*(?:\n[ -].*)*)/m.exec(yaml)?.[1].trim();
  if (!setting) return null;
  return [link("group", view.replace("@", "_log@")), setting !== "true" && [" ", h("code", "", setting.replaceAll('"', ""))]];
}

/** The view whose answers a feature group holds, or nothing if it is not a log. @param {Description} described */
export async function loggedView(described) {
  if (!isLog(described)) return null;
  const view = described.name.replace("_log@", "@");
  // A log outlasts its view.
  return ask(`views/${view}`).then(
    () => link("view", view),
    (error) => (error.status === 404 ? `${view} (dropped)` : view),
  );
}
