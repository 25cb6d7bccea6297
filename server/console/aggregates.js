// How aggregates are computed.

import { h } from "./dom.js";
import { count, duration } from "./format.js";
import { link, longTable, note, pairs, section } from "./parts.js";

const TERMS = ["Function", "Input", "Window", "Hop", "Filter"];

/** The section of an aggregate's page. @param {Description} described @param {Feature} feature */
export function aggregateOfFeature(described, feature) {
  if (!feature.aggregate) return null;
  const terms = Object.fromEntries(cells(feature).map((cell, at) => [TERMS[at], cell]));
  return section("Aggregate", pairs(terms, "card padded summary"), eventId(described));
}

/** The section of a feature group's or view's page. @param {Description} described */
export function aggregateTable(described) {
  const features = described.features.filter(({ aggregate }) => aggregate);
  const row = (/** @type {Feature} */ one) => [link("feature", `${one.group}.${one.feature}`, one.name), ...cells(one)];
  return features.length > 0 && section("Aggregates", longTable(["Name", ...TERMS], features, row), eventId(described));
}

/** @param {Feature} feature @returns {Child[]} */
function cells({ aggregate, group }) {
  if (!aggregate) return [];
  const { of, window_us, hop_us, filter, limit, among, align } = aggregate;
  const options = [limit && `limit ${limit}`, among && `among the newest ${among}`, align && `aligned as ${align}`];
  const absent = (/** @type {string} */ text) => h("span", "muted", text);
  return [
    [h("code", "", aggregate.function), " ", h("small", "muted", options.filter(Boolean).join(", "))],
    of ? link("feature", `${group}.${of}`, of) : absent("events"),
    window_us ? duration(window_us) : "lifetime",
    hop_us ? duration(hop_us) : "–",
    filter ? h("code", "expression", filter) : absent("none"),
  ];
}

/** @param {Description} described */
function eventId({ name, entity, event_id }) {
  if (!event_id) return entity && note("No event ID: an event that is produced twice counts twice.");
  const { columns, horizon_us, limit } = event_id;
  return note(
    "An event counts once per event ID",
    columns.map((column, at) => [at ? ", " : ": ", link("feature", `${name}.${column}`, column)]),
    `. Each key remembers its newest ${count(limit, "ID")}${horizon_us ? ` for ${duration(horizon_us)}` : ""}.`,
  );
}
