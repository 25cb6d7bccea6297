// Plots of one feature's checks over time. The pointer or the arrow keys select a check.

import { fill, h, svg } from "./dom.js";
import { measured, percent } from "./format.js";
import { badge } from "./parts.js";
import { LEVELS } from "./statistics.js";

const [HEIGHT, LEFT, RIGHT, TOP, BOTTOM] = [132, 4, 4, 20, 98];
const [STRIP_TOP, STRIP_HEIGHT] = [103, 8];
const [SMALL_WIDTH, SMALL_HEIGHT] = [132, 22];
const MAJOR_PSI = 0.25;
const PAUSE_FACTOR = 4;
const DAY_US = 86_400e6;

/** @typedef {"psi" | "null_share" | "mean"} Figure */

/** @param {Measure} kind @param {Figure} figure @param {Maybe} value */
export function formatted(kind, figure, value) {
  if (figure === "psi") return value == null ? "–" : Number(value).toFixed(2);
  return figure === "mean" ? measured(kind, value) : percent(value);
}

/** @param {TrendPoint} point */
export const levelBadge = (point) => point.level && badge(levelName(point), tone(point));

/** @param {TrendPoint} point */
export const levelName = ({ level, ignored }) =>
  level ? `${level === "inconclusive" ? level : LEVELS[level][0]}${ignored ? ", ignored" : ""}` : "not compared";

/** @param {TrendPoint} point */
const tone = ({ level, ignored }) => (level && !ignored ? LEVELS[level][1] : "");

/** The charts of a feature, which share the selected check.
 * @param {Trend} trend With at least one point. @param {TrainingSet[]} sets Marked at the time when they were saved. */
export function trendCharts(trend, sets) {
  const { kind, points } = trend;
  /** @type {[Figure, string, boolean][]} */
  const offered = [
    ["psi", "Drift (PSI)", points.some(({ level }) => level)],
    ["mean", kind === "length" ? "Mean length" : "Mean", points.some(({ mean }) => mean != null)],
    ["null_share", "Nulls", true],
  ];
  const select = (/** @type {number} */ at) => charts.forEach((one) => one.select(at));
  const charts = offered.filter(([, , isShown]) => isShown).map(([figure, title]) => chart(trend, figure, title, sets, select));
  return h(
    "div",
    "trend-charts",
    charts.map(({ element }) => element),
  );
}

/** A line without axes, for a table cell. @param {TrendPoint[]} points @param {Figure} figure */
export function smallLine(points, figure) {
  const y = verticalScale(range(points, figure), 2, SMALL_HEIGHT - 2);
  return small(svg("path", { class: "line", d: path(points, figure, timeScale(points, 2, SMALL_WIDTH - 2), y) }));
}

/** The levels of drift, for a table cell. @param {TrendPoint[]} points */
export const smallStrip = (points) => small(strip(points, timeScale(points, 0, SMALL_WIDTH), 4, SMALL_HEIGHT - 8));

const small = (/** @type {Child} */ content) =>
  svg("svg", { class: "trend small", width: SMALL_WIDTH, height: SMALL_HEIGHT, "aria-hidden": "true" }, content);

/** @param {Trend} trend @param {Figure} figure @param {string} title @param {TrainingSet[]} sets
 * @param {(at: number) => void} selectInAll */
function chart({ name, kind, points }, figure, title, sets, selectInAll) {
  const last = points.length - 1;
  const [low, high] = range(points, figure);
  const y = verticalScale([low, high], TOP, BOTTOM);
  const [plot, cursor] = [svg("svg", { class: "trend", height: HEIGHT, "aria-hidden": "true" }), svg("g", "cursor")];
  const slider = { tabindex: 0, role: "slider", "aria-label": `${title} of ${name} over time`, "aria-valuemin": 0 };
  const [frame, legend] = [h("div", { ...slider, "aria-valuemax": last }, plot), h("div", "row legend")];
  let [x, selected] = [timeScale(points, 0, 0), last];

  function draw() {
    const right = frame.clientWidth - RIGHT;
    if (right <= LEFT) return;
    x = timeScale(points, LEFT, right);
    const gridLine = (/** @type {number} */ value) => [
      svg("path", { class: "grid", d: `M${LEFT} ${y(value)}H${right}` }),
      (figure === "mean" || value > 0) &&
        svg("text", { class: "value", x: LEFT, y: y(value) + (value < high ? 12 : -4) }, formatted(kind, figure, value)),
    ];
    const saved = sets.filter(({ created_us: us }) => figure === "psi" && us > points[0].at_us && us < points[last].at_us);
    const spanUs = points[last].at_us - points[0].at_us;
    fill(
      plot,
      saved.map(({ created_us }) => svg("path", { class: "saved", d: `M${x(created_us)} ${TOP}V${BOTTOM}` })),
      figure === "psi" && strip(points, x, STRIP_TOP, STRIP_HEIGHT),
      svg("path", { class: "line", d: path(points, figure, x, y) }),
      [...new Set([low, high])].map(gridLine),
      last > 0 && svg("text", { x: LEFT, y: HEIGHT - 4 }, time(points[0].at_us, spanUs)),
      svg("text", { x: right, y: HEIGHT - 4, "text-anchor": "end" }, time(points[last].at_us, spanUs)),
      cursor,
    );
    select(selected);
  }

  /** @param {number} at */
  function select(at) {
    selected = at;
    const point = points[at];
    const [value, cx] = [point[figure], x(point.at_us)];
    fill(cursor, svg("path", { d: `M${cx} ${TOP}V${BOTTOM}` }), value != null && svg("circle", { cx, cy: y(value), r: 3.5 }));
    const level = figure === "psi" && [levelBadge(point) ?? levelName(point), " "];
    fill(legend, h("strong", "", formatted(kind, figure, value)), " ", level, h("time", "muted", time(point.at_us)));
    Object.assign(frame, { ariaValueNow: at, ariaValueText: legend.textContent });
  }

  /** @param {PointerEvent} event */
  function selectNearest(event) {
    const distances = points.map(({ at_us }) => Math.abs(x(at_us) - (event.clientX - frame.getBoundingClientRect().left)));
    selectInAll(distances.indexOf(Math.min(...distances)));
  }
  frame.addEventListener("pointermove", selectNearest);
  frame.addEventListener("pointerdown", selectNearest);
  frame.addEventListener("mouseleave", () => selectInAll(last));
  frame.addEventListener("keydown", (event) => {
    const next = { ArrowLeft: selected - 1, ArrowRight: selected + 1, Home: 0, End: last }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    if (points[next]) selectInAll(next);
  });
  new ResizeObserver(draw).observe(frame);
  select(last);
  return { element: h("div", "card padded stack", h("h3", "", title), frame, legend), select };
}

