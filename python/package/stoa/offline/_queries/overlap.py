"""Finds periods that a backfill, refill or offline write would count twice, in feature groups without event IDs."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta

from ..._values import microseconds
from ...errors import Conflict, InvalidInput
from .._engines.duckdb import DuckDB
from .._tables.segments import START_US, Segments, Span
from .._tables.state import BLOCK_ROWS, State, first_order_of
from .._tables.table import Table
from .events import IS_EVENT, STREAM, Wanted, event_rows

BACKFILLED_EVENTS: Wanted = {IS_EVENT: [Span(START_US, 0)]}

_FORCE = "use force=True (--force)"


@dataclass(frozen=True)
class Overlap:
    first: str
    last: str
    """The times of the first and last existing events in the period."""
    events: int
    """The number of new events in the period."""
    order: int
    """The `_order` of one of them."""

    def refusal(self, group: str, remedy: str, force: str = _FORCE) -> Conflict:
        return Conflict(
            f"{group} already has events from {self.first} to {self.last}, and {self.events:,} more from that period "
            f"could count twice, so nothing was changed. {remedy}. If they are different events, {force}"
        )

    @property
    def before(self) -> str:
        """The option that leaves out the period and everything after it."""
        return f'before="{self.first}" (--before {self.first})'


def find_overlap(engine: DuckDB, keys: Iterable[str], new: str, existing: str) -> Overlap | None:
    """Compares two relations from `event_rows`, for the keys that they share.

    Times need not be equal, because an export and a stream often date an event differently. Events of a stream that
    both have are told apart by their offsets.
    """
    names = ", ".join(map(engine.quote, keys))
    [(first_us, last_us, events, order)] = engine.fetch(f"""
        WITH added AS (
            SELECT {names}, _event_time, _order FROM {new} n ANTI JOIN {existing} e USING ({names}, _origin)
        ), others AS (
            SELECT {names}, _event_time FROM {existing} e SEMI JOIN added USING ({names})
            WHERE {STREAM} NOT IN (SELECT DISTINCT {STREAM} FROM {new} n)
                AND _event_time BETWEEN (SELECT min(_event_time) FROM added) AND (SELECT max(_event_time) FROM added)
        )
        SELECT epoch_us(min(_first)), epoch_us(min(_last)), count(*), max(_order)
        FROM added, (SELECT min(_event_time) AS _first, max(_event_time) AS _last FROM others)
        WHERE _event_time BETWEEN _first AND _last""")
    return Overlap(_exact_time(first_us), _exact_time(last_us), events, order) if events else None


def find_copies(engine: DuckDB, keys: Iterable[str], fields: Iterable[str], new: str, existing: str) -> Overlap | None:
    """Like `find_overlap`, but finds only the events with the same key, time and fields as an existing one."""
    same = [f"n.{name} = e.{name}" for name in map(engine.quote, [*keys, "_event_time"])]
    same += [f"n.{name} IS NOT DISTINCT FROM e.{name}" for name in map(engine.quote, fields)]
    [(first_us, last_us, events, order)] = engine.fetch(f"""
        SELECT epoch_us(min(_event_time)), epoch_us(max(_event_time)), count(*), max(_order)
        FROM {new} n SEMI JOIN {existing} e ON {" AND ".join(same)}""")
    return Overlap(_exact_time(first_us), _exact_time(last_us), events, order) if events else None


def check_backfills(engine: DuckDB, table: Table, wanted: Wanted, written: str, force: str = _FORCE) -> None:
    """Raises if events were `written` for the period of a wanted backfill, which can happen after its own check."""
    if not (blocks := [one.block for one in table.state.backfills if not one.at_us]):
        return
    name, block = table.spec.name, f"(_order - {first_order_of(0)}) // {BLOCK_ROWS}"
    new = f"(FROM {event_rows(engine, table, wanted)} WHERE {block} IN {blocks})"
    if found := find_overlap(engine, table.spec.keys, new, written):
        number = (found.order - first_order_of(0)) // BLOCK_ROWS
        remedy = f"Run `stoa history undo-backfill {name} {number}`, and repeat that backfill without the period"
        if any(one.block == number for one in table.state.inherited):
            remedy = f"If it has all events since then, inherit again with {found.before}"
        raise found.refusal(name, remedy, force)


def trained_events(state: State) -> Wanted:
    """The events that count for some label."""
    segments = Segments(state)
    spans = [span for period in segments.by_event_time() for span in period.spans] + segments.recoverable()
    return {IS_EVENT: list(dict.fromkeys(spans))}


def before_sql(before: datetime | str | None) -> str:
    """The condition for the option `before`."""
    if isinstance(before, str):
        try:
            before = datetime.fromisoformat(before.replace("Z", "+00:00"))
        except ValueError:
            raise InvalidInput(f"before is {before!r}; expected a time such as 2027-03-01T02:00:00Z") from None
    return "TRUE" if before is None else f"epoch_us(_event_time) < {microseconds(before)}"


def _exact_time(time_us: int) -> str:
    return f"{(datetime(1970, 1, 1) + timedelta(microseconds=time_us)).isoformat()}Z"
