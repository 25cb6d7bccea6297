// The landing page's data health, projects and views. The node counts and pages them.

import { ask, mayDefine, query, ROOT, session } from "./api.js";
import { h } from "./dom.js";
import { count, whole } from "./format.js";
import { healthPanel } from "./health.js";
import { assess } from "./history.js";
import { later } from "./loading.js";
import { badge, button, code, link, missingClusters, note, pairs } from "./parts.js";

const MODELS_MAX = 2;

export async function overview() {
  /** @type {Overview} */
  const first = await ask("overview");
  if (!first.totals.projects) return welcome();
  const { projects, views, groups, features, training_sets } = first.totals;
  const figures = {
    Projects: projects,
    Views: views,
    "Feature groups": groups,
    Features: features,
    "Training sets": training_sets,
  };
  return [
    healthPanel(),
    pairs(Object.fromEntries(Object.entries(figures).map(([name, value]) => [name, whole(value)])), "card figures"),
    !first.complete && note("Training sets and history status are unavailable at the moment."),
    missingClusters(first),
    page(first),
  ];
}

/** @param {Overview} overview @returns {Child} */
function page({ projects, next }) {
  const more = button("Show more projects", () => {
    const rest = later(async () => {
      const content = page(await ask(`overview?${query({ after: next ?? "" })}`));
      requestAnimationFrame(() => rest.querySelector("a")?.focus());
      return content;
    });
    more.replaceWith(rest);
  });
  return [projects.map(project), next && more];
}

/** @param {ProjectOverview} one */
function project(one) {
  /** @param {string} kind @param {number} total @param {number} shown */
  const all = (kind, total, shown) =>
    total > shown && h("a", { href: `${ROOT}#/?${query({ q: `project:${one.name}`, kind })}` }, `All ${whole(total)}`);
  const groups = one.groups.map(({ name, features, history }) =>
    h(
      "div",
      "row apart",
      h("span", "clamp", link("group", name, own(name))),
      h("small", "muted", history && [historyBadge(history), " "], count(features, "feature")),
    ),
  );
  return h(
    "article",
    { class: "card project", "aria-label": `Project ${one.name}` },
    h(
      "header",
      "",
      h("h2", "", link("project", one.name)),
      h("p", "muted clamp", one.description),
      one.cluster && h("small", "muted", `Cluster: ${one.cluster}`),
      one.owner && h("small", "muted", `Owner: ${one.owner}`),
    ),
    h(
      "div",
      "stack",
      h("div", "row apart", h("h3", "", "Views"), all("view", one.view_count, one.views.length)),
      one.views.length
        ? h("div", "views", one.views.map(view))
        : note("No views. A view selects the features that a model reads."),
    ),
    h(
      "div",
      "stack groups",
      h("div", "row apart", h("h3", "", "Feature groups"), all("group", one.group_count, groups.length)),
      groups.length ? groups : note("No feature groups."),
    ),
  );
}

/** @param {ViewOverview} one */
function view({ name, description, deprecated, features, models, training_sets }) {
  return h(
    "div",
    "view",
    h("div", "row", link("view", name, own(name)), deprecated && badge("deprecated", "troubled")),
    description && h("p", "muted clamp", description),
    h("small", "muted", count(features, "feature"), " · ", count(training_sets, "training set")),
    models.length > 0 &&
      h(
        "div",
        "row",
        h("small", "muted", models.length > 1 ? "Models" : "Model"),
        models.slice(0, MODELS_MAX).map((model) => badge(model, "accent")),
        models.length > MODELS_MAX && h("small", "muted", `+${models.length - MODELS_MAX}`),
      ),
  );
}

/** @param {GroupHistory} history */
function historyBadge(history) {
  const { label, tone, advice } = assess(history);
  return advice ? badge(label, tone) : badge("history", "accent");
}

/** @param {string} name */
const own = (name) => name.split("/")[1];

function welcome() {
  const steps = [
    ["Define", "Describe an entity, a feature group and a view in YAML.", "stoa apply features.yaml"],
    ["Load", "Write rows from a file, from Python or from Kafka.", "stoa load shop/products@1 products.csv"],
    ["Train", "Join labels with the features' history.", "stoa training-set shop/rank@1 labels.csv --time at --output train.parquet"],
  ];
  return [
    h(
      "div",
      "empty",
      h("strong", "", "Nothing here yet"),
      note("Projects and their views appear here. ", !session.signed_in && "Sign in to see restricted projects."),
      mayDefine() && h("a", { class: "button primary", href: `${ROOT}#/change` }, "Define a project"),
    ),
    h(
      "div",
      "zones",
      steps.map(([title, text, command], at) =>
        h("div", "stack zone", h("h2", "", `${at + 1}. ${title}`), note(text), code(command)),
      ),
    ),
  ];
}
