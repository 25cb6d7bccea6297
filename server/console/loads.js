// The recent loads of a feature group.

import { ask, Problem } from "./api.js";
import { checkResults } from "./checks.js";
import { h } from "./dom.js";
import { span, whole } from "./format.js";
import { later } from "./loading.js";
import { badge, note, section, table } from "./parts.js";

/** @type {Record<string, string>} */
const TONES = { finished: "serves", failed: "down", interrupted: "down", rolled_back: "troubled" };
const COUNTS = {
  read: "read",
  written: "written",
  history_only: "history only",
  unchanged: "unchanged",
  removed: "removed",
  deleted: "superseded by a delete",
  expired: "expired",
  bad: "rejected",
};

/** @param {string} name */
export function loadsOfGroup(name) {
  async function list() {
    try {
      /** @type {{loads: Load[]}} */
      const { loads } = await ask(`groups/${name}/loads`);
      if (loads.length === 0) return note("No loads have been recorded.");
      const head = ["Started", "Outcome", "Mode", "Principal", "Input", "Rows"];
      if (!loads.some(({ checks }) => checks?.length)) return table(head, loads.map(row));
      const rows = loads.map((load) => row(load).toSpliced(2, 0, load.checks?.length ? checkResults(load.checks) : "–"));
      return table(head.toSpliced(2, 0, "Checks"), rows);
    } catch (error) {
      if (error instanceof Problem && error.status === 403) return note("Only members of its project see the loads.");
      throw error;
    }
  }
  return section("Loads", later(list));
}

/** @param {Load} load @returns {Child[]} */
function row({ started, ended, outcome, mode, principal, input, name, counts }) {
  const shown = Object.entries(COUNTS).filter(([key]) => counts[key] > 0 || key === "read");
  return [
    [h("code", "nowrap", started), ended && note(`took ${span((Date.parse(ended) - Date.parse(started)) * 1000)}`)],
    badge(outcome.replace("_", " "), TONES[outcome]),
    mode,
    principal,
    [h("code", "expression", input), name && note(name)],
    shown.map(([key, label]) => `${whole(counts[key])} ${label}`).join(", "),
  ];
}
