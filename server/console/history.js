// The state of a feature group's history, and the form that configures it.

import { ask, exported, query } from "./api.js";
import { h } from "./dom.js";
import { count, span, whole } from "./format.js";
import { field, form } from "./forms.js";
import { later } from "./loading.js";
import { badge, missingClusters, note, pairs, prose, section } from "./parts.js";
import { review } from "./review.js";
import { withFields } from "./yaml.js";

/** What is wrong with a history, if anything. @param {GroupHistory} history */
export function assess({ group, state, problem, open_gaps }) {
  if (state === "stalled") return { label: "stalled", tone: "down", advice: problem };
  if (state === "no_archiver")
    return { label: "no archiver", tone: "troubled", advice: prose("Start one with `stoa archive --history DEST`.") };
  if (open_gaps > 0)
    return {
      label: count(open_gaps, "open gap"),
      tone: "troubled",
      advice: prose(`Some writes may be missing. See \`stoa history gaps ${group}\`.`),
    };
  return { label: "archiving", tone: "serves", advice: null };
}

/** @param {Description} described */
export function historyOfGroup({ name, history }) {
  if (!history) return section("History", note(prose("Only the newest values are kept. Training sets need `history: true`.")));
  async function load() {
    /** @type {Gathered & {histories: GroupHistory[]}} */
    const response = await ask(`histories?${query({ group: name })}`);
    if (response.unreachable_clusters) return missingClusters(response);
    const [found] = response.histories;
    if (!found) return note("There is no status while the feature group is being restored.");
    const { label, tone, advice } = assess(found);
    const figures = {
      State: badge(label, tone),
      "Archived rows": whole(found.rows),
      Retention: found.retention_us ? span(found.retention_us) : "unlimited",
      "Open gaps": whole(found.open_gaps),
      "Last report": found.report_age_seconds == null ? "never" : `${span(found.report_age_seconds * 1e6)} ago`,
    };
    return [
      pairs(figures, "card figures"),
      advice && h("p", `notice ${tone}`, advice),
      found.location && note("Stored in ", h("code", "", found.location), found.archiver && ` by ${found.archiver}`),
    ];
  }
  return section("History", later(load));
}

/** @param {Record<string, string>} which */
export async function configureHistory(which) {
  const current = /^history: "?([^"\n]*)/m.exec(await exported(which))?.[1] ?? "false";
  const isOn = current !== "false";
  const fields = [
    h("label", "row", h("input", { type: "checkbox", name: "keep", checked: isOn }), "Keep history for training sets"),
    field(
      "Retention",
      "retention",
      { value: isOn && current !== "true" ? current : "" },
      "Such as 90d. Leave empty to keep everything.",
    ),
  ];
  return form(fields, "Review", async ({ keep, retention }) =>
    review(withFields(await exported(which), { history: keep ? retention.trim() || true : false })),
  );
}
