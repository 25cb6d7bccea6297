// The clusters of a federation, their mirrors, and the newest changes in their audit logs.

import { ask } from "./api.js";
import { h } from "./dom.js";
import { count, span } from "./format.js";
import { later, live, renew } from "./loading.js";
import { badge, empty, heading, link, missingClusters, note, pairs, section, table } from "./parts.js";

const STATUS_EVERY_MS = 5000;
const PROJECTS_MAX = 12;
const HEALTH_TONES = { healthy: "serves", unhealthy: "troubled", unreachable: "down", no_access: "" };
const MIRROR_TONES = { unused: "", copying: "accent", streaming: "serves", stalled: "down" };

export function federationPage() {
  const [overview, mirrors] = [h("div"), h("div")];
  async function update() {
    /** @type {{clusters: FederatedCluster[]}} */
    const { clusters } = await ask("federation");
    if (!clusters.length) return renew(overview, empty("No federation", "Connect clusters with `stoa federation join`."));
    renew(overview, section("Clusters", h("div", "zones", clusters.map(card))));
    renew(mirrors, section("Mirrors", mirrorTable(clusters)));
  }
  return [
    heading("All clusters", "Federation"),
    live(STATUS_EVERY_MS, update),
    overview,
    mirrors,
    section("Recent changes", later(recentChanges)),
  ];
}

/** @param {FederatedCluster} cluster */
function card({ name, role, health, problem, projects, catalog, denied }) {
  const listed = projects.slice(0, PROJECTS_MAX).map((project, at) => [at > 0 && ", ", link("project", project)]);
  const rest = projects.length > PROJECTS_MAX && ` and ${count(projects.length - PROJECTS_MAX, "other")}`;
  const terms = {
    Role: role,
    "Catalog age": catalog && duration(catalog.age_seconds),
    Projects: projects.length ? [listed, rest] : "–",
    "Denied callers": denied.join(", "),
  };
  const problems = [
    problem,
    catalog?.connected === false && "No contact with the home cluster, so revocations wait.",
    ...(catalog?.problems ?? []),
  ];
  return h(
    "article",
    { class: "card padded stack", "aria-label": `Cluster ${name}` },
    h("div", "row apart", h("h3", "", name), badge(health.replace("_", " "), HEALTH_TONES[health])),
    pairs(terms, "summary"),
    problems.map((text) => text && note(text)),
  );
}

/** @param {FederatedCluster[]} clusters */
function mirrorTable(clusters) {
  const rows = clusters.flatMap(({ name, mirrors }) =>
    mirrors.map(({ group, source, state, scanned_percent, problem, lag_seconds }) => [
      link("group", group),
      source,
      name,
      [badge(state === "copying" ? `copying, ${scanned_percent} %` : state, MIRROR_TONES[state]), problem && note(problem)],
      duration(lag_seconds),
    ]),
  );
  return rows.length ? table(["Feature group", "From", "In", "State", "Lag"], rows) : note("No cluster has reported a mirror.");
}

async function recentChanges() {
  /** @type {Gathered & {records: RecentChange[]} | null} */
  const found = await ask("federation/audit").catch((error) => {
    if (error.status === 403) return null;
    throw error;
  });
  if (!found) return note("Only operators can read the audit log.");
  const rows = found.records.map(({ time, cluster, who, what, details }) => [
    time.slice(0, 19).replace("T", " "),
    cluster,
    who,
    what,
    h("small", "muted", details),
  ]);
  return [missingClusters(found), rows.length ? table(["Time (UTC)", "Cluster", "Who", "Action", "Details"], rows) : note("None.")];
}

/** @param {Maybe} seconds */
function duration(seconds) {
  if (seconds == null) return "–";
  return seconds < 10 ? `${seconds.toFixed(1)} s` : span(seconds * 1e6);
}
