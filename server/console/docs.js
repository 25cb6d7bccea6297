// Every operation of /openapi.json, with a form that sends it.

import { PREVIEW, ROOT } from "./api.js";
import { h } from "./dom.js";
import { area, field, form, select } from "./forms.js";
import { badge, code, heading, note, prose, section, table } from "./parts.js";

/** A longer response is offered as a download. */
const SHOWN_BYTES_MAX = 200_000;

/** @typedef {Operation & {method: string, path: string}} Route */

/** @type {Record<string, Schema>} */
let schemas = {};

export async function docsPage() {
  /** @type {OpenApi} */
  const api = await (await fetch(`${ROOT}openapi.json`)).json();
  schemas = api.components.schemas;
  const routes = Object.entries(api.paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, one]) => ({ ...one, path, method: method.toUpperCase() })),
  );
  const topics = [...new Set(["rows", "catalog", ...routes.map((route) => route.tags[0])])];
  const shapes = Object.entries(schemas).map(([name, schema]) => folded(h("code", "", name), () => members(schema)));
  return [
    heading(
      h("a", { href: `${ROOT}openapi.json` }, "openapi.json"),
      "Try the API",
      "Requests run against this cluster with your permissions and can modify live data.",
    ),
    topics.map((topic) =>
      section(
        topic[0].toUpperCase() + topic.slice(1),
        h("div", "card folds", routes.filter((route) => route.tags[0] === topic).map(operation)),
      ),
    ),
    section("Schemas", h("div", "card folds", shapes)),
  ];
}

/** @param {Child} title @param {() => Child} content Drawn when it is first opened. */
function folded(title, content) {
  const details = h("details", "", h("summary", "row", title));
  details.addEventListener("toggle", () => details.append(h("div", "padded stack", content())), { once: true });
  return details;
}

/** @param {Route} route */
function operation(route) {
  const title = [
    badge(route.method, { GET: "accent", DELETE: "down" }[route.method] ?? "serves"),
    route.summary,
    h("code", "muted", route.path),
  ];
  return folded(title, () => {
    const [body] = Object.values(route.requestBody?.content ?? {});
    const answers = Object.entries(route.responses).map(([status, { description, content }]) => [
      status,
      prose(description),
      typeName(Object.values(content ?? {})[0]?.schema),
    ]);
    const reference = h(
      "div",
      "stack",
      body?.schema?.$ref && members(body.schema),
      table(["Status", "Description", "Schema"], answers),
    );
    return [note(prose(route.description)), h("div", "halves", trial(route), reference)];
  });
}

/** @param {Route} route */
function trial(route) {
  const [body] = Object.values(route.requestBody?.content ?? {});
  const example = body && (body.example ?? sample(body.schema ?? {}));
  const media = [...Object.keys(route.responses[200]?.content ?? {}), ...(route.responses[200]?.["x-binary-media-types"] ?? [])];
  const fields = [
    route.parameters?.map(parameterField),
    media.length > 1 && select("Accept", "$accept", media),
    field("API key or token", "$key", { type: "password" }, "Overrides your session for this request only."),
  ];
  const text = body && area("Body", "$body", typeof example === "string" ? example : JSON.stringify(example, null, 2), 10);
  const element = form([h("div", "fields", fields), text], "Send", async (values) => {
    /** @type {HTMLInputElement} */ (element.querySelector("[type=password]")).value = "";
    const start = performance.now();
    const answer = await fetch(request(route, values));
    return shown(answer, performance.now() - start);
  });
  return element;
}

/** @param {Parameter} parameter */
function parameterField({ name, schema, required, example, description }) {
  const options = schema.type === "boolean" ? ["true", "false"] : resolved(schema).enum;
  if (options) return select(name, name, ["", ...options], prose(description));
  const placeholder = schema.type === "object" ? "name=value&other=value" : String(example ?? "");
  return field(name, name, { required, placeholder }, prose(description));
}

/** @param {Route} route @param {Record<string, string>} values */
function request({ method, path, parameters = [], requestBody }, values) {
  const url = new URL(ROOT + path.slice(1).replace(/\{(\w+)\}/g, (_, name) => encodeURIComponent(values[name])));
  const headers = new Headers(PREVIEW);
  for (const { name, schema, in: place } of parameters.filter(({ name }) => values[name])) {
    if (place === "header") headers.set(name, values[name]);
    if (place !== "query") continue;
    const given = new URLSearchParams(schema.type === "object" ? values[name] : { [name]: values[name] });
    given.forEach((value, key) => url.searchParams.append(key, value));
  }
  if (requestBody) headers.set("Content-Type", Object.keys(requestBody.content)[0]);
  if (values.$accept) headers.set("Accept", values.$accept);
  if (values.$key) headers.set("Authorization", `Bearer ${values.$key.trim()}`);
  return new Request(url, { method, headers, body: values.$body });
}

/** @param {Response} answer @param {number} ms */
async function shown(answer, ms) {
  const [body, tag] = [await answer.blob(), answer.headers.get("ETag")];
  const head = h(
    "div",
    "row answer",
    badge(`${answer.status} ${answer.statusText}`, answer.ok ? "serves" : "down"),
    note(`${Math.round(ms)} ms · ${body.size} bytes`, tag && ` · ETag ${tag}`),
  );
  if (!body.size) return head;
  if (body.size > SHOWN_BYTES_MAX || !/json|text/.test(body.type))
    return [head, h("a", { href: URL.createObjectURL(body), download: "answer" }, "Download response")];
  return [head, code(body.type.includes("json") ? indented(await body.text()) : await body.text())];
}

/** Works on the text, since parsing would round large integers. @param {string} json */
function indented(json) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  return json.replace(/"(?:[^"\\]|\\.)*"|\[\]|\{\}|[[\]{},:]/g, (token) => {
    if (token.length > 1) return token;
    if (token === ":") return ": ";
    depth += Number("[{".includes(token)) - Number("]}".includes(token));
    return "]}".includes(token) ? line() + token : token + line();
  });
}

/** @param {Schema} schema */
const resolved = (schema) => (schema.$ref ? schemas[typeName(schema)] : schema);

/** @param {Schema} schema @returns {string} */
function typeName(schema = {}) {
  return schema.$ref?.split("/").at(-1) ?? (schema.items ? `${typeName(schema.items)}[]` : [schema.type].flat().join(" or "));
}

/** @param {Schema} schema @returns {HTMLElement} */
function members(schema) {
  const { properties, required, enum: values, allOf } = resolved(schema);
  if (allOf) return h("div", "stack", allOf.map(members));
  if (!properties) return note(values ? `One of ${values.join(", ")}.` : typeName(schema));
  const rows = Object.entries(properties).map(([name, one]) => [
    [h("code", "", name), note(h("small", "", typeName(one), required?.includes(name) && ", required"))],
    prose(one.description),
  ]);
  return table(["Field", "Description"], rows);
}

/** @param {Schema} given @returns {unknown} */
function sample(given) {
  const schema = resolved(given);
  const example = schema.example ?? schema.examples?.[0] ?? schema.enum?.[0];
  if (example !== undefined) return example;
  if (schema.items) return [sample(schema.items)];
  if (schema.type === "string") return "";
  const wanted = Object.entries(schema.properties ?? {}).filter(([name]) => (schema.required ?? ["keys"]).includes(name));
  return Object.fromEntries(wanted.map(([name, member]) => [name, sample(member)]));
}
