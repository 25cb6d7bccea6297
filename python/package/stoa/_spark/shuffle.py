"""Rows pass through Spark's cache and shuffle as Arrow IPC streams, so the JVM converts each row only once.

A row's *rank* is a 64-bit number. The top bits are its *bucket*, from a hash of its key, and the others are a hash of
the whole row. Rows are written in order of rank, so neither the order nor the partitioning of the input has any effect.
In this module, the last column of a table has the ranks.
"""

import mmap
from collections.abc import Iterable, Iterator
from itertools import pairwise
from tempfile import TemporaryFile

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from .._temporary import using_temporary_space

# The maximum number of parts in a load. Each part takes one of the 1,024 writer sessions that a partition remembers.
BUCKETS = 64
HASH_BITS = 64 - (BUCKETS - 1).bit_length()
SCHEMA = "bucket INT, position BIGINT, data BINARY"
RESULTS = -1
"""The bucket of results for the driver."""

# A task holds a few copies of one chunk in memory.
_CHUNK_BYTES = 32 << 20
# Spark can be set to pass 10,000 rows at a time to Python, whatever their size.
_PIECE_BYTES = 4 << 10

Checksums = NDArray[np.uint64]
"""For each bucket, the number of rows and the sum of their ranks. Adding the checksums of chunks gives the total."""


class Packer:
    """Produces the rows of `SCHEMA` for one task."""

    def __init__(self, task: int) -> None:
        self._position = task << 36

    def pack(self, chunk: pa.Table) -> Iterator[pa.RecordBatch]:
        """One sorted *run* per bucket, in pieces."""
        chunk = _sorted(chunk)
        for bucket in range(BUCKETS):
            if run := _between(chunk, bucket << HASH_BITS, bucket + 1 << HASH_BITS):
                stream = pa.BufferOutputStream()
                with pa.ipc.new_stream(stream, run.schema) as writer:
                    writer.write_table(run)
                yield self._pieces(bucket, stream.getvalue(), _PIECE_BYTES)

    def result(self, data: bytes) -> pa.RecordBatch:
        return self._pieces(RESULTS, pa.py_buffer(data), len(data))

    def _pieces(self, bucket: int, data: pa.Buffer, size: int) -> pa.RecordBatch:
        offsets = np.append(np.arange(0, len(data), size), len(data)).astype(np.int32)
        first, count = self._position, len(offsets) - 1
        self._position += count
        pieces = pa.Array.from_buffers(pa.binary(), count, [None, pa.py_buffer(offsets), data])
        columns = [np.full(count, bucket, np.int32), np.arange(first, first + count), pieces]
        return pa.record_batch(columns, ["bucket", "position", "data"])


def unpack(pieces: Iterable[pa.RecordBatch]) -> dict[int, list[pa.Table]]:
    """The runs of each bucket, mapped from a temporary file. The pieces must be in order of position."""
    runs: dict[int, list[pa.Table]] = {}
    with using_temporary_space(), TemporaryFile(prefix="stoa-") as file:
        for batch in pieces:
            file.writelines(batch["data"].to_pylist())
        file.flush()
        source = pa.BufferReader(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if file.tell() else b"")
    while source.tell() < source.size():
        run = pa.ipc.open_stream(source).read_all()
        runs.setdefault(int(_ranks(run)[0]) >> HASH_BITS, []).append(run)
    return runs


def merge(bucket: int, runs: list[pa.Table]) -> Iterator[pa.Table]:
    """The rows of a bucket in order, without their ranks."""
    steps = sum(run.nbytes for run in runs) // _CHUNK_BYTES + 1
    for start, end in pairwise((bucket << HASH_BITS) + (step << HASH_BITS) // steps for step in range(steps + 1)):
        yield without_ranks(_sorted(pa.concat_tables(_between(run, start, end) for run in runs)))


def chunks(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Combines small tables."""
    held, size = [], 0
    for table in filter(len, tables):
        held.append(table)
        if (size := size + table.nbytes) >= _CHUNK_BYTES:
            chunk, held, size = pa.concat_tables(held).combine_chunks(), [], 0
            yield chunk
    if held:
        yield pa.concat_tables(held).combine_chunks()


def checksums(tables: Iterable[pa.Table]) -> Checksums:
    sums = np.zeros((2, BUCKETS), np.uint64)
    for ranks in map(_ranks, tables):
        buckets = (ranks >> np.uint64(HASH_BITS)).astype(np.intp)
        np.add.at(sums[0], buckets, np.uint64(1))
        np.add.at(sums[1], buckets, ranks)
    return sums


def without_ranks(table: pa.Table) -> pa.Table:
    return table.remove_column(table.num_columns - 1)


def _ranks(table: pa.Table) -> NDArray[np.uint64]:
    return np.asarray(table.column(-1).to_numpy()).view(np.uint64)


def _sorted(table: pa.Table) -> pa.Table:
    return table.take(np.argsort(_ranks(table), kind="stable"))


def _between(run: pa.Table, start: int, end: int) -> pa.Table:
    ranks = _ranks(run)
    return run[ranks.searchsorted(np.uint64(start)) : ranks.searchsorted(np.uint64(end - 1), "right")]
