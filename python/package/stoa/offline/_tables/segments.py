"""Which rows of a history table count for which labels.

Switches divide a table into segments, numbered from 0, each a range of `_order`. A switch rewrites no rows. It records
what the new segment inherits, and readers select rows accordingly.

By event time, each replacing load that was not undone starts an era. It acts as a delete of every key, which only the
rows of its own era survive. A row therefore counts in at most two eras: its own, and that of its event time.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Container
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import groupby, pairwise
from typing import Protocol

import pyarrow.compute as pc

from .schema import ORIGIN
from .state import BLOCK_ROWS, Inherited, Rebuilt, State, first_order_of

START_US, END_US = -(1 << 63) + 1, (1 << 63) - 1


class SqlDialect(Protocol):
    """The part of a query engine that spans need to build their conditions."""

    def microseconds(self, timestamp: str) -> str: ...


@dataclass(frozen=True)
class Span:
    """The rows in a range of `_order` and of arrival times. All bounds are inclusive."""

    first: int
    last: int
    since_us: int | None = None
    until_us: int | None = None
    skips_offsets: bool = False
    """Whether it leaves out the events that a source replays."""
    oldest_us: int | None = None
    """The earliest event time."""

    def sql(self, engine: SqlDialect) -> str:
        arrival = engine.microseconds("_arrival_time")
        terms = [f"_order BETWEEN {self.first} AND {self.last}"]
        terms += [f"{arrival} >= {self.since_us}"] * (self.since_us is not None)
        terms += [f"{arrival} <= {self.until_us}"] * (self.until_us is not None)
        terms += [f"{ORIGIN} IS NULL"] * self.skips_offsets
        terms += [f"{engine.microseconds('_event_time')} >= {self.oldest_us}"] * (self.oldest_us is not None)
        return " AND ".join(terms)

    def expression(self) -> pc.Expression:
        arrival = pc.field("_arrival_time").cast("int64")
        found = (pc.field("_order") >= self.first) & (pc.field("_order") <= self.last)
        if self.since_us is not None:
            found &= arrival >= self.since_us
        if self.until_us is not None:
            found &= arrival <= self.until_us
        if self.oldest_us is not None:
            found &= pc.field("_event_time").cast("int64") >= self.oldest_us
        return found & pc.field(ORIGIN).is_null() if self.skips_offsets else found


@dataclass(frozen=True)
class Period:
    """The rows for the labels from `since_us` to just before `until_us`."""

    since_us: int | None
    until_us: int | None
    spans: list[Span]
    era_us: int = START_US
    """The start of its era."""

    def overlaps(self, first_us: int, last_us: int | None) -> bool:
        has_begun = self.since_us is None or last_us is None or self.since_us <= last_us
        return has_begun and (self.until_us is None or first_us < self.until_us)


def condition(engine: SqlDialect, spans: list[Span]) -> str:
    """SQL for whether a row is in any of the spans."""
    return f"({' OR '.join(span.sql(engine) for span in merge_adjacent(spans))})"


def merge_adjacent(spans: list[Span]) -> list[Span]:
    merged: list[Span] = []
    for span in spans:
        if merged and replace(merged[-1], first=merged[-1].last + 1, last=span.last) == span:
            span = replace(span, first=merged.pop().first)
        merged.append(span)
    return merged


def span_of_block(block: int, oldest_us: int | None = None) -> Span:
    return Span(first_order_of(block), first_order_of(block + 1) - 1, oldest_us=oldest_us)


class Segments:
    """The segments that a table had when its highest `_order` was `order`, and the backfills in `blocks`."""

    def __init__(self, state: State, order: int | None = None, blocks: tuple[int, ...] | None = None) -> None:
        self._order = state.order if order is None else order
        self._switches = [switch for switch in state.switches if switch.order < self._order]
        self.newest = len(self._switches)
        self._generations = [*(switch.from_generation for switch in state.switches), state.group["id"]]
        rebuilds = ((at, one) for at, one in enumerate(self._switches, 1) if one.cause == "rebuild")
        self._rebuilds = {at: state.rebuilt(one.from_cluster, self._generations[at]) for at, one in rebuilds}
        self._refills_us = state.refills_us
        self._blocks: list[int] = []
        # By segment, the commit times and blocks of offline writes.
        self._loads: dict[int, list[tuple[int, int]]] = defaultdict(list)
        times = {one.block: one.at_us for one in state.backfills}
        self._orders = {one.block: one.order for one in state.backfills if one.order}
        inherited = {one.block: one for one in state.inherited}
        self._inherited: list[Inherited] = []
        for block in sorted(times if blocks is None else blocks):
            if block in inherited:
                self._inherited.append(inherited[block])
            elif (at_us := times.get(block)) is None:
                self._blocks.append(block)
            else:
                self._loads[self.at(at_us)].append((at_us, block))

    def at(self, time_us: int) -> int:
        """The segment that was current at a time."""
        return bisect_right(self._switches, time_us, key=lambda switch: switch.at_us)

    def as_written(self) -> list[Period]:
        """One period per segment."""
        times = [None, *(switch.at_us for switch in self._switches), None]
        return [Period(times[at], times[at + 1], self._stored(at)[0]) for at in range(self.newest + 1)]

    def as_served(self) -> list[Period]:
        """The same without offline writes. From going offline until the end of a refill, no rows count."""
        refills = {self.at(at_us): at_us for at_us in reversed(self._refills_us)}
        emptied, periods = self._emptied(refills), []
        # A handover brings along the writes that preceded the refill.
        roots = {at for at in emptied if at and self._switches[at - 1].cause != "handover"}
        for at, period in enumerate(self.as_written()):
            spans = [span for span in self._stored(at, roots=roots)[0] if span.first > 0]
            if at in emptied and at in refills:
                periods += [Period(period.since_us, refills[at], []), Period(refills[at], period.until_us, spans)]
            else:
                periods.append(replace(period, spans=[] if at in emptied and at < self.newest else spans))
        return periods

    def awaits_refill(self) -> bool:
        """Whether the newest segment began with its rows only in the table, and has not been refilled."""
        refilled = set(map(self.at, self._refills_us))
        return self.newest in self._emptied(refilled) - refilled

    def write_order(self, order: str = "_order") -> str:
        """SQL that ranks rows with the same event time and sequence. The column `order` breaks its ties.

        Offline writes have a negative `_order`, but follow the rows that were archived before them.
        """
        places, place = dict.fromkeys([*self._blocks, *(one.block for one in self._inherited)], 0), 0
        places |= {block: 0 for _, block in self._loads[0]}
        for at, switch in enumerate(self._switches, 1):
            if switch.as_of_us == END_US or self.streamed(at - 1).first <= switch.order:
                place = switch.order + 1
            places |= {block: place for _, block in self._loads[at]}
        places |= {block: last + 1 for block, last in self._orders.items() if block in places}
        cases = []
        for place, run in groupby(sorted(places), places.__getitem__):
            if place:
                spans = list(map(span_of_block, run))
                cases.append(f"WHEN {order} BETWEEN {spans[0].first} AND {spans[-1].last} THEN {place}")
        return f"CASE {' '.join(cases)} ELSE {order} END" if cases else order

    def stored_at(self, time_us: int) -> list[Span]:
        """The rows that made up the feature group at a time."""
        return self._stored(self.at(time_us), time_us)[0]

    def by_event_time(self) -> list[Period]:
        """Undone writes count for no label. Lost and replaced ones count for the labels before their switch.

        The values that `stoa recover` has lost count for all labels.
        """
        parts = (part for at, period in self._by_event_time[0] for part in self._with_inherited(at, period))
        return [replace(part, spans=self._without_rebuilt(part.spans)) for part in parts]

    def backdated(self) -> list[tuple[Span, int]]:
        """Rows with the start of their era. Those with an earlier event time also count in the era of that time."""
        periods, spans = self._by_event_time
        if (era_us := self._with_inherited(*periods[0])[-1].era_us) > START_US:
            spans = spans + [(span, era_us) for span in self._without_rebuilt(periods[0][1].spans)]
        if (first_us := self.first_replacement_us()) is None:
            return spans
        # The periods of the first era list their backfills themselves.
        return spans + [(span_of_block(block, first_us), END_US) for block in self._blocks]

    def first_replacement_us(self) -> int | None:
        """The end of the table's own first era."""
        return min((era_us for _, era_us in self._by_event_time[1]), default=None)

    def recoverable(self) -> list[Span]:
        """The rows for a refill: those that count now, and those that the cluster has lost."""
        periods = reversed(self._by_event_time[0])
        at, last = next((at, period) for at, period in periods if not (at and self._switches[at - 1].is_lossy))
        spans = self._without_rebuilt(self._with_inherited(at, replace(last, until_us=None))[-1].spans)
        return spans + [span_of_block(block, last.era_us) for block in self._blocks if last.era_us > START_US]

    def repeated(self) -> list[Span]:
        """The rows that rollbacks and rebuilds have copied from this table."""
        fills = [(at, one) for at, one in enumerate(self._switches, 1) if one.cause in ("history", "rebuild")]
        return [Span(one.order + 1, self.streamed(at).last, until_us=one.at_us) for at, one in fills]

    def rebuilds_of(self, at: int) -> list[Rebuilt]:
        """The rebuilds that led to a segment and had not been undone, newest first."""
        found = []
        while at and self._rebuilds:
            found.append(self._rebuilds.get(at))
            switch = self._switches[at - 1]
            at = at - 1 if switch.parent is None or switch.is_lossy else switch.parent
        return list(filter(None, found))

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

    @cached_property
    def _by_event_time(self) -> tuple[list[tuple[int, Period]], list[tuple[Span, int]]]:
        """The periods, each with the segment that starts it, and the rows of each era but the first.

        Walks back through the segments that were not undone.
        """
        periods: list[tuple[int, Period]] = []
        era: list[tuple[int, Period, int]] = []
        later: list[Span] = []
        at, backdated = self.newest, []
        as_of_us = until_us = None
        is_superseded = False
        while True:
            switch = self._switches[at - 1] if at else None
            undoes = switch is not None and switch.parent is not None and not switch.is_lossy
            continues = switch and ((undoes and switch.inherits) or switch.keeps_lost_writes)
            if not (continues or at in self._rebuilds):
                (spans, floor), since_us = self._stored(at, as_of_us), switch.at_us if switch else None
                era.append((at, Period(since_us, until_us, spans * (not is_superseded) + later), floor))
                until_us = since_us
            if not switch:
                break
            if not is_superseded:
                later = self._copied(at) + self._own(at, as_of_us) + later
                is_superseded = self._rebuilds.get(at) is not None
            if switch.cause == "replace":
                periods += [(first, replace(period, era_us=switch.at_us)) for first, period, _ in era]
                backdated += [(span, switch.at_us) for span in later]
                era, later, is_superseded = [], [], False
            at, as_of_us = (switch.parent or 0, switch.as_of_us) if undoes else (at - 1, None)
        for first, period, floor in era:
            backfills = [span_of_block(block) for block in self._blocks if block >= floor]
            periods.append((first, replace(period, spans=backfills + period.spans)))
        return periods[::-1], backdated

    def _without_rebuilt(self, spans: list[Span]) -> list[Span]:
        """Leaves out the backfills whose events a rebuild has copied."""
        copied = {span_of_block(block) for one in self.rebuilds_of(self.newest) for block in one.blocks}
        return [span for span in spans if span not in copied]

    def _with_inherited(self, at: int, period: Period) -> list[Period]:
        """Divides a period of the first era by the inherited ones. The table's own rows continue their last era."""
        if not self._inherited or period.era_us > START_US:
            return [period]
        floor, parts = self._stored(at)[1], []
        times = {
            one.since_us for one in self._inherited if one.since_us and period.overlaps(one.since_us, one.since_us - 1)
        }
        for since_us, until_us in pairwise([period.since_us, *sorted(times), period.until_us]):
            start = since_us or START_US
            found = [one for one in self._inherited if (one.since_us or START_US) <= start < (one.until_us or END_US)]
            spans = [span_of_block(one.block) for one in found if one.block >= floor]
            parts.append(Period(since_us, until_us, spans, max(one.era_us for one in found)))
        if at:
            # Only the rows of the first period are backdated.
            return [replace(one, spans=one.spans + period.spans) for one in parts]
        return [replace(one, spans=one.spans + period.spans * (one.era_us == parts[-1].era_us)) for one in parts]

    def _emptied(self, refilled: Container[int]) -> set[int]:
        """The segments that began with their rows only in the table."""
        found = {at for at, loads in self._loads.items() if loads}
        for at, switch in enumerate(self._switches, 1):
            is_offline_rollback = switch.cause == "history" and self._generations[at] == switch.from_generation
            was_empty = at - 1 in found and at - 1 not in refilled
            if switch.as_of_us == END_US or (was_empty and (is_offline_rollback or switch.cause == "handover")):
                found.add(at)
        return found

    def _stored(self, at: int, as_of_us: int | None = None, roots: Container[int] = ()) -> tuple[list[Span], int]:
        """The rows that make up the online state of a segment, and the first block of the backfills that extend it."""
        spans = self._own(at, as_of_us)
        while at and at not in roots:
            switch = self._switches[at - 1]
            if switch.parent is None or not switch.inherits:
                # A baseline has the copied values, but no events.
                return self._copied(at) * switch.has_events + spans, switch.blocks
            at, spans = switch.parent, self._own(switch.parent, switch.as_of_us) + self._copied(at) + spans
        return spans, 0

    def _own(self, at: int, as_of_us: int | None) -> list[Span]:
        streamed = replace(self.streamed(at), until_us=as_of_us)
        loads = [span_of_block(block) for at_us, block in self._loads[at] if as_of_us is None or at_us <= as_of_us]
        return loads + [Span(streamed.first - BLOCK_ROWS, streamed.first - 1)] * bool(at) + [streamed]

    def _copied(self, at: int) -> list[Span]:
        """The writes to the segment before, which leaders copied to this one's generation while it was staged."""
        if (switch := self._switches[at - 1]).copied_us is None:
            return []
        return [replace(self.streamed(at - 1), since_us=switch.copied_us, skips_offsets=switch.has_events)]
