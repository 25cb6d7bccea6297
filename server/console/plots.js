// Plots of a feature's distribution. Bars show shares of the non-null values, so samples of different sizes compare.

import { fill, h, svg } from "./dom.js";
import { measured, percent, whole } from "./format.js";

const [HEIGHT, TOP, BOTTOM] = [276, 8, 252];
const TICKS_MAX = 7;
const SPARK = { width: 132, height: 26, bars: 12 };

/** @typedef {{label: string, count: number, live: number, training: Maybe, isRest: boolean}} Bar */

/** A histogram whose bins the pointer or the arrow keys select. @param {FeatureStatistics} feature */
export function histogram(feature) {
  const bars = barsOf(feature);
  const most = tallest(bars);
  const power = 10 ** Math.floor(Math.log10(most / 4));
  const step = power * ([1, 2, 5].find((factor) => factor * power * 4 >= most) ?? 10);
  const steps = Math.ceil(most / step);
  const y = (/** @type {number} */ share) => BOTTOM - (share / (step * steps)) * (BOTTOM - TOP);
  // A few bins stay narrow, in the middle.
  const width = 100 / Math.max(bars.length, 6);
  const left = (100 - width * bars.length) / 2;
  const x = (/** @type {number} */ at) => `${left + at * width}%`;

  const grid = Array.from({ length: steps + 1 }, (_, at) => [
    svg("line", { class: "grid", x1: 0, x2: "100%", y1: y(at * step), y2: y(at * step) }),
    svg("text", { x: -8, y: y(at * step) + 4, "text-anchor": "end" }, percent(at * step)),
  ]);
  const columns = bars.map(({ live, isRest }, at) => {
    const height = live && Math.max(1, BOTTOM - y(live));
    const place = { x: x(at + 0.06), y: BOTTOM - height, width: `${width * 0.88}%`, height, rx: 1.5 };
    return svg("rect", { class: isRest ? "bar rest" : "bar", ...place });
  });
  const outline = bars.map(({ training }, at) => {
    if (training == null) return null;
    const [top, before] = [y(training), y(bars[at - 1]?.training ?? 0)];
    return [
      svg("rect", { x: x(at), y: top, width: `${width}%`, height: BOTTOM - top }),
      svg("line", { x1: x(at), x2: x(at), y1: before, y2: top }),
      svg("line", { x1: x(at), x2: x(at + 1), y1: top, y2: top }),
      at === bars.length - 1 && svg("line", { x1: x(at + 1), x2: x(at + 1), y1: top, y2: BOTTOM }),
    ];
  });
  const labels = ticks(feature).map(({ at, text }, n) =>
    svg("text", { x: x(at), y: HEIGHT - 6, "text-anchor": "middle", class: n % 2 ? "minor" : undefined }, text),
  );
  const cursor = svg("rect", { class: "cursor", y: TOP, width: `${width}%`, height: BOTTOM - TOP });
  const plot = svg(
    "svg",
    { height: HEIGHT, "aria-hidden": "true" },
    cursor,
    grid,
    columns,
    svg("g", "training", outline),
    labels,
  );
  const legend = h("div", "row legend");
  const slider = { tabindex: 0, role: "slider", "aria-label": `Histogram of ${feature.name}`, "aria-valuemax": bars.length - 1 };
  const frame = h("div", slider, plot);

  /** @param {number} wanted */
  function select(wanted) {
    const at = Math.max(0, Math.min(bars.length - 1, wanted));
    const { label, live, count, training } = bars[at];
    cursor.setAttribute("x", x(at));
    fill(
      legend,
      h("span", "state series-0", "Live ", h("strong", "", percent(live)), ` (${whole(count)}) `),
      training != null && h("span", "state series-1", "Training ", h("strong", "", percent(training)), " "),
      h("span", "muted range", label),
    );
    Object.assign(frame, { ariaValueNow: at, ariaValueText: legend.textContent });
  }
  /** @param {PointerEvent} event */
  function point(event) {
    const box = plot.getBoundingClientRect();
    select(Math.floor((((event.clientX - box.left) / box.width) * 100 - left) / width));
  }
  frame.addEventListener("pointermove", point);
  frame.addEventListener("pointerdown", point);
  frame.addEventListener("keydown", (event) => {
    const at = Number(frame.ariaValueNow);
    const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: bars.length - 1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    select(next);
  });
  select(bars.findIndex(({ live }) => live === Math.max(...bars.map((bar) => bar.live))));
  return h("div", "stack histogram", frame, legend);
}

