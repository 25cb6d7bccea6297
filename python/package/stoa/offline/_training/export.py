"""Writes rows to one Parquet file, from which pandas restores their types."""

import json
import os
import tempfile
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from typing import IO, Any

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

from ..._os import sync
from ..._progress import Meter, Progress
from ..._temporary import using_temporary_space
from ...errors import InvalidInput
from .._tables.storage import Storage, sync_path

_DICTIONARY_TYPES = pa.string(), pa.large_string(), pa.binary(), pa.large_binary()

PandasColumns = Mapping[str, Mapping[str, Any] | None]
"""Entries of the pandas metadata by column name. With None, pandas uses its default for the Arrow type."""


def write_parquet(
    parts: Iterable[pa.Table],
    path: str | os.PathLike[str],
    rows: int,
    on_export: Callable[[str], None] | None,
    progress: Progress,
    pandas: PandasColumns | None = None,
) -> None:
    """There must be at least one part. Integers and booleans that `pandas` does not list become nullable."""
    target = absolute_path(path)
    if target.endswith("/") or os.path.isdir(target):
        raise InvalidInput(f"{target} is a directory; pass the name of a file")
    with closing(Meter(progress)) as meter, _uploaded(target) if "://" in target else _replaced(Path(target)) as file:
        parts, written = map(decode_categoricals, parts), 0
        first = next(parts)
        with pq.ParquetWriter(file, with_pandas_types(first.schema, pandas or {})) as writer:
            for part in chain([first], parts):
                writer.write_table(part)
                if written := written + len(part):
                    meter.show(("writing", written, rows))
        # This is recorded before the file appears, so that no copy goes unrecorded.
        if on_export:
            on_export(target)


def decode_categoricals(table: pa.Table) -> pa.Table:
    """Parquet restores only dictionaries of strings and bytes. Others would lose their value type, or fail."""
    for at, field in enumerate(table.schema):
        if pa.types.is_dictionary(field.type) and (kind := field.type.value_type) not in _DICTIONARY_TYPES:
            chunks = [chunk.dictionary_decode() for chunk in table[at].chunks]
            table = table.set_column(at, field.with_type(kind), pa.chunked_array(chunks, kind))
    return table


def absolute_path(path: str | os.PathLike[str]) -> str:
    text = os.fspath(path).removeprefix("file://")
    return text if "://" in text else os.path.abspath(os.path.expanduser(text))


def nullable_dtype(kind: pa.DataType) -> str | None:
    """For the types that pandas would turn into floats or objects if a value is null."""
    if pa.types.is_integer(kind):
        return str(kind).replace("int", "Int").replace("u", "U")
    return "boolean" if pa.types.is_boolean(kind) else None


def extension_columns(schema: pa.Schema) -> PandasColumns:
    """The entries of a schema's pandas metadata that say more than the Arrow type."""
    entries = (schema.pandas_metadata or {}).get("columns", ())
    named = {one["field_name"]: one for one in entries if "field_name" in one and _is_extension(one["numpy_type"])}
    return {name: one | {"name": name} for name, one in named.items()}


def _is_extension(dtype: str) -> bool:
    try:
        return isinstance(pd.api.types.pandas_dtype(dtype), pd.api.extensions.ExtensionDtype)
    except TypeError, ValueError, NotImplementedError:
        # pandas cannot read back every name that it writes, such as those of nested Arrow types.
        return False


def with_pandas_types(schema: pa.Schema, given: PandasColumns) -> pa.Schema:
    columns = []
    for name, kind in zip(schema.names, schema.types, strict=True):
        if name in given:
            columns.append(given[name])
        elif dtype := nullable_dtype(kind):
            columns.append({"name": name, "field_name": name, "pandas_type": str(kind), "numpy_type": dtype})
    columns = [{"metadata": None, **one} for one in columns if one]
    metadata = {"index_columns": [], "column_indexes": [], "columns": columns, "pandas_version": pd.__version__}
    return schema.with_metadata({"pandas": json.dumps(metadata)})


@contextmanager
def _uploaded(target: str) -> Iterator[IO[bytes]]:
    directory, _, name = target.rpartition("/")
    storage = Storage(directory)
    with using_temporary_space(), tempfile.TemporaryFile() as file:
        yield file
        file.seek(0)
        storage.write(name, file)


@contextmanager
def _replaced(target: Path) -> Iterator[IO[bytes]]:
    partial = target.with_name(f".stoa-partial-{uuid.uuid4().hex}")
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        with partial.open("wb") as file:
            try:
                yield file
                file.flush()
                sync(file.fileno())
                partial.replace(target)
                sync_path(target.parent)
            finally:
                partial.unlink(missing_ok=True)
    except OSError as error:
        raise InvalidInput(f"cannot write {target}: {error.strerror or error}") from None
