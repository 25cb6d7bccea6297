"""The rows of a history table in a range of event times, as SQL for any `Engine`. It needs no cluster.

A write counts if a label at its event time could use it. Copies are ranked without their values, which a join on
`_order` fetches last.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from .._engines.engine import NARROW_TYPES, Engine
from .._tables.files import DataFile
from .._tables.pins import FeatureSet, Pin, feature_sets, files_by_event_time
from .._tables.schema import FeatureSpec
from .aggregates import without_reloaded
from .duplicates import count_copies, later_copies
from .events import IS_EVENT, has_id, id_columns, origin_of
from .selection import Selection


@dataclass(frozen=True)
class Selected:
    relation: str
    """Has `_key_0` and so on, `_event_time`, and `_value_N` for the feature at position N."""
    order: list[str]
    """The columns that sort it by time, key and arrival."""
    rows: int
    corrected: int
    unwritten: dict[int, int]
    """By feature position. See `HistoryReport`."""
    copies: int
    """See `count_copies`."""


class HistoryQuery:
    """The range includes `start_us` and excludes `end_us`."""

    def __init__(self, engine: Engine, pin: Pin, start_us: int, end_us: int) -> None:
        self._engine, self._table, self._spec, segments = engine, pin.table, pin.table.spec, pin.segments
        self._selection = Selection(segments.by_event_time(), segments.backdated())
        self._write_order = segments.write_order()
        self._keys = [f"_key_{at}" for at in range(len(self._spec.keys))]
        self._ids = {f"_id_{at}": name for at, name in enumerate(id_columns(self._table, self._spec))}
        self._in_range = f"{engine.microseconds('_event_time')} BETWEEN {start_us} AND {end_us - 1}"
        self._files = files_by_event_time(self._selection.files(self._table.files), start_us, end_us - 1)

    def run(self, features: Sequence[FeatureSpec]) -> Selected:
        engine = self._engine
        columns = {one.position: column for one in features if (column := self._spec.columns.get(one.identity))}
        scan = self._scan(self._files, ["_sequence", "_supplied", *(one.name for one in columns.values())])
        scan = f"(SELECT * FROM {scan} h WHERE {self._in_range})"
        writes = self._events(scan) if self._spec.aggregates else self._updates(scan)
        patterns = [one for (one,) in engine.fetch(f"SELECT DISTINCT _supplied FROM {writes} w WHERE NOT _deleted")]
        sets = feature_sets({at: one.position for at, one in columns.items()}, patterns)
        written = [f"{engine.quote(columns[at].name)} AS _value_{at}" for one in sets for at in one.positions]
        values = f"(SELECT {', '.join(['_order', *written])} FROM {scan} h WHERE NOT _deleted)"
        supplies = {one: _supplies(one, patterns) for one in sets if one.positions}
        order = ["_event_time", *self._keys, "_head"]
        merged = self._merged(writes, values, supplies, features)
        relation = engine.store(f"{merged} ORDER BY {', '.join(order)}" if engine.in_row_order else merged)
        counts = ["count(*)", *(f"count(_from_{at})" for at in range(len(supplies)))]
        [(rows, *found)] = engine.fetch(f"SELECT {', '.join(counts)} FROM {relation} r")
        unwritten = {one.position: rows for one in features}
        unwritten |= {at: rows - count for one, count in zip(supplies, found, strict=True) for at in one.positions}
        corrected = self._count_corrected(writes, values, supplies, relation)
        copies = self._count_copies(writes)
        engine.drop(writes)
        return Selected(relation, order, rows, corrected, unwritten, copies)

    def _scan(self, files: Sequence[DataFile], more: Sequence[str] = ()) -> str:
        spec = self._spec
        names = [*spec.keys, *self._ids.values(), *spec.span_columns, "_event_time", "_deleted", "_source", *more]
        names = list(dict.fromkeys(names))
        if files:
            return self._engine.scan(self._table, files, names)
        return self._engine.constant(spec.schema.empty_table().select(names))

    def _counted(self, scan: str) -> str:
        """The rows that count, also with their keys and event IDs under the names that the queries use."""
        engine, selection, event = self._engine, self._selection, self._engine.microseconds("_event_time")
        names = dict(zip(self._keys, self._spec.keys, strict=True)) | self._ids
        renamed = ", ".join(f"{engine.quote(name)} AS {alias}" for alias, name in names.items())
        return f"""(
            SELECT *, {renamed}, {event} AS _event, {self._write_order} AS _write_order
            FROM {selection.rows(engine, scan)} h WHERE _period = {selection.period_of(event)})"""

    def _updates(self, scan: str) -> str:
        """Stores the writes with their `_rank` for their key and time, and as `_head` the `_order` of the first."""
        same = ", ".join([*self._keys, "_event_time"])
        newest_first = "_sequence < 0 DESC, _sequence DESC, _write_order DESC, _order DESC"
        return self._engine.store(f"""
            SELECT {same}, _order, _supplied, _deleted,
                first_value(_order) OVER w AS _head, row_number() OVER w AS _rank
            FROM {self._counted(scan)} h WINDOW w AS (PARTITION BY {same} ORDER BY {newest_first})""")

    def _events(self, scan: str) -> str:
        """Stores each event once, in the form of `_updates`."""
        engine, spec, keys = self._engine, self._spec, ", ".join(self._keys)
        rows = f"(SELECT * FROM {self._counted(scan)} h WHERE {IS_EVENT})"
        if self._ids and self._files:
            rows = self._without_repeated_ids(rows)
        elif self._selection.backdated:
            rows = without_reloaded(engine, spec, rows)
        rows = f"(SELECT *, {origin_of(self._table)} AS _origin FROM {rows} h)"
        # Unlike `row_number`, DuckDB does not turn this into an aggregate that cannot spill to disk.
        earlier = f"lag(_order) OVER (PARTITION BY {keys}, _event, _origin ORDER BY _order)"
        events = engine.store(f"""
            SELECT {keys}, _event_time, _event, _origin, _order, _supplied, _deleted, _order AS _head, 1 AS _rank
            FROM (SELECT *, {earlier} AS _earlier FROM {rows} h) h WHERE _earlier IS NULL""")
        return events

    def _count_copies(self, writes: str) -> int:
        has_backfills = any(not one.at_us for one in self._table.state.backfills)
        may_have_copies = self._spec.aggregates and has_backfills and not self._ids
        return count_copies(self._engine, self._keys, writes) if may_have_copies else 0

    def _without_repeated_ids(self, events: str) -> str:
        """The first copy can have any event time, so this reads the keys and IDs of all files."""
        ids, everything = list(self._ids), self._counted(self._scan(self._selection.files(self._table.files)))
        copies = f"""(
            SELECT * FROM (SELECT * FROM {everything} h WHERE {IS_EVENT} AND {has_id(ids)}) h
            SEMI JOIN {events} e USING ({", ".join([*self._keys, *ids])}))"""
        later = self._engine.store(later_copies(self._keys, ids, copies))
        return f"(SELECT h.* FROM {events} h ANTI JOIN {later} d ON h._order = d._order)"

    def _merged(
        self, writes: str, values: str, supplies: Mapping[FeatureSet, str], features: Sequence[FeatureSpec]
    ) -> str:
        """A query with one row per `_head`. `_from_N` is the write that has the values of set N, if any."""
        columns, joins = [*self._keys, "_event_time", "w._head"], []
        for at, (one, test) in enumerate(supplies.items()):
            winner = "w"
            if not all(one.is_in):
                winner = f"w{at}"
                first = f"SELECT _head, min_by(_order, _rank) AS _order FROM {writes} w WHERE _deleted OR {test}"
                joins.append(f"LEFT JOIN ({first} GROUP BY _head) {winner} ON {winner}._head = w._head")
            own = ", ".join(["_order", *(f"_value_{position}" for position in one.positions)])
            joins.append(f"LEFT JOIN (SELECT {own} FROM {values} v) v{at} ON v{at}._order = {winner}._order")
            columns.append(f"v{at}._order AS _from_{at}")
        written = {at for one in supplies for at in one.positions}
        if absent := [one for one in features if one.position not in written]:
            nulls = pa.table({f"_value_{one.position}": pa.nulls(1, one.stored_type) for one in absent})
            joins.append(f"CROSS JOIN {self._engine.constant(nulls)} n")
        for feature in features:
            name, kind = f"_value_{feature.position}", NARROW_TYPES.get(feature.type)
            columns.append(f"CAST({name} AS {kind}) AS {name}" if kind else name)
        return f"SELECT {', '.join(columns)} FROM {writes} w {' '.join(joins)} WHERE _rank = 1 AND NOT _deleted"

    def _count_corrected(self, writes: str, values: str, supplies: Mapping[FeatureSet, str], result: str) -> int:
        engine, outranked = self._engine, f"(SELECT * FROM {writes} w WHERE _rank > 1)"
        if not supplies or not engine.fetch(f"SELECT 1 FROM {outranked} w LIMIT 1"):
            return 0
        differences = []
        for one, test in supplies.items():
            old, new = (engine.struct({f"_{at}": f"{side}._value_{at}" for at in one.positions}) for side in "vr")
            differences.append(f"({test} AND {old} IS DISTINCT FROM {new})")
        [(count,)] = engine.fetch(f"""
            SELECT count(DISTINCT CASE WHEN {" OR ".join(differences)} THEN w._head END)
            FROM {outranked} w JOIN {values} v ON v._order = w._order JOIN {result} r ON r._head = w._head""")
        return int(count)


def _supplies(features: FeatureSet, patterns: Sequence[str]) -> str:
    """SQL for whether a write sets these features."""
    listed = ", ".join(f"'{pattern}'" for pattern, is_in in zip(patterns, features.is_in, strict=True) if is_in)
    return f"_supplied IN ({listed})"