/** Horizontal bars for the most frequent values. @param {FeatureStatistics} feature */
export function frequencies(feature) {
  const bars = barsOf(feature);
  const most = tallest(bars);
  const bar = (/** @type {string} */ look, /** @type {number} */ share, /** @type {number} */ y, /** @type {number} */ height) =>
    svg("rect", { class: look, y, height, width: `${(share / most) * 100}%`, rx: 1.5 });
  const rows = bars.map(({ label, live, training, isRest }) =>
    h(
      "tr",
      "",
      h("th", { scope: "row", title: label }, isRest ? label : h("code", "", label)),
      h(
        "td",
        "",
        svg("svg", { height: 16, "aria-hidden": "true" }, [
          bar(isRest ? "bar rest" : "bar", live, feature.training ? 0 : 2, feature.training ? 10 : 12),
          training != null && bar("reference", training, 12, 4),
        ]),
      ),
      h("td", "", percent(live)),
      feature.training && h("td", "", percent(training)),
    ),
  );
  const titles = [
    "Value",
    "Share",
    h("span", "state series-0", "Live"),
    feature.training && h("span", "state series-1", "Training"),
  ];
  const head = titles.map((title) => title && h("th", { scope: "col" }, title));
  return h("table", "frequencies", h("thead", "", h("tr", "", head)), h("tbody", "", rows));
}

/** A plot that fits in a table row. @param {FeatureStatistics} feature */
export function sparkline(feature) {
  const bars = barsOf(feature);
  const [most, width] = [tallest(bars), SPARK.width / Math.max(bars.length, SPARK.bars)];
  const y = (/** @type {number} */ share) => SPARK.height - (share / most) * (SPARK.height - 1);
  const columns = bars.map(({ live, isRest }, at) => {
    const height = live && Math.max(1, SPARK.height - y(live));
    return svg("rect", {
      class: isRest ? "bar rest" : "bar",
      x: at * width + 0.5,
      y: SPARK.height - height,
      width: width - 1,
      height,
    });
  });
  const steps = bars.map(({ training }) => `V${y(training ?? 0)}h${width}`).join("");
  return svg(
    "svg",
    {
      class: "sparkline",
      width: SPARK.width,
      height: SPARK.height,
      role: "img",
      "aria-label": `Distribution of ${feature.name}`,
    },
    svg("path", { class: "grid", d: `M0 ${SPARK.height + 0.5}H${SPARK.width}` }),
    columns,
    bars.some(({ training }) => training) && svg("path", { class: "outline", d: `M0 ${SPARK.height}${steps}V${SPARK.height}` }),
  );
}

/** @param {Bar[]} bars */
const tallest = (bars) => Math.max(...bars.flatMap(({ live, training }) => [live, training ?? 0])) || 1;

/** @param {FeatureStatistics} feature @returns {Bar[]} */
function barsOf(feature) {
  const { sampled, nulls, non_finite } = feature.live;
  const shares = (/** @type {Bin | Frequency} */ { count, training_share }) => ({
    count,
    live: count / (sampled - nulls - non_finite || 1),
    training: training_share,
  });
  return [
    ...feature.histogram.map((bin) => ({
      ...shares(bin),
      label: range(feature, bin),
      isRest: bin.from == null || bin.to == null,
    })),
    ...feature.values.map((one) => ({
      ...shares(one),
      label: one.value === "" ? '""' : (one.value ?? "Other"),
      isRest: one.value == null,
    })),
  ];
}

/** Whether a bin holds one value only. @param {FeatureStatistics} feature @param {Bin} bin */
const isSingle = ({ kind, type }, { from, to }) =>
  (kind === "length" || kind === "date" || type.startsWith("Int")) && from != null && to === from + 1;

/** @param {FeatureStatistics} feature @param {Bin} bin */
function range(feature, bin) {
  const [from, to] = [bin.from, bin.to].map((limit) => limit != null && measured(feature.kind, limit, 13));
  if (from && isSingle(feature, bin)) return from;
  return from && to ? `${from} to under ${to}` : from ? `${from} and above` : `Under ${to}`;
}

/** Labels at round limits. @param {FeatureStatistics} feature */
function ticks(feature) {
  const bins = feature.histogram;
  const inner = bins.flatMap(({ from, to }) => (from == null || to == null ? [] : to - from))[0] ?? 1;
  const isCentered = bins.some((bin) => isSingle(feature, bin));
  const limits = bins.flatMap(({ from, to }, at) => [
    ...(from == null || (isCentered && to == null) ? [] : [{ at: at + Number(isCentered) / 2, value: from }]),
    ...(at === bins.length - 1 && to != null && !isCentered ? [{ at: at + 1, value: to }] : []),
  ]);
  const most = feature.kind === "timestamp" ? 4 : TICKS_MAX;
  const every = [1, 2, 5, 10].find((every) => limits.length / every <= most) ?? 10;
  return limits
    .filter(({ value }) => Math.round(value / inner) % every === 0)
    .map(({ at, value }) => ({ at, text: measured(feature.kind, value, 13) }));
}
