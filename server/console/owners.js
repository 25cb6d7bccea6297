// Owners. A definition without one inherits its project's, as in the data health report.

import { ask, query } from "./api.js";
import { fill, h } from "./dom.js";

/** The node's limit on results. */
const PROJECTS_MAX = "1000";

/** The searches of the current page, whose rows share them. @type {Map<string, Promise<Finds>>} */
const searches = new Map();
addEventListener("hashchange", () => searches.clear());

/** @param {string} own Empty if it is not set. @param {string} name Starts with the project.
 * @param {(owner: string) => Child} show */
export function ownerOf(own, name, show = (owner) => owner) {
  if (own) return show(own);
  const place = h("span", "", "…");
  findProject(name.split("/")[0]).then(
    (project) => {
      // A grant shows a feature group, but not its project.
      if (!project) fill(place, "not visible");
      else fill(place, project.owner ? [show(project.owner), " ", h("small", "muted", "from project")] : "not set");
    },
    () => fill(place, "unknown"),
  );
  return place;
}

/** @param {string} name @returns {Promise<Found | undefined>} Undefined if the caller may not see it. */
export async function findProject(name) {
  const { found, total } = await search("");
  const listed = found.find((project) => project.name === name);
  return listed ?? (total > found.length ? (await search(name)).found[0] : undefined);
}

/** @param {string} project Empty for all. @returns {Promise<Finds>} */
function search(project) {
  const finds = searches.get(project) ?? ask(`search?${query({ kind: "project", project, limit: PROJECTS_MAX })}`);
  searches.set(project, finds);
  finds.catch(() => searches.delete(project));
  return finds;
}
