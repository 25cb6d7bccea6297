"""What the leakage checks examine: a sample of the labels with the rows that they took, and the history of those."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

import pyarrow as pa

from .._engines.engine import Engine
from .._tables.pins import Pin
from .._tables.state import BLOCK_ROWS, first_order_of

_SAMPLE_ROWS = 10_000


@dataclass(frozen=True)
class TakenRows:
    """For one role. `_arrival` is the commit time for offline writes, and null for backfills."""

    engine: Engine
    pin: Pin
    eligible: str
    """The rows of the history that the labels could take."""
    labels: str
    joined: str
    key: list[str]
    """SQL for the role's key, from a label `l` and its joined row `j`."""

    @property
    def keys(self) -> list[str]:
        return [f"_key_{at}" for at in range(len(self.key))]

    @cached_property
    def offline_writes(self) -> dict[int, int]:
        """The commit time of each, by the first `_order` of its block."""
        blocks = set(self.pin.blocks)
        backfills = self.pin.table.state.backfills
        return {first_order_of(one.block): one.at_us for one in backfills if one.at_us and one.block in blocks}

    def store_sample(self, chosen: str, condition: str) -> str:
        """Labels whose joined row meets `condition`, with the `_order`, `_event` and `_arrival` from `chosen`."""
        keys = ", ".join(f"{value} AS {name}" for value, name in zip(self.key, self.keys, strict=True))
        rows = f"""
            SELECT l._row, l._time, {keys}, c._order, c._event, c._arrival
            FROM (SELECT * FROM {self.joined} j WHERE {condition} ORDER BY hash(_row) LIMIT {_SAMPLE_ROWS}) j
            JOIN {self.labels} l ON l._row = j._row JOIN {chosen} c ON c._row = j._row"""
        return self.engine.store(self._with_commit_times(rows, ["_row", "_time"]))

    def history(self) -> str:
        """The eligible writes without their values. A write can appear several times."""
        rows = self._writes([f"{self.engine.microseconds('_arrival_time')} AS _arrival", "_order", "_supplied"])
        return f"({self._with_commit_times(rows, ['_supplied'])})"

    def values(self, columns: Mapping[str, str]) -> str:
        """The keys and `_event` of the eligible writes. `columns` maps further names to columns of the history."""
        return f"({self._writes([f'{self.engine.quote(column)} AS {name}' for name, column in columns.items()])})"

    def _writes(self, more: list[str]) -> str:
        engine, names = self.engine, self.pin.table.spec.keys
        columns = [f"{engine.quote(name)} AS {key}" for name, key in zip(names, self.keys, strict=True)]
        columns += [f"{engine.microseconds('_event_time')} AS _event", *more]
        return f"SELECT {', '.join(columns)} FROM {self.eligible} h WHERE NOT _deleted"

    def _with_commit_times(self, rows: str, more: list[str]) -> str:
        if not self.offline_writes:
            return rows
        return f"""
            SELECT {", ".join([*self.keys, *more])}, _order, _event, coalesce(_arrival, _committed) AS _arrival
            FROM ({rows}) r LEFT JOIN {self._commit_times} w ON (r._order & ({-BLOCK_ROWS})) = w._block"""

    @cached_property
    def _commit_times(self) -> str:
        writes = self.offline_writes
        return self.engine.constant(pa.table({"_block": list(writes), "_committed": list(writes.values())}))
