"""Fetches columns of Parquet files from object storage, where each request takes tens of milliseconds."""

import os
import tempfile
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import IO

import pyarrow.parquet as pq

from ..._temporary import using_temporary_space
from .files import DataFile

# A file up to this size takes one request.
_REQUEST_BYTES_MAX = 4 << 20
_FILES_AHEAD_MAX = 16
_REQUESTS_MAX = 16
_BYTES_AHEAD_MAX = 256 << 20
# Transferring this much takes about as long as another request.
_HOLE_BYTES_MAX = 1 << 20

ReadRange = Callable[[str, int, int], bytes]
"""Takes a path, and the offsets of the first byte and of the one after the last."""


def download(read: ReadRange, files: Sequence[DataFile], columns: Collection[str]) -> Generator[IO[bytes]]:
    """A temporary copy of each file, valid until the next. A large one has holes in place of the other columns."""
    copiers, requests = ThreadPoolExecutor(_FILES_AHEAD_MAX), ThreadPoolExecutor(_REQUESTS_MAX)
    ahead: deque[tuple[int, Future[IO[bytes]]]] = deque()
    try:
        for at, file in enumerate(files, 1):
            ahead.append((file.size, copiers.submit(_copy, read, file, columns, requests)))
            while ahead and (
                at == len(files) or len(ahead) >= _FILES_AHEAD_MAX or sum(size for size, _ in ahead) >= _BYTES_AHEAD_MAX
            ):
                with ahead.popleft()[1].result() as copy:
                    yield copy
    finally:
        for _, unused in ahead:
            unused.add_done_callback(lambda done: done.exception() or done.result().close())
        requests.shutdown(wait=False, cancel_futures=True)
        copiers.shutdown(wait=False)


@using_temporary_space()
def _copy(read: ReadRange, file: DataFile, columns: Collection[str], requests: ThreadPoolExecutor) -> IO[bytes]:
    copy = tempfile.TemporaryFile(prefix="stoa-")  # noqa: SIM115

    def fetch(*ranges: tuple[int, int]) -> None:
        step = _REQUEST_BYTES_MAX
        pieces = [(at, min(at + step, end)) for start, end in ranges for at in range(start, end, step)]
        for (start, _), data in zip(pieces, requests.map(lambda piece: read(file.path, *piece), pieces), strict=True):
            copy.seek(start)
            copy.write(data)

    try:
        tail = 0 if file.size <= _REQUEST_BYTES_MAX else file.size - _HOLE_BYTES_MAX
        fetch((tail, file.size))
        if tail:
            # A file ends with its metadata, the length of that, and four magic bytes.
            footer = max(copy.seek(-8, os.SEEK_END) - int.from_bytes(copy.read(4), "little"), 0)
            fetch((footer, tail))
            fetch(*((start, min(end, tail)) for start, end in _merged(_chunks(pq.read_metadata(copy), columns))))
    except BaseException:
        copy.close()
        raise
    return copy


def _chunks(metadata: pq.FileMetaData, columns: Collection[str]) -> Iterator[tuple[int, int]]:
    paths = (metadata.schema.column(at).path for at in range(metadata.num_columns))
    wanted = [at for at, path in enumerate(paths) if path.partition(".")[0] in columns]
    for group in map(metadata.row_group, range(metadata.num_row_groups)):
        for chunk in map(group.column, wanted):
            start = chunk.dictionary_page_offset or chunk.data_page_offset
            yield start, start + chunk.total_compressed_size


def _merged(ranges: Iterator[tuple[int, int]]) -> list[tuple[int, int]]:
    merged: list[tuple[int, int]] = []
    for start, end in sorted(ranges):
        is_near = merged and start - merged[-1][1] <= _HOLE_BYTES_MAX
        merged.append((merged.pop()[0] if is_near else start, end))
    return merged
