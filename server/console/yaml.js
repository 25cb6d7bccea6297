// Edits YAML in the form in which a node exports it: each field on one line, each feature on one line.

/** @param {unknown} value @returns {string} */
export function flow(value) {
  if (Array.isArray(value)) return `[${value.map(flow).join(", ")}]`;
  if (value && typeof value === "object") return `{${members(value).join(", ")}}`;
  if (
    typeof value === "string" &&
    /^[a-z][\w/@-]*$/i.test(value) &&
    !/^(y|n|yes|no|on|off|true|false|null|nan|inf|infinity)$/i.test(value)
  )
    return value;
  return JSON.stringify(value);
}

/** @param {Row} fields */
export const written = (fields) => `${members(fields).join("\n")}\n`;

/** @param {string} yaml @param {Row} fields */
export function withFields(yaml, fields) {
  const lines = yaml.split("\n").filter((line) => !Object.hasOwn(fields, line.split(":")[0]));
  const afterName = lines.findLastIndex((line) => /^(name|version):/.test(line)) + 1;
  return lines.toSpliced(afterName, 0, ...members(fields)).join("\n");
}

/** @param {string} yaml @param {Row[]} features */
export const withFeatures = (yaml, features) =>
  yaml.replace(/\nfeatures:\n(?: [^\n]*\n)*/, (list) => list + features.map((feature) => `  - ${flow(feature)}\n`).join(""));

/** @param {string} yaml @param {string} name @param {Row} fields */
export function withFeatureFields(yaml, name, fields) {
  return yaml.replace(new RegExp(`(?<=\\n  - \\{)name: "?${name}"?,[^\\n]*(?=\\}\\n)`), (inner) => {
    const kept = divided(inner).filter((member) => !Object.hasOwn(fields, member.split(":")[0]));
    return [...kept, ...members(fields)].join(", ");
  });
}

/** @param {object} fields */
function members(fields) {
  return Object.entries(fields).flatMap(([name, value]) => (value === undefined ? [] : `${name}: ${flow(value)}`));
}

/** Splits at the commas outside quotes and brackets. @param {string} text */
function divided(text) {
  const parts = [""];
  let depth = 0;
  for (const [token] of text.matchAll(/"(?:[^"\\]|\\.)*"|./gs)) {
    depth += Number("[{".includes(token)) - Number("]}".includes(token));
    if (token === "," && depth === 0) parts.push("");
    else parts[parts.length - 1] += token;
  }
  return parts.map((part) => part.trim());
}
