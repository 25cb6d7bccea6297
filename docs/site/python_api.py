"""The reference of the Python API. It is read from the sources, so the native module need not be built."""

import re
from collections.abc import Iterator
from pathlib import Path

import griffe

from schemas import escaped

# The title and introduction of each page.
PAGES = {
    "client": (
        "Python API: client",
        "Start with `stoa.connect` or `stoa.local`. The [guide](../guides/python.md) has examples.",
    ),
    "definitions": ("Python API: definitions", "Import these from `stoa`."),
    "types": ("Python API: types", "Import these from `stoa.types`."),
    "encoders": ("Python API: encoders", "Import these from `stoa.encoders`."),
    "offline": ("Python API: history and training sets", "Methods of `Group`, `View` and `Log` return these objects."),
    "errors": ("Python API: errors", "Import these from `stoa`."),
}
# Members that look public, but are for the package itself.
INTERNAL = {"SavedTrainingSet.storage"}


def members(owner: griffe.Object) -> list[griffe.Object]:
    """The public members, with inherited ones."""
    public = (one for one in owner.all_members.values() if not one.name.startswith("_") and not one.is_imported)
    if owner.exports:
        public = (owner.members[str(name)] for name in owner.exports)
    found = (one.final_target if isinstance(one, griffe.Alias) else one for one in public)
    return [one for one in found if f"{owner.name}.{one.name}" not in INTERNAL]


def annotation(item: griffe.Object) -> str | griffe.Expr | None:
    return item.returns if isinstance(item, griffe.Function) else getattr(item, "annotation", None)


def related_classes(item: griffe.Object) -> Iterator[griffe.Class]:
    """The package's classes that an item returns or takes options from. Users meet them without importing them."""
    expressions = [annotation(item)]
    if isinstance(item, griffe.Function):
        expressions += [one.annotation for one in item.parameters if one.kind is griffe.ParameterKind.var_keyword]
    for expression in expressions:
        for name in expression.iterate() if isinstance(expression, griffe.Expr) else ():
            if isinstance(name, griffe.ExprName) and re.fullmatch(
                r"stoa\.(?!_native).*\.[A-Z]\w*", name.canonical_path
            ):
                found = item.modules_collection[name.canonical_path]
                if found.is_class:
                    yield found.final_target if found.is_alias else found
    for member in members(item) if item.is_class else ():
        yield from related_classes(member)


def signature(parameters: griffe.Parameters) -> str:
    parts: list[str] = []
    for one in parameters:
        if one.kind is griffe.ParameterKind.keyword_only and not any(part.startswith("*") for part in parts):
            parts.append("*")
        stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
        prefix = stars.get(one.kind, "") if one.kind else ""
        default = f" = {one.default}" if one.default and not prefix else ""
        if one.name not in {"self", "cls"} and not one.name.startswith("_"):
            parts.append(prefix + one.name + (f": {one.annotation}" if one.annotation else "") + default)
    return f"({', '.join(parts)})"


def docstring(item: griffe.Object) -> str:
    """Docstrings are Markdown, except that `name: text` lines describe arguments."""
    text = escaped(item.docstring.value) if item.docstring else ""
    return re.sub(r"(?m)^((?:\**[a-z_]+, )*\**[a-z_]+): ", r"- **`\1`**: ", text)


def entry(item: griffe.Object, *, owner: griffe.Class | None = None) -> str:
    """A directive of Sphinx's Python domain."""
    fence, text = "~" * (4 if owner else 5), docstring(item)
    if isinstance(item, griffe.Class):
        # Only the constructors of dataclasses are for users.
        head = f"{{py:class}} {item.name}{signature(item.parameters) if 'dataclass' in item.labels else ''}"
        if item.module.name == "errors":
            head = f"{{py:exception}} {item.name}"
            text += f"\n\nA subclass of {' and '.join(f'`{base}`' for base in item.bases)}."
        shown = (one for one in members(item) if one.docstring or f"{one.name}:" not in head)
        text += "".join(f"\n\n{entry(one, owner=item)}" for one in shown)
    elif isinstance(item, griffe.Function):
        head = f"{{py:{'method' if owner else 'function'}}} {item.name}{signature(item.parameters)} -> {item.returns}"
        head += "".join(f"\n:{label}:" for label in ("async", "classmethod", "staticmethod") if label in item.labels)
    else:
        head = f"{{py:{'attribute' if owner else 'data'}}} {item.name}"
        if annotation(item):
            head += f"\n:type: {annotation(item)}"
        elif isinstance(item, griffe.Attribute) and item.labels != {"instance-attribute"}:
            head += f"\n:value: {item.value}"
    return f"{fence}{head}\n\n{text}\n{fence}"


def pages(directory: Path) -> dict[str, str]:
    package = griffe.load("stoa", search_paths=[directory], allow_inspection=False)
    assert isinstance(package, griffe.Module)
    items = [item for one in members(package) for item in (members(one) if one.is_module else [one])]
    for item in items:  # The list grows until it has every class that users can reach.
        items.extend(related for related in related_classes(item) if related not in items)
    texts = {name: f"# {title}\n\n{introduction}\n" for name, (title, introduction) in PAGES.items()}
    for item in sorted(items, key=lambda item: (not item.is_function, item.name)):
        module = item.path.split(".")[1]
        texts[module if module in texts else "client"] += f"\n{entry(item)}\n"
    return texts
