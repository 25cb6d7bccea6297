"""The result of `History.read`."""

import textwrap
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import pyarrow as pa

from .._tables.state import HistoryGap
from .spooled_rows import SpooledRows


@dataclass(frozen=True)
class HistoryReport:
    group: str
    entity: str
    keys: list[str]
    """The entity's key columns, before any renaming."""
    time: str
    """The name of the event time column."""
    rows: int
    corrected: int
    """How many rows replace other values that were written for the same key and time."""
    unwritten: dict[str, int]
    """By column: in how many rows it is null because no write at that time set it."""
    gaps: list[HistoryGap]
    """The accepted gaps. The writes that they lack can have any event time."""

    def __str__(self) -> str:
        lines = [f"history of {self.group}: {self.rows:,} {'row' if self.rows == 1 else 'rows'}"]
        if self.corrected:
            lines.append(f"  {self.corrected:,} corrected by another write with the same key and time")
        for count in sorted(set(self.unwritten.values()) - {0}, reverse=True):
            names = ", ".join(name for name, own in self.unwritten.items() if own == count)
            lines.append(f"  {count:,} written without: {textwrap.shorten(names, 80, placeholder=' ...')}")
        return "\n".join([*lines, *(f"  gap {gap}" for gap in self.gaps)])


class HistoryRows(SpooledRows):
    """The keys, the event time and the features, sorted by time and key. `View.training_set` takes it as labels.

    The rows are in a temporary file until this is garbage collected.
    """

    def __init__(
        self,
        schema: pa.Schema,
        parts: Iterable[pa.Table],
        report: HistoryReport,
        on_export: Callable[[str], None] | None,
    ) -> None:
        super().__init__(schema, parts, on_export)
        self.report = report

    def __repr__(self) -> str:
        return str(self.report)
