"""Reads constants, defaults and ranges from the Rust source, without compiling it.

It relies on the layout that rustfmt gives, and refuses any expression that it does not know.
"""

import ast
import operator
import os
import re
import tomllib
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path

Value = int | bool | str | timedelta

# Build output, and code that is not part of the product.
SKIPPED = {"target", "node_modules", "tests", "tests.rs", "benches", "examples", "sim"}
CONSTANT = re.compile(r"const ([A-Z][A-Z0-9_]*): [\w:&]+ =\s+([^;]+);")
# A function that only returns a value, such as a default for Serde.
FUNCTION = re.compile(r"fn (\w+)\(\) -> \w+ \{\n +([^\n;{}]+)\n *\}")
DEFAULT = re.compile(r"(?s)impl Default for (\w+) \{(.*?)\n\}")
# Casts to narrower types can change the value, so they are refused.
CAST = re.compile(r" as (?:[ui](?:32|64|128)|usize)\b|\.into\(\)")
# Rust rounds a quotient toward zero and Python rounds it down, so negative values are refused.
OPERATORS: dict[type[ast.operator], Callable[[int, int], int]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.floordiv,
    ast.LShift: operator.lshift,
    ast.RShift: operator.rshift,
}
UNITS = {
    "micros": timedelta(microseconds=1),
    "millis": timedelta(milliseconds=1),
    "secs": timedelta(seconds=1),
    "mins": timedelta(minutes=1),
    "hours": timedelta(hours=1),
}
STANDARD_CONSTANTS = {"f32::MANTISSA_DIGITS": 24}


class SourceError(ValueError):
    """A name or expression has no value that can be read from the source."""


@dataclass(frozen=True)
class File:
    path: Path
    """Relative to the repository."""
    crate: str
    text: str = field(repr=False)
    """Without comments and unit tests."""

    @property
    def module(self) -> list[str]:
        """The parts of the path, without `src`, `mod.rs` and `lib.rs`."""
        return [part for part in self.path.with_suffix("").parts if part not in {"src", "mod", "lib"}]

    def may_import(self, path: str, other: File) -> bool:
        """Whether a path in this file can lead to another. Re-exports hide modules, so only its start is compared."""
        first = path.split("::")[0]
        if imported := re.search(rf"\buse (\w+)::[^;]*\b{first}\b", self.text):
            first = imported[1]
        if first == "super":
            return other.module[: len(self.module) - 1] == self.module[:-1]
        return other.crate == (self.crate if first == "crate" else first)


@dataclass(frozen=True)
class Expression:
    text: str
    file: File | None = None
    """`None` outside the Rust source."""
    variables: dict[str, str] = field(default_factory=dict)
    """The type of each variable that is bound by `let NAME = TYPE::default()`."""


