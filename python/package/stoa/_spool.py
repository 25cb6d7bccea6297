"""Arrow streams of any size. A load reads its input several times, so a long stream goes to a temporary file."""

import json
import os
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from tempfile import TemporaryDirectory, TemporaryFile
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.parquet as pq

from . import _native
from ._encodings import _list_of
from ._reports import BadRow, WriteReport
from ._temporary import using_temporary_space
from ._write import WriteOptions, _bad_rows, to_batch
from .errors import BadRows, StoaError

if TYPE_CHECKING:
    from .offline._writes.backfill import BackfillReport


_SAMPLE_ROWS = 1024
_ROW_GROUP_BYTES = 16 << 20
# In case later rows are much larger than those of the sample.
_ROW_GROUP_ROWS_MAX = 1 << 16


def load_stream[Report: WriteReport | BackfillReport](
    group: _native.Group, stream: Any, options: WriteOptions, load: Callable[[Any], Report]
) -> Report:
    """Calls `load` with a table or the path of a Parquet file, and reports as for a frame.

    The file's digest identifies the load, so its bytes must not depend on how the stream is divided into batches.
    """
    reader = stream if isinstance(stream, pa.RecordBatchReader) else pa.RecordBatchReader.from_stream(stream)
    rows = _Rows(reader.schema, reader)
    head = rows.take(_SAMPLE_ROWS)
    if len(head) < _SAMPLE_ROWS:
        return load(head)
    sample, encoded = to_batch(group, head, options), pa.MockOutputStream()
    _write_parquet(encoded, sample.schema, [sample], "none")
    count = min(max(_ROW_GROUP_BYTES * _SAMPLE_ROWS // encoded.size(), 1), _ROW_GROUP_ROWS_MAX)
    if len(more := rows.take(count)) < count:
        return load(pa.concat_tables([head, more]))
    with TemporaryDirectory(prefix="stoa-") as directory:
        path = os.path.join(directory, "arrow-stream.parquet")
        batches = (to_batch(group, table, options) for table in chain([head, more], rows.rest(count)))
        with using_temporary_space():
            _write_parquet(path, sample.schema, batches, "snappy")
        try:
            return _counted_from_zero(load(path), options)
        except BadRows as error:
            message = str(error).partition("\nrow ")[0].replace(path, "the frame")
            raise _bad_rows(message, _counted_from_zero(error.report, options)) from None
        except StoaError as error:
            error.args = (str(error).replace(path, "the frame").replace("the file", "the frame"),)
            raise


class _Rows:
    def __init__(self, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
        self._held, self._batches = pa.Table.from_batches([], schema), iter(batches)

    def take(self, count: int) -> pa.Table:
        """Returns fewer rows only at the end."""
        batches, rows = self._held.to_batches(), len(self._held)
        while rows < count and (batch := next(self._batches, None)) is not None:
            batches.append(batch)
            rows += len(batch)
        table = pa.Table.from_batches(batches, self._held.schema)
        self._held = table[count:]
        return table[:count]

    def rest(self, count: int) -> Iterator[pa.Table]:
        while table := self.take(count):
            yield table


def _write_parquet(target: Any, schema: pa.Schema, batches: Iterable[pa.RecordBatch], compression: str) -> None:
    # pyarrow cannot write the nulls of a fixed-size list.
    schema = pa.schema(
        one.with_type(pa.large_list(one.type.value_type)) if pa.types.is_fixed_size_list(one.type) else one
        for one in schema
    )
    with pq.ParquetWriter(
        target, schema, compression=compression, use_dictionary=False, write_statistics=False
    ) as file:
        for batch in batches:
            file.write_batch(pa.record_batch(list(map(_variable_size, batch.columns)), schema=schema))


def _variable_size(column: pa.Array) -> pa.Array:
    return _list_of(column) if pa.types.is_fixed_size_list(column.type) else column


def _counted_from_zero[Report: WriteReport | BackfillReport](report: Report, options: WriteOptions) -> Report:
    report.bad[:] = [BadRow(bad.row - 1, bad.reason) for bad in report.bad]
    if report.bad and (path := options.get("bad_rows")):
        with open(path, "r+", encoding="utf-8") as listed, TemporaryFile("w+", encoding="utf-8") as changed:
            for bad in map(json.loads, listed):
                changed.write(json.dumps({"line": bad["line"] - 1, "reason": bad["reason"]}) + "\n")
            changed.seek(0)
            listed.seek(0)
            listed.truncate()
            listed.writelines(changed)
    return report
