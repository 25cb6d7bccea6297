// The past results of a view's drift checks.

import { parameter, setParameters } from "./address.js";
import { ask, query } from "./api.js";
import { fill, h } from "./dom.js";
import { ago, count, whole } from "./format.js";
import { failure, later, refresh } from "./loading.js";
import { button, choice, empty, link, longTable, note, section } from "./parts.js";
import { formatted, levelBadge, smallLine, smallStrip, trendCharts } from "./trend-chart.js";

const RANGES = { "6h": "6 hours", "2d": "2 days", "14d": "14 days", "90d": "90 days" };
const NO_TRAINING_SET =
  "Checks begin once a view has a named training set. Save one with `stoa training-set --name`.";

/** @typedef {import("./statistics.js").Comparison} Comparison */

/** @param {Description} view @param {Comparison} compared */
export const trendsOfView = (view, compared) =>
  section(
    "Trends",
    later(() => trends(view, compared, "")),
  );

/** A feature's trend in the view of the selected training set. @param {Feature} feature @param {Comparison} compared */
export function trendsOfFeature(feature, compared) {
  async function load() {
    if (compared.error) return failure(compared.error, () => refresh());
    const against = parameter("against") || compared.chosen;
    const set = compared.sets.find(({ name }) => name === against) ?? compared.sets[0];
    if (!set) return empty("No checks yet", NO_TRAINING_SET);
    /** @type {Description} */
    const view = await ask(`views/${set.view}`);
    const inView = [...view.features, ...view.hidden].find((one) => one.group === feature.group && one.feature === feature.feature);
    if (!inView) return empty("No checks yet", NO_TRAINING_SET);
    const sets = compared.sets.filter((one) => one.view === set.view);
    return [note("From the checks of view ", link("view", set.view), "."), await trends(view, { ...compared, sets }, inView.name)];
  }
  return section("Trends", later(load));
}

/** @param {Description} view @param {Comparison} compared @param {string} only A feature, or empty for all. */
async function trends(view, { sets, error }, only) {
  /** @type {{features: Trend[]}} */
  const { features } = await ask(`views/${view.name}/trends?${query({ features: only })}`);
  const checked = features.filter(({ points }) => points.length > 0);
  if (!checked.length) return empty("No checks yet", whyUnchecked(view, sets.length > 0 || !!error));
  const place = h("div", "stack");
  const newestUs = Math.max(...checked.map((trend) => newest(trend).at_us));
  let range = Object.hasOwn(RANGES, parameter("range")) ? parameter("range") : "90d";
  let selected = (checked.find(({ name }) => name === parameter("feature")) ?? mostDrifted(checked)).name;

  function draw() {
    const startUs = newestUs - parseInt(range) * (range.endsWith("h") ? 3600e6 : 86_400e6);
    const all = checked.map((trend) => ({ ...trend, points: trend.points.filter(({ at_us }) => at_us >= startUs) }));
    const shown = all.filter(({ points }) => points.length > 0);
    const charts = h("div", { class: "stack", tabindex: -1 });
    function plot() {
      const trend = shown.find(({ name }) => name === selected) ?? shown[0];
      fill(charts, !only && h("h3", "", trend.name), trendCharts(trend, sets), note(explanation(trend, sets)));
    }
    /** @param {string} name */
    function select(name) {
      setParameters({ feature: (selected = name) });
      plot();
      charts.focus();
    }
    plot();
    fill(place, charts, shown.length > 1 && longTable(["Feature", "Drift", "Mean", "Nulls"], shown, (trend) => row(trend, select)));
  }
  draw();
  const ranges = choice("Time range", RANGES, range, (value) => {
    setParameters({ range: (range = value) });
    draw();
  });
  return h("div", "stack trends", h("div", "row apart", note(`Last check ${ago(newestUs)}.`), ranges), place);
}

/** @param {Description} view @param {boolean} hasTrainingSet */
function whyUnchecked(view, hasTrainingSet) {
  if (view.drift_interval_s === 0) return "The view has `drift_interval: never`.";
  if (view.unserved) return "Only views that are served online are checked.";
  return hasTrainingSet ? "The first check is due within seconds of saving a training set. If it fails, data health says why." : NO_TRAINING_SET;
}

/** @param {Trend} trend */
const newest = ({ points }) => points[points.length - 1];

/** @param {Trend[]} all */
function mostDrifted(all) {
  const withLevel = (/** @type {string} */ level) => all.find((trend) => newest(trend).level === level && !newest(trend).ignored);
  return withLevel("major") ?? withLevel("moderate") ?? all[0];
}

/** @param {Trend} trend @param {TrainingSet[]} sets */
function explanation({ points }, sets) {
  const isCompared = points.some(({ level }) => level);
  const drifted = points.filter(({ level, ignored }) => !ignored && (level === "major" || level === "moderate"));
  return [
    isCompared
      ? `Drift in ${whole(drifted.length)} of ${count(points.length, "check")} shown.`
      : "No drift is shown: the training set has no profile of this feature, or you may not read the whole view.",
    points.some(({ ignored }) => ignored) && " Ignored drift is not counted.",
    isCompared && sets.some(({ created_us }) => created_us > points[0].at_us) && " A dashed line marks a new training set.",
    points.some(({ mean }) => mean != null) && " Means are rounded, and values are clipped to the 10th from each end.",
  ];
}

/** Each cell has the trend and the newest figure. @param {Trend} trend @param {(name: string) => void} select */
function row(trend, select) {
  const { name, kind, points } = trend;
  const cell = (/** @type {"mean" | "null_share"} */ figure) =>
    points.some((point) => point[figure] != null)
      ? h("div", "row", smallLine(points, figure), formatted(kind, figure, newest(trend)[figure]))
      : "–";
  return [
    button(name, () => select(name), "name"),
    points.some(({ level }) => level) ? h("div", "row", smallStrip(points), levelBadge(newest(trend))) : "–",
    cell("mean"),
    cell("null_share"),
  ];
}
