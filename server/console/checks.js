// A feature group's checks, and their results in a load.

import { h } from "./dom.js";
import { count, whole } from "./format.js";
import { badge, note, prose, table } from "./parts.js";
import { severityTone } from "./problems.js";

/** @param {Description} described @param {DataHealth | null} report */
export function checkTable({ name: group, checks }, report) {
  const isKnown = report?.unknown.every(({ kind }) => kind !== "failing" && kind !== "all");
  const rows = checks.map((check) => {
    const problems = report?.problems.filter((one) => one.group === group && one.check === check.name) ?? [];
    const failing = problems.length > 0 && [badge("failing", severityTone(problems)), problems.map(({ cause }) => h("p", "muted problem", prose(cause)))];
    const state = failing || (isKnown ? badge("no recent failures", "serves") : badge("unknown"));
    return [check.name, state, h("code", "expression", check.expression), policy(check)];
  });
  return table(["Check", "State", "Expression", "On failure"], rows);
}

/** @param {Check} check */
function policy({ mostly, on_failure }) {
  if (mostly == null) return on_failure === "warn" ? "warn" : "reject the row";
  return `${on_failure === "warn" ? "warn" : "refuse the load"} if under ${Number((mostly * 100).toPrecision(12))} % pass`;
}

/** Names the checks that rows have failed, and counts the others. @param {CheckResult[]} results */
export function checkResults(results) {
  const tones = { passed: "serves", warned: "troubled", failed: "down", skipped: "" };
  const clean = Map.groupBy(
    results.filter(({ failed }) => !failed),
    ({ outcome }) => outcome,
  );
  return [
    results.map(
      ({ name, outcome, failed, checked }) =>
        failed > 0 && h("div", "nowrap", badge(outcome, tones[outcome]), " ", name, note(`${whole(failed)} of ${count(checked, "row")} failed`)),
    ),
    [...clean].map(([outcome, { length }]) => [badge(`${length} ${outcome}`, tones[outcome]), " "]),
  ];
}
