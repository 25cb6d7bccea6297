"""The Parquet files of a history table."""

import json
import re
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import IO, Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from deltalake.transaction import AddAction, RemoveAction

from ..._temporary import using_temporary_space
from .schema import MONTH, TIME, conform
from .storage import Storage

STATISTICS_COLUMNS = ("_event_time", "_arrival_time", "_order", "_sequence", "_supplied")
"""Only these have statistics in the Delta log, which keeps keys and values out of it."""

FILE_BYTES_MAX = 128 << 20
COLUMN_BYTES = 1024
"""The memory that an Arrow array takes apart from its values."""
_BUFFER_BYTES_MAX = 64 << 20
_OPEN_FILES_MAX = 64
_OPEN_BYTES_MAX = 512 << 20
# Small enough for an engine to read one file with several threads.
_ROW_GROUP_ROWS_MAX = 1 << 18
_READ_BYTES = 32 << 20
# Other engines assume that longer strings were truncated.
_STATISTIC_CHARACTERS_MAX = 31
_YEAR_1_US = -62_135_596_800 * 10**6


@dataclass(frozen=True)
class DataFile:
    path: str
    size: int
    month: str
    rows: int
    bounds: Mapping[str, tuple[Any, Any]]
    """A lower and an upper bound for those of `STATISTICS_COLUMNS` that have them. Times are in microseconds."""
    erasures: int | None = field(default=None, compare=False)
    """For a file that is not committed yet: `State.erasures` before it was written."""

    def add_action(self, data_change: bool) -> AddAction:
        statistics: dict[str, Any] = {"numRecords": self.rows, "minValues": {}, "maxValues": {}}
        for name, (low, high) in self.bounds.items():
            if name.endswith("_time"):
                if low < _YEAR_1_US:
                    continue
                # Delta's statistics have milliseconds.
                low, high = (f"{np.datetime64(ms, 'ms')}Z" for ms in (low // 1000, -(-high // 1000)))
            elif name == "_supplied" and max(len(low), len(high)) > _STATISTIC_CHARACTERS_MAX:
                continue
            statistics["minValues"][name], statistics["maxValues"][name] = low, high
        return AddAction(self.path, self.size, {MONTH: self.month}, _now_ms(), data_change, json.dumps(statistics))

    def remove_action(self, data_change: bool) -> RemoveAction:
        return RemoveAction(self.path, data_change, _now_ms(), self.size, {MONTH: self.month})


def files_of(actions: pa.Table) -> list[DataFile]:
    """From deltalake's flattened add actions."""

    def values(name: str) -> list[Any]:
        if name not in actions.column_names:
            return [None] * len(actions)
        column = actions[name]
        return list((column.cast(pa.int64()) if pa.types.is_timestamp(column.type) else column).to_pylist())

    limits = {name: list(zip(values(f"min.{name}"), values(f"max.{name}"), strict=True)) for name in STATISTICS_COLUMNS}
    columns = map(values, ("path", "size_bytes", f"partition.{MONTH}", "num_records"))
    return [
        DataFile(path, size, month, rows or 0, {name: of[at] for name, of in limits.items() if None not in of[at]})
        for at, (path, size, month, rows) in enumerate(zip(*columns, strict=True))
    ]


def read_file(storage: Storage, file: DataFile, schema: pa.Schema, copy: IO[bytes] | None) -> Iterator[pa.Table]:
    """The columns of `schema`, in pieces of bounded size. They are read from `copy` if there is one."""
    with storage.errors(), copy or storage.open(file.path) as source:
        parquet = pq.ParquetFile(source, pre_buffer=False)
        present = set(parquet.schema_arrow.names)
        names = [name for name in schema.names if name in present]
        groups = [parquet.metadata.row_group(at) for at in range(parquet.num_row_groups)]
        row_bytes = max([16 * len(schema), *(one.total_byte_size // max(one.num_rows, 1) for one in groups)])
        # Dictionary encoding hides the size of repeated values, so a piece never spans row groups.
        for at in range(len(groups)):
            for batch in parquet.iter_batches(max(_READ_BYTES // row_bytes, 1), [at], names, use_threads=False):
                yield conform(pa.Table.from_batches([batch]), schema)


def precedes_erasure(path: str, erasures: int) -> bool:
    """Whether a file was begun before its table had this many erasures. The names from older releases do not say."""
    found = re.search(r"-e(\d+)\.parquet$", path)
    return found is not None and int(found[1]) < erasures


class FileWriter:
    """Writes rows to new files, by month, in bounded memory. They are invisible until they are committed.

    An exception in a `with` block deletes them, since an erasure may have overtaken the writer. Commit after the block.
    """

    def __init__(self, storage: Storage, schema: pa.Schema, erasures: int, compression: str, prefix: str = "") -> None:
        self._prefix = prefix
        self._storage, self._schema, self._erasures, self._compression = storage, schema, erasures, compression
        self._buffer: list[pa.Table] = []
        self._buffered_bytes = 0
        self._open: dict[str, _OpenFile] = {}
        self._written: list[DataFile] = []

    def __enter__(self) -> FileWriter:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind:
            self.discard()

    def write(self, rows: pa.Table) -> None:
        """Columns that `rows` lacks are null."""
        step = max(len(rows) * _BUFFER_BYTES_MAX // max(rows.nbytes + 8 * len(rows) * len(self._schema), 1), 1)
        for start in range(0, len(rows), step):
            self._buffer.append(conform(rows.slice(start, step), self._schema))
            self._buffered_bytes += self._buffer[-1].nbytes + COLUMN_BYTES * len(self._schema)
            if self._buffered_bytes >= _BUFFER_BYTES_MAX:
                self._flush()

    def close(self) -> list[DataFile]:
        self._flush()
        for month in list(self._open):
            self._finish(month)
        return self._written

    def discard(self) -> None:
        """Deletes the files written so far, which must not have been committed."""
        self._buffer, self._open = [], {}
        while self._written:
            self._storage.delete(self._written.pop().path)

    @using_temporary_space()
    def _flush(self) -> None:
        buffer, self._buffer, self._buffered_bytes = self._buffer, [], 0
        for month, rows in _by_month(buffer):
            if month not in self._open:
                self._open[month] = _OpenFile(self._schema, self._compression)
            self._open[month].write(rows)
            sizes = {name: file.temporary.tell() for name, file in self._open.items()}
            largest = max(sizes, key=sizes.__getitem__)
            if sizes[largest] >= FILE_BYTES_MAX or sum(sizes.values()) >= _OPEN_BYTES_MAX:
                self._finish(largest)
            elif len(sizes) > _OPEN_FILES_MAX:
                self._finish(month)

    @using_temporary_space()
    def _finish(self, month: str) -> None:
        file = self._open.pop(month)
        path = f"{MONTH}={month}/{self._prefix}{uuid.uuid4().hex}-e{self._erasures}.parquet"
        with file.temporary:
            file.parquet.close()
            size = file.temporary.tell()
            file.temporary.seek(0)
            # The file is registered first, because a write that fails may still have stored it.
            self._written.append(DataFile(path, size, month, file.rows, file.bounds, self._erasures))
            self._storage.write(path, file.temporary)


class _OpenFile:
    def __init__(self, schema: pa.Schema, compression: str) -> None:
        self.temporary = tempfile.TemporaryFile(prefix="stoa-")  # noqa: SIM115
        self.parquet = pq.ParquetWriter(
            self.temporary,
            schema,
            compression=compression,
            use_dictionary=[one.name for one in schema if pa.types.is_string(one.type)],
            column_encoding={one.name: "DELTA_BINARY_PACKED" for one in schema if one.type in (pa.int64(), TIME)},
            store_schema=False,
        )
        self.rows = 0
        self.bounds: dict[str, tuple[Any, Any]] = {}

    def __del__(self) -> None:
        # This handles an abandoned file. Its writer would otherwise fail on the closed file.
        # After a failed write, closing fails too, and raises `ValueError` if the file has been closed.
        with suppress(OSError, ValueError), self.temporary:
            self.parquet.close()

    def write(self, rows: pa.Table) -> None:
        self.parquet.write_table(rows, _ROW_GROUP_ROWS_MAX)
        self.rows += len(rows)
        for name in STATISTICS_COLUMNS:
            column = rows[name].cast(pa.int64()) if name.endswith("_time") else rows[name]
            seen = [*self.bounds.get(name, ()), *pc.min_max(column).as_py().values()]
            if seen := [value for value in seen if value is not None]:
                self.bounds[name] = min(seen), max(seen)


def _by_month(parts: Sequence[pa.Table]) -> Iterator[tuple[str, pa.Table]]:
    if not parts:
        return
    rows = pa.concat_tables(parts)
    # Events before 1970 share its first partition.
    times = np.maximum(rows["_event_time"].cast(pa.int64()).to_numpy(), 0).view("datetime64[us]")
    first, last = times.min().astype("datetime64[M]"), times.max().astype("datetime64[M]")
    if first == last:
        yield str(first), rows
        return
    months = np.arange(first, last + np.timedelta64(1, "M"))
    indices = (np.searchsorted(months.astype("datetime64[us]"), times, "right") - 1).astype(np.uint32)
    counts = np.bincount(indices)
    rows = rows.take(np.argsort(indices.astype(np.min_scalar_type(len(months))), kind="stable"))
    for month, count, end in zip(months, counts, counts.cumsum(), strict=True):
        if count:
            yield str(month), rows.slice(end - count, count)


def _now_ms() -> int:
    return time.time_ns() // 10**6
