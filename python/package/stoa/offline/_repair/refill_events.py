"""Fills the aggregates of a feature group by replaying the events of a history table.

Every event is sent with its origin, in order. Repeating a refill therefore counts nothing twice, and neither does a
Kafka source that later reads the same records.
"""

from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import record_batch
from ..._encodings import plain_array
from ..._group import Group
from ..._progress import Meter
from ...errors import Conflict, InvalidInput, Unavailable, _from_message
from .._engines.duckdb import DuckDB, background_memory
from .._queries.events import IS_EVENT, Wanted, check_inputs, distinct_events, event_rows, id_columns
from .._queries.overlap import before_sql, check_backfills, find_overlap, trained_events
from .._tables.locate import current_tables, statuses_of
from .._tables.schema import ORIGIN, GroupSpec
from .._tables.segments import END_US, START_US, Segments
from .._tables.state import format_time
from .._tables.table import Table

_BATCH_ROWS = 65_536


@dataclass(frozen=True)
class EventOptions:
    """See `History.refill`."""

    before: datetime | str | None
    force: bool
    wait: bool


class EventRefill:
    """`positions` maps the group's features to the table's columns."""

    def __init__(
        self, engine: DuckDB, table: Table, group: Group, positions: dict[int, str], options: EventOptions, meter: Meter
    ) -> None:
        self._engine, self._table, self._positions = engine, table, positions
        self._link, self._native, self._options, self._meter = group._link, group._open(), options, meter
        self._target, self._spans = GroupSpec(self._native.definition()), Segments(table.state).recoverable()
        self._checks_overlap = not (options.force or self._target.event_id)

    def run(self) -> tuple[int, list[str]]:
        """Returns the number of events sent, and notes."""
        table, target, connection = self._table, self._target, self._link.for_project(self._target.name)
        check_inputs(table.spec.name, target, self._positions, force=self._options.force)
        if (table.state.cluster, table.spec.id) != (connection.cluster_id(), target.id):
            check_table(table, target, connection.now_us())
            return self._from_other_table()
        emptied = [switch.order for switch in table.state.switches if switch.as_of_us == END_US]
        if emptied and _native.unserved(self._native):
            # Going offline has deleted the counts of earlier events.
            check_table(table, target, connection.now_us())
            events = self._events({f"{IS_EVENT} AND _order <= {emptied[-1]}": self._spans})
            return self._send(self._with_new_ids(events, table, emptied[-1]))
        return self._from_backfills()

    def _from_backfills(self) -> tuple[int, list[str]]:
        """The feature group has counted all other events of its own history."""
        sources = self._native.sources() if self._table.state.inherited else []
        wanted = {"_source = 'backfill'": self._spans, "_source = 'inherited'": [] if sources else self._spans}
        self._check_backfills(wanted)
        events = self._with_new_ids(self._events(wanted), self._table)
        self._check_gaps(events)
        sent, notes = self._send(events)
        notes += [f"inherited events were not sent, because source {name} may have read past them" for name in sources]
        return sent, [*notes, "only backfilled events were sent; `stoa rebuild` counts all events again"]

    def _from_other_table(self) -> tuple[int, list[str]]:
        engine, table, name = self._engine, self._table, self._target.name
        has_rows = bool(_native.StoredEvents(self._native).read())
        if table.spec.name == name and has_rows:
            # It may have been restored, and would not recognize the events that it counted without an origin.
            raise Conflict(
                f"{table.storage} is the history of an earlier {name}, and this one already has rows, so events "
                "could count twice; refill a new version instead"
            )
        if sources := self._native.sources():
            raise Conflict(
                f"{name} has the source {sources[0]}, and would skip all events before those that it has read; "
                "refill a new version before you define its source"
            )
        self._check_backfills({f"{IS_EVENT} AND _order < 0": self._spans})
        events = self._events({IS_EVENT: self._spans})
        if own := self._own_table(has_rows):
            events = self._with_new_ids(events, own) if has_rows else events
        elif has_rows and self._checks_overlap:
            self._check_stored(events)
        if own and self._checks_overlap and table.spec.name != name:
            existing = event_rows(engine, own, trained_events(own.state))
            if found := find_overlap(engine, self._target.keys, events, existing):
                raise found.refusal(name, f"If it has all events since then, refill the others with {found.before}")
        sent, notes = self._send(events)
        if sources := self._native.sources():
            raise Conflict(f"source {sources[0]} was defined during the refill, so {name} may have skipped events")
        if has_rows and not own:
            notes.append(f"{name} has no history, so only each key's newest event was checked for an overlap")
        return sent, notes

    def _check_stored(self, events: str) -> None:
        """Without a history, only each key's newest event is known. One with a sequence is from an earlier refill."""
        engine, keys, stored = self._engine, list(self._target.keys), _native.StoredEvents(self._native)
        columns, is_direct = [*keys, "_event_time"], (pc.field("_sequence") == 0) & ~pc.field("_deleted")
        batches = (record_batch(buffers) for chunks in iter(stored.read, []) for _, buffers in chunks)
        empty = self._target.schema.empty_table().select(columns)
        direct = (pa.table(batch).filter(is_direct).select(columns).cast(empty.schema) for batch in batches)
        newest, names = engine.load(chain([empty], direct), 0), ", ".join(map(engine.quote, keys))
        periods = f"SELECT {names}, min(_event_time) AS _first, max(_event_time) AS _last FROM {events} GROUP BY ALL"
        [(count,)] = engine.fetch(
            f"SELECT count(*) FROM {newest} JOIN ({periods}) USING ({names}) WHERE _event_time BETWEEN _first AND _last"
        )
        if count:
            raise Conflict(
                f"{count:,} keys of {self._target.name} already have events in the period of the refill, which could "
                "count twice. Refill only those from before its writers started, with before= (--before). If they are "
                "different events, use force=True (--force)"
            )

    def _own_table(self, has_rows: bool) -> Table | None:
        name = self._target.name
        try:
            status = statuses_of(self._link, [name])[name]
        except InvalidInput:
            return None
        wait = self._options.wait and has_rows
        if not (wait or (status["location"] and self._table.spec.name != name)):
            return None
        return current_tables(self._link, [name], wait=wait, meter=self._meter)[name]

    def _events(self, wanted: Wanted) -> str:
        events = _events_for(self._engine, self._table, self._target, self._positions, wanted)
        return f"(FROM {events} WHERE {before_sql(self._options.before)})"

    def _with_new_ids(self, events: str, own: Table, after: int = 0) -> str:
        """Leaves out the IDs that the store has counted since an `_order`, because it remembers only the newest."""
        engine, target = self._engine, self._target
        if not target.event_id:
            return events
        ours, theirs = id_columns(own, target), [self._positions[at] for at in target.event_id]
        counted = event_rows(engine, own, _counted(own, after), ours)
        pairs = zip([*target.keys, *theirs], [*target.keys, *ours], strict=True)
        same = " AND ".join(f"e.{engine.quote(one)} = c.{engine.quote(other)}" for one, other in pairs)
        return f"(FROM {events} e ANTI JOIN {counted} c ON {same})"

    def _check_backfills(self, wanted: Wanted) -> None:
        if self._checks_overlap and not self._table.spec.event_id:
            counted = event_rows(self._engine, self._table, _counted(self._table))
            check_backfills(self._engine, self._table, wanted, counted)

    def _check_gaps(self, events: str) -> None:
        """The store has counted the events that history lost, so a backfill that fills a gap must not be sent."""
        engine, table, name = self._engine, self._table, self._target.name
        gaps = [gap for gap in table.state.gaps if gap.cause in ("overflow", "late_start", "unrecorded")]
        if self._options.force or not gaps:
            return
        unsent = f"{events} e ANTI JOIN {event_rows(engine, table, _counted(table))} c USING (_origin)"
        for gap in gaps:
            within = f"epoch_us(_event_time) BETWEEN {gap.since_us or START_US} AND {gap.until_us}"
            if engine.fetch(f"SELECT 1 FROM {unsent} WHERE {within} LIMIT 1"):
                raise Conflict(
                    f"{name} may already have counted the backfilled events in its gap {gap}. If the backfill fills "
                    f"the gap, run `stoa rebuild {name} --allow-incomplete`; if the events were never written online, "
                    "use force=True (--force)"
                )

    def _send(self, events: str) -> tuple[int, list[str]]:
        return send_events(self._engine, events, self._native, self._positions, self._meter)


