// Feature distributions, and their drift from the selected training set.

import { setParameters } from "./address.js";
import { ask, Problem, query, ROOT } from "./api.js";
import { fill, h } from "./dom.js";
import { ago, count, measured, percent, whole } from "./format.js";
import { failure, later, refresh } from "./loading.js";
import { ownerOf } from "./owners.js";
import { badge, empty, link, longTable, note, section, table } from "./parts.js";
import { frequencies, histogram, sparkline } from "./plots.js";

const QUANTILES = ["1st percentile", "5th", "25th", "Median", "75th", "95th", "99th"];
/** Features per request. A table loads this many at first, and others when it shows them. */
const BATCH = 64;
export const LEVELS = {
  none: ["no drift", "serves"],
  moderate: ["moderate drift", "troubled"],
  major: ["major drift", "down"],
  inconclusive: ["too few rows", ""],
};

/** @typedef {{sets: TrainingSet[], error: unknown, chosen: string}} Comparison */

/** The training sets that can be compared. The address names one, or else the newest is chosen.
 * @param {Record<string, string>} filter @param {URLSearchParams} parameters @returns {Promise<Comparison>} */
export async function comparison(filter, parameters) {
  // The rest of the page does not need the metadata leader, so it waits only briefly.
  const init = { headers: { "Stoa-Deadline-Ms": "3000" } };
  /** @type {Gathered & {training_sets: TrainingSet[], error?: unknown}} */
  const { training_sets: sets, error, ...rest } = await ask(`training-sets?${query(filter)}`, init).catch((error) => ({
    training_sets: [],
    error,
  }));
  const missing = filter.view && rest.unreachable_clusters?.[0];
  const readable = sets.filter((set) => set.may_read);
  const wanted = parameters.get("against");
  return {
    sets,
    error: missing ? new Problem(503, `Cluster ${missing.cluster}: ${missing.reason}`) : error,
    chosen: wanted === "" ? "" : ((readable.find(({ name }) => name === wanted) ?? readable[0])?.name ?? ""),
  };
}

/** The section of a feature's page. @param {string} path @param {Feature} feature @param {Comparison} compared */
export function distribution(path, feature, compared) {
  if (!feature.may_read) return null;
  const show = (/** @type {string} */ against) =>
    later(async () => {
      const statistics = await load(path, [feature.name], against);
      return [details(statistics.features[0], against), incomplete(statistics)];
    });
  return selectable("Distribution", compared, show);
}

/** The section of a feature group's or view's page. @param {Kind} kind @param {Description} described @param {Comparison} compared */
export function featureTable(kind, described, compared) {
  return selectable("Features", compared, (against) => {
    const status = h("div", { class: "stack", "aria-live": "polite" });
    const statisticsOf = loader(`${kind}s/${described.name}`, against, status);
    const readable = described.features.filter((one) => one.may_read);
    for (const { name } of readable.slice(0, BATCH)) statisticsOf(name);
    const head = ["Name", "Type", "Distribution", "Median or mode", "Nulls", ...(against ? ["Drift"] : [])];
    const rows = longTable([...head, kind === "view" ? "Feature group" : "Owner"], described.features, (one) => {
      const cells = head.slice(2).map(() => h("div"));
      if (one.may_read)
        statisticsOf(one.name).then((found) => found && brief(found).forEach((cell, at) => cells[at] && fill(cells[at], cell)));
      else fill(cells[0], note("No access"));
      const address = `${one.group}.${one.feature}${compared.sets.length ? `?against=${against}` : ""}`;
      return [
        [
          link("feature", address, one.name),
          " ",
          one.personal && badge("personal", "troubled"),
          one.description && h("p", "muted", one.description),
        ],
        h("code", "", one.type),
        ...cells,
        kind === "view" ? link("group", one.group) : ownerOf(one.owner, one.group),
      ];
    });
    return h("div", "stack features", rows, status);
  });
}

