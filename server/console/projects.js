// Projects with their keys and grants, entities, and the page where changes begin.

import { ask, exported, mayDefine, ownedProjects, post, query, send, session } from "./api.js";
import { fill, h } from "./dom.js";
import { filterLink, results } from "./find.js";
import { action, area, field, form, NAME, select } from "./forms.js";
import { later, refresh } from "./loading.js";
import { newView } from "./new-view.js";
import { badge, button, code, empty, heading, link, longTable, note, section, table } from "./parts.js";
import { editor, removal, review } from "./review.js";

export function changePage() {
  const projects = Object.entries(session.roles).map(([name, role]) => ({ name, role }));
  const list = projects.length
    ? longTable(["Project", "Your role"], projects, ({ name, role }) => [link("project", name), badge(role, "accent")])
    : empty("No project yet", "You have a role in none.");
  const writer = mayDefine()
    ? form(area("YAML", "yaml", template(), 18), "Review", ({ yaml }) => review(yaml))
    : empty("You own no project", "Owners change definitions. Ask one, or sign in with an owner's key.");
  return [
    heading(
      "Definitions",
      "Change the catalog",
      "You see each change as YAML, and what it would do, before anything is applied.",
    ),
    h(
      "div",
      "halves",
      section(
        "Your projects",
        list,
        note("Keys and grants are on a project's page. Groups, views and features are changed on theirs."),
        ownedProjects().length > 0 && action("New view", () => newView([])),
      ),
      section("Write definitions", writer),
    ),
  ];
}

/** @param {string} name */
export async function projectPage(name) {
  const which = { kind: "project", name };
  const isOwner = session.roles[name] === "owner";
  return [
    heading("Project", name),
    section("Groups and views", contents("project", name)),
    section(
      "Definition",
      later(() => exported(which).then(code)),
      isOwner && action("Edit YAML", () => editor(which)),
    ),
    isOwner && [section("Keys", keys(name)), section("Grants", grants(name))],
  ];
}

/** @param {string} name */
export async function entityPage(name) {
  return [
    heading("Entity", name),
    section("Definition", code(await exported({ kind: "entity", name }))),
    section("Groups and views", contents("entity", name)),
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
      : empty("None to show", "There are none that you may see.");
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
      action("End key", () => end(key), "danger"),
    ]);
    return rows.length ? table(["Name", "Prefix", "Role", "Expires", "Action"], rows) : note("This project has no keys.");
  }
  /** @param {ApiKey} key */
  function end(key) {
    return form(note(`Whoever uses ${key.name} (${key.prefix}) is refused from now on.`), "End for good", async () => {
      await send(`${path}/${encodeURIComponent(key.prefix)}`, { method: "DELETE" });
      refresh();
    });
  }
  function make() {
    const fields = [
      note("Keys are secrets, so no YAML has them."),
      field("Name", "name", NAME),
      select("Role", "role", ["reader", "writer", "owner"]),
      field("Days", "days", { type: "number", min: 1, value: 90 }, "Empty for a key without end"),
    ];
    const content = form(fields, "Make key", async ({ name, role, days }) => {
      const { secret } = await post(path, { name, role, days: days ? Number(days) : null });
      fill(place, later(list));
      fill(content, note("Copy it now: it is shown this once."), code(secret));
      content.querySelector("button")?.focus();
    });
    return content;
  }
  return [place, action("New key", make)];
}

/** Grants are known from the export of the whole project, which may be large: it waits until it is wanted.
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
    const what = {
      name: to,
      yaml,
      path: `groups/${project}/${group}/grants/${to}`,
      warning: `${to} can no longer read these features.`,
    };
    return [link("group", `${project}/${group}`), to, features, action("Take back", () => removal(what), "danger")];
  }
  async function list() {
    const all = (await exported({ project })).split(/^---\n/m).filter((yaml) => yaml.startsWith("kind: grant"));
    const rows = [...Map.groupBy(all, (yaml) => `${said(yaml, "group")} ${said(yaml, "to")}`).values()].map(row);
    return rows.length
      ? table(["Group", "To", "Features", "Action"], rows)
      : note("Nothing is granted. A group's page has the form.");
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