def check_table(table: Table, target: GroupSpec, now_us: int) -> None:
    """Raises if the table lacks events that the target needs."""
    name = table.spec.name
    if not table.spec.aggregates:
        raise InvalidInput(
            f"{name} has no aggregates, so its history can repeat events; export the distinct events and load them"
        )
    if table.state.open_gaps:
        raise Conflict(f"the history of {name} lacks events; accept that with `stoa history gaps {name} --accept`")
    if (start := table.state.retained_from_us) is not None and start > now_us - target.span_us:
        raise InvalidInput(
            f"retention has removed the events of {name} before {format_time(start)}; shorten the window"
        )


def replay(
    table: Table, group: _native.Group, positions: dict[int, str], wanted: Wanted, meter: Meter
) -> tuple[int, list[str]]:
    """Sends each of the wanted events once."""
    with closing(DuckDB(background_memory())) as engine:
        events = _events_for(engine, table, GroupSpec(group.definition()), positions, wanted)
        return send_events(engine, events, group, positions, meter)


def send_events(
    engine: DuckDB, events: str, group: _native.Group, positions: dict[int, str], meter: Meter
) -> tuple[int, list[str]]:
    """`events` is from `distinct_events`. Returns their number, and notes."""
    target, done = GroupSpec(group.definition()), 0
    names = {name: name for name in (*target.keys, "_event_time")}
    names |= {column: target.features[at].name for at, column in positions.items()}
    [(total,)] = engine.fetch(f"SELECT count(*) FROM {events}")
    query = f"""
        SELECT {", ".join(map(engine.quote, names))}, _sequence, unhex(_origin) AS _origin
        FROM {events} ORDER BY _origin, _order"""
    with closing(_native.EventWriter(group)) as writer:
        for rows in engine.read(query, _BATCH_ROWS) if total else ():
            columns = {name: plain_array(rows[column]) for column, name in (names | {"_origin": ORIGIN}).items()}
            sequences = rows["_sequence"].to_numpy().view(np.uint64)
            if not writer.write(pa.record_batch(columns), [*positions, len(target.features) - 1], sequences, False):
                break
            done += len(rows)
            meter.show(("loading", done, total))
        failure, note = writer.finish()
    if failure:
        raise _from_message(f"{failure}. The refill is incomplete; running it again is safe", Unavailable)
    return done, [note] if note else []


def _events_for(engine: DuckDB, table: Table, target: GroupSpec, positions: dict[int, str], wanted: Wanted) -> str:
    return distinct_events(engine, table, wanted, positions.values(), [positions[at] for at in target.event_id])


def _counted(table: Table, after: int = 0) -> Wanted:
    """The events of the online rows, after an `_order`."""
    return {f"{IS_EVENT} AND _order > {after}": Segments(table.state).as_written()[-1].spans}
