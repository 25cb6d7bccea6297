"""Records when `online: false` stopped a feature group's reads, for as-served training sets.

The cluster records only the later deletion of the rows, so the archiver notes its last observation before the change
and its first one after it. The two times form the name of a file beside the state, which earlier releases ignore.
"""

import re
from dataclasses import replace
from typing import NamedTuple

from ... import _native
from ..._link import Link
from .generations import Generations
from .segments import END_US, Period, Segments
from .state import HistoryGap, State
from .storage import Storage
from .table import Table

_DIRECTORY = "_outages"
_PATH = re.compile(rf"{_DIRECTORY}/(\d+)-(\d+)")
# A refill records its time before the nodes serve reads.
_RESUMING_US_MAX = 60 * 10**6
# The start of a table's first segment.
_FIRST_US = 1


class Outage(NamedTuple):
    """Reads stopped after `served_us`, and by `unserved_us`."""

    served_us: int
    unserved_us: int

    def end_us(self, state: State) -> int:
        """From the next switch or refill on, `Segments.as_served` knows what was served."""
        return min((at_us for at_us in _ends_us(state) if at_us > self.unserved_us), default=END_US)

    def not_before(self, start_us: int) -> Outage:
        """Moves an outage that began with its table to the time at which that table continues another."""
        return Outage(start_us, start_us) if self.unserved_us == _FIRST_US else self

    def save(self, storage: Storage) -> None:
        storage.write(f"{_DIRECTORY}/{self.served_us}-{self.unserved_us}", b"\n")


class OfflineGap(HistoryGap):
    """A gap while the feature group was offline-only. No baseline has its rows."""

    def _status(self) -> str:
        return "offline-only, so its rows are lost"


def reported_gaps(table: Table) -> list[HistoryGap]:
    """The gaps as users see them."""
    state = table.state
    # Other outages begin at an uncertain time.
    outages = [one for one in _saved(table.storage) if one.served_us == one.unserved_us] if state.gaps else []

    def was_offline(gap: HistoryGap) -> bool:
        # The gap of a loss lasts until its baseline, which is empty if the rows are only in the table.
        losses = (one.at_us for one in state.switches if one.cause == gap.cause and one.as_of_us == END_US)
        until_us = min([gap.until_us, *(at_us for at_us in losses if at_us >= (gap.since_us or 0))])
        overlaps = (one.unserved_us <= until_us <= one.end_us(state) for one in outages)
        return gap.cause not in ("inherited", "rebuild") and any(overlaps)

    return [OfflineGap(**vars(gap)) if was_offline(gap) else gap for gap in state.gaps]


def outages_of(table: Table) -> list[Outage]:
    """The outages that have ended."""
    return [one for one in _saved(table.storage) if one.end_us(table.state) < END_US]


def without_outages(periods: list[Period], table: Table) -> list[Period]:
    for outage in outages_of(table):
        since_us, until_us = outage.unserved_us, outage.end_us(table.state)
        periods = [
            *(
                replace(one, until_us=min(one.until_us or END_US, since_us))
                for one in periods
                if one.overlaps(0, since_us - 1)
            ),
            Period(since_us, until_us, []),
            *(
                replace(one, since_us=max(one.since_us or 0, until_us))
                for one in periods
                if one.overlaps(until_us, None)
            ),
        ]
    return periods


class OutageRecorder:
    def __init__(self, link: Link, group: str) -> None:
        self._link, self._name = link, group
        self._group: _native.Group | None = None
        self._served_us, self._is_recorded = 0, False
        self._offline_segment: int | None = None

    def observe(self, table: Table) -> None:
        """Call it often, and before answering a flush, which lets the cluster delete the rows."""
        connection = self._link.connection()
        self._group = self._group or connection.group(self._name)
        asked_us = connection.now_us()
        if not (unserved := _native.unserved(self._group)):
            self._served_us, self._is_recorded = asked_us, False
        elif unserved[0] == "offline":
            self._is_recorded = True
            self._record_offline(table)
        elif not self._is_recorded:
            self._is_recorded = self._record(table.storage, unserved[0], connection.now_us())

    def _record_offline(self, table: Table) -> None:
        """Nothing else shows that a segment with only streamed rows was never served."""
        state, segment = table.state, len(table.state.switches)
        if segment == self._offline_segment or Generations(self._link.connection(), self._name).pending(state):
            return
        since_us = max(_ends_us(state), default=_FIRST_US)
        if not (Segments(state).awaits_refill() or _has_outage(table.storage, since_us)):
            Outage(since_us, since_us).save(table.storage)
        self._offline_segment = segment

    def _record(self, storage: Storage, cause: str, now_us: int) -> bool:
        state = Table(storage).state
        if cause == "unfilled" and now_us - max(state.refills_us, default=0) < _RESUMING_US_MAX:
            return False
        since_us = max(_ends_us(state), default=0)
        if not (Segments(state).awaits_refill() or _has_outage(storage, since_us)):
            # The archiver that committed last was observing too.
            Outage(max(self._served_us, state.complete_us or 0, since_us), now_us).save(storage)
        return True


def _has_outage(storage: Storage, since_us: int) -> bool:
    return any(one.unserved_us >= since_us for one in _saved(storage))


def _saved(storage: Storage) -> list[Outage]:
    found = (_PATH.fullmatch(entry.path) for entry in storage.list(_DIRECTORY))
    return sorted(Outage(int(one[1]), int(one[2])) for one in found if one)


def _ends_us(state: State) -> list[int]:
    return [*state.refills_us, *(switch.at_us for switch in state.switches)]
