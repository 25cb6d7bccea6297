"""Labels in CSV, which the loader parses (connectors/files/src/source/labels.rs)."""

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa

from ... import _native
from ..._arrow import record_batch, type_of
from ..._columns import match
from ..._file_options import native_options
from ..._temporary import using_temporary_space
from .label_values import mapped_names
from .on_demand import inputs_of


def read_csv(
    path: str, view: Mapping[str, Any], time: str, options: Mapping[str, Any]
) -> tuple[pa.Table, list[str]] | None:
    """The rows of a local file or directory, and what was guessed or skipped. None if it is Parquet."""
    chunks: list[pa.RecordBatch] = []
    wanted = view["name"], view["keys"], time, list(inputs_of(view).items())
    # The loader maps only to keys, the time and inputs. Other columns are just renamed.
    known, renamed = [*dict(view["keys"]), time, *inputs_of(view)], options.get("map") or {}
    mapped = {column: target for column, name in renamed.items() if (target := match(name, known, ()))}
    native = native_options({**options, "map": mapped})
    found = _native.read_csv_labels(path, wanted, native, lambda one: chunks.append(record_batch(one)))
    if found is None:
        return None
    (columns, notes), arrays = found, []
    for _, kind, is_naive, at in columns:
        shown = pa.timestamp("us") if is_naive else type_of(kind)
        arrays.append(pa.chunked_array([chunk.column(at).cast(shown) for chunk in chunks], shown))
    return pa.table(arrays, mapped_names([name for name, *_ in columns], renamed)), notes


@using_temporary_space()
def decompressed(path: str, scratch: Path) -> str:
    """A copy, if the file has a compression that pyarrow reads and the loader does not."""
    if not path.endswith((".bz2", ".lz4")):
        return path
    with pa.input_stream(path) as source, (scratch / "labels-decompressed").open("wb") as copy:
        shutil.copyfileobj(source, copy)
    return copy.name