class RustSource:
    """The Rust files below a directory."""

    def __init__(self, root: Path) -> None:
        self._files = list(read_files(root))
        # Constants by name, functions as `name()`, and defaults as `Type.field`.
        self._definitions: dict[str, list[tuple[File, Expression]]] = defaultdict(list)
        self._original_types: dict[str, str] = {}
        for file in self._files:
            for name, expression in definitions(file):
                self._definitions[name].append((file, expression))
            for original, alias in re.findall(r"pub use [\w:]+::([A-Z]\w+) as (\w+);", file.text):
                self._original_types[alias] = original

    def evaluate(self, expression: str | Expression) -> Value:
        """The value of a Rust expression, in which `Type.field` stands for `Type::default().field`.

        If several files define a name, qualify it with the end of the file's path: `http::body::ITEMS_MAX`.
        """
        if isinstance(expression, str):
            expression = Expression(expression)
        text = " ".join(expression.text.split())
        if string := re.fullmatch(r'"([^"\\]*)"', text):
            return string[1]
        try:
            # The supported operators have the same precedence in Python. A path becomes one identifier.
            return self._value(ast.parse(CAST.sub("", text).replace("::", "__"), mode="eval").body, expression)
        except (SyntaxError, SourceError) as error:
            reason = error if isinstance(error, SourceError) else "unsupported expression"
            place = f" in {expression.file.path}" if expression.file else ""
            raise SourceError(f"`{text}`{place}: {reason}") from None

    def ranges(self, prefix: str) -> dict[str, tuple[Expression, Expression]]:
        """The bounds of each `check_range("key", value, low, high)` in the files whose paths start with `prefix`."""
        found = {}
        for file in self._files:
            if file.path.as_posix().startswith(prefix):
                for call in re.finditer(r'check_range\(\s*"([^"]+)",', file.text):
                    _, low, high = list_items(file.text[call.end() :])
                    found[call[1]] = Expression(low, file), Expression(high, file)
        return found

    def _value(self, node: ast.expr, scope: Expression) -> Value:
        match node:
            case ast.Constant(int(number)):
                return number
            case ast.Name("true" | "false" as word):
                return word == "true"
            case ast.Name(path):
                return self._lookup(path.replace("__", "::"), scope.file)
            case ast.Attribute(ast.Name(owner), name):
                owner = scope.variables.get(owner, owner)
                return self._lookup(f"{self._original_types.get(owner, owner)}.{name}", scope.file)
            case ast.BinOp(left, op, right) if type(op) in OPERATORS:
                a, b = self._value(left, scope), self._value(right, scope)
                if isinstance(a, int) and isinstance(b, int) and (result := OPERATORS[type(op)](a, b)) >= 0:
                    return result
            case ast.Call(ast.Name(path), []):
                return self._lookup(path.replace("__", "::") + "()", scope.file)
            case ast.Call(ast.Name(path), [argument]) if (unit := path.rpartition("Duration__from_")[2]) in UNITS:
                if isinstance(count := self._value(argument, scope), int):
                    return count * UNITS[unit]
            case ast.Call(ast.Attribute(receiver, method), []) if (unit := method.removeprefix("as_")) in UNITS:
                if isinstance(time := self._value(receiver, scope), timedelta):
                    return time // UNITS[unit]
            # `RaftConfig::default` has a closure of this name.
            case ast.Call(ast.Name("ms"), [argument]):
                if isinstance(time := self._value(argument, scope), timedelta):
                    return time // UNITS["millis"]
        raise SourceError("unsupported expression")

    def _lookup(self, path: str, user: File | None) -> Value:
        if path in STANDARD_CONSTANTS:
            return STANDARD_CONSTANTS[path]
        *modules, name = path.split("::")
        found = self._definitions.get(name, [])
        if user is None:
            found = [(file, one) for file, one in found if not modules or file.module[-len(modules) :] == modules]
        elif modules in ([], ["Self"]) and (own := [(file, one) for file, one in found if file is user]):
            found = own
        elif len(found) > 1:
            found = [(file, one) for file, one in found if user.may_import(path, file)] or found
        if not found:
            raise SourceError(f"unknown name {path}")
        if len(found) > 1:
            raise SourceError(f"{path} is ambiguous: it is in {', '.join(str(file.path) for file, _ in found)}")
        return self.evaluate(found[0][1])


def read_files(root: Path) -> Iterator[File]:
    crates = {root.parent: ""}
    for name, directories, files in os.walk(root):
        directory = Path(name)
        directories[:] = sorted(one for one in directories if one not in SKIPPED and not one.startswith("."))
        manifest = tomllib.loads((directory / "Cargo.toml").read_text()) if "Cargo.toml" in files else {}
        crates[directory] = manifest.get("package", {}).get("name", crates[directory.parent]).replace("-", "_")
        for path in (directory / one for one in sorted(files) if one.endswith(".rs") and one not in SKIPPED):
            text = re.sub(r"(?s)\n#\[cfg\(test\)\]\nmod \w+ \{.*?\n\}", "", path.read_text())
            yield File(path.relative_to(root), crates[directory], re.sub(r"//(?<![^\s]//).*", "", text))


def definitions(file: File) -> Iterator[tuple[str, Expression]]:
    for name, text in CONSTANT.findall(file.text):
        yield name, Expression(text, file)
    for name, text in FUNCTION.findall(file.text):
        yield f"{name}()", Expression(text, file)
    for owner, body in DEFAULT.findall(file.text):
        if literal := re.search(r"(?m)^ {8}Self \{", body):
            variables = dict(re.findall(r"let (\w+) = (\w+)::default\(\);", body))
            for name, _, text in (item.partition(": ") for item in list_items(body[literal.end() :])):
                yield f"{owner}.{name}", Expression(text, file, variables)


def list_items(text: str) -> list[str]:
    """Splits the text at its outermost commas, up to the bracket that closes the list."""
    items, depth = [""], 0
    for character in text:
        depth += (character in "([{") - (character in ")]}")
        if depth < 0:
            break
        if character == "," and depth == 0:
            items.append("")
        else:
            items[-1] += character
    return [item.strip() for item in items if item.strip()]
