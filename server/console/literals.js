// Keys and inputs as literals of Python and Java.

import { parseExact } from "./api.js";

/**
 * @typedef {object} Syntax
 * @property {string} none
 * @property {(value: boolean) => string} bool
 * @property {(value: bigint) => string} integer
 * @property {(text: string) => string} string
 * @property {(hex: string) => string} bytes
 * @property {(items: string) => string} list
 */

/** @type {Syntax} */
export const PYTHON = {
  none: "None",
  bool: (value) => (value ? "True" : "False"),
  integer: String,
  string: (text) => JSON.stringify(text),
  bytes: (hex) => `bytes.fromhex("${hex}")`,
  list: (items) => `[${items}]`,
};

/** @type {Syntax} */
export const JAVA = {
  none: "null",
  bool: String,
  integer: (value) => `${value}L`,
  // Before Java 18, the encoding of a source file depends on the system.
  string: (text) => JSON.stringify(text).replace(/[^ -~]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`),
  bytes: (hex) => `HexFormat.of().parseHex("${hex}")`,
  list: (items) => `List.of(${items})`,
};

/** Dates and times stay strings, which both clients parse. So does a value that does not fit its type, which they reject.
 * @param {Syntax} syntax @param {string} type @param {unknown} value As it was typed. @returns {string} */
export function literal(syntax, type, value) {
  if (value == null) return syntax.none;
  const text = String(value);
  const itemType = /Array<(\w+)/.exec(type)?.[1];
  const items = itemType && arrayOf(text);
  if (items) return syntax.list(items.map((item) => literal(syntax, itemType, item)).join(", "));
  if (type === "Bool" && /^(true|false)$/.test(text)) return syntax.bool(text === "true");
  if (type === "Binary" && /^([\da-f]{2})+$/i.test(text)) return syntax.bytes(text);
  if (type.startsWith("Int") && /^-?\d+$/.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text))
    return syntax.integer(BigInt(text));
  if (type.startsWith("Float") && /^-?\d+(\.\d+)?(e[+-]?\d+)?$/i.test(text) && Number.isFinite(Number(text)))
    return String(Number(text)).replace(/^-?\d+$/, "$&.0");
  return syntax.string(text);
}

/** @param {string} text */
function arrayOf(text) {
  try {
    const items = parseExact(text);
    return Array.isArray(items) ? items : null;
  } catch {
    return null;
  }
}
