// An example read with sample keys, and the equivalent client code.

import { ask, post, query, ROOT } from "./api.js";
import { fill, h } from "./dom.js";
import { field, form } from "./forms.js";
import { later } from "./loading.js";
import { badge, choice, code, empty, longTable, note, section } from "./parts.js";
import { curl, python, rust } from "./snippets.js";

/** @param {Kind} kind @param {Description} described @param {Feature} [feature] */
export async function example(kind, described, feature) {
  const path = `${kind}s/${described.name}`;
  const readable = (feature ? [feature] : described.features).filter((one) => one.may_read);
  if (!readable.length && !described.hidden.some((one) => one.may_read))
    return section("Example read", empty("No permission to read these values", "Ask a project owner for access."));
  const { row, remark } = await firstKeys(path);
  let [keys, language] = [row, "curl"];

  const snippet = h("div");
  function showCode() {
    if (language === "rust")
      fill(
        snippet,
        later(() => rustCode(kind, described, keys, feature)),
      );
    else fill(snippet, code((language === "curl" ? curl : python)(`${ROOT}v1/${path}/read`, request(described, keys))));
  }
  /** @param {Row} given */
  async function read(given) {
    keys = given;
    showCode();
    return values(await post(`${path}/read`, request(described, keys)), [...readable, ...described.on_demand]);
  }
  const fields = described.keys.map(({ name, type }) => field(name, name, { value: String(row[name] ?? ""), placeholder: type }));
  for (const { name, type } of described.inputs) fields.push(field(name, name, { placeholder: `${type} input` }));
  const reader = form(h("div", "fields", fields), "Read", read);
  const first = remark ? note(remark) : later(() => read(row));
  for (const event of ["submit", "input"]) reader.addEventListener(event, () => first.remove());
  const languages = choice("Language", { curl: "curl", python: "Python", rust: "Rust" }, language, (chosen) => {
    language = chosen;
    showCode();
  });
  showCode();
  return h("div", "halves", section("Example read", reader, first), section("In your code", languages, snippet));
}

/** @param {string} path @returns {Promise<{row: Row, remark: string}>} */
function firstKeys(path) {
  return ask(`${path}/examples`).then(
    ({ rows }) => ({ row: rows[0] ?? {}, remark: rows.length ? "" : "No sample rows found. Enter an entity key." }),
    (error) => ({ row: {}, remark: `Enter an entity key. Could not load sample keys: ${error.message}` }),
  );
}

/** An empty input is null.
 * @param {Description} described @param {Row} given @returns {ReadRequest} */
function request({ keys, inputs }, given) {
  const values = inputs.map(({ name }) => [name, (Object.hasOwn(given, name) && given[name]) || null]);
  return { rows: [typed(keys, given)], ...(inputs.length > 0 && { inputs: Object.fromEntries(values) }) };
}

/** Fields hold text; code reads better with numbers where those are exact. An empty field is a null key.
 * @param {Key[]} keys @param {Row} row @returns {Row} */
function typed(keys, row) {
  const entries = keys.map(({ name, type }) => {
    if (row[name] === "") return [name, null];
    const text = String(row[name] ?? (type.startsWith("Int") ? 1 : ""));
    if (type === "Bool" && /^(true|false)$/.test(text)) return [name, text === "true"];
    return [name, type.startsWith("Int") && /^-?\d{1,15}$/.test(text) ? Number(text) : text];
  });
  return Object.fromEntries(entries);
}

/** @param {ReadAnswer} answer @param {Key[]} features */
function values({ rows: [row] }, features) {
  return longTable(["Feature", "Value", "Status"], features, ({ name }) => {
    const [value, status] = [row.values[name] ?? "–", row.status[name] ?? "unavailable"];
    const tone = { present: "serves", unavailable: "down", stale: "troubled", expired: "troubled" }[status];
    return [
      name,
      h("code", "value", typeof value === "string" ? value : JSON.stringify(value)),
      badge(status.replace("_", " "), tone),
    ];
  });
}

/** The Rust client only reads views, so the snippet for a feature group uses a view that includes it.
 * @param {Kind} kind @param {Description} described @param {Row} keys @param {Feature} [feature] */
async function rustCode(kind, described, keys, feature) {
  /** @type {Cluster | null} */
  const cluster = await ask("cluster").catch(() => null);
  const node = cluster?.nodes.find(({ node }) => node === cluster.asked) ?? { address: "127.0.0.1:7001", zone: "a" };
  if (kind === "view") return code(rust(described, typed(described.keys, keys), node));
  /** @type {Lineage} */
  const { below } = await ask(`groups/${described.name}/lineage?${query({ feature: feature?.name ?? "" })}`);
  const name = below.find(({ to }) => to.startsWith("view "))?.to.split(" ")[1];
  if (!name) return empty("Not used by any view", "The Rust client reads feature views. Create one to see sample code.");
  const [view, { row }] = await Promise.all([ask(`views/${name}`), firstKeys(`views/${name}`)]);
  return code(rust(view, typed(view.keys, { ...row, ...keys }), node));
}
