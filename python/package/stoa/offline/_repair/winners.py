"""Decides which rows of a history table the online store lacks.

The events of the history and of the online store compete for each key and feature, by event time, sequence and
`_order`. Stored events win ties, because the history may not have seen them. DuckDB gets no feature values.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from .._engines.duckdb import DuckDB
from .._queries.arrival_order import fresh_starts
from .._tables.schema import GroupSpec
from .._tables.segments import Segments

# The number of events that are ranked at a time.
_BUCKET_ROWS = 2_000_000
_STORED_ORDER = 2**63 - 1

_RANK = """
INSERT INTO unsorted
WITH newest AS (
    SELECT * FROM events WHERE bucket % {buckets} = {bucket}
    QUALIFY row_number() OVER (PARTITION BY {keys}, kind ORDER BY {newest_first}) = 1
), ranked AS (
    SELECT position, is_delete, is_stored, arrival,
        coalesce(mask & ~bit_or(mask) OVER (by_key ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), mask) AS won,
        first_value(time) OVER by_key < {removable_before} AS is_expired,
        row_number() OVER by_key > 1 AS has_newer,
        coalesce(lag(time) OVER by_key = time AND lag(sequence) OVER by_key = sequence, false) AS is_tied,
        bool_or(is_stored AND NOT is_delete) OVER (by_key ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING)
            AS hides_stored
    FROM newest JOIN kinds USING (kind)
    WINDOW by_key AS (PARTITION BY {keys} ORDER BY {newest_first})
)
SELECT position, CASE WHEN is_delete THEN '' ELSE won::VARCHAR END, is_delete AND is_tied, is_expired AND NOT is_delete
FROM ranked
WHERE NOT is_stored AND (bit_count(won) > 0 OR NOT has_newer)  -- the newest event also sets the row's event time
    AND (NOT is_delete OR hides_stored OR arrival >= {forgotten_before} OR (has_newer AND NOT is_expired))
