"""What an operator has confirmed at a restore or promotion: one table, and the gaps of that recovery."""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, get_args

from .state import HistoryGap, LossyCause, State
from .switch import segment_of
from .table import Table

_PROMPT_US = 600 * 10**6

log = logging.getLogger("stoa.archive")


@dataclass(frozen=True)
class Takeover:
    """See `HistoryTakeover` in protocol/src/control/lifecycle/restore_step.rs."""

    cluster: str
    generation: int | None
    as_of_us: int
    started_us: int
    confirmed_us: int

    @staticmethod
    def of(status: Mapping[str, Any]) -> Takeover | None:
        return Takeover(**found) if (found := status.get("takeover")) else None

    def names(self, state: State, cluster: str, generation: int) -> bool:
        """Whether it lets a generation in a cluster continue a table. It does so only once."""
        left = (one for one in state.switches if (one.from_cluster, one.from_generation) == (cluster, generation))
        if state.cluster != self.cluster or any(one.at_us >= self.started_us for one in left):
            return False
        if self.generation is None:
            return self.cluster != cluster
        return segment_of(state, self.cluster, self.generation) is not None

    def promoted_us(self, cluster: str) -> int:
        """The time of the forced promotion into a cluster, or 0 if it is from a restore."""
        return self.confirmed_us if self.generation is None and self.cluster != cluster else 0

    def covers(self, gap: HistoryGap, state: State) -> bool:
        """Whether a gap is the loss itself, or comes from the restored rows, which the change stream lacks."""
        if (gap.since_us or 0) > self.confirmed_us:
            return False
        # A table that was started without a confirmation, and has been appended since, began with the restored rows.
        if gap.cause in get_args(LossyCause) or (gap.cause == "late_start" and state.merged):
            return gap.until_us >= self.as_of_us
        # An earlier attempt at the recovery may have merged rows too.
        losses = (one.until_us for one in state.gaps if one.cause in get_args(LossyCause) and self.covers(one, state))
        return gap.cause in ("overflow", "unrecorded") and gap.until_us >= min([self.started_us, *losses])

    def prevents_rebuild(self, gap: HistoryGap, state: State) -> bool:
        """Whether the current aggregates may count events of a gap, which a rebuild from history would lose."""
        if self.covers(gap, state):
            # Without an archiver, the nodes may have discarded changes that were written after the recovery.
            return gap.until_us > self.confirmed_us + _PROMPT_US
        # An accepted loss of an earlier recovery is not in the current aggregates either.
        return not (gap.accepted and gap.cause == "recovered")


def accept_confirmed_gaps(table: Table, status: Mapping[str, Any]) -> None:
    if not (takeover := Takeover.of(status)):
        return

    def accept(state: State) -> State:
        gaps = (replace(gap, accepted=True) if takeover.covers(gap, state) else gap for gap in state.gaps)
        return replace(state, gaps=tuple(gaps))

    if accept(table.state) != table.state:
        table.update(accept)
        log.info("%s: accepted the gap of the confirmed recovery", status["group"])
