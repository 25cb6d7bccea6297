"""Assigns labels and history rows to periods in SQL, so that one join covers any number of switches."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import pyarrow as pa

from .._engines.engine import Engine
from .._tables.files import DataFile
from .._tables.pins import overlaps
from .._tables.schema import ORIGIN
from .._tables.segments import END_US, START_US, Period, Span, condition
from .._tables.state import BLOCK_ROWS


@dataclass(frozen=True)
class Selection:
    periods: list[Period]
    """The periods are consecutive."""
    backdated: list[tuple[Span, int]] = field(default_factory=list)
    """See `Segments.backdated`."""

    def for_labels(self, first_us: int, last_us: int | None) -> Selection:
        periods = [one for one in self.periods if one.overlaps(first_us, last_us)]
        return Selection(periods, [(span, era_us) for span, era_us in self.backdated if era_us > periods[0].era_us])

    @property
    def is_simple(self) -> bool:
        """Whether all labels use the spans of one period."""
        return len(self.periods) == 1 and not self.backdated

    @property
    def ranges(self) -> list[tuple[int, int]]:
        """The ranges of `_order` that the periods' spans cover."""
        return _ranges(span for period in self.periods for span in period.spans)

    @property
    def copies(self) -> int:
        """An estimate of the most periods that a row is in."""
        steps = []
        for first, last in (one for period in self.periods for one in _ranges(period.spans)):
            steps += [(first, 1), (last + 1, -1)]
        depth = deepest = 0
        for _, step in sorted(steps):
            deepest = max(deepest, depth := depth + step)
        return deepest + bool(self.backdated)

    def files(self, files: Iterable[DataFile]) -> list[DataFile]:
        own, later = self.ranges, _ranges(span for span, _ in self.backdated)
        times = [(self.periods[0].era_us, END_US)]
        return [
            file
            for file in files
            if overlaps(file, "_order", own)
            or (overlaps(file, "_event_time", times) and overlaps(file, "_order", later))
        ]

    def period_of(self, time: str) -> str:
        """SQL for the `_period` of a label."""
        return _lookup(time, [(one.since_us or 0, at) for at, one in enumerate(self.periods)])

    def rows(self, engine: Engine, scan: str) -> str:
        """Each row once for every `_period` that it counts in. `_era` is the start of the era that it comes from."""
        if self.is_simple:
            return f"(SELECT *, 0 AS _period, 0 AS _era FROM {scan} h WHERE {condition(engine, self.periods[0].spans)})"
        spans = [(span, one.era_us, at) for at, one in enumerate(self.periods) for span in one.spans]
        own = f"SELECT h.*, s._period, s._era FROM {scan} h {_join_spans(engine, spans)}"
        if not self.backdated:
            return f"({own})"
        event, eras = engine.microseconds("h._event_time"), [one.era_us for one in self.periods]
        periods = engine.constant(pa.table({"_period": range(len(eras)), "_era": eras}))
        return f"""(
            {own} UNION ALL SELECT h.*, p._period, s._era
            FROM {scan} h JOIN {periods} p ON p._era = {_lookup(event, [(one, one) for one in sorted(set(eras))])}
            {_join_spans(engine, [(span, era_us, 0) for span, era_us in self.backdated])}
                AND {event} >= {eras[0]} AND {event} < s._era)"""


def _join_spans(engine: Engine, spans: Sequence[tuple[Span, int, int]]) -> str:
    """Joins the rows `h` with their spans `s`, each with an era and a period. The blocks make it an equijoin."""
    rows = [
        {
            "_block": block,
            "_first": span.first,
            "_last": span.last,
            "_since": START_US if span.since_us is None else span.since_us,
            "_until": END_US if span.until_us is None else span.until_us,
            "_oldest": START_US if span.oldest_us is None else span.oldest_us,
            "_skips": span.skips_offsets,
            "_era": era_us,
            "_period": period,
        }
        for span, era_us, period in spans
        for block in range(span.first & -BLOCK_ROWS, max(span.first, span.last) + 1, BLOCK_ROWS)
    ]
    terms = [
        "h._order BETWEEN s._first AND s._last",
        f"coalesce({engine.microseconds('h._arrival_time')}, 0) BETWEEN s._since AND s._until",
        f"{engine.microseconds('h._event_time')} >= s._oldest",
        *[f"(NOT s._skips OR h.{ORIGIN} IS NULL)"] * any(span.skips_offsets for span, _, _ in spans),
    ]
    table = engine.constant(pa.Table.from_pylist(rows))
    return f"JOIN {table} s ON (h._order & ({-BLOCK_ROWS})) = s._block WHERE {' AND '.join(terms)}"


def _lookup(time: str, steps: Sequence[tuple[int, int]]) -> str:
    """A binary search for the value of the last step at or before a time. Earlier times get that of the first."""
    if not (half := len(steps) // 2):
        return f"CAST({steps[0][1]} AS BIGINT)"
    before, after = _lookup(time, steps[:half]), _lookup(time, steps[half:])
    return f"CASE WHEN {time} < {steps[half][0]} THEN {before} ELSE {after} END"


def _ranges(spans: Iterable[Span]) -> list[tuple[int, int]]:
    merged: list[tuple[int, int]] = []
    for first, last in sorted({(span.first, span.last) for span in spans}):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = merged[-1][0], max(merged[-1][1], last)
        else:
            merged.append((first, last))
    return merged
