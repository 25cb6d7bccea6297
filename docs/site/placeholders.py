"""Fills the placeholders of the pages in `templates` with values from the source.

{{READ_ROWS_MAX}}             A constant, or an expression such as `2 * KEYS_MAX`.
{{http::body::ITEMS_MAX}}     A constant that several files define, with the end of its file's path.
{{LogConfig.segment_mib}}     A field in the `impl Default` of a type.
{{path/file.py NAME}}         An integer constant of a Python file.
{{BATCH_BYTES_MAX | bytes}}   Any of these with a format from `FORMATS`.
{{range}}, {{low}}, {{high}}  The bounds that `check_range` has for the configuration key of the table row.
"""

import re
from collections.abc import Callable, Iterable
from datetime import timedelta
from pathlib import Path

from constants import Expression, RustSource, SourceError, Value

PLACEHOLDER = re.compile(r"\{\{(.+?)(?: \| (\w+))?\}\}")
ROW_KEY = re.compile(r"\| `([\w.\[\]]+)` \|")
CONFIGURATION = "server/runtime/src/config"


def size(count: int) -> str:
    """In the largest unit that is exact. Small sizes stay in bytes."""
    for unit, shift in [("GiB", 30), ("MiB", 20), ("KiB", 10)]:
        if count > 4096 and count % (1 << shift) == 0:
            return f"{count >> shift:,} {unit}"
    return f"{count:,} bytes"


def duration(microseconds: int) -> str:
    """In the largest unit that is exact. One minute is "60 s", so that no unit needs a singular."""
    seconds, fraction = divmod(microseconds, 1_000_000)
    if fraction:
        return f"{microseconds / 1000:,.3f}".rstrip("0").rstrip(".") + " ms"
    for unit, length in [("days", 86_400), ("hours", 3_600), ("minutes", 60)]:
        if seconds > length and seconds % length == 0:
            return f"{seconds // length:,} {unit}"
    return f"{seconds:,} s"


FORMATS: dict[str, Callable[[int], str]] = {"bytes": size, "us": duration, "digits": str}


def formatted(value: Value, form: str | None) -> str:
    match value, form:
        case bool(), None:
            return str(value).lower()
        case str(text), None:
            return text
        case timedelta() as time, None:
            return duration(time // timedelta(microseconds=1))
        case int(number), None:
            return f"{number:,}"
        case int(number), str(name) if name in FORMATS:
            return FORMATS[name](number)
    raise SourceError(f"the format `{form}` does not apply to {value!r}")


def substitute(name: str, lines: Iterable[tuple[int, str]], text: Callable[[re.Match[str]], str]) -> str:
    """Replaces each placeholder in the numbered lines of a template. An error gets the template's name and line."""
    filled = []
    for number, line in lines:
        try:
            filled.append(PLACEHOLDER.sub(text, line))
        except SourceError as error:
            raise SourceError(f"{name}:{number}: {error}") from None
    return "".join(filled)


class Placeholders:
    """The values of one repository."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._source = RustSource(root)
        # The code calls a key of a list item "NAME in LIST".
        self.ranges = {
            re.sub(r"(\w+) in (.+)", r"\2[].\1", key): bounds
            for key, bounds in self._source.ranges(CONFIGURATION).items()
        }

    def fill(self, template: Path) -> str:
        """The page, below a comment that names its template."""
        name = template.relative_to(self._root).as_posix()
        comment = f"<!-- Generated from {name}: target/site-python/bin/python docs/site/references.py -->\n\n"
        return comment + substitute(name, enumerate(template.read_text().splitlines(keepends=True), 1), self._text)

    def _text(self, placeholder: re.Match[str]) -> str:
        expression, form = placeholder.groups()
        if expression in {"range", "low", "high"}:
            row = ROW_KEY.match(placeholder.string)
            if not row or row[1] not in self.ranges:
                raise SourceError(f"no `check_range` in {CONFIGURATION}* has the key of this row")
            low, high = self.ranges[row[1]]
            bounds = {"range": [low, high], "low": [low], "high": [high]}[expression]
            return " to ".join(self._bound(bound, row[1]) for bound in bounds)
        if python := re.fullmatch(r"(\S+\.py) (\w+)", expression):
            constant = re.search(rf"(?m)^{python[2]} = ([\d_]+)$", (self._root / python[1]).read_text())
            if not constant:
                raise SourceError(f"{python[1]} has no integer constant {python[2]}")
            return formatted(int(constant[1]), form)
        return formatted(self._source.evaluate(expression), form)

    def _bound(self, bound: Expression, key: str) -> str:
        """A number, a large power of two as 2^N, or another key of the section."""
        if f"{key.partition('.')[0]}.{bound.text}" in self.ranges:
            return f"`{bound.text}`"
        value = self._source.evaluate(bound)
        if isinstance(value, int) and value >= 1 << 20 and value.bit_count() == 1:
            return f"2^{value.bit_length() - 1}"
        return formatted(value, None)
