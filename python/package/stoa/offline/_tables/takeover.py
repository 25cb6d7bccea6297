"""What an operator has confirmed at a restore or promotion: one table, and the gaps of that recovery."""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, get_args

from ...errors import StoaError
from .generations import Generations
from .state import HistoryGap, LossyCause, State
from .switch import segment_of
from .table import Table

_PROMPT_US = 600 * 10**6

log = logging.getLogger("stoa.archive")


class RepairRefused(StoaError):
    """The feature group still lacks lost writes, and only the operator can decide how to bring them back."""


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

    def lacks_table(self, state: State, generations: Generations) -> bool:
        """Whether a table was started after the recovery, instead of continuing the one that this names."""
        if self.cluster != state.cluster:
            return all(switch.from_cluster != self.cluster for switch in state.switches)
        if self.generation is None or segment_of(state, self.cluster, self.generation) is not None:
            return False
        was_restored = any(one["origin"] for one in generations.switches)
        began_late = any(gap.since_us is None and gap.until_us >= self.as_of_us for gap in state.gaps)
        return was_restored and began_late and not any(switch.is_lossy for switch in state.switches)

    def is_superseded(self, generations: Generations) -> bool:
        """Whether an operator or a load has chosen other rows since the recovery, which a refill could undo."""
        source = {"cluster": self.cluster, "group": self.generation}
        later = [one for one in generations.switches if one["from"] != one["to"] and one["at_us"] > self.started_us]
        if later and self.cluster != generations.cluster and source.items() <= (later[0]["origin"] or {}).items():
            # The recovery itself has overwritten the rows.
            del later[0]
        return bool(later)

    def has_left_current_rows(self, state: State) -> bool:
        """Whether the table's newest segment began with a loss that this covers."""
        if not (state.switches and (last := state.switches[-1]).is_lossy):
            return False
        losses = [gap for gap in state.gaps if gap.cause == last.cause]
        return self.covers(losses[-1], state) if losses else any(self.covers(gap, state) for gap in state.gaps)

    def is_promotion(self, state: State) -> bool:
        """For a table that has been taken over. `as_of_us` is then the time up to which the mirror was complete."""
        return self.generation is None and self.cluster != state.cluster

    def promoted_us(self, cluster: str) -> int:
        """The time of the forced promotion into a cluster, or 0 if it is from a restore."""
        return self.confirmed_us if self.generation is None and self.cluster != cluster else 0

    def covers(self, gap: HistoryGap, state: State) -> bool:
        """Whether a gap is the loss itself, or comes from the restored rows, which the change stream lacks."""
        if (gap.since_us or 0) > self.confirmed_us:
            return False
        # A table that was started without a confirmation, and has been appended since, began with the restored rows.
        if gap.cause in get_args(LossyCause) or (gap.cause == "late_start" and state.merged):
            if not self.is_promotion(state):
                return gap.until_us >= self.as_of_us
            # An appended table may begin with writes that were mirrored before the promotion. Its gap then ends there.
            last = [one for one in state.gaps if one.cause in get_args(LossyCause)][-1:]
            return gap.until_us >= self.started_us or (bool(state.merged) and [gap] == last and gap.cause == "adopted")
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
