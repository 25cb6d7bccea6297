// Forms for common changes to feature groups, views and features.

import { ask, exported, ownedProjects } from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { action, area, field, form, NAME } from "./forms.js";
import { configureHistory } from "./history.js";
import { later } from "./loading.js";
import { isLog } from "./logging.js";
import { newView } from "./new-view.js";
import { code, longTable } from "./parts.js";
import { editor, removal, review } from "./review.js";
import { withFeatureFields, withFeatures, withFields, written } from "./yaml.js";

const TYPES = "Float32 Float64 Int8 Int16 Int32 Int64 Bool String Decimal128(2) Date Timestamp Binary Json Array<Int64>".split(
  " ",
);


/** @typedef {{kind: Kind, name: string}} Which */

/** @param {Kind} kind @param {Description} described @param {Feature} [feature] */
export function definitionActions(kind, described, feature) {
  const which = { kind, name: described.name };
  const chosen = feature ? [{ name: `${described.name}.${feature.name}`, entity: described.entity ?? "" }] : [];
  const view = kind === "group" && ownedProjects().length > 0 && action("New view", () => newView(chosen));
  const show = action("Show YAML", () => later(() => exported(which).then(code)));
  const remove = !feature && action("Drop", () => later(() => drop(which)), "danger");
  if (!described.may_change) return h("div", "row", show, view);
  // A log's definition follows from its view.
  if (isLog(described))
    return h(
      "div",
      "row",
      action("Grant", () => grant(described, feature)),
      remove,
    );
  return h(
    "div",
    "row",
    action("Edit details", () => describe(which, described, feature)),
    kind === "group" && !feature && action("Add a feature", () => addFeature(which)),
    kind === "group" && !feature && action("Configure history", () => later(() => configureHistory(which))),
    kind === "group" && action("Grant", () => grant(described, feature)),
    view,
    action("Edit YAML", () => editor(which)),
    !feature && action("Deprecate", () => deprecate(which)),
    remove,
  );
}

/** @param {Which} which @param {Description} described @param {Feature} [feature] */
function describe(which, described, feature) {
  const { description, owner, tags } = feature ?? described;
  /** @type {Record<string, string>} */
  const before = { description, owner, tags: tags.join(", ") };
  const fields = [
    area("Description", "description", description, 3),
    field("Owner", "owner", { value: owner }, `Leave empty to inherit it from the ${feature ? "feature group" : "project"}.`),
    field("Tags", "tags", { value: before.tags }, "Comma-separated"),
  ];
  return form(fields, "Review", async (values) => {
    // Untouched fields are not written: a feature may inherit its owner from its group, and must keep inheriting it.
    /** @type {Row} */
    const changed = Object.fromEntries(Object.entries(values).filter(([name, value]) => value !== before[name]));
    const tags = values.tags.split(",").flatMap((tag) => tag.trim() || []);
    if ("tags" in changed) changed.tags = tags.length ? tags : undefined;
    const yaml = await exported(which);
    return review(feature ? withFeatureFields(yaml, feature.name, changed) : withFields(yaml, changed));
  });
}

/** @param {Which} which */
function addFeature(which) {
  const types = TYPES.map((value) => h("option", { value }));
  const fields = [
    field("Name", "name", NAME),
    field("Type", "type", { required: true, list: "types" }),
    h("datalist", { id: "types" }, types),
    field("Description", "description"),
    h("label", "row", h("input", { type: "checkbox", name: "personal" }), "Personal data"),
  ];
  return form(fields, "Review", async ({ name, type, description, personal }) => {
    const feature = { name, type, description: description || undefined, personal: personal ? true : undefined };
    return review(withFeatures(await exported(which), [feature]));
  });
}

/** @param {Which} which */
function deprecate(which) {
  const fields = [
    field("Removal date", "on", { type: "date", required: true }, "Nothing is removed automatically."),
    field("Replacement", "use", { placeholder: "project/name@2" }),
  ];
  return form(fields, "Review", async ({ on, use }) =>
    review(withFields(await exported(which), { deprecated: { on, use: use || undefined } })),
  );
}

/** @param {Description} described @param {Feature} [feature] */
function grant(described, feature) {
  const [project, group] = described.name.split("/");
  const chosen = new Set(feature ? [feature.name] : []);
  const features = longTable(["Feature", "Type"], described.features, ({ name, type }) => {
    const box = h("input", {
      type: "checkbox",
      checked: chosen.has(name),
      change: () => chosen.delete(name) || chosen.add(name),
    });
    return [h("label", "row", box, name), h("code", "", type)];
  });
  const fields = [field("To project", "to", NAME, "A grant to an open project gives everyone access."), features];
  return form(fields, "Review", ({ to }) => review(written({ kind: "grant", project, group, features: [...chosen], to })));
}

/** @param {string} group */
async function storedRows(group) {
  /** @type {Facts | null} */
  const facts = await ask(`groups/${group}/facts`).catch(() => null);
  if (facts?.rows == null) return "an unknown number of rows";
  return `${facts.complete ? "its" : "at least"} ${count(facts.rows, "row")}`;
}

/** @param {Which} which */
async function drop({ kind, name }) {
  const warning =
    kind === "group"
      ? `This deletes the feature group and ${await storedRows(name)}.`
      : "This deletes the view. The rows of its feature groups are kept.";
  const yaml = await exported({ kind, name });
  const undo = "For a day, you can undo it in the Definition tab of the project.";
  return removal({ name, warning: `${warning} ${undo}`, yaml, path: `${kind}s/${name}`, next: `#/project/${name.split("/")[0]}` });
}
