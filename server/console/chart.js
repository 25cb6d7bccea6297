// Time series charts. The pointer or the arrow keys select a point.

import { fill, h, svg } from "./dom.js";
import { clock, short } from "./format.js";

const [HEIGHT, LEFT, RIGHT, TOP, BOTTOM] = [160, 40, 6, 8, 136];
const MINUTE_US = 60e6;

export class Chart {
  /** @type {Point[]} */
  #points = [];
  /** @type {Maybe} The time that is picked; the newest if none is. */
  #picked = null;
  #scale = { start: 0, span: 60 * MINUTE_US, interval: 0, step: 1, steps: 1 };
  #width = 0;
  #plot = svg("svg", { height: HEIGHT, "aria-hidden": "true" });
  #cursor = svg("g", "cursor");
  #legend = h("div", "row legend");
  #series;
  #frame;

  /** @param {string} title @param {string} unit @param {Record<string, string>} series Labels by measure. */
  constructor(title, unit, series) {
    this.#series = Object.entries(series);
    this.#frame = h("div", { tabindex: 0, role: "slider", "aria-label": `${title}, ${unit}`, "aria-valuenow": 0 }, this.#plot);
    this.element = h(
      "div",
      "card padded stack chart",
      h("h3", "", title, " ", h("small", "muted", unit)),
      this.#frame,
      this.#legend,
    );
    this.#frame.addEventListener("pointermove", (event) => this.#point(event));
    this.#frame.addEventListener("pointerdown", (event) => this.#point(event));
    this.#frame.addEventListener("keydown", (event) => this.#step(event));
    for (const event of ["mouseleave", "blur"]) this.#frame.addEventListener(event, () => this.#pick(null));
    new ResizeObserver(() => this.#draw()).observe(this.#frame);
  }

  /** @param {Traffic} traffic @param {number} minutes */
  show({ points, interval_s }, minutes) {
    const span = minutes * MINUTE_US;
    const start = (points.at(-1)?.end_us ?? Date.now() * 1000) - span;
    this.#points = points.filter((point) => point.end_us >= start);
    const most = Math.max(0, ...this.#points.flatMap((point) => this.#series.map(([measure]) => point[measure] ?? 0))) || 1;
    const power = 10 ** Math.floor(Math.log10(most / 4));
    const step = power * ([1, 2, 5].find((factor) => factor * power * 4 >= most) ?? 10);
    this.#scale = { start, span, interval: interval_s * 1e6, step, steps: Math.ceil(most / step) };
    this.#draw();
  }

  #x = (/** @type {number} */ us) => LEFT + ((us - this.#scale.start) / this.#scale.span) * (this.#width - LEFT - RIGHT);
  #y = (/** @type {number} */ value) => BOTTOM - (value / (this.#scale.step * this.#scale.steps)) * (BOTTOM - TOP);

  #draw() {
    this.#width = this.#frame.clientWidth;
    if (!this.#width || !this.#scale.start) return;
    const lines = this.#series.flatMap(([measure], at) =>
      this.#runs(measure).map((run) => {
        const d = `M${run.join("L")}h0`;
        return svg(
          "g",
          `series-${at}`,
          at === 0 && svg("path", { class: "area", d: `${d}V${BOTTOM}H${run[0][0]}` }),
          svg("path", { class: "line", d }),
        );
      }),
    );
    const nothing = svg("text", { x: (this.#width + LEFT) / 2, y: 46, "text-anchor": "middle" }, "No data in this time range");
    fill(this.#plot, this.#axes(), lines.length ? lines : nothing, this.#cursor);
    this.#pick(this.#picked);
  }

  #axes() {
    const { start, span, step, steps } = this.#scale;
    const marks = [];
    for (let at = 0; at <= steps; at++) {
      const y = this.#y(at * step);
      marks.push(
        svg("path", { class: "grid", d: `M${LEFT} ${y}H${this.#width - RIGHT}` }),
        svg("text", { x: LEFT - 8, y: y + 4, "text-anchor": "end" }, short(at * step)),
      );
    }
    const every = Math.floor(span / 4 / MINUTE_US) * MINUTE_US;
    for (let us = Math.ceil(start / every) * every; us <= start + span; us += every) {
      marks.push(svg("text", { x: this.#x(us), y: HEIGHT - 4, "text-anchor": "middle" }, clock(us).slice(0, 5)));
    }
    return marks;
  }

  /** The line has a gap where there is no data. @param {string} measure */
  #runs(measure) {
    /** @type {number[][][]} */
    const runs = [];
    let before = -Infinity;
    for (const { end_us, [measure]: value } of this.#points) {
      if (value == null) continue;
      if (end_us - before > 1.5 * this.#scale.interval) runs.push([]);
      runs.at(-1)?.push([this.#x(end_us), this.#y(value)]);
      before = end_us;
    }
    return runs;
  }

  /** @param {PointerEvent} event */
  #point(event) {
    const x = event.clientX - this.#frame.getBoundingClientRect().left;
    this.#pick(this.#scale.start + ((x - LEFT) / (this.#width - LEFT - RIGHT)) * this.#scale.span);
  }

  /** @param {KeyboardEvent} event */
  #step(event) {
    const at = Number(this.#frame.ariaValueNow);
    const next = { ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: this.#points.length - 1 }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    this.#pick(this.#points[next]?.end_us ?? this.#picked);
  }

  /** @param {Maybe} us */
  #pick(us) {
    this.#picked = us;
    const at = Math.max(
      0,
      this.#points.findLastIndex((point) => point.end_us <= (us ?? Infinity) + this.#scale.interval / 2),
    );
    const point = this.#points[at];
    if (!point) return;
    const x = this.#x(point.end_us);
    const dots = this.#series.map(
      ([measure], n) =>
        point[measure] != null && svg("circle", { class: `series-${n}`, cx: x, cy: this.#y(point[measure]), r: 3.5 }),
    );
    fill(this.#cursor, us != null && svg("path", { d: `M${x} ${TOP}V${BOTTOM}` }), dots);
    const values = this.#series.map(([measure, label], n) =>
      h("span", `state series-${n}`, `${label} `, h("strong", "", short(point[measure])), " "),
    );
    fill(this.#legend, values, h("time", "muted", clock(point.end_us)));
    Object.assign(this.#frame, {
      ariaValueNow: at,
      ariaValueMax: this.#points.length - 1,
      ariaValueText: this.#legend.textContent,
    });
  }
}
