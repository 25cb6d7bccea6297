"""Writing single rows in the background."""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any

from . import _native
from ._buffer import Buffer
from ._columns import columns_of, in_memory
from ._exit import delaying_exit
from ._greenlets import blocking
from ._imports import importing
from ._keys import key_lists
from ._values import microseconds
from ._write import report_of, to_batch
from .errors import BufferedWriteError, InvalidInput, StoaError

if TYPE_CHECKING:
    import pyarrow as pa

    from ._group import Group

_SECONDS_MAX = 60
# The loader suggests an option that a buffered writer does not have.
_OPTION_ADVICE = '. Fix them or use on_bad="skip"'


@dataclass(frozen=True)
class FailedRows:
    """Rows that a `BufferedWriter` has given up on. Its `retry` adds them again."""

    rows: pa.RecordBatch
    is_delete: bool
    error: StoaError
    may_be_written: bool
    _times_us: list[int] = field(repr=False)


class BufferedWriter:
    """A writer from `Group.buffered_writer`. Thread-safe; a forked process starts with an empty buffer.

    Rows are durable once `flush` or `close` has returned. After rows have failed, every call raises
    `BufferedWriteError` until `take_failed` is called. A call that raises a `StoaError` has added no rows.
    """

    def __init__(self, group: Group, linger: float, max_bytes: int, timeout: float) -> None:
        if not (0 <= linger <= _SECONDS_MAX and 0 < timeout <= _SECONDS_MAX and max_bytes > 0):
            raise InvalidInput(
                f"got {linger=}, {timeout=} and {max_bytes=}; expected a linger from 0 to {_SECONDS_MAX} seconds, "
                f"a positive timeout of up to {_SECONDS_MAX} seconds, and a positive max_bytes"
            )
        self._group, self._options = group, (linger, max_bytes, timeout)
        self._buffers: dict[int, Buffer] = {}
        self._latest = self._buffer()

    @property
    def buffered_bytes(self) -> int:
        """The size of the rows that are neither written nor failed."""
        return self._buffer().native.buffered_bytes()

    def write_row(self, row: Mapping[str, Any]) -> None:
        """Adds one row, and waits only if the buffer is full. Features that it omits keep their values."""
        native = self._latest.native
        try:
            if native.try_write(row):
                return
        except InvalidInput as error:
            self._raise_unless_redefined(native, error)
        self.write(_single_row(row))

    def write(self, frame: Any) -> None:
        """Adds a pandas, polars or Arrow frame, a dict of columns or a list of dicts. The rows are copied."""
        self._buffer().add(partial(_encode, in_memory(frame)))

    def delete(self, keys: Any, *, at: datetime | None = None) -> None:
        """Adds deletes. The arguments are those of `Group.delete`.

        Without `at`, a delete fails later with `Conflict` if its row stays because it is dated in the future.
        """
        keys = in_memory(keys)

        def lists(group: _native.Group) -> list[list[Any]]:
            columns = dict(group.keys())
            if group.has_aggregates():
                raise InvalidInput("aggregated events cannot be deleted; use Client.forget to erase a key")
            if list(columns) != self._group._key_names and columns_of(keys) is None:
                raise self._group._other_keys()
            return key_lists(keys, columns)

        if at:
            self._buffer().add(lambda group: _native.delete_batches(group, lists(group), microseconds(at)))
        else:
            self._buffer().submit(lambda native: blocking(native.delete, lists(native.group)))

    def flush(self, timeout: float | None = None) -> None:
        """Waits until the rows so far are durable. After `timeout` seconds, raises `Unavailable` and keeps the rows."""
        try:
            # A forked process that has not written has nothing to flush, and must not spend the timeout on connecting.
            if buffer := self._buffers.get(os.getpid()):
                blocking(buffer.native.flush, timeout)
        finally:
            self._group._link.note_write(self._group.name)

    def close(self) -> None:
        """Refuses further rows, and flushes."""
        self._buffer().close()

    def take_failed(self) -> list[FailedRows]:
        """Removes the rows that have failed. The writer then accepts rows again."""
        with importing:
            from ._arrow import record_batch

        native, failed = self._buffer().native, []
        keys, time = list(dict(native.group.keys())), native.group.event_time()
        for [(supplied, buffers)], error, may_be_written in native.take_failed():
            batch, start = record_batch(buffers), 0
            features = batch.schema.names[len(keys) + 1 :][: len(supplied)]
            for is_delete, run in groupby(batch["_deleted"].to_pylist()):
                rows = batch.slice(start, len(list(run)))
                start += len(rows)
                columns = {name: rows[name] for name in (keys if is_delete else keys + features)}
                columns |= {time: rows["_event_time"]} if time else {}
                times_us = rows["_event_time"].cast("int64").to_pylist()
                failed.append(FailedRows(batch.from_pydict(columns), is_delete, error, may_be_written, times_us))
        return failed

    def retry(self, failed: Iterable[FailedRows]) -> None:
        """Adds rows and deletes from `take_failed` with their original times, so that they undo nothing newer.

        For aggregates without an `event_id`, leave out those with `may_be_written`, which could count twice.
        """
        parts = list(failed)
        self._buffer().add(lambda group: [batch for part in parts for batch in _encode_failed(part, group)])

    async def write_row_async(self, row: Mapping[str, Any]) -> None:
        """The asyncio version of `write_row`. Like the other async methods, it may add its row even if cancelled."""
        native = self._latest.native
        try:
            if native.try_write(row):
                return
        except InvalidInput as error:
            await asyncio.to_thread(self._raise_unless_redefined, native, error)
        await self.write_async(_single_row(row))

    async def write_async(self, frame: Any) -> None:
        """The asyncio version of `write`."""
        await asyncio.to_thread(self.write, frame)

    async def delete_async(self, keys: Any, *, at: datetime | None = None) -> None:
        """The asyncio version of `delete`."""
        await asyncio.to_thread(self.delete, keys, at=at)

    async def flush_async(self, timeout: float | None = None) -> None:
        """The asyncio version of `flush`."""
        await asyncio.to_thread(self.flush, timeout)

    async def close_async(self) -> None:
        """The asyncio version of `close`."""
        # If this is cancelled, a failure is still reported at exit.
        with suppress(BufferedWriteError):
            await self.flush_async()
        await asyncio.to_thread(self.close)

    def __enter__(self) -> BufferedWriter:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> BufferedWriter:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close_async()

    def __repr__(self) -> str:
        return f"<stoa.BufferedWriter of {self._group.name}>"

    def _buffer(self) -> Buffer:
        if (process := os.getpid()) not in self._buffers:
            buffer = Buffer(self._group, self._options)
            weakref.finalize(self, buffer.close_and_log).atexit = False
            self._latest = self._buffers.setdefault(process, buffer)
        return self._buffers[process]

    def _raise_unless_redefined(self, used: _native.RowWriter, error: InvalidInput) -> None:
        """Raises the error unless the definition has changed."""
        if not self._latest.refresh_definition(used):
            raise error


