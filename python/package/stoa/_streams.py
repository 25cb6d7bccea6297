"""Scans and change streams."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from . import _native
from ._imports import importing
from ._link import Link
from .errors import StoaError

if TYPE_CHECKING:
    import pyarrow as pa


# Iteration reports an unavailable partition only after this long without changes. It covers the restart of a node.
_UNAVAILABLE_AFTER_S = 30.0
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class ChangeBatch:
    """Rows as they were written, and when the leader logged them. `index` is 0 for the rows of a snapshot.

    The columns are the keys, the event time, only the features that were written, `_sequence` and `_deleted`.
    """

    partition: int
    index: int
    time: datetime
    rows: pa.RecordBatch


@dataclass(frozen=True)
class Gap:
    """Log entries `first` to `last` of a partition, whose changes cannot be delivered. A new snapshot repairs it."""

    partition: int
    first: int
    last: int


class _Stream[Native: (_native.Scan, _native.Changes)]:
    def __init__(self, link: Link, native: Native) -> None:
        self._link = link
        link.process_state().opened[self] = native

    def _open(self) -> Native:
        native: Native | None = self._link.process_state().opened.get(self)
        if native is None:
            raise StoaError("a scan or change stream works only in the process that opened it; resume it here instead")
        return native


class Scan(_Stream[_native.Scan], Iterator["pa.RecordBatch"]):
    """An iterator of record batches, from `Group.scan`. It can continue after an exception. Use it from one thread."""

    def __next__(self) -> pa.RecordBatch:
        with importing:
            from ._arrow import record_batch

        native = self._open()
        while (buffers := native.peek()) is not None:
            batch = record_batch(buffers)
            native.advance()
            if batch.num_rows:
                return batch
        raise StopIteration

    @property
    def schema(self) -> pa.Schema:
        """The keys, the event time and the features. It follows changes to the feature group during the scan."""
        with importing:
            from ._arrow import record_batch

        return record_batch(self._open().empty()).schema

    @property
    def cursor(self) -> bytes:
        """The progress after the batches returned so far, for `Group.scan(cursor=...)`. It contains entity keys."""
        return self._open().cursor()

    @property
    def position(self) -> bytes:
        """Where `Group.changes` must start to miss nothing that the scan does not include."""
        return self._open().position()

    def to_arrow(self) -> pa.Table:
        """Reads all remaining rows into memory."""
        with importing:
            import pyarrow as pa

        tables = [pa.Table.from_batches([batch]) for batch in self]
        schema = self.schema
        return pa.concat_tables([schema.empty_table(), *tables], promote_options="permissive").select(schema.names)


class Changes(_Stream[_native.Changes], Iterator[ChangeBatch | Gap]):
    """An endless iterator, from `Group.changes`. It can continue after an exception. Use it from one thread."""

    def __next__(self) -> ChangeBatch | Gap:
        while (change := self.poll(_UNAVAILABLE_AFTER_S)) is None:
            pass
        return change

    def poll(self, timeout: float = 1.0) -> ChangeBatch | Gap | None:
        """Returns the next change, or None after `timeout` seconds. During a snapshot it waits for the next rows.

        Raises `Unavailable` instead of returning None while some partition has no available replica.
        """
        with importing:
            from ._arrow import record_batch

        native = self._open()
        if (item := native.peek(timeout)) is None:
            return None
        change: ChangeBatch | Gap
        if len(item) == 3:
            change = Gap(*item)
        else:
            partition, index, time, buffers = item
            change = ChangeBatch(partition, index, _EPOCH + timedelta(microseconds=time), record_batch(buffers))
        native.advance()
        return change

    @property
    def position(self) -> bytes | None:
        """The position after the changes returned so far, for `Group.changes`. None until a snapshot is complete."""
        return self._open().position()