"""


@dataclass(frozen=True)
class Missing:
    """History rows to write in the same way."""

    positions: pa.ChunkedArray
    features: list[int]
    """The features that these rows win, ascending. Empty for deletes."""
    is_delete: bool
    is_tied: pa.ChunkedArray
    """For deletes: whether an upsert with the same event time and sequence must survive it."""


class Winners:
    """Call `add_history` and `add_stored`, then `rank`, then `missing`. Features are positions in the target."""

    def __init__(self, engine: DuckDB, target: GroupSpec) -> None:
        self._engine, self._target = engine, target
        self._keys = {name: f"k{at}" for at, name in enumerate(target.keys)}
        # The supplied features (None for a delete), and whether the event is stored.
        self._kinds: dict[tuple[frozenset[int] | None, bool], int] = {}
        self._classes: list[list[int]] = []
        self._events = 0
        self.history_rows = 0
        """Also the position of the next row."""

    def add_history(self, rows: pa.Table, supplied: list[Iterable[int]], indices: pa.Array) -> None:
        """Row n supplies the features `supplied[indices[n]]`."""
        kinds = pa.array([self._kind(one, is_stored=False) for one in supplied], pa.int32()).take(indices)
        kinds = pc.if_else(rows["_deleted"], self._kind(None, is_stored=False), kinds)
        self._add(rows, kinds, rows["_order"], np.arange(self.history_rows, self.history_rows + len(rows)))
        self.history_rows += len(rows)

    def add_stored(self, rows: pa.Table, supplied: Iterable[int]) -> None:
        kinds = pc.if_else(rows["_deleted"], self._kind(None, is_stored=True), self._kind(supplied, is_stored=True))
        self._add(rows, kinds, pa.repeat(_STORED_ORDER, len(rows)), pa.nulls(len(rows), pa.int64()))

    def rank(self, now_us: int, horizon_us: int, segments: Segments) -> Iterator[tuple[int, int]]:
        """Yields the events ranked so far and their total. There must be some. `horizon_us` is the history's."""
        self._create_kinds()
        self._drop_forgotten(horizon_us)
        execute, target = self._engine.fetch, self._target
        execute("CREATE TABLE unsorted (position BIGINT, won VARCHAR, is_tied BOOLEAN, is_expired BOOLEAN)")
        buckets, forgotten_before = -(-self._events // _BUCKET_ROWS), now_us - target.late_horizon_us
        terms = {
            "newest_first": f"time DESC, sequence DESC, {segments.write_order('ordinal')} DESC, ordinal DESC",
            "forgotten_before": forgotten_before,
            "removable_before": forgotten_before - target.ttl_us + 1 if target.ttl_us else -(2**63),
        }
        for bucket in range(buckets):
            yield self._events * bucket // buckets, self._events
            execute(_RANK.format(keys=", ".join(self._keys.values()), buckets=buckets, bucket=bucket, **terms))
        execute("DROP TABLE events")
        execute("CREATE TABLE missing AS SELECT * FROM unsorted WHERE NOT is_expired ORDER BY position")

    def count_expired(self) -> int:
        """The winners that were left out because the store would remove their rows."""
        return int(self._engine.fetch("SELECT count(*) FROM unsorted WHERE is_expired")[0][0])

    def count_missing(self, start: int, end: int) -> int:
        return int(self._engine.fetch(f"SELECT count(*) FROM missing WHERE {_between(start, end)}")[0][0])

    def missing(self, start: int, end: int) -> Iterator[Missing]:
        """The rows to write in a range of positions. They can be written in any order."""
        query = f"SELECT position, won, is_tied FROM missing WHERE {_between(start, end)} ORDER BY won, position"
        found: pa.Table = self._engine.connection.sql(query).to_arrow_table()
        offset = 0
        for run in pc.value_counts(found["won"]).to_pylist():
            rows, offset = found.slice(offset, run["counts"]), offset + run["counts"]
            features = [one for at, bit in enumerate(run["values"]) if bit == "1" for one in self._classes[at]]
            yield Missing(rows["position"], sorted(features), not run["values"], rows["is_tied"])

    def _drop_forgotten(self, horizon_us: int) -> None:
        """Drops the events that were deleted by a tombstone that has since expired.

        A key that was written again after that started afresh, and may now have older events.
        """
        engine, keys = self._engine, ", ".join(self._keys.values())
        arrived = "events JOIN kinds USING (kind) WHERE NOT is_stored AND arrival IS NOT NULL"
        events = engine.store(f"""
            SELECT {keys}, ordinal AS _order, time AS _event, sequence AS _sequence, is_delete AS _deleted,
                max(arrival) OVER (PARTITION BY {keys} ORDER BY ordinal) AS _clock
            FROM {arrived} AND ({keys}) IN (SELECT ({keys}) FROM {arrived} AND is_delete)""")
        starts = fresh_starts(engine, events, list(self._keys.values()), horizon_us)
        forgotten = f"""
            SELECT {keys}, any_value(_last) AS _last, max(_event) FILTER (_deleted AND _order < _last) AS _deleted_at
            FROM (SELECT e.*, max(_start) OVER (PARTITION BY {keys}) AS _last
                FROM {events} e LEFT JOIN (SELECT _start FROM ({starts})) s ON e._order = s._start)
            WHERE _last IS NOT NULL GROUP BY {keys}"""
        engine.fetch(f"""
            DELETE FROM events e USING ({forgotten}) f
            WHERE {" AND ".join(f"e.{key} = f.{key}" for key in self._keys.values())}
                AND e.ordinal < f._last AND e.time <= f._deleted_at""")
        engine.drop(events)

    def _kind(self, supplied: Iterable[int] | None, *, is_stored: bool) -> int:
        return self._kinds.setdefault((None if supplied is None else frozenset(supplied), is_stored), len(self._kinds))

    def _add(self, rows: pa.Table, kinds: pa.Array, order: pa.Array, positions: pa.Array) -> None:
        events = {alias: _comparable(rows[name]) for name, alias in self._keys.items()} | {
            "time": rows["_event_time"].cast(pa.int64()),
            "sequence": rows["_sequence"].to_numpy().view(np.uint64),
            "ordinal": order,
            "arrival": rows["_arrival_time"].cast(pa.int64()),
            "kind": kinds.cast(pa.int32()),
            "position": positions,
        }
        self._engine.connection.register("incoming", pa.table(events))
        query = f"SELECT *, (hash({', '.join(self._keys.values())}) >> 48)::USMALLINT AS bucket FROM incoming"
        self._engine.fetch(f"INSERT INTO events {query}" if self._events else f"CREATE TABLE events AS {query}")
        self._engine.connection.unregister("incoming")
        self._events += len(rows)

    def _create_kinds(self) -> None:
        """Features that are always supplied together form a class, and share a bit of the masks."""
        classes: dict[tuple[bool, ...], list[int]] = {}
        for feature in self._target.features:
            if not feature.dropped:
                members = tuple(supplied is None or feature.position in supplied for supplied, _ in self._kinds)
                classes.setdefault(members, []).append(feature.position)
        self._classes = list(classes.values())
        kinds = [
            {
                "kind": kind,
                "mask": "".join("01"[members[kind]] for members in classes),
                "is_delete": supplied is None,
                "is_stored": is_stored,
            }
            for (supplied, is_stored), kind in self._kinds.items()
        ]
        self._engine.connection.register("incoming", pa.Table.from_pylist(kinds))
        self._engine.fetch("CREATE TABLE kinds AS SELECT * REPLACE (mask::BIT AS mask) FROM incoming")


def _between(start: int, end: int) -> str:
    return f"position >= {start} AND position < {end}"


def _comparable(key: pa.ChunkedArray) -> pa.ChunkedArray:
    """Integers of one width, since the source's key may be narrower than the target's."""
    if pa.types.is_date(key.type):
        key = key.cast(pa.int32())
    return key.cast(pa.int64()) if pa.types.is_integer(key.type) or pa.types.is_timestamp(key.type) else key
