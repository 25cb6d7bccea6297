// A list of data problems, each linked to the place that shows its cause.

import { query, ROOT, session } from "./api.js";
import { fill, h } from "./dom.js";
import { count, whole } from "./format.js";
import { refresh, renew } from "./loading.js";
import { badge, button, note, prose } from "./parts.js";

/** Leaves the rest of the page within reach. */
const FIRST = 6;
/** @type {Record<string, string>} */
const KINDS = {
  stale: "Stale",
  failing: "Failing",
  drifting: "Drifting",
  empty: "Empty",
  missing_rows: "Missing rows",
  quota: "Memory quota",
  erasure: "Erasure",
  deprecated: "Deprecated",
};
/** The section that shows a cause, by the problem's kind, or by its reason if it is `failing`.
 * @type {Record<string, string>} */
const SECTIONS = { stale: "freshness", empty: "loads", check: "checks", load: "loads", history: "history" };

/** @param {string} kind */
export const kindName = (kind) => KINDS[kind] ?? kind;

/** @param {DataProblem[]} problems */
export const severityTone = (problems) => (problems.some(({ severity }) => severity === "error") ? "down" : "troubled");

/** Keeps its filter and its length from one `show` to the next. */
export function problemList() {
  /** @type {DataProblem[]} */
  let all = [];
  let [shown, omitted] = [FIRST, 0];
  const placeholder = "Filter by owner, name or cause";
  const filter = h("input", { type: "text", "aria-label": "Filter problems", placeholder, input: draw });
  const rows = h("div", "stack");
  const more = button("", () => {
    const next = shown;
    shown *= 5;
    draw();
    rows.querySelectorAll("li")[next]?.querySelector("a")?.focus();
  });
  const place = h("div", { class: "stack", hidden: true }, filter, rows, more);
  function draw() {
    const words = filter.value.toLowerCase().split(/\s+/);
    const matching = all.filter((one) => {
      const text = [one.owner || "no owner", title(one), one.cause, one.cluster].join(" ").toLowerCase();
      return words.every((word) => text.includes(word));
    });
    renew(
      rows,
      matching.length ? h("ul", "problems", matching.slice(0, shown).map(row)) : note("No matching problems."),
      omitted > 0 && note(`The list omits ${count(omitted, "problem")}. Open a project or feature group to see its own.`),
    );
    fill(more, `Show more (${whole(matching.length)} total)`);
    more.hidden = matching.length <= shown;
    filter.hidden = all.length <= FIRST && !filter.value && filter !== document.activeElement;
  }
  /** @param {DataProblem[]} problems @param {number} total Includes those that the report omits. */
  function show(problems, total) {
    [all, omitted] = [problems, total - problems.length];
    place.hidden = total === 0;
    draw();
  }
  return { place, show };
}

/** @param {DataProblem} problem */
const title = ({ subject, feature, check }) => [subject || "Cluster", check ?? feature].filter(Boolean).join(" · ");

/** @param {DataProblem} problem */
function row(problem) {
  const { kind, severity, owner, cluster, cause, remedy } = problem;
  const hash = `#/${causeAddress(problem)}`;
  // Browsers ignore a link to the current address.
  const click = () => hash === location.hash && refresh();
  // Erasures have no page.
  const name = kind === "erasure" ? h("strong", "", title(problem)) : h("a", { href: ROOT + hash, click }, title(problem));
  return h(
    "li",
    "",
    h("div", "", badge(kindName(kind), severityTone([problem])), severity === "warning" && h("small", "muted", "warning")),
    h("div", "", name, h("p", "", prose(cause)), h("small", "muted", prose(remedy))),
    h("small", "muted", owner ? ["Owner: ", h("strong", "", owner)] : "No owner", cluster && h("p", "", `Cluster: ${cluster}`)),
  );
}

/** @param {DataProblem} problem */
function causeAddress({ kind, reason, project, group, feature, view, source, training_set = "" }) {
  if (source) return `source/${source}`;
  if (reason === "mirror" && session.cluster) return "federation";
  if (kind === "quota" && project) return `project/${project}?show=memory`;
  if (kind === "drifting") {
    const [page, show] = group && feature ? [`feature/${group}.${feature}`, "distribution"] : [`view/${view}`, "features"];
    return `${page}?${query({ against: training_set, show })}`;
  }
  const definition = view ? `view/${view}` : `group/${group}`;
  if (kind === "missing_rows") return `${definition}?show=coverage`;
  if (kind === "deprecated") return `${definition}?show=statistics`;
  if (reason === "grant" && view) return `view/${view}`;
  if (group) return `group/${group}?${query({ show: SECTIONS[kind] ?? SECTIONS[reason] })}`;
  return project ? `project/${project}` : "cluster";
}