def _single_row(row: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    if not isinstance(row, Mapping):
        raise InvalidInput(f"expected a dict with one value for each column, got {type(row).__name__}")
    return [dict(row)]


def _encode_failed(failed: FailedRows, group: _native.Group) -> Iterator[bytes]:
    if group.event_time() and not failed.is_delete:
        yield from _encode(failed.rows, group)
        return
    start = 0
    for time_us, run in groupby(failed._times_us):
        rows = failed.rows.slice(start, len(list(run)))
        start += len(rows)
        if failed.is_delete:
            yield from _native.delete_batches(group, key_lists(rows, dict(group.keys())), time_us)
        else:
            yield from _encode(rows, group, time_us)


def _encode(frame: Any, group: _native.Group, at_us: int | None = None) -> list[bytes]:
    batches: list[bytes] = []
    if isinstance(frame, list | tuple) and not frame:
        return batches
    # The native writer applies the checks.
    options = {
        "dry_run": False,
        "is_copy": True,
        "ignore_unknown": True,
        "at": blocking(group.now_us) if at_us is None else at_us,
    }
    batch = to_batch(group, frame, {})
    with delaying_exit():
        outcome = _native.convert_frame(group, batch, options, lambda *_: None, batches.append)
    try:
        report = report_of(outcome, {})
    except InvalidInput as error:
        error.args = (str(error).replace(_OPTION_ADVICE, ""), *error.args[1:])
        raise
    if unknown := report.ignored_columns:
        raise InvalidInput(f"the feature group has no column {', '.join(unknown)}")
    return batches
