"""The refill that an archiver runs after a confirmed recovery, so that the writes which were lost are served again."""

from contextlib import closing
from dataclasses import replace

from ..._group import Group
from ..._progress import Meter
from .._tables.generations import Generations
from .._tables.segments import Segments, Span
from .._tables.state import State
from .._tables.switch import segment_of
from .._tables.table import Table
from .._tables.takeover import RepairRefused, Takeover
from .refill import Refill
from .rollback import SKEW_US_MAX

_REPLACING_CAUSES = ("replace", "history", "rollback", "restore")


def refill_after_loss(group: Group, table: Table, takeover: Takeover) -> str:
    """`table` has every write so far. Returns what to tell the operator."""
    connection, state = group._link.connection(), table.state
    if takeover.is_superseded(Generations(connection, group.name)):
        return "it was not refilled, because its rows have been replaced since the recovery"
    with closing(Meter(False)) as meter:
        try:
            report = Refill(table, group._reopen(), meter, _possibly_lost(state)).run(connection)
        finally:
            group._link.note_write()
    if _has_lost_replacement(state, takeover):
        raise RepairRefused("the recovery has undone a replacement or rollback of its rows; see `stoa health`")
    written = report.rows_written + report.deletes_written
    return f"refilled {written:,} rows and deletes from history" if written else ""


def _possibly_lost(state: State) -> list[Span]:
    """Backfills were never served. What a backup lacks of the writes before it was deleted, perhaps during a gap."""
    spans = [span for span in Segments(state).recoverable() if span.first > 0]
    if (saved_us := state.switches[-1].as_of_us) is None:
        return spans
    return [replace(span, since_us=max(span.since_us or 0, saved_us - SKEW_US_MAX)) for span in spans]


def _has_lost_replacement(state: State, takeover: Takeover) -> bool:
    """A refill only adds newer events, so the keys and values that such a switch has removed are served again."""
    *earlier, loss = state.switches
    if takeover.is_promotion(state):
        return any(switch.cause in _REPLACING_CAUSES and switch.at_us > takeover.as_of_us for switch in earlier)
    before = replace(state, switches=tuple(earlier), cluster=loss.from_cluster, group={"id": loss.from_generation})
    candidates = [loss.parent, segment_of(before, state.cluster, state.group["id"])]
    if takeover.generation is not None:
        candidates.append(segment_of(before, takeover.cluster, takeover.generation, takeover.as_of_us))
    start = next((at for at in candidates if at is not None), len(earlier))
    return any(switch.cause in _REPLACING_CAUSES for switch in earlier[start:])
