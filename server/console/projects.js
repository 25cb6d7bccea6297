// Projects with their keys and grants, entities, and the page for changing definitions.

import { ask, exported, mayDefine, ownedProjects, post, query, session } from "./api.js";
import { memoryOfProject } from "./causes.js";
import { fill, h } from "./dom.js";
import { filterLink, results } from "./find.js";
import { action, area, field, form, NAME, select } from "./forms.js";
import { healthPanel } from "./health.js";
import { later, refresh } from "./loading.js";
import { newView } from "./new-view.js";
import { findProject } from "./owners.js";
import { badge, button, code, empty, heading, link, longTable, note, pairs, section, table, toast } from "./parts.js";
import { editor, removal, review, sendChange, sendOnceAccepted } from "./review.js";
import { tabs } from "./tabs.js";

export function changePage() {
  const projects = Object.entries(session.roles).map(([name, role]) => ({ name, role }));
  const list = projects.length
    ? longTable(["Project", "Your role"], projects, ({ name, role }) => [link("project", name), badge(role, "accent")])
    : empty("No projects", "You do not have a role in any project.");
  const writer = mayDefine()
    ? form(area("YAML", "yaml", template(), 18), "Review", ({ yaml }) => review(yaml))
    : empty("Owner role required", "To change definitions, ask a project owner or sign in with an owner API key.");
  return [
    heading(
      "Definitions",
      "Projects",
      "Review the YAML and the diff of each change before you apply it.",
    ),
    h(
      "div",
      "halves",
      section(
        "Your projects",
        list,
        note("Open a project to manage its API keys and grants. Open a feature group, view or feature to edit it."),
        ownedProjects().length > 0 && action("New view", () => newView([])),
      ),
      section("Edit definitions", writer),
    ),
  ];
}

/** @param {string} name */
export async function projectPage(name) {
  const which = { kind: "project", name };
  const isOwner = session.roles[name] === "owner";
  /** @type {Finds | undefined} */
  const finds = session.cluster && (await ask(`search?${query({ project: name, limit: "1" })}`));
  const cluster = finds?.found[0]?.cluster;
  const project = await findProject(name).catch(() => undefined);
  const overview = () => [healthPanel({ project: name }), section("Feature groups and views", contents("project", name))];
  const definition = () => [
    section(
      "Definition",
      later(() => exported(which).then(code)),
      isOwner && action("Edit YAML", () => editor(which)),
    ),
    isOwner && section("Recent drops", drops(name)),
  ];
  const access = () => [section("API keys", keys(name)), section("Grants", grants(name))];
  return [
    h(
      "div",
      "stack",
      heading(cluster ? `Project in cluster ${cluster}` : "Project", name, project?.description),
      project && pairs({ Owner: project.owner ? filterLink("owner", project.owner) : "not set" }, "summary"),
    ),
    tabs(
      { title: "Overview", draw: overview },
      { title: "Memory", draw: () => memoryOfProject(name), sections: ["Memory"] },
      { title: "Definition", draw: definition, sections: ["Definition"] },
      isOwner && { title: "Access", draw: access, sections: ["API keys", "Grants"] },
    ),
  ];
}

/** @param {string} name */
export async function entityPage(name) {
  return [
    heading("Entity", name),
    section("Definition", code(await exported({ kind: "entity", name }))),
    section("Feature groups and views", contents("entity", name)),
  ];
}

/** @param {string} filter @param {string} name */
function contents(filter, name) {
  return later(async () => {
    const finds = await Promise.all(
      ["view", "group"].map((kind) => ask(`search?${query({ [filter]: name, kind, limit: "10" })}`)),
    );
    const found = finds.flatMap(({ found }) => found);
    return found.length
      ? [results(found), filterLink(filter, name, `Search all of ${name}`)]
      : empty("Nothing to show", "No feature groups or views are visible to you.");
  });
}

