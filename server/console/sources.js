// Kafka sources: the list, one source with its partitions, and the sources of a feature group.

import { ask, exported } from "./api.js";
import { fill, h } from "./dom.js";
import { span, whole } from "./format.js";
import { action } from "./forms.js";
import { lineagePicture } from "./lineage.js";
import { later, live, renew } from "./loading.js";
import { ownerOf } from "./owners.js";
import { badge, code, empty, heading, link, missingClusters, note, pairs, prose, section, table } from "./parts.js";
import { tabs } from "./tabs.js";

const SOURCES_EVERY_MS = 3000;
const TONES = { running: "serves", paused: "accent", stopped: "down", stalled: "troubled", no_worker: "troubled" };
/** @type {Record<string, string>} */
const ADVICE = {
  paused: "Continue with `stoa source resume`.",
  stopped: "Fix the cause, then run `stoa source resume` or `stoa source rewind`.",
  stalled: "Workers keep retrying, and continue once the cause is fixed.",
  no_worker: "Start `stoa ingest` with permission to write the feature group.",
};

export function sourcesPage() {
  const place = h("div", "stack");
  async function update() {
    /** @type {Gathered & {sources: Source[]}} */
    const { sources, ...rest } = await ask("sources");
    const hint = "Define a source with `stoa apply` to write a Kafka topic to a feature group.";
    renew(place, missingClusters(rest), sources.length ? sourceTable(sources) : empty("No sources", hint));
  }
  return [heading("Kafka ingestion", "Sources"), live(SOURCES_EVERY_MS, update), place];
}

/** @param {string} name */
export function sourcePage(name) {
  const [project, own] = name.split("/");
  const [overview, fields, partitions, workers] = [h("div", "stack"), h("div"), h("div"), h("div")];
  async function update() {
    /** @type {Source} */
    const source = await ask(`sources/${name}`);
    renew(overview, summary(source));
    renew(fields, source.fields.length > 0 && section("Match rates", fieldTable(source)));
    renew(partitions, section("Partitions", partitionTable(source)));
    const rows = source.workers.map((worker) => [worker.name, worker.problem ?? "–"]);
    renew(workers, rows.length > 0 && section("Workers", table(["Worker", "Problem"], rows)));
  }
  const yaml = action("Show YAML", () => later(() => exported({ kind: "source", name }).then(code)));
  const lineage = async () => lineagePicture(await ask(`sources/${name}/lineage`));
  return [
    h("div", "stack", heading(["Source in ", link("project", project)], own), pairs({ Owner: owner(name) }, "summary"), h("div", "row", yaml)),
    live(SOURCES_EVERY_MS, update),
    tabs(
      { title: "Status", draw: () => [overview, fields, partitions, workers] },
      { title: "Lineage", draw: () => section("Lineage", later(lineage)), sections: ["Lineage"] },
    ),
  ];
}

/** A source has the owner of its feature group. @param {string} name */
function owner(name) {
  const place = h("span", "", "…");
  ask(`sources/${name}`)
    .then(({ group }) => ask(`groups/${group}`))
    .then(
      (group) => fill(place, ownerOf(group.owner, name)),
      () => fill(place, "unknown"),
    );
  return place;
}

/** A section that appears if the feature group has sources. @param {string} group */
export function sourcesOfGroup(group) {
  const place = h("div", { hidden: true });
  // The rest of the page is useful without it, and the page of sources reports errors.
  ask("sources").then(
    (/** @type {{sources: Source[]}} */ { sources }) => {
      const own = sources.filter((source) => source.group === group);
      if (own.length) place.replaceWith(section("Sources", sourceTable(own)));
    },
    () => {},
  );
  return place;
}

/** @param {Source[]} sources */
function sourceTable(sources) {
  const rows = sources.map((source) => [
    link("source", source.name),
    [state(source), [source.problem, ...source.warnings].map((text) => text && h("p", "muted problem", text))],
    h("code", "", source.topic),
    link("group", source.group),
    lag(source),
    freshness(source),
    whole(source.dead_letters),
  ]);
  return table(["Source", "State", "Topic", "Feature group", "Lag (records)", "Freshness", "Dead letters"], rows);
}

/** @param {Source} source */
function summary(source) {
  const terms = {
    State: state(source),
    Topic: h("code", "", source.topic),
    "Feature group": link("group", source.group),
    "Dead-letter topic": h("code", "", source.dead_letter_topic),
  };
  const figures = {
    "Lag (records)": lag(source),
    Freshness: freshness(source),
    "Records read": whole(source.records),
    "Dead letters": whole(source.dead_letters),
    Filtered: whole(source.filtered),
    Skipped: whole(source.skipped + source.already_counted + source.duplicates + source.outdated),
  };
  const notice = [source.problem && h("strong", "", source.problem), h("p", "", prose(ADVICE[source.state]))];
  return [
    pairs(terms, "summary"),
    source.state !== "running" && h("div", { class: `notice ${TONES[source.state]}`, role: "status" }, notice),
    source.warnings.map((warning) => h("div", { class: "notice troubled", role: "note" }, h("p", "", prose(warning)))),
    pairs(figures, "card figures"),
  ];
}

/** @param {Source} source */
function fieldTable({ fields }) {
  const rows = fields.map((one) => [
    one.column,
    h("code", "", one.path),
    one.match_rate === null ? "–" : `${(one.match_rate * 100).toFixed(1)} %`,
    whole(one.rows),
    whole(one.rows_since_match),
  ]);
  return table(["Column", "Path", "Match rate", "Rows", "Rows since match"], rows);
}

/** @param {Source} source */
function partitionTable({ partitions }) {
  if (!partitions.length) return note("No worker has reported the topic's partitions yet.");
  const rows = partitions.map((one) => [
    one.partition,
    whole(one.offset),
    whole(one.end_offset),
    whole(one.lag),
    delay(one.delay_seconds),
    one.worker || "–",
  ]);
  return table(["Partition", "Offset", "End offset", "Lag (records)", "Freshness", "Worker"], rows);
}

/** @param {Source} source */
const state = (source) => badge(source.state.replace("_", " "), TONES[source.state]);

/** Unknown until a worker has reported. @param {Source} source */
const lag = (source) => (source.partitions.length ? whole(source.lag) : "–");

/** @param {Source} source */
const freshness = (source) => (source.partitions.length ? delay(source.delay_seconds) : "–");

/** @param {number} seconds */
const delay = (seconds) => `${seconds < 1 ? `${Math.round(seconds * 1000)} ms` : span(seconds * 1e6)} behind`;
