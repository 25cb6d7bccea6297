// The review of a change: first its YAML and the node's plan, and only then the button that applies it.

import { exported, Problem, send } from "./api.js";
import { byId, h } from "./dom.js";
import { count } from "./format.js";
import { area, field, form } from "./forms.js";
import { later, refresh } from "./loading.js";
import { button, code, empty, note, prose, toast } from "./parts.js";

/** Sends a change that can revoke access. A warning about unconfirmed nodes stays until dismissed or outdated.
 * @param {string} path @param {RequestInit} init */
export async function sendChange(path, init) {
  const { headers } = await send(path, init);
  const unconfirmed = ["node", "cluster"].flatMap((kind) => {
    const names = headers.get(`stoa-unconfirmed-${kind}s`);
    return names ? `${kind}${names.includes(",") ? "s" : ""} ${names}` : [];
  });
  const dismiss = () => document.getElementById("unconfirmed")?.remove();
  dismiss();
  if (!unconfirmed.length) return;
  const warning = h(
    "div",
    { id: "unconfirmed", class: "notice troubled", role: "alert" },
    h("strong", "", `Not confirmed by ${unconfirmed.join(" and ")}`),
    h("p", "", "The change is saved, but a node may use the previous permissions until it catches up."),
    button("Dismiss", dismiss),
  );
  byId("main").before(warning);
  warning.scrollIntoView({ block: "center" });
}

/** Sends a change. If it is refused for its consequences, returns them with a button that accepts their kinds.
 * @param {string} path @param {RequestInit} init @param {() => void} done @param {string[]} [accepted]
 * @returns {Promise<Child | void>} */
export async function sendOnceAccepted(path, init, done, accepted = []) {
  try {
    const separator = path.includes("?") ? "&" : "?";
    await sendChange(accepted.length ? `${path}${separator}accept=${accepted.join(",")}` : path, init);
  } catch (error) {
    if (!(error instanceof Problem && error.consequences.length)) throw error;
    const kinds = [...accepted, ...error.consequences.map(({ kind }) => kind)];
    return [
      h("h3", "", "Nothing was changed yet"),
      error.consequences.map(({ subject, message }) => h("p", "notice troubled", `${subject}: ${message}`)),
      form(null, "Accept these consequences", () => sendOnceAccepted(path, init, done, kinds)),
    ];
  }
  done();
}

/** @param {string} yaml @param {string} [next] The page to show afterwards. */
export async function review(yaml, next) {
  const answer = await send("definitions/plan", { method: "POST", body: yaml });
  /** @type {Plan} */
  const plan = await answer.json();
  const warnings = (plan.warnings ?? []).map((text) => h("p", "notice troubled", prose(`Warning: ${text}`)));
  if (!plan.changes.length) return [empty("No changes", "The catalog already matches these definitions."), warnings];
  function apply() {
    const headers = { "If-Match": answer.headers.get("ETag") ?? "" };
    return sendOnceAccepted("definitions/apply", { method: "POST", body: yaml, headers }, () => {
      toast(`Applied ${count(plan.changes.length, "change")}`);
      refresh(next);
    });
  }
  return [
    h("h3", "", "YAML to apply"),
    code(yaml),
    h("h3", "", "Planned changes"),
    difference(plan.text),
    warnings,
    form(null, "Apply", apply),
  ];
}

/** @param {Record<string, string>} which */
export function editor(which) {
  return later(async () => {
    const before = await exported(which);
    return form(area("YAML", "yaml", before, 14), "Review", async ({ yaml }) => {
      const reviewed = await review(yaml);
      // The plan's ETag detects later changes. This detects those made while the user was editing.
      if ((await exported(which)) !== before)
        throw new Problem(412, "The definition changed while you edited it. Copy your text and reopen the editor.");
      return reviewed;
    });
  });
}

/** @param {{name: string, yaml: string, path: string, warning: string, next?: string}} what */
export function removal({ name, yaml, path, warning, next }) {
  /** @param {Record<string, string>} values */
  async function drop({ typed }) {
    if (typed.trim() !== name) throw new Error(`The name does not match ${name}. Nothing was dropped.`);
    return sendOnceAccepted(path, { method: "DELETE" }, () => {
      toast("Dropped");
      refresh(next);
    });
  }
  return [
    note(warning),
    difference(yaml.trimEnd().replace(/^/gm, "- ")),
    form(field(`Type ${name} to confirm`, "typed", { required: true }), "Confirm drop", drop),
  ];
}

/** @param {string} text */
function difference(text) {
  const lines = text
    .trimEnd()
    .split("\n")
    .map((line) => h("span", { "+": "serves", "-": "down", "!": "down" }[line.trimStart()[0]], `${line}\n`));
  return h("pre", { class: "difference", tabindex: 0 }, lines);
}