/** @param {string} project */
function drops(project) {
  /** @param {KeptDrop} drop */
  function undo({ id, kind, name }) {
    const effect =
      kind === "group"
        ? "with its rows. Apply its grants and sources again. A feature group that has taken its name is dropped."
        : "with its named training sets. Bring back its feature groups first.";
    return form(note(`This brings back ${name} ${effect}`), "Bring back", () =>
      sendOnceAccepted(`${kind}s/${name}/undo-drop?id=${id}`, { method: "POST" }, () => {
        toast("Brought back");
        refresh(`#/${kind}/${name}`);
      }),
    );
  }
  return later(async () => {
    /** @type {{drops: KeptDrop[]}} */
    const { drops } = await ask(`projects/${project}/drops`);
    // An undo applies to the last drop of a name.
    const last = [...Map.groupBy(drops, ({ definition }) => definition).values()].map(([drop]) => drop);
    const rows = last.map((drop) => [drop.definition, drop.dropped, action("Undo drop", () => undo(drop))]);
    return rows.length ? table(["Definition", "Dropped", "Action"], rows) : note("Nothing was dropped in the last day.");
  });
}

/** @param {string} project */
function keys(project) {
  const path = `projects/${project}/keys`;
  const place = h("div", "", later(list));
  async function list() {
    /** @type {{keys: ApiKey[]}} */
    const { keys } = await ask(path);
    const rows = keys.map((key) => [
      key.name,
      h("code", "", key.prefix),
      key.role,
      key.expires?.slice(0, 10) ?? "never",
      action("Revoke key", () => end(key), "danger"),
    ]);
    return rows.length ? table(["Name", "Prefix", "Role", "Expires", "Action"], rows) : note("This project has no API keys.");
  }
  /** @param {ApiKey} key */
  function end(key) {
    return form(note(`Requests that use ${key.name} (${key.prefix}) will be rejected.`), "Revoke permanently", async () => {
      await sendChange(`${path}/${encodeURIComponent(key.prefix)}`, { method: "DELETE" });
      refresh();
    });
  }
  function make() {
    const fields = [
      note("API keys are secrets and never appear in YAML definitions."),
      field("Name", "name", NAME),
      select("Role", "role", ["reader", "writer", "owner"]),
      field("Expires in (days)", "days", { type: "number", min: 1, value: 90 }, "Leave empty for no expiry"),
    ];
    const content = form(fields, "Create key", async ({ name, role, days }) => {
      const { secret } = await post(path, { name, role, days: days ? Number(days) : null });
      fill(place, later(list));
      fill(content, note("Copy the API key now. It will not be shown again."), code(secret));
      content.querySelector("button")?.focus();
    });
    return content;
  }
  return [place, action("New API key", make)];
}

/** Grants come from the export of the whole project. That can be large, so it is loaded on demand.
 * @param {string} project */
function grants(project) {
  const place = h("div");
  /** @param {string} yaml @param {string} name */
  const said = (yaml, name) => new RegExp(`^${name}: (.*)`, "m").exec(yaml)?.[1].replace(/["[\]]/g, "") ?? "";
  /** @param {string[]} documents All grants of one group to one project: they are taken back together. */
  function row(documents) {
    const yaml = documents.join("---\n");
    const [group, to] = [said(yaml, "group"), said(yaml, "to")];
    const features = documents.map((one) => said(one, "features")).join(", ");
    const path = `groups/${project}/${group}`;
    async function drop() {
      /** @type {Description} */
      const { granted_views = [] } = await ask(path);
      const views = granted_views.filter((view) => view.startsWith(`${to}/`)).join(", ");
      const effect = views && ` Reads of these views will fail until you grant them again: ${views}.`;
      const warning = `${to} will no longer be able to read these features.${effect}`;
      return removal({ name: to, yaml, path: `${path}/grants/${to}`, warning });
    }
    return [link("group", `${project}/${group}`), to, features, action("Drop grant", () => later(drop), "danger")];
  }
  async function list() {
    const all = (await exported({ project })).split(/^---\n/m).filter((yaml) => yaml.startsWith("kind: grant"));
    const rows = [...Map.groupBy(all, (yaml) => `${said(yaml, "group")} ${said(yaml, "to")}`).values()].map(row);
    return rows.length
      ? table(["Feature group", "To", "Features", "Action"], rows)
      : note("No grants. Create one from a feature group's page.");
  }
  return [button("Show grants", () => fill(place, later(list))), place];
}

function template() {
  const [project] = ownedProjects();
  return `${project ? "" : "kind: project\nname: shop\n---\n"}kind: entity
name: customer
keys: [{name: customer_id, type: Int64}]
---
kind: feature_group
project: ${project ?? "shop"}
name: baskets
version: 1
entity: customer
event_time: none
features:
  - {name: basket_size, type: Int32}
`;
}
