// An example read with sample keys, and the equivalent client code.

import { parameter, setParameters } from "./address.js";
import { ask, post, PREVIEW, query, ROOT } from "./api.js";
import { fill, h } from "./dom.js";
import { field, form } from "./forms.js";
import { later } from "./loading.js";
import { badge, choice, code, empty, longTable, note, section } from "./parts.js";
import { curl, java, python, rust } from "./snippets.js";

const LANGUAGES = { curl: "curl", python: "Python", java: "Java", rust: "Rust" };
/** How many of a feature group's views are tried for its client code. */
const VIEWS_MAX = 5;

/** @param {Kind} kind @param {Description} described @param {Feature} [feature] */
export async function example(kind, described, feature) {
  const path = `${kind}s/${described.name}`;
  const readable = (feature ? [feature] : described.features).filter((one) => one.may_read);
  if (!readable.length && !described.hidden.some((one) => one.may_read))
    return section("Example read", empty("No permission to read these values", "Ask a project owner for access."));
  const { row, remark } = await firstKeys(path);
  let keys = row;
  let language = Object.hasOwn(LANGUAGES, parameter("language")) ? parameter("language") : "curl";

  const snippet = h("div");
  async function clientCode() {
    const chosen = language;
    const found = kind === "view" ? { view: described, row: {} } : await viewOf(described, feature);
    if (!found) return empty("No view to read", "The Python, Java and Rust clients read feature views. Create one to see their code.");
    const read = request(found.view, { ...found.row, ...keys });
    if (chosen === "rust") return code(rust(found.view, read.rows[0], await servingNode()));
    return code((chosen === "java" ? java : python)(found.view, read));
  }
  function showCode() {
    fill(snippet, language === "curl" ? code(curl(`${ROOT}v1/${path}/read`, request(described, keys))) : later(clientCode));
  }
  /** @param {Row} given */
  async function read(given) {
    keys = given;
    showCode();
    return values(await post(`${path}/read`, request(described, keys), PREVIEW), [...readable, ...described.on_demand]);
  }
  const fields = described.keys.map(({ name, type }) => field(name, name, { value: String(row[name] ?? ""), placeholder: type }));
  for (const { name, type } of described.inputs) fields.push(field(name, name, { placeholder: `${type} input` }));
  const reader = form(h("div", "fields", fields), "Read", read);
  const first = remark ? note(remark) : later(() => read(row));
  for (const event of ["submit", "input"]) reader.addEventListener(event, () => first.remove());
  const languages = choice("Language", LANGUAGES, language, (chosen) => {
    language = chosen;
    setParameters({ language });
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

async function servingNode() {
  /** @type {Cluster | null} */
  const cluster = await ask("cluster").catch(() => null);
  return cluster?.nodes.find(({ node }) => node === cluster.asked) ?? { address: "127.0.0.1:7001", zone: "a" };
}

/** The clients only read views, so the code for a feature group uses one that includes it and that the caller can read.
 * @param {Description} group @param {Feature} [feature] */
async function viewOf(group, feature) {
  /** @type {Lineage} */
  const { below } = await ask(`groups/${group.name}/lineage?${query({ feature: feature?.name ?? "" })}`);
  const names = new Set(below.filter(({ to }) => to.startsWith("view ")).map(({ to }) => to.split(" ")[1]));
  /** @type {Description[]} */
  const usable = [];
  for (const name of [...names].slice(0, VIEWS_MAX)) {
    /** @type {Description | null} */
    const view = await ask(`views/${name}`).catch((error) => ([403, 404].includes(error.status) ? null : Promise.reject(error)));
    if (!view || view.unserved || ![...view.features, ...view.hidden].every((one) => one.may_read)) continue;
    usable.push(view);
    if (!view.deprecated) break;
  }
  const view = usable.at(-1);
  return view && { view, row: (await firstKeys(`views/${view.name}`)).row };
}
