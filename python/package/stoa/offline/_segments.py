"""Which rows of a history table count for which labels.

Switches divide a table into segments, numbered from 0, each a range of `_order`. A switch rewrites no rows. It records
what the new segment inherits, and readers select rows accordingly.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import pyarrow.compute as pc

from ._schema import ORIGIN
from ._state import BLOCK_ROWS, State, first_order_of

if TYPE_CHECKING:
    from ._join_engine import Engine


@dataclass(frozen=True)
class Span:
    """The rows in a range of `_order` and of arrival times. All bounds are inclusive."""

    first: int
    last: int
    since_us: int | None = None
    until_us: int | None = None
    skips_offsets: bool = False
    """Whether it leaves out the events that a source replays."""

    def sql(self, engine: "Engine") -> str:
        arrival = engine.microseconds("_arrival_time")
        terms = [f"_order BETWEEN {self.first} AND {self.last}"]
        terms += [f"{arrival} >= {self.since_us}"] * (self.since_us is not None)
        terms += [f"{arrival} <= {self.until_us}"] * (self.until_us is not None)
        terms += [f"{ORIGIN} IS NULL"] * self.skips_offsets
        return " AND ".join(terms)

    def expression(self) -> pc.Expression:
        arrival = pc.field("_arrival_time").cast("int64")
        found = (pc.field("_order") >= self.first) & (pc.field("_order") <= self.last)
        if self.since_us is not None:
            found &= arrival >= self.since_us
        if self.until_us is not None:
            found &= arrival <= self.until_us
        return found & pc.field(ORIGIN).is_null() if self.skips_offsets else found


@dataclass(frozen=True)
class Period:
    """The rows for the labels from `since_us` to just before `until_us`."""

    since_us: int | None
    until_us: int | None
    spans: list[Span]

    def overlaps(self, first_us: int, last_us: int | None) -> bool:
        has_begun = self.since_us is None or last_us is None or self.since_us <= last_us
        return has_begun and (self.until_us is None or first_us < self.until_us)

    def of_labels(self, labels: str) -> str:
        terms = [f"_time >= {self.since_us}"] * (self.since_us is not None)
        terms += [f"_time < {self.until_us}"] * (self.until_us is not None)
        return f"(SELECT * FROM {labels} l WHERE {' AND '.join(terms)})" if terms else labels


def condition(engine: "Engine", spans: list[Span]) -> str:
    """SQL for whether a row is in any of the spans."""
    merged: list[Span] = []
    for span in spans:
        if merged and replace(merged[-1], first=merged[-1].last + 1, last=span.last) == span:
            span = replace(span, first=merged.pop().first)
        merged.append(span)
    return f"({' OR '.join(span.sql(engine) for span in merged)})"


class Segments:
    """The segments that a table had when its highest `_order` was `order`, and the backfills in `blocks`."""

    def __init__(self, state: State, order: int | None = None, blocks: tuple[int, ...] | None = None) -> None:
        self._order = state.order if order is None else order
        self._switches = [switch for switch in state.switches if switch.order < self._order]
        self._blocks = sorted((one.block for one in state.backfills) if blocks is None else blocks)
        self.newest = len(self._switches)

    def as_served(self) -> list[Period]:
        """One period per segment."""
        times = [None, *(switch.at_us for switch in self._switches), None]
        return [Period(times[at], times[at + 1], self._stored(at)[0]) for at in range(self.newest + 1)]

    def by_event_time(self) -> list[Period]:
        """Undone writes count for no label. Lost and replaced ones count for the labels before their switch."""
        return [period for _, period in self._by_event_time()]

    def recoverable(self) -> list[Span]:
        """The rows for a refill: those that count now, and those that the cluster has lost."""
        periods = reversed(self._by_event_time())
        return next(period for at, period in periods if not (at and self._switches[at - 1].is_lossy)).spans

    def streamed(self, at: int) -> Span:
        """The rows of a segment, apart from the baseline of its switch."""
        first = self._switches[at - 1].order + BLOCK_ROWS + 1 if at else 1
        return Span(first, self._switches[at].order if at < self.newest else self._order)

    def uncertain(self) -> list[Span]:
        """The writes that the newest segment may or may not have: from during its backup, or as copying began."""
        switch, spans = self._switches[-1], []
        if switch.parent is not None and switch.as_of_us is not None:
            spans.append(replace(self.streamed(switch.parent), since_us=switch.as_of_us, until_us=switch.finished_us))
        if switch.copied_us is not None:
            spans.append(replace(self.streamed(self.newest - 1), since_us=switch.started_us, until_us=switch.copied_us))
        return [replace(span, skips_offsets=switch.has_events) for span in spans]

    def _by_event_time(self) -> list[tuple[int, Period]]:
        """Each with the segment that starts it. Walks back through the segments that were not undone."""
        periods, at = [], self.newest
        later: list[Span] = []
        as_of_us = until_us = None
        while True:
            switch = self._switches[at - 1] if at else None
            undoes = switch is not None and switch.parent is not None and not switch.is_lossy
            if not (switch and undoes and switch.inherits):
                (spans, floor), since_us = self._stored(at, as_of_us), switch.at_us if switch else None
                firsts = [first_order_of(block) for block in self._blocks if block >= floor]
                backfills = [Span(first, first + BLOCK_ROWS - 1) for first in firsts]
                periods.append((at, Period(since_us, until_us, backfills + spans + later)))
                until_us = since_us
            if not switch:
                return periods[::-1]
            later = self._copied(at) + self._own(at, as_of_us) + later
            at, as_of_us = (switch.parent or 0, switch.as_of_us) if undoes else (at - 1, None)

    def _stored(self, at: int, as_of_us: int | None = None) -> tuple[list[Span], int]:
        """The rows that make up the online state of a segment, and the first block of the backfills that extend it."""
        spans = self._own(at, as_of_us)
        while at:
            switch = self._switches[at - 1]
            if switch.parent is None or not switch.inherits:
                # A baseline has the copied values, but no events.
                return self._copied(at) * switch.has_events + spans, switch.blocks
            at, spans = switch.parent, self._own(switch.parent, switch.as_of_us) + self._copied(at) + spans
        return spans, 0

    def _own(self, at: int, as_of_us: int | None) -> list[Span]:
        streamed = replace(self.streamed(at), until_us=as_of_us)
        return [Span(streamed.first - BLOCK_ROWS, streamed.first - 1)] * bool(at) + [streamed]

    def _copied(self, at: int) -> list[Span]:
        """The writes to the segment before, which leaders copied to this one's generation while it was staged."""
        if (switch := self._switches[at - 1]).copied_us is None:
            return []
        return [replace(self.streamed(at - 1), since_us=switch.copied_us, skips_offsets=switch.has_events)]
