// Code to paste. Keys may hold any text, so each language quotes them by its own rules.

import { ROOT, session } from "./api.js";
import { JAVA, literal, PYTHON } from "./literals.js";

const needsKey = () => session.who !== "guest";

/** @param {string} url @param {ReadRequest} request */
export function curl(url, request) {
  const quoted = (/** @type {string} */ text) => `'${text.replaceAll("'", "'\\''")}'`;
  const lines = [
    `curl ${quoted(url)}`,
    needsKey() && '-H "Authorization: Bearer $STOA_API_KEY"',
    "-H 'Content-Type: application/json'",
    `-d ${quoted(JSON.stringify(request))}`,
  ];
  return lines.filter(Boolean).join(" \\\n  ");
}

/** @param {Description} view @param {ReadRequest} request */
export function python({ name, keys, inputs }, { rows: [row], inputs: given = {} }) {
  const columns = keys.map((key) => `${PYTHON.string(key.name)}: [${literal(PYTHON, key.type, row[key.name])}]`);
  const values = inputs.map((one) => `${PYTHON.string(one.name)}: ${literal(PYTHON, one.type, given[one.name])}`);
  const dict = `{${columns.join(", ")}}`;
  return `import stoa

# Uses STOA_SEEDS, STOA_CERTS and STOA_API_KEY,
# or else the \`stoa dev\` cluster in this directory.
client = stoa.connect()
view = client.view(${PYTHON.string(name)})
answer = view.get(${values.length ? `\n    ${dict},\n    inputs={${values.join(", ")}},\n` : dict})
for name, values in answer.to_dict().items():
    print(name, values[0], answer.status(name)[0])`;
}

/** @param {Description} view @param {ReadRequest} request */
export function java({ name, keys, inputs }, { rows: [row], inputs: given = {} }) {
  const calls = (/** @type {(string | false)[]} */ all) => all.map((call) => (call ? `\n        ${call}` : "")).join("");
  const options = [
    ROOT.startsWith("https:") && '// For a node\'s own certificate: .tls(Pem.context(java.nio.file.Path.of("ca.pem")))',
    `.discover(${JAVA.string(ROOT)})`,
    needsKey() && '.key(System.getenv("STOA_API_KEY"))',
  ];
  const columns = keys.map((key) => `.key(${JAVA.string(key.name)}, ${literal(JAVA, key.type, row[key.name])})`);
  const values = inputs.map(({ name, type }) => {
    const list = given[name] == null ? "Collections.singletonList(null)" : JAVA.list(literal(JAVA, type, given[name]));
    return `.input(${JAVA.string(name)}, ${list})`;
  });
  return `// Needs stoa:stoa-client, and the JVM option
// --add-opens=java.base/java.nio=ALL-UNNAMED
import java.time.Duration;
import java.util.*;
import stoa.client.*;

public class Example {
  public static void main(String[] args) throws Exception {
    var builder = StoaClient.builder()${calls(options)};
    Read read = Read.view(${JAVA.string(name)})${calls([...columns, ...values])};
    try (StoaClient stoa = builder.build();
        Answer answer = stoa.read(read, Duration.ofSeconds(10))) {
      for (Column column : answer.columns()) {
        System.out.printf("%s %s %s%n",
            column.name(), column.get(0), column.status(0));
      }
    }
  }
}`;
}

/** @param {Description} view @param {Row} row @param {{address: string, zone: string}} node */
export function rust({ name, keys, inputs }, row, node) {
  const setInputs = inputs.map((one) => `rows.set_input(${rustText(one.name)}, [stoa_protocol::Value::Null]); // ${one.type}\n    `);
  const values = keys.map((key) => (row[key.name] === null ? null : rustKey(key.type, String(row[key.name]))));
  const push = values.includes(null)
    ? `push_nullable(&[${values.map((value) => (value ? `Some(${value})` : "None")).join(", ")}])`
    : `push(&[${values.join(", ")}])`;
  return `use stoa_client::{Client, ReadOptions, Rows};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let me = stoa_client::credentials("stoa-data/certs", "app")?;
    let seeds = vec![${rustText(node.address)}.parse()?];
    let client = Client::connect(seeds, ${rustText(node.zone)}, ${rustText(name.split("/")[0])}, me).await?;
    let view = client.view(${rustText(name)}).await?;

    let mut rows = Rows::new(&[${keys.map((key) => rustText(key.name)).join(", ")}]);
    rows.${push}?;
    ${setInputs.join("")}let answer = view.get(&rows, &ReadOptions::default()).await?;
    for column in answer.columns() {
        println!("{}: {:?} {:?}", column.name(), column.text(0), column.status(0));
    }
    Ok(())
}`;
}

/** @param {string} text */
function rustText(text) {
  return `"${text.replace(/["\\]/g, "\\$&").replace(/\p{C}/gu, (letter) => `\\u{${letter.codePointAt(0)?.toString(16)}}`)}"`;
}

/** @param {string} type @param {string} text */
function rustKey(type, text) {
  const variant = (/** @type {unknown} */ value) => `stoa_protocol::KeyValue::${type}(${value})`;
  const ms = Date.parse(/:\d\d(\.\d+)?$/.test(text) && !/[+-]\d\d:\d\d$/.test(text) ? `${text}Z` : text);
  if (type.startsWith("Int") && /^-?\d+$/.test(text)) return text.startsWith("-") ? `(${text}_i64).into()` : `${text}_i64.into()`;
  if (type === "Bool") return variant(text === "true");
  if (type === "Binary") return variant(`vec![${(text.match(/[\da-f]{2}/gi) ?? []).map((byte) => `0x${byte}`).join(", ")}]`);
  if (type === "Date" && !Number.isNaN(ms)) return variant(Math.floor(ms / 86_400_000));
  if (type === "Timestamp" && !Number.isNaN(ms)) {
    const us = /\.\d{3}(\d{1,3})/.exec(text)?.[1] ?? "";
    return variant(BigInt(ms) * 1000n + BigInt(us.padEnd(3, "0")));
  }
  return `${rustText(text)}.into()`;
}