/** @param {string} view @param {Comparison} compared */
export function trainingSets(view, { sets, error }) {
  if (error)
    return section(
      "Training sets",
      failure(error, () => refresh()),
    );
  if (!sets.length)
    return section(
      "Training sets",
      empty("No named training sets", "Save one with `stoa training-set --name` to monitor drift."),
    );
  const row = (/** @type {TrainingSet} */ set) => [
    set.may_read ? h("a", { href: `${ROOT}#/view/${view}?tab=features&against=${set.name}` }, set.name) : set.name,
    whole(set.rows),
    set.as_served ? "as served" : "event time",
    ago(set.created_us),
    set.created_by,
  ];
  return section("Training sets", longTable(["Name", "Rows", "Mode", "Created", "By"], sets, row));
}

/** A section with a training set selector. @param {string} title @param {Comparison} compared @param {(against: string) => Child} show */
function selectable(title, { sets, chosen }, show) {
  const place = h("div", "stack", show(chosen));
  const names = sets.filter((set) => set.may_read).map(({ name }) => name);
  const options = ["", ...names].map((value) => h("option", { value, selected: value === chosen }, value || "Nothing"));
  const select = h("select", { change }, options);
  function change() {
    setParameters({ against: select.value });
    fill(place, show(select.value));
  }
  const selector = names.length > 0 && h("label", "row against", h("span", "muted", "Compare with"), select);
  return h("section", { "aria-label": title }, h("div", "row apart", h("h2", "", title), selector), place);
}

/** @param {string} path @param {string[]} names @param {string} against @returns {Promise<Statistics>} */
const load = (path, names, against) => ask(`${path}/statistics?${query({ features: names.join(","), against })}`);

/** Returns a function that gives a feature's statistics. Features that are wanted together share a request.
 * @param {string} path @param {string} against @param {HTMLElement} status Shows a summary of all that have been loaded. */
function loader(path, against, status) {
  /** @type {Map<string, Promise<FeatureStatistics | undefined>>} */
  const known = new Map();
  /** @type {FeatureStatistics[]} */
  const loaded = [];
  /** @type {{names: string[], done: Promise<unknown>} | null} */
  let batch = null;
  /** @type {Promise<unknown>} */
  let previous = Promise.resolve();

  /** @param {string[]} names */
  async function run(names) {
    if (batch?.names === names) batch = null;
    try {
      const statistics = await load(path, names, against);
      loaded.push(...statistics.features);
      fill(status, note(overall(loaded, against)), incomplete(statistics));
    } catch (error) {
      fill(status, failure(error));
    }
  }
  return (/** @type {string} */ name) => {
    if (!known.has(name)) {
      if (!batch || batch.names.length === BATCH) {
        /** @type {string[]} */
        const names = [];
        previous = previous.then(() => run(names));
        batch = { names, done: previous };
      }
      batch.names.push(name);
      known.set(
        name,
        batch.done.then(() => loaded.find((one) => one.name === name)),
      );
    }
    return /** @type {Promise<FeatureStatistics | undefined>} */ (known.get(name));
  };
}

/** @param {FeatureStatistics[]} features @param {string} against */
function overall(features, against) {
  const sizes = features.map(({ live }) => live.sampled);
  const [least, most] = [Math.min(...sizes), Math.max(...sizes)];
  const sample = `Sample of ${least < most ? `${whole(least)} to ` : ""}${count(most, "online row")} per feature.`;
  const compared = features.filter(({ drift }) => drift && drift.level !== "inconclusive");
  const drifted = compared.filter(({ drift, drift_cause }) => drift?.level !== "none" && !drift_cause?.ignored);
  if (!compared.length) return sample;
  return `${sample} Drift from ${against} (outlined) in ${whole(drifted.length)} of ${count(compared.length, "compared feature")}.`;
}

