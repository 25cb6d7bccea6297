// The data health report: whether the data is healthy, and which kinds of problems it has.

import { ask, query } from "./api.js";
import { fill, h } from "./dom.js";
import { clock, count, whole } from "./format.js";
import { live, renew } from "./loading.js";
import { note, prose } from "./parts.js";
import { kindName, problemList, severityTone } from "./problems.js";

const REPORT_EVERY_MS = 10_000;
const UNKNOWN_MAX = 20;
const NOTICES_MAX = 3;
/** The kinds that always have a counter, and its text if there was nothing to evaluate.
 * @type {Record<string, string>} */
const UNMONITORED = {
  stale: "no freshness targets",
  failing: "nothing to check",
  drifting: "no training sets",
  empty: "nothing to check",
  missing_rows: "too few reads",
  quota: "no quotas",
};

/** Calls `show` with each report, and with null while there is none. Returns the element that shows errors.
 * @param {Record<string, string>} scope @param {(report: DataHealth | null) => void} show */
function watch(scope, show) {
  return live(REPORT_EVERY_MS, async () => {
    try {
      show(await ask(`data-health?${query(scope)}`));
    } catch (error) {
      show(null);
      throw error;
    }
  });
}

/** The overall status, a counter for each kind of problem, and the problems. @param {Record<string, string>} scope */
export function healthPanel(scope = {}) {
  const [verdict, time] = [h("div", { role: "status" }), h("small", "muted")];
  const counters = h("div", { class: "counters", role: "group", "aria-label": "Filter by kind" });
  const [list, unknown, notices] = [problemList(), unknownList(), noticeList()];
  let chosen = "";
  /** @type {DataHealth | null} */
  let latest = null;
  /** @param {string} kind */
  function choose(kind) {
    chosen = kind === chosen ? "" : kind;
    show(latest);
  }
  /** @param {DataHealth | null} report */
  function show(report) {
    latest = report;
    if (!report?.totals[chosen]) chosen = "";
    renew(verdict, headline(report));
    fill(time, report && `Checked at ${clock(report.evaluated_us)}`);
    renew(counters, report && kinds(report).map((kind) => counter(report, kind, chosen, choose)));
    const problems = report?.problems.filter(({ kind }) => !chosen || kind === chosen) ?? [];
    list.show(problems, report?.totals[chosen] ?? sum(report?.totals));
    unknown.show(report?.unknown ?? []);
    notices.show(report?.notices ?? []);
  }
  const parts = [h("div", "row apart", verdict, time), watch(scope, show), counters, list.place, unknown.place, notices.place];
  return h("section", { class: "card padded health", "aria-label": "Data health" }, parts);
}

/** The problems of a feature group, a view or a feature, if it has any.
 * @param {Record<string, string>} scope @param {string} feature @param {(report: DataHealth | null) => void} showMore */
export function ownProblems(scope, feature, showMore = () => {}) {
  const [list, unknown, notices] = [problemList(), unknownList(), noticeList()];
  const title = h("h2");
  const place = h("section", { class: "card padded health", "aria-label": "Problems", hidden: true });
  const status = watch(scope, (report) => {
    const problems = report?.problems.filter((one) => !feature || (one.feature ?? feature) === feature) ?? [];
    const isKnown = report?.unknown.length === 0;
    place.hidden = isKnown && !problems.length && !report?.notices?.length;
    fill(title, problems.length ? count(problems.length, "problem") : isKnown ? "Notices" : "Data health is unknown");
    notices.show(report?.notices ?? []);
    list.show(problems, problems.length);
    unknown.show(report?.unknown ?? []);
    showMore(report);
  });
  fill(place, title, status, list.place, unknown.place, notices.place);
  return place;
}

/** @param {Record<string, number>} counts */
const sum = (counts = {}) => Object.values(counts).reduce((all, one) => all + one, 0);

/** @param {DataHealth} report */
const kinds = ({ totals, unknown }) => [
  ...new Set([
    ...Object.keys(UNMONITORED),
    ...Object.keys(totals).filter((kind) => totals[kind] > 0 || unknown.some((one) => one.kind === kind)),
  ]),
];

/** @param {DataHealth | null} report */
function headline(report) {
  /** @type {(tone: string, symbol: string, text: string) => Child} */
  const line = (tone, symbol, text) => h("h2", `verdict ${tone}`, h("span", { "aria-hidden": "true" }, symbol), text);
  const total = sum(report?.totals);
  if (report && total)
    return line(severityTone(report.problems), "!", `${count(total, "problem")} ${total === 1 ? "needs" : "need"} attention`);
  if (!report || report.status !== "healthy" || report.unknown.length) return line("", "?", "Data health is unknown");
  return sum(report.evaluated) ? line("serves", "✓", "Your data is healthy") : line("", "–", "No data to check yet");
}

/** @param {DataHealth} report @param {string} kind @param {string} chosen @param {(kind: string) => void} choose */
function counter({ problems, totals, evaluated, unknown }, kind, chosen, choose) {
  const isUnknown = unknown.some((one) => one.kind === kind || one.kind === "all");
  const name = kind === "quota" ? "At or near quota" : kindName(kind);
  /** @type {(figure: string, detail: string) => Child} */
  const content = (figure, detail) => [h("span", "", name), " ", h("b", "", figure), " ", h("small", "muted", detail)];
  const checked = isUnknown ? "not fully checked" : `${whole(evaluated[kind])} checked`;
  if (totals[kind]) {
    const tone = severityTone(problems.filter((one) => one.kind === kind));
    const attributes = { type: "button", class: tone, "aria-pressed": String(kind === chosen), click: () => choose(kind) };
    return h("button", attributes, content(whole(totals[kind]), checked));
  }
  if (isUnknown) return h("div", "unknown", content("?", checked));
  return evaluated[kind] ? h("div", "serves", content("0", checked)) : h("div", "", content("–", UNMONITORED[kind]));
}

/** What could not be evaluated. It stays open or closed from one report to the next. */
function unknownList() {
  const [title, reasons] = [h("summary"), h("div")];
  const place = h("details", { hidden: true }, title, reasons);
  /** @param {DataHealth["unknown"]} unknown */
  function show(unknown) {
    if (place.hidden) place.open = unknown.length <= 3;
    place.hidden = !unknown.length;
    fill(title, `Could not be checked (${whole(unknown.length)})`);
    const lines = unknown.slice(0, UNKNOWN_MAX).map(({ kind, subject, reason }) => {
      const what = [kind !== "all" && kindName(kind), subject].filter(Boolean).join(", ");
      return note(what && h("strong", "", `${what}: `), prose(reason));
    });
    renew(reasons, lines, unknown.length > UNKNOWN_MAX && note(prose("`stoa health` lists the rest.")));
  }
  return { place, show };
}

/** What deserves attention but is not a problem, such as a deprecation or a `personal` mark without effect. */
function noticeList() {
  const place = h("div", { class: "stack", hidden: true });
  /** @param {DataProblem[]} notices */
  function show(notices) {
    place.hidden = !notices.length;
    const lines = notices.slice(0, NOTICES_MAX).map((one) => h("p", "notice troubled", prose(`${one.cause} ${one.remedy}`)));
    renew(place, lines, notices.length > NOTICES_MAX && note(prose("`stoa health` lists more such notices.")));
  }
  return { place, show };
}
