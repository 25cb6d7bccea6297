"""Regenerates the references of definitions, Helm values, limits and configuration from their sources."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import yaml

from placeholders import Placeholders
from schemas import Schema, allowed, field_table, sentence, table

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/stoa"
# Their names do not end in `.md`, so that the site and the tests of the manual do not take them for pages.
TEMPLATES = ROOT / "docs/site/templates"
MARKER = "<!-- Generated below this line: target/site-python/bin/python docs/site/references.py -->\n"
# Kubernetes defines these mappings, so each is one row.
KUBERNETES_VALUES = {"resources", "podSecurityContext"}


def definitions() -> str:
    schema = json.loads((ROOT / "examples/definitions.schema.json").read_text())
    return "".join(
        f"\n## `{kind['properties']['kind']['const']}`\n\n{sentence(kind['description'])}\n\n{field_table(kind)}"
        for kind in (case["then"] for case in schema["allOf"])
    )


def helm_keys(mapping: yaml.MappingNode, path: tuple[str, ...] = ()) -> Iterator[tuple[int, tuple[str, ...]]]:
    """The line number and path of each value."""
    for key, value in mapping.value:
        if isinstance(value, yaml.MappingNode) and not value.flow_style and key.value not in KUBERNETES_VALUES:
            yield from helm_keys(value, (*path, key.value))
        else:
            yield key.start_mark.line, (*path, key.value)


def helm_row(path: tuple[str, ...], comment: str, values: Schema, root: Schema) -> list[str]:
    name, schema = ".".join(path), root
    if not comment:
        raise ValueError(f"{name} needs a comment in values.yaml")
    for key in path:
        values, schema = values[key], schema["properties"][key]
        if reference := schema.get("allOf", [schema])[0].get("$ref"):
            schema = root["definitions"][reference.rpartition("/")[2]]
    default = yaml.safe_dump([values], default_flow_style=True, sort_keys=False, width=1000).strip()[1:-1]
    limits = f" Allowed: {allowed(schema)}." if {"enum", "maximum"} & schema.keys() else ""
    return [f"`{name}`", "`" + default.replace("'", '"') + "`", comment + limits]


def helm_values() -> str:
    """In values.yaml, lines that start with `##` are Markdown, and a `#` comment describes the value below it."""
    text = (CHART / "values.yaml").read_text()
    document = yaml.compose(text)
    assert isinstance(document, yaml.MappingNode)
    keys, values = dict(helm_keys(document)), yaml.safe_load(text)
    schema = json.loads((CHART / "values.schema.json").read_text())
    # Each section has lines of text, and then rows.
    sections: list[tuple[list[str], list[list[str]]]] = []
    comment = ""
    for number, line in enumerate(text.splitlines()):
        if line.startswith("### "):
            sections.append(([line[1:]], []))
        elif line.startswith("##"):
            sections[-1][0].append(line[3:])
        elif line.lstrip().startswith("#"):
            comment += line.lstrip()[1:]
        else:
            if number in keys:
                sections[-1][1].append(helm_row(keys[number], comment, values, schema))
            elif comment and sections:
                raise ValueError(f"the comment above line {number + 1} of values.yaml describes no value")
            comment = ""
    header = ["Value", "Default", "Description"]
    page = "".join("\n" + "\n".join(lines) + "\n\n" + table(header, rows) for lines, rows in sections)
    # The comments give paths from the repository's root.
    return re.sub(r"\]\(docs/(reference/)?", lambda link: "](" if link[1] else "](../", page)


def pages() -> dict[Path, str]:
    """The text that each page should have."""
    generated = {"definitions.md": definitions(), "helm-values.md": helm_values()}
    paths = {ROOT / "docs/reference" / name: text for name, text in generated.items()}
    appended = {page: page.read_text().partition(MARKER)[0] + MARKER + text for page, text in paths.items()}
    fill = Placeholders(ROOT).fill
    return appended | {ROOT / "docs/reference" / file.stem: fill(file) for file in TEMPLATES.glob("*.md.in")}


if __name__ == "__main__":
    for page, text in pages().items():
        page.write_text(text)