/** @param {Statistics} statistics */
const incomplete = ({ complete, notes = [] }) => [
  !complete && note("Some partitions are unavailable and are not in the sample."),
  notes.map((text) => note(text)),
];

/** The cells of a table row. @param {FeatureStatistics} feature @returns {Child[]} */
function brief(feature) {
  const { kind, live, values } = feature;
  const top = values.find(({ value, count }) => value != null && count > 0)?.value;
  const typical =
    kind === "category" ? top != null && h("code", "clamp", top) : live.quantiles.length > 0 && measured(kind, live.quantiles[3]);
  return [
    live.sampled ? sparkline(feature) : note("No rows"),
    typical ? [kind === "length" && h("span", "muted", "length "), typical] : "–",
    live.sampled ? percent(live.nulls / live.sampled) : "–",
    [driftBadge(feature) ?? "–", driftCause(feature)],
  ];
}

/** @param {FeatureStatistics} feature */
const driftCause = ({ drift_cause: cause }) => cause && cause.code !== "too_few_rows" && h("p", "muted cause", cause.message);

/** @param {FeatureStatistics} feature */
function driftBadge({ drift, drift_cause: cause }) {
  if (!drift) return null;
  let [text, tone] = LEVELS[drift.level];
  if (drift.level === "inconclusive" && cause && cause.code !== "too_few_rows") text = "not compared";
  if (cause?.ignored) [text, tone] = [`${text}, ignored`, ""];
  return h("span", "drift", badge(text, tone), drift.psi != null && h("small", "muted", ` PSI ${drift.psi.toFixed(2)}`));
}

/** @param {FeatureStatistics} feature @param {string} against */
function details(feature, against) {
  const { kind, live, training } = feature;
  const expired = feature.expired > 0 && ` ${count(feature.expired, "expired row")} left out.`;
  if (!live.sampled && !training)
    return empty("No rows to sample", expired || "Statistics appear once the feature group has rows.");
  const hasValues = feature.histogram.length + feature.values.length > 0;
  const title = {
    category: "Most frequent values",
    length: feature.type.includes("Array") ? "Length in items" : "Length in bytes",
  };
  const plot = h(
    "div",
    "card padded stack",
    h("div", "row apart", h("h3", "", title[/** @type {"category"} */ (kind)] ?? "Histogram"), driftBadge(feature)),
    driftCause(feature),
    hasValues ? (kind === "category" ? frequencies : histogram)(feature) : note("The sample has no values to plot."),
    h(
      "small",
      "muted",
      `Sample of ${whole(live.sampled)} of ${count(feature.stored, "online row")}.`,
      expired,
      training && " The training set is counted once per entity key.",
      against && !training && ` ${against} has no profile of this feature.`,
      kind === "category" && " Values seen fewer than 10 times count as other.",
    ),
  );
  const sides = training ? [live, training] : [live];
  const row = (/** @type {string} */ name, /** @type {(side: Summary) => string} */ cell) => [name, ...sides.map(cell)];
  const share = (/** @type {number} */ part, /** @type {number} */ all) => (all ? percent(part / all) : "–");
  const rows = [
    row("Sample size", ({ sampled }) => whole(sampled)),
    row("Nulls", ({ nulls, sampled }) => share(nulls, sampled)),
    ...(feature.type.startsWith("Float")
      ? [row("NaN or infinite", ({ non_finite, sampled }) => share(non_finite, sampled))]
      : []),
  ];
  if (kind !== "category")
    rows.push(
      row("Mean", ({ mean }) => measured(kind, mean)),
      row("Minimum", ({ min }) => measured(kind, min)),
      ...QUANTILES.map((name, at) => row(name, ({ quantiles }) => measured(kind, quantiles[at]))),
      row("Maximum", ({ max }) => measured(kind, max)),
    );
  return h("div", "distribution", plot, table(["Statistic", "Live", ...(training ? ["Training"] : [])], rows));
}
