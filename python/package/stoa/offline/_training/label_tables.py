"""Labels in lake tables. Their files also hold deleted rows, so they are never read as plain Parquet."""

import os
from contextlib import closing, suppress
from pathlib import Path

import pyarrow.parquet as pq

from ..._temporary import using_temporary_space
from ...errors import InvalidInput, StoaError
from .._delta.rows import read_rows
from .._engines.duckdb import DuckDB, parquet_relation
from .._tables.storage import Storage

# A larger sort spills to disk.
_SORT_BYTES = 512 << 20


def is_delta_table(location: str) -> bool:
    return bool(_names(location, "_delta_log"))


@using_temporary_space()
def copy_delta_table(location: str, scratch: Path) -> str:
    """The current rows as a Parquet file. They are sorted, because compaction changes their order."""
    storage, scanned, copy = Storage(location), scratch / "labels-scanned.parquet", scratch / "labels-sorted.parquet"
    batches = read_rows(storage)
    with pq.ParquetWriter(scanned, next(batches).schema) as writer:
        for batch in batches:
            writer.write_batch(batch)
    with closing(DuckDB(_SORT_BYTES)) as engine:
        target = str(copy).replace("'", "''")
        engine.fetch(f"COPY (SELECT * FROM {parquet_relation([scanned])} ORDER BY ALL) TO '{target}'")
    scanned.unlink()
    return str(copy)


def check_outside_tables(location: str) -> None:
    """Refuses a path inside a table, and a local directory that contains one."""
    _check_ancestors(location)
    for directory, folders, files in os.walk(location, followlinks=True):
        _check(directory, "data")
        # Readers of Parquet directories skip these.
        folders[:] = [name for name in folders if not name.startswith((".", "_"))]
        for link in filter(os.path.islink, (os.path.join(directory, name) for name in (*folders, *files))):
            _check_ancestors(link)


def _check_ancestors(location: str) -> None:
    path = location.rstrip("/") if "://" in location else os.path.realpath(location)
    while "/" in path.split("://")[-1]:
        path, _, child = path.rpartition("/")
        _check(path or "/", child)


def _check(directory: str, child: str) -> None:
    if is_delta_table(directory):
        raise InvalidInput(f"{directory} is a Delta Lake table; pass exactly this path, not one inside or above it")
    is_iceberg = child == "data" and any(name.endswith(".metadata.json") for name in _names(directory, "metadata"))
    if is_iceberg or _names(directory, ".hoodie"):
        raise InvalidInput(
            f"{directory} is {'an Iceberg' if is_iceberg else 'a Hudi'} table, whose log determines which files are "
            "current; read it with Spark or as Arrow, and pass the frame"
        )


def _names(directory: str, folder: str) -> list[str]:
    # Credentials often cannot list the enclosing prefixes.
    with suppress(OSError, StoaError):
        if "://" in directory:
            return [entry.path for entry in Storage(directory).list(folder)]
        return os.listdir(os.path.join(directory, folder))
    return []
