"""Rows in a temporary file, and their output formats."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from html import escape
from typing import TYPE_CHECKING

import pandas as pd
import pyarrow as pa

from ..._answer import pandas_of, polars_of
from ..._progress import Progress
from ..._temporary import using_temporary_space
from .export import write_parquet

if TYPE_CHECKING:
    import polars as pl

_ROWS_SHOWN = 10


class SpooledRows:
    """A result that no longer needs the engine that computed it. Garbage collection deletes its file."""

    def __init__(
        self, schema: pa.Schema, parts: Iterable[pa.Table], on_export: Callable[[str], None] | None = None
    ) -> None:
        self.schema, self._on_export, self._rows = schema, on_export, 0
        # The file has no name, so no copy of the values is left behind if the process is killed.
        with using_temporary_space(), tempfile.TemporaryFile(prefix="stoa-") as file:
            with pa.ipc.new_file(file, schema, options=pa.ipc.IpcWriteOptions(compression="lz4")) as writer:
                for part in parts:
                    writer.write_table(part)
                    self._rows += len(part)
            file.flush()
            self._file = pa.OSFile(f"/dev/fd/{file.fileno()}")

    def to_arrow(self) -> pa.Table:
        """Returns an Arrow table with the features' declared types."""
        return pa.concat_tables(self._parts())

    def to_pandas(self) -> pd.DataFrame:
        """Returns a DataFrame with the types of `Answer.to_pandas`."""
        return pandas_of(self.to_arrow())

    def to_polars(self) -> pl.DataFrame:
        """Returns a polars DataFrame. Requires the polars package."""
        return polars_of(self.to_arrow())

    def to_parquet(self, path: str | os.PathLike[str], *, progress: Progress = True) -> None:
        """Writes or replaces one Parquet file, local or `s3://BUCKET/KEY`, atomically and in bounded memory.

        The cluster records the path, so that `stoa forget` can name the copies that may hold a person's values.
        """
        write_parquet(self._parts(), path, len(self), self._on_export, progress)

    def __len__(self) -> int:
        return self._rows

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        batches = (batch for part in self._parts() for batch in part.to_batches())
        return pa.RecordBatchReader.from_batches(self.schema, batches).__arrow_c_stream__(requested_schema)

    def __reduce__(self) -> str:
        raise TypeError(f"cannot pickle {type(self).__name__}; convert the rows with to_arrow() or to_pandas()")

    def _repr_html_(self) -> str:
        shown = pandas_of(next(self._parts()).slice(0, _ROWS_SHOWN))
        return f"<pre>{escape(repr(self))}</pre>{shown._repr_html_()}"

    def _parts(self) -> Iterator[pa.Table]:
        """There is at least one part."""
        reader = pa.ipc.open_file(self._file)
        if not reader.num_record_batches:
            yield self.schema.empty_table()
        for at in range(reader.num_record_batches):
            yield pa.Table.from_batches([reader.get_batch(at)])
