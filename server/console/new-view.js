// Builds a new view from features that the user searches for.

import { ask, ownedProjects, query } from "./api.js";
import { fill, h } from "./dom.js";
import { field, form, labelled, NAME, select } from "./forms.js";
import { later } from "./loading.js";
import { note } from "./parts.js";
import { review } from "./review.js";
import { withFeatures, written } from "./yaml.js";

/** @typedef {{name: string, entity: string}} Pick */

/** @param {Pick[]} first */
export function newView(first) {
  const chosen = new Map(first.map((pick) => [pick.name, pick]));
  const names = h(
    "div",
    "fields",
    select("Project", "project", ownedProjects()),
    field("Name", "name", NAME),
    field("Version", "version", { type: "number", min: 1, value: 1, required: true }),
  );
  return form([names, picker(chosen)], "Review", async ({ project, name, version }) => {
    if (!chosen.size) throw new Error("Choose at least one feature.");
    const entities = [...new Set([...chosen.values()].map((pick) => pick.entity))];
    const head = written({ kind: "feature_view", project, name, version: Number(version), entities });
    return review(withFeatures(`${head}features:\n`, columns([...chosen.keys()])), `#/view/${project}/${name}@${version}`);
  });
}

/** @param {Map<string, Pick>} chosen */
function picker(chosen) {
  const list = h("div", "card padded");
  const search = h("input", { type: "search", input: () => fill(list, later(offers)) });
  /** @param {Pick} pick */
  function offer(pick) {
    const change = () => chosen.delete(pick.name) || chosen.set(pick.name, pick);
    return h("label", "row", h("input", { type: "checkbox", checked: chosen.has(pick.name), change }), h("code", "", pick.name));
  }
  async function offers() {
    /** @type {Finds} */
    const { found } = await ask(`search?${query({ q: search.value, kind: "feature", limit: "8" })}`);
    return [
      [...chosen.values(), ...found.filter(({ name }) => !chosen.has(name))].map(offer),
      !found.length && note("No results."),
    ];
  }
  fill(list, later(offers));
  return [labelled("Search features", search), list];
}

/** Features with the same name are distinguished by their feature groups. @param {string[]} names */
function columns(names) {
  const all = names.map((name) => name.split("."));
  return all.map(([group, feature]) => {
    const isShared = all.filter(([, other]) => other === feature).length > 1;
    return { group, feature, as: isShared ? `${group.replace(/\W/g, "_")}_${feature}` : undefined };
  });
}
