// Start here: the router, which draws the page that the URL names.

import { ask, Problem, ROOT, session } from "./api.js";
import { clusterPage } from "./cluster.js";
import { definitionPage } from "./definition.js";
import { docsPage } from "./docs.js";
import { byId, fill } from "./dom.js";
import { federationPage } from "./federation.js";
import { findPage } from "./find.js";
import { failure, reveal, skeleton } from "./loading.js";
import { heading } from "./parts.js";
import { changePage, entityPage, projectPage } from "./projects.js";
import { signInPage, visitor } from "./sign-in.js";
import { sourcePage, sourcesPage } from "./sources.js";

const main = byId("main");
const isDocs = location.pathname === new URL("docs", ROOT).pathname;
let visits = 0;

/** @param {string} path @param {URLSearchParams} parameters @returns {Promise<Child>} */
async function page(path, parameters) {
  const known = await ask("session").catch((error) => {
    if (error.status === 401) return { who: null, roles: {}, signed_in: false };
    throw error;
  });
  Object.assign(session, known);
  fill(byId("visitor"), visitor());
  byId("federation").hidden = !known.cluster;
  if (isDocs) return docsPage();
  if (!session.who || path === "sign-in") return signInPage();
  if (path === "") return findPage(parameters);
  if (path === "cluster") return clusterPage();
  if (path === "federation") return federationPage();
  if (path === "sources") return sourcesPage();
  if (path === "change") return changePage();
  // Names become part of request URLs, so only valid names are accepted.
  const [, kind, name, feature] = /^(\w+)\/(\w+(?:\/\w+(?:@\d+)?)?)(?:\.(\w+))?$/.exec(path.replace("%40", "@")) ?? [];
  if (kind === "group" || kind === "view") return definitionPage(kind, name, parameters);
  if (kind === "feature") return definitionPage("group", name, parameters, feature);
  if (kind === "source") return sourcePage(name);
  if (kind === "project") return projectPage(name);
  if (kind === "entity") return entityPage(name);
  throw new Problem(404, "The console has no page at this address.");
}

async function visit() {
  const mine = ++visits;
  const [path, parameters] = location.hash.slice(2).split("?");
  document.querySelector("dialog")?.remove();
  markPlace(path);
  fill(main, skeleton());
  const content = await page(path, new URLSearchParams(parameters)).catch((error) => [
    heading(path, "This page cannot be shown"),
    failure(error, visit),
  ]);
  if (mine !== visits) return;
  fill(main, content);
  document.title = `${main.querySelector("h1")?.textContent} · Stoa`;
  (document.getElementById("search") ?? main).focus({ preventScroll: true });
  reveal(main, new URLSearchParams(parameters).get("show") ?? "");
}

/** @param {string} path */
function markPlace(path) {
  const tab = path.startsWith("source/") ? "sources" : path;
  const here = isDocs ? "docs" : `#/${["sources", "cluster", "federation", "change", "sign-in"].includes(tab) ? tab : ""}`;
  for (const link of byId("tabs").querySelectorAll("a")) link.ariaCurrent = link.href === ROOT + here ? "page" : null;
}

/** @param {KeyboardEvent} event */
function shortcut(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || document.activeElement?.closest("input, textarea, select, dialog"))
    return;
  event.preventDefault();
  const search = document.getElementById("search");
  if (search) search.focus();
  else location.assign(`${ROOT}#/`);
}

/** The system's color scheme applies unless the user has chosen the other one. */
function followTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const usual = () => (system.matches ? "dark" : "light");
  const current = () => localStorage.getItem("theme") ?? usual();
  function show() {
    document.documentElement.style.colorScheme = current();
    byId("theme").ariaPressed = String(current() === "dark");
  }
  byId("theme").addEventListener("click", () => {
    const other = current() === "dark" ? "light" : "dark";
    if (other === usual()) localStorage.removeItem("theme");
    else localStorage.setItem("theme", other);
    show();
  });
  system.addEventListener("change", show);
  show();
}

// Opened at a sub-path without its trailing slash: add it, so that links do not reload the page.
if (`${location.origin}${location.pathname}/` === ROOT) history.replaceState(null, "", ROOT + location.hash);
addEventListener("hashchange", visit);
addEventListener("keydown", shortcut);
byId("skip").addEventListener("click", () => main.focus());
visit();
followTheme();
