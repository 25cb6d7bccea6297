// The figures behind data problems: freshness, coverage, checks and memory.

import { ask } from "./api.js";
import { checkTable } from "./checks.js";
import { h } from "./dom.js";
import { ago, bytes, duration, percent, whole } from "./format.js";
import { live, renew } from "./loading.js";
import { badge, empty, link, note, pairs, prose, section, table } from "./parts.js";

const MEMORY_EVERY_MS = 10_000;
/** The share of a quota from which the data health report warns. */
const NEAR_QUOTA = 0.8;

/** The sections Freshness, Coverage and Checks, which appear once a report has figures for them.
 * @param {Description} described @param {string} feature Empty on the page of a feature group or view. */
export function reportSections(described, feature) {
  const [freshness, coverage, checks] = ["Freshness", "Coverage", "Checks"].map(optionalSection);
  const sections = [freshness.place, coverage.place, checks.place];
  const hint = "Freshness targets, checks and the rows that recent reads missed appear here.";
  const nothing = Object.assign(empty("No figures yet", hint), { hidden: true });
  /** @param {DataHealth | null} report */
  function show(report) {
    const targets = report?.freshness?.filter((one) => !feature || (one.feature ?? feature) === feature) ?? [];
    const reads = (!feature && report?.coverage) || [];
    freshness.show(targets.length > 0 && freshnessTable(targets));
    coverage.show(reads.length > 0 && coverageTable(reads));
    checks.show(!feature && described.checks?.length > 0 && checkTable(described, report));
    nothing.hidden = !report || sections.some(({ hidden }) => !hidden);
  }
  return { places: [sections, nothing], show };
}

/** @param {string} title */
function optionalSection(title) {
  const body = h("div", "stack");
  const place = Object.assign(section(title, body), { hidden: true });
  /** @param {Child} content */
  function show(content) {
    place.hidden = !content;
    renew(body, content);
  }
  return { place, show };
}

/** @param {Freshness[]} targets */
function freshnessTable(targets) {
  const rows = targets
    .toSorted((a, b) => Number(a.fresh) - Number(b.fresh))
    .map(({ group, feature, freshness_us, share, as_of_us, fresh, cluster }) => [
      [feature ? link("feature", `${group}.${feature}`, feature) : link("group", group), cluster && note(`in ${cluster}`)],
      fresh ? badge("fresh", "serves") : badge("stale", "down"),
      as_of_us == null ? "never" : ago(as_of_us),
      duration(freshness_us),
      share ? `${percent(share)} of the rows` : "any row",
    ]);
  return table(["Feature or group", "State", "Updated", "Target", "Must be met by"], rows);
}

/** @param {Coverage[]} reads */
function coverageTable(reads) {
  const rows = reads
    .toSorted((a, b) => Number(b.risen) - Number(a.risen))
    .map(({ view, group, found, missing, expired, usual_share, risen, cluster }) => [
      link("group", `${group}?show=loads`, group),
      [percent((missing + expired) / (found + missing + expired || 1)), " ", risen && badge("risen", "down")],
      usual_share == null ? "not known yet" : percent(usual_share),
      ...[found, missing, expired].map(whole),
      [view ? link("view", view) : "–", cluster && note(`in ${cluster}`)],
    ]);
  const head = ["Feature group", "Missing or expired", "Usually", "Found", "Missing", "Expired", "View"];
  return [table(head, rows), note("The rows that recent reads asked for.")];
}

/** @param {string} project */
export function memoryOfProject(project) {
  const place = h("div", "stack");
  const update = async () => renew(place, memory(await ask(`projects/${project}/memory`)));
  return section("Memory", live(MEMORY_EVERY_MS, update), place);
}

/** @param {ProjectMemory} usage */
function memory({ limit_bytes, used_bytes, node, blocked, complete, groups }) {
  const share = limit_bytes ? used_bytes / limit_bytes : null;
  const state = blocked ? badge("writes refused", "down") : (share ?? 0) >= NEAR_QUOTA && badge("near quota", "troubled");
  const figures = {
    [node == null ? "Used" : `Used on node ${node}, the fullest`]: bytes(used_bytes),
    "Quota per node": limit_bytes == null ? "none" : bytes(limit_bytes),
    "Share of quota": (share != null || blocked) && [percent(share), " ", state],
  };
  const rows = groups
    .toSorted((a, b) => b.bytes - a.bytes)
    .map((one) => [
      [link("group", one.group), " ", one.mirror && badge("mirror")],
      [bytes(one.bytes), h("progress", { value: one.bytes, max: Math.max(used_bytes, limit_bytes ?? 1), "aria-hidden": "true" })],
      one.hidden_bytes ? bytes(one.hidden_bytes) : "–",
    ]);
  return [
    pairs(figures, "card figures"),
    !complete && h("p", "notice troubled", "Some nodes did not respond, so these figures may be too low."),
    rows.length > 0 && table(["Feature group", "Memory", "Of which in other generations"], rows),
    limit_bytes == null && note(prose("An administrator can limit it with `quota: {memory_mib: N}`.")),
  ];
}
