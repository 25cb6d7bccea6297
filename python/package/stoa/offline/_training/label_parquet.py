"""Labels in Parquet. Strings and numbers that stand for another type are parsed by the loader."""

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset

from ... import _native
from ..._arrow import record_batch, type_of
from ..._encodings import plain_array
from ..._file_options import native_options
from ..._variants import CONVERT_VARIANT, has_variant
from ...errors import InvalidInput
from .label_values import cast_plainly, find_columns, mapped_names


def open_parquet(
    source: str | list[str], view: Mapping[str, Any], time: str, renamed: Mapping[str, str] | None = None
) -> pyarrow.dataset.Dataset:
    """A file, files, or a directory that may have Hive partitions."""
    # Spark's timestamps would overflow as nanoseconds.
    options = pyarrow.dataset.ParquetReadOptions(coerce_int96_timestamp_unit="us")
    # Without extension types, UUIDs would be plain bytes.
    parquet = pyarrow.dataset.ParquetFileFormat(options, pre_buffer=False, arrow_extensions_enabled=True)
    if not (isinstance(source, str) and os.path.isdir(source)):
        return pyarrow.dataset.dataset(source, format=parquet)
    found = pyarrow.dataset.dataset(source, format=parquet, partitioning="hive")
    if not found.files:
        raise InvalidInput(f"{source} has no Parquet files")
    stored = pa.unify_schemas([one.physical_schema for one in found.get_fragments()], promote_options="permissive")
    folders = [field for field in found.schema if field.name not in stored.names]
    kinds = _kinds([*stored.names, *(field.name for field in folders)], view, time, renamed)
    codes = {name for file in found.files for name in re.findall(r"/([^/=]+)=0\d{2,}(?=/)", file)}
    kinds = dict.fromkeys(codes, "String") | kinds
    folders = [field.with_type(pa.string()) if kinds.get(field.name) == "String" else field for field in folders]
    partitioning = pyarrow.dataset.partitioning(pa.schema(folders), flavor="hive")
    return pyarrow.dataset.dataset(source, pa.schema([*stored, *folders], stored.metadata), parquet, None, partitioning)


def refuse_variants(dataset: pyarrow.dataset.Dataset, path: str) -> None:
    """A training set has every column of its labels, and would show the encoding of a variant."""
    for field in dataset.schema:
        if has_variant(field.type):
            raise InvalidInput(f"{path}: column {field.name} is of the variant type; drop it, or {CONVERT_VARIANT}")


def parse_columns(
    dataset: pyarrow.dataset.Dataset,
    path: str,
    view: Mapping[str, Any],
    time: str,
    options: Mapping[str, Any],
    *,
    with_keys: bool,
) -> dict[str, pa.Array]:
    """The inputs, and optionally the keys and the time, whose values are not in their type's plain format."""
    names, renamed = dataset.schema.names, options.get("map")
    kinds, mapped = _kinds(names, view, time, renamed), dict(zip(mapped_names(names, renamed), names, strict=True))
    found = find_columns(list(mapped), view, time)
    wanted = kinds if with_keys else [mapped[name] for name in found.inputs.values()]
    wanted = [name for name in wanted if _needs_parsing(dataset.schema.field(name).type, kinds[name])]
    if not wanted:
        return {}
    batch = pa.RecordBatch.from_arrays(list(map(plain_array, dataset.to_table(wanted).columns)), wanted)
    # `_kinds` has the time first, as the result does.
    times = wanted[0] if wanted[0] == mapped[found["_time"][0]] else None
    others = [(name, kinds[name]) for name in wanted if name != times]
    units = {mapped.get(name, name): unit for name, unit in (options.get("unit") or {}).items()}
    native = native_options({**options, "map": None, "unit": units})
    parsed = record_batch(_native.parse_label_columns(path, (view["name"], [], times, others), native, batch))
    columns = zip(wanted, batch.columns, parsed.columns, strict=True)
    return {name: values for name, given, values in columns if not _is_plain(given, values, kinds[name])}


def with_columns(
    dataset: pyarrow.dataset.Dataset, parsed: Mapping[str, pa.Array], renamed: Mapping[str, str] | None
) -> Iterator[pa.Table]:
    """The rows with these columns replaced and renamed. The first part is empty."""
    schema, start = dataset.schema, 0
    names = mapped_names(schema.names, renamed)
    metadata = None
    if pandas := schema.pandas_metadata:
        kept = set(names) - set(parsed)
        pandas["columns"] = [one for one in pandas["columns"] if one.get("field_name") in kept]
        pandas["index_columns"] = [one for one in pandas["index_columns"] if isinstance(one, dict) or one in kept]
        metadata = {"pandas": json.dumps(pandas)}
    for batches in ([schema.empty_table()], dataset.to_batches(batch_readahead=0, fragment_readahead=1)):
        for batch in batches:
            columns = [
                parsed[name].slice(start, len(batch)) if name in parsed else batch[name] for name in schema.names
            ]
            yield pa.table(columns, names, metadata=metadata)
            start += len(batch)


def _kinds(names: list[str], view: Mapping[str, Any], time: str, renamed: Mapping[str, str] | None) -> dict[str, str]:
    """The types of the time, the keys and the inputs, by their names in the files."""
    mapped = mapped_names(names, renamed)
    return {names[mapped.index(name)]: kind for name, kind in find_columns(mapped, view, time).types.items()}


def _needs_parsing(stored: pa.DataType, kind: str) -> bool:
    stored = plain_array(pa.nulls(0, stored)).type
    if pa.types.is_large_string(stored):
        return kind not in ("String", "Json", "Binary")
    is_number = pa.types.is_integer(stored) or pa.types.is_floating(stored) or pa.types.is_decimal(stored)
    return is_number and kind in ("Date", "Timestamp")


def _is_plain(given: pa.Array, parsed: pa.Array, kind: str) -> bool:
    """Whether the column has the same values without the loader, and so can stay as it is."""
    if pa.types.is_large_string(given.type):
        with suppress(pa.ArrowException, ValueError):
            if "Array" in kind:
                return all(isinstance(json.loads(text.as_py()), list) for text in pc.drop_null(given))
            plain = cast_plainly(given, kind) if kind == "Timestamp" else given.cast(type_of(kind))
            return bool(parsed.equals(plain))
    return False
