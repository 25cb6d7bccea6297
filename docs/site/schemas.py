"""Describes JSON schemas in Markdown, for the references of definitions, Helm values and the HTTP API."""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

Schema = dict[str, Any]

# Words for the patterns that many fields share. Other patterns are shown as they are.
NAME = "[a-z][a-z0-9_]{0,63}"
PATTERNS = {
    f"^{NAME}$": "name",
    f"^{NAME}@[1-9][0-9]*$": "`NAME@VERSION`",
    f"^{NAME}/{NAME}@[1-9][0-9]*$": "`PROJECT/NAME@VERSION`",
    f"^({NAME}/)?{NAME}@[1-9][0-9]*$": "`[PROJECT/]NAME@VERSION`",
    "^[0-9]+[smhd]$": "duration",
    "^([0-9]+[smhd]|lifetime)$": "duration or `lifetime`",
    "^([0-9]+[smhd]|never)$": "duration or `never`",
    "^https?://[!-~]+$": "HTTP or HTTPS URL",
    "^[a-zA-Z0-9._-]{1,249}$": "Kafka topic name",
}


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in cells) + " |\n"

    return line(header) + "|---" * len(header) + "|\n" + "".join(map(line, rows))


def escaped(text: str) -> str:
    """Keeps Markdown from taking a type such as Array<Int64> for HTML."""
    return re.sub(r"(`[^`]*`)|<", lambda found: found[1] or r"\<", text)


def sentence(text: str) -> str:
    return escaped(text if not text or text.endswith(".") else f"{text}.")


def bounds(low: float | None, high: float | None) -> str:
    if high is None:
        return f"{low:,} or more" if low else ""
    return f"up to {high:,}" if low is None else f"{low:,}" if low == high else f"{low:,} to {high:,}"


def alternatives(schema: Schema) -> list[Schema]:
    return list(schema.get("oneOf") or schema.get("anyOf") or [])


def allowed(schema: Schema) -> str:
    """The values that a schema accepts, such as "list of 1 to 8: name"."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if choices := schema.get("enum"):
        return ", ".join(f"`{one if one and isinstance(one, str) else json.dumps(one)}`" for one in choices)
    if options := alternatives(schema):
        return " or ".join(dict.fromkeys(map(allowed, options)))
    if parts := schema.get("allOf"):
        return " and ".join(dict.fromkeys(map(allowed, parts)))
    kind = schema.get("type", "any")
    if isinstance(kind, list):
        return " or ".join(allowed(schema | {"type": one}) for one in kind)
    if kind == "array":
        count = bounds(schema.get("minItems"), schema.get("maxItems"))
        return f"list of {allowed(schema.get('items') or {})}" + (f" ({count} items)" if count else "")
    if kind == "object":
        values = schema.get("additionalProperties")
        return f"map of {allowed(values)}" if values and isinstance(values, dict) else "object"
    if kind == "string" and (pattern := schema.get("pattern")):
        return PATTERNS.get(pattern, f"string that matches `{pattern}`")
    if "exclusiveMinimum" in schema:
        return f"{kind} above {schema['exclusiveMinimum']}, {bounds(None, schema.get('maximum'))}"
    limits = bounds(schema.get("minimum"), schema.get("maximum"))
    return f"{kind}, {limits}" if limits and kind != "null" else str(kind)


def fields(schema: Schema, path: str = "") -> Iterator[tuple[str, str, str]]:
    """The path, values and description of every field, including nested ones."""
    for name, field in schema.get("properties", {}).items():
        if "const" not in field:
            descriptions = [part["description"] for part in [field, *alternatives(field)] if "description" in part]
            required = "Required. " if name in schema.get("required", ()) else ""
            inner = f"{path}.{name}".lstrip(".")
            yield f"`{inner}`", allowed(field), required + sentence(descriptions[0] if descriptions else "")
            yield from fields(field, inner)
    for key, suffix in [("items", "[]"), ("additionalProperties", ".*")]:
        if isinstance(schema.get(key), dict):
            yield from fields(schema[key], path + suffix)
    for part in alternatives(schema) + schema.get("allOf", []):
        yield from fields(part, path)


def field_table(schema: Schema) -> str:
    rows = list(dict.fromkeys(fields(schema)))
    return table(["Field", "Type", "Description"], rows) if rows else ""