/** The values that a plot covers. Shares start at zero, and small ones stay small.
 * @param {TrendPoint[]} points @param {Figure} figure @returns {[number, number]} */
function range(points, figure) {
  const values = points.flatMap((point) => (point[figure] == null ? [] : [Number(point[figure])]));
  if (figure === "mean") return [Math.min(...values), Math.max(...values)];
  return [0, Math.max(figure === "psi" ? MAJOR_PSI : 0.01, ...values)];
}

/** @param {[number, number]} range @param {number} top @param {number} bottom @returns {(value: number) => number} */
const verticalScale =
  ([low, high], top, bottom) =>
  (value) =>
    bottom - (high > low ? (value / 2 - low / 2) / (high / 2 - low / 2) : 0.5) * (bottom - top);

/** A single check is at the right end. @param {TrendPoint[]} points @param {number} left @param {number} right */
function timeScale(points, left, right) {
  const [first, last] = [points[0].at_us, points[points.length - 1].at_us];
  return (/** @type {number} */ us) => right - ((last - us) / (last - first || 1)) * (right - left);
}

/** Whether checks are missing before a point. Intervals grow with age, so it compares those nearby.
 * @param {TrendPoint[]} points @param {number} at */
function followsPause(points, at) {
  const interval = (/** @type {number} */ end) => (points[end] && points[end - 1] ? points[end].at_us - points[end - 1].at_us : 0);
  const usual = Math.max(...[at - 2, at - 1, at + 1, at + 2].map(interval));
  return usual > 0 && interval(at) > PAUSE_FACTOR * usual;
}

/** The line has a gap where there is no check, or no value.
 * @param {TrendPoint[]} points @param {Figure} figure @param {(us: number) => number} x @param {(value: number) => number} y */
const path = (points, figure, x, y) =>
  points
    .map(({ at_us, [figure]: value }, at) =>
      value == null ? "" : `${points[at - 1]?.[figure] == null || followsPause(points, at) ? "M" : "L"}${x(at_us)} ${y(value)}h0`,
    )
    .join("");

/** A bar for each check, up to halfway to its neighbors. Its height repeats its color.
 * @param {TrendPoint[]} points @param {(us: number) => number} x @param {number} top @param {number} height */
function strip(points, x, top, height) {
  const bars = points.map((point, at) => {
    const neighbors = [followsPause(points, at) ? at : at - 1, followsPause(points, at + 1) ? at : at + 1];
    const [from, to] = neighbors.map((other) => x(((points[other] ?? point).at_us + point.at_us) / 2));
    const [width, size] = [Math.max(2, to - from), height * ({ down: 1, troubled: 0.6 }[tone(point)] ?? 0.25)];
    const bar = { class: `level ${tone(point)}`, x: to - width, y: top + height - size, width, height: size };
    return point.level && svg("rect", bar);
  });
  return svg("g", "levels", bars);
}

/** In the browser's time zone, as precise as a plot over `spanUs` needs. @param {number} us */
export function time(us, spanUs = 0) {
  const clock = spanUs < 7 * DAY_US ? /** @type {const} */ ({ hour: "2-digit", minute: "2-digit" }) : {};
  const seconds = spanUs > 0 && spanUs < 300e6 ? "2-digit" : undefined;
  return new Date(us / 1000).toLocaleString("en-GB", { day: "numeric", month: "short", ...clock, second: seconds });
}
