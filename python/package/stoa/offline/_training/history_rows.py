"""The result of `History.read`, and its output formats."""

from __future__ import annotations

import os
import tempfile
import textwrap
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from html import escape
from typing import TYPE_CHECKING

import pandas as pd
import pyarrow as pa

from ..._answer import pandas_of, polars_of
from ..._progress import Progress
from .._tables.state import HistoryGap
from .export import write_parquet

if TYPE_CHECKING:
    import polars as pl

_ROWS_SHOWN = 10


@dataclass(frozen=True)
class HistoryReport:
    group: str
    entity: str
    keys: list[str]
    """The entity's key columns, before any renaming."""
    time: str
    """The name of the event time column."""
    rows: int
    corrected: int
    """How many rows replace other values that were written for the same key and time."""
    unwritten: dict[str, int]
    """By column: in how many rows it is null because no write at that time set it."""
    gaps: list[HistoryGap]
    """The accepted gaps. The writes that they lack can have any event time."""

    def __str__(self) -> str:
        lines = [f"history of {self.group}: {self.rows:,} {'row' if self.rows == 1 else 'rows'}"]
        if self.corrected:
            lines.append(f"  {self.corrected:,} corrected by another write with the same key and time")
        for count in sorted(set(self.unwritten.values()) - {0}, reverse=True):
            names = ", ".join(name for name, own in self.unwritten.items() if own == count)
            lines.append(f"  {count:,} written without: {textwrap.shorten(names, 80, placeholder=' ...')}")
        return "\n".join([*lines, *(f"  gap {gap}" for gap in self.gaps)])


class HistoryRows:
    """The keys, the event time and the features, sorted by time and key. `View.training_set` takes it as labels.

    The rows are in a temporary file until this is garbage collected.
    """

    def __init__(
        self, schema: pa.Schema, parts: Iterable[pa.Table], report: HistoryReport, on_export: Callable[[str], None]
    ) -> None:
        self.schema, self.report, self._on_export = schema, report, on_export
        # The file has no name, so no copy of the values is left behind if the process is killed.
        with tempfile.TemporaryFile(prefix="stoa-") as file:
            with pa.ipc.new_file(file, schema, options=pa.ipc.IpcWriteOptions(compression="lz4")) as writer:
                for part in parts:
                    writer.write_table(part)
            file.flush()
            self._file = pa.OSFile(f"/dev/fd/{file.fileno()}")

    def to_arrow(self) -> pa.Table:
        """Returns an Arrow table with the feature group's types."""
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
        return self.report.rows

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        batches = (batch for part in self._parts() for batch in part.to_batches())
        return pa.RecordBatchReader.from_batches(self.schema, batches).__arrow_c_stream__(requested_schema)

    def __reduce__(self) -> str:
        raise TypeError("cannot pickle HistoryRows; convert them with to_arrow() or to_pandas()")

    def __repr__(self) -> str:
        return str(self.report)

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
