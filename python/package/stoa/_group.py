"""An open feature group: writes, deletes, scans and change streams."""

from __future__ import annotations

import asyncio
import os
import warnings
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, Unpack

from . import _native
from ._buffered_writer import BufferedWriter
from ._columns import check_same_names, columns_of, in_memory, is_arrow_stream, is_spark_frame, reading_once, repeatable
from ._consequences import Accept
from ._greenlets import blocking
from ._imports import importing
from ._keys import key_lists
from ._link import Handle
from ._load_job import write_nothing
from ._loads import Load, list_loads
from ._progress import Meter, Progress
from ._reports import WriteReport, check_warnings
from ._rollback import RollbackReport, roll_back
from ._streams import Changes, Scan
from ._values import microseconds
from ._write import (
    WriteOptions,
    check_table_options,
    is_direct,
    is_offline_refusal,
    is_small,
    load_file,
    to_batch,
    write_batch,
)
from .errors import Forbidden, InvalidInput, NotFound, StoaError, _from_code

if TYPE_CHECKING:
    from .offline._history import History


class Group(Handle[_native.Group]):
    """An open feature group. `keys` and `features` map names to types, in order."""

    _is_known_online = False

    @property
    def entity(self) -> str:
        """The name of the feature group's entity."""
        return self._open().entity()

    @property
    def online(self) -> bool:
        """False if the feature group is offline-only."""
        found = blocking(_native.unserved, self._reopen())
        return not found or found[0] == "unfilled"

    @property
    def history(self) -> History:
        """The feature group's past rows. It needs the `offline` extra."""
        with importing:
            from .offline._history import History

        return History(self)

    def write(self, frame: Any, *, progress: Progress = True, **options: Unpack[WriteOptions]) -> WriteReport:
        """Writes a pandas, polars, Spark or Arrow frame or reader, a dict of columns, a list of dicts or a file.

        Repeating an interrupted write resumes it. Repeating a completed write writes the rows again, unless it has a
        `name`. `progress` enables a progress bar for long writes, or is a callback that receives the phase, the rows
        done and the total rows. With aggregates, a file or a frame of over 1,000 rows is not written again either.
        Other input that overlaps the events of aggregates without an `event_id` raises `Unaccepted`, unless `accept`
        has "count-twice".

        With `replace=True`, the frame replaces all rows in one switch. That raises `Unaccepted` if a feature would
        lose all of its values, or the number of rows would fall by more than the fraction `max_shrink` (default:
        0.5), unless `accept` has "clear-features" or "delete-rows".

        If any row is invalid, raises `BadRows` and writes nothing, unless `on_bad="skip"`. It also does so if
        the frame misses the `mostly` of a check, or if a replacement fails any check.
        """
        return self._write(frame, Meter(progress), options)

    async def write_async(
        self, frame: Any, *, progress: Progress = True, **options: Unpack[WriteOptions]
    ) -> WriteReport:
        """The asyncio version of `write`. Cancelling it interrupts the write."""
        meter = Meter(progress)
        try:
            return await asyncio.to_thread(self._write, frame, meter, options)
        finally:
            meter.is_cancelled = True

    def delete(self, keys: Any, *, at: datetime | None = None) -> None:
        """Deletes rows. `keys` is as for `View.get`. Values with an event time after `at` are kept.

        Without `at`, raises `Conflict` if a row stays because it is dated in the future. The others are deleted.
        """
        keys = in_memory(keys)

        def delete(native: _native.Group) -> int:
            if list(self.keys) != self._key_names and columns_of(keys) is None:
                raise self._other_keys()
            lists = key_lists(keys, self.keys)
            try:
                if self._was_online(native):
                    if at:
                        return blocking(native.put, [], lists, [(microseconds(at), 0, None)] * len(lists[0]))
                    blocking(native.delete_now, lists)
                    return 0
            except StoaError as error:
                if not is_offline_refusal(error):
                    raise
            with importing:
                from .offline._writes import offline_write

            time = microseconds(at) if at else blocking(native.now_us)
            offline_write.delete(self, lambda current: _native.delete_batches(current, lists, time))
            return 0

        try:
            newer = self._retry_if_outdated(delete)
        finally:
            self._link.note_write(self.name)
        if newer:
            warnings.warn(f"{self.name}: {newer} rows have newer events and were kept; use a later `at`", stacklevel=2)

    def buffered_writer(
        self, *, linger: float = 0.005, max_bytes: int = 32 << 20, timeout: float = 30
    ) -> BufferedWriter:
        """Opens a writer that collects single rows and writes them in the background. Reuse it, and close it.

        A row waits `linger` seconds for others of its partition. Calls block while `max_bytes` are unacknowledged.
        A request is retried for `timeout` seconds.
        """
        return BufferedWriter(self, linger, max_bytes, timeout)

    def loads(self) -> list[Load]:
        """The last 50 loads and backfills, newest first, like `stoa loads`."""
        return list_loads(self)

    def rollback(
        self, to: datetime | timedelta | str | None = None, *, dry_run: bool = False, accept: Accept = ()
    ) -> RollbackReport:
        """Undoes the last load or restore and all writes since, like `stoa rollback --yes`.

        `to` is a time to return to (UTC unless it has a zone), how long ago that was, or "previous" for the rows before
        the last replacement, restore or rollback. Without it, writes from over an hour after the load raise
        `Unaccepted`, unless `accept` has "undo-writes".
        """
        return roll_back(self._link, self.name, to, dry_run=dry_run, accept=accept)

    def scan(self, *, cursor: bytes | None = None) -> Scan:
        """Iterates over all rows as Arrow record batches, each row once and in no particular order.

        The scan includes every write acknowledged before it began. `cursor` is a saved `Scan.cursor` to resume from.
        """
        return Scan(self._link, self._link.for_project(self.name).scan(self.name, cursor))

    def changes(self, after: Literal["now", "start", "snapshot"] | bytes = "now") -> Changes:
        """Opens the change stream at a saved position, now, at the start of the logs, or with all existing rows."""
        return Changes(self._link, self._link.for_project(self.name).changes(self.name, after))

    def register_consumer(self, name: str, *, retain_bytes: int = 256 << 20) -> None:
        """Retains up to `retain_bytes` of changes per node until the consumer acknowledges them."""
        self._link.for_project(self.name).register_consumer(self.name, name, retain_bytes)

    def acknowledge(self, name: str, position: bytes) -> None:
        """Tells the cluster that a registered consumer no longer needs the changes up to a position."""
        self._link.for_project(self.name).acknowledge(name, position)

    def remove_consumer(self, name: str) -> None:
        """Removes a consumer's registration, if it has one."""
        self._link.for_project(self.name).remove_consumer(self.name, name)

    def _adopt(self, keys: dict[str, str], features: dict[str, str]) -> None:
        if not self.keys:
            # Keys that are passed without column names refer to these columns for as long as this handle exists.
            self._key_names = list(keys)
        self._is_known_online = False
        super()._adopt(keys, features)

    def _was_online(self, native: _native.Group) -> bool:
        """Asks only until it has been online once, because that takes as long as a small write.

        If it has gone offline since, nodes pass the rows to the archiver.
        """
        if not self._is_known_online:
            try:
                found = blocking(_native.unserved, native)
            except Forbidden, InvalidInput, NotFound:
                # The write reports the cause, or follows the feature group to its new cluster.
                return True
            self._is_known_online = not found or found[0] == "unfilled"
        return self._is_known_online

    def _other_keys(self) -> StoaError:
        message = (
            f"{self.name} was recreated with the key columns {list(self.keys)}; open it again, or name the columns"
        )
        return _from_code(message, "NotFound", NotFound)

    def _put(
        self, features: list[str], keys: list[list[Any]], events: Sequence[tuple[int, int, list[Any] | None]]
    ) -> int:
        key_names = list(self.keys)

        def put(native: _native.Group) -> int:
            if list(self.keys) != key_names:
                raise self._other_keys()
            return blocking(native.put, features, keys, events)

        older = self._retry_if_outdated(put)
        self._link.note_write(self.name)
        return older

    def _route(self, frame: Any, meter: Meter, options: WriteOptions) -> WriteReport:
        if is_direct(frame, options):
            try:
                if self._was_online(self._open()):
                    return self._write_input(frame, meter, options)
            except StoaError as error:
                if not is_offline_refusal(error):
                    raise
        elif self.online:
            return self._write_input(frame, meter, options)
        with importing:
            from .offline._writes import offline_write

        return offline_write.write(self, frame, options, meter)

    def _write(self, frame: Any, meter: Meter, options: WriteOptions) -> WriteReport:
        check_table_options(frame, options)
        try:
            with reading_once(frame):
                check_same_names(rows := repeatable(frame))
                report = self._route(rows, meter, options)
        finally:
            # This ends a write that has outlived its greenlet.
            meter.is_cancelled = True
            meter.close()
            self._link.note_write(self.name)
        if report.warning and (report.rows_read or "differs from the input" in report.warning):
            warnings.warn(f"{self.name}: {report}", stacklevel=3)
        elif warned := check_warnings(report.checks):
            warnings.warn(f"{self.name}: {warned}", stacklevel=3)
        return report

    def _write_input(self, frame: Any, meter: Meter, options: WriteOptions) -> WriteReport:
        if isinstance(frame, str | os.PathLike):
            self._link.process_state()
            return load_file(self._link.settings, self.name, os.path.expanduser(frame), options, meter)
        if is_spark_frame(frame):
            with importing:
                from ._spark.load import write_spark

            return write_spark(self, frame, options, meter)
        if is_arrow_stream(frame):
            with importing:
                from ._spool import load_stream

            return load_stream(self._reopen(), frame, options, lambda rows: self._write_input(rows, meter, options))
        return self._write_frame(frame, meter, options)

    def _write_frame(self, frame: Any, meter: Meter, options: WriteOptions) -> WriteReport:
        def write(native: _native.Group) -> WriteReport:
            batch = to_batch(native, frame, options)
            try:
                return write_batch(native, batch, options, meter)
            except InvalidInput as error:
                if error.code != "WrongCluster":
                    raise
            # The project moved during the write.
            return write_batch(self._reopen(), batch, options, meter)

        if isinstance(frame, list | tuple) and not frame:
            return write_nothing(self, options)
        native = self._open()
        if not (is_small(frame) and native.is_current()) or any(map(options.get, ("name", "dry_run", "replace"))):
            return write(self._reopen())
        # Fetching the definition would take as long as the write, so that is done only if the open one may be
        # outdated: the frame does not fit it, or a response shows a newer catalog.
        try:
            batch = to_batch(native, frame, options)
            has_unknown_columns = "null" in map(str, batch.schema.types)
            report = None if has_unknown_columns else write_batch(native, batch, options, meter)
        except InvalidInput, NotFound:
            if (current := self._reopen()).has_definition_of(native):
                raise
            return write(current)
        if not report or report.rows_read == report.rows_bad:
            return write(self._reopen())
        if native.is_current() or (current := self._reopen()).has_definition_of(native):
            return report
        if native.has_aggregates() and self._has_writes_of(native, current):
            # A second write would count the events again.
            return report
        try:
            return write(current)
        except InvalidInput as error:
            report.notes.append(f"written under the previous definition; the current one rejects the frame: {error}")
            return report

    def _has_writes_of(self, old: _native.Group, current: _native.Group) -> bool:
        """Whether the two definitions belong to the same feature group, or to generations of it."""
        old_id = old.definition()["id"]
        if old_id == current.definition()["id"]:
            return True
        return any(one["from"] == old_id for one in self._link.connection().generations(self.name)["switches"])
