"""Looks up figures in the output of `stoa-bench`. benches/src/report/model.rs describes its JSON reports."""

import re
from collections.abc import Iterable
from typing import Any

from .figure import TIMES, Figure, Target

Json = dict[str, Any]


class MissingFigureError(Exception):
    """The output lacks a figure, because its measurement failed or its wording has changed."""


def search(lines: Iterable[str], pattern: str) -> tuple[str, ...]:
    """The groups of the first match."""
    text = "\n".join(lines)
    if not (found := re.search(pattern, text, re.MULTILINE)):
        raise MissingFigureError(f"nothing matches `{pattern}` in:\n{text}")
    return found.groups()


def printed_target(lines: list[str], name: str, unit: str, subject: str) -> Figure:
    """A line of benches/src/report/targets.rs."""
    value, sign, limit, verdict = search(lines, rf"^{re.escape(name)} +(\S+)  target (\S+) (\S+) +(met|MISSED)$")
    return Figure(float(value), unit, subject, Target(sign, float(limit), verdict == "met"))


class Report:
    """A report of `stoa-bench targets`."""

    def __init__(self, output: Json) -> None:
        self._output = output
        self._unread = {(row["id"], part["name"]) for row in output["rows"] for part in row["parts"]}

    def target(self, row_id: str, name: str, subject: str) -> Figure:
        row = _named(self._output["rows"], row_id, "id")
        part = _named(row["parts"], name)
        self._unread.discard((row_id, name))
        # Where fsync is free, only the row is void, although its parts have verdicts.
        void = part["void"] or (row["void"] if all(not each["void"] for each in row["parts"]) else None)
        target = Target(part["bar"].split()[0], part["limit"], None if void else part["holds"])
        if part["unit"] == "reads":
            return Figure(round(part["value"]), "", subject, target, void)
        return Figure(part["value"], TIMES if part["unit"] == "x" else part["unit"], subject, target, void)

    def sides(self, row_id: str, name: str) -> tuple[float, float]:
        """Stoa's result and the baseline's."""
        part = _named(_named(self._output["rows"], row_id, "id")["parts"], name)
        if not part["ours"]:
            raise MissingFigureError(f"`{name}` was not measured: {part['void']}")
        return part["ours"]["value"], part["peer"]["value"]

    def notes(self, row_id: str) -> list[str]:
        return list(_named(self._output["rows"], row_id, "id")["notes"])

    def note(self, row_id: str, pattern: str) -> list[int]:
        return [int(number) for number in search(self.notes(row_id), pattern)]

    def run(self, name: str) -> Json:
        return _named(self._output["runs"], name)

    def curve(self, name: str) -> list[Json]:
        return list(_named(self._output["curves"], name)["points"])

    def check_all_targets_were_read(self) -> None:
        """Otherwise a new target could be missed without a trace on the page."""
        if self._unread:
            raise MissingFigureError(f"measurements.py does not read these targets: {sorted(self._unread)}")


def _named(items: list[Json], name: str, key: str = "name") -> Json:
    for item in items:
        if item[key] == name:
            return item
    raise MissingFigureError(f"there is no `{name}` among {[item[key] for item in items]}")
