"""Files of labels, read so that no key changes and no value loses digits."""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.dataset

from ..errors import InvalidInput
from ._label_values import convert, find_columns
from ._on_demand import inputs_of
from ._schema import TIME

_NULLS = pa.array(["", "NA", "N/A", "NULL", "null"])
# Codes with leading zeros, and hexadecimal.
_NOT_A_NUMBER = r"^[+-]?0[0-9xX]"
_INTEGER = r"^[+-]?[0-9]+$"


def open_parquet(source: str | list[str], view: Mapping[str, Any], time: str) -> pyarrow.dataset.Dataset:
    """A file, files, or a directory that may have Hive partitions."""
    # Spark's timestamps would overflow as nanoseconds.
    options = pyarrow.dataset.ParquetReadOptions(coerce_int96_timestamp_unit="us")
    parquet = pyarrow.dataset.ParquetFileFormat(options, pre_buffer=False)
    if not (isinstance(source, str) and os.path.isdir(source)):
        return pyarrow.dataset.dataset(source, format=parquet)
    found = pyarrow.dataset.dataset(source, format=parquet, partitioning="hive")
    if not found.files:
        raise InvalidInput(f"{source} has no Parquet files")
    stored = pa.unify_schemas([one.physical_schema for one in found.get_fragments()], promote_options="permissive")
    folders = [field for field in found.schema if field.name not in stored.names]
    kinds = dict(find_columns([*stored.names, *(field.name for field in folders)], view, time).values())
    kinds |= inputs_of(view)
    folders = [field.with_type(pa.string()) if kinds.get(field.name) == "String" else field for field in folders]
    partitioning = pyarrow.dataset.partitioning(pa.schema(folders), flavor="hive")
    return pyarrow.dataset.dataset(source, pa.schema([*stored, *folders], stored.metadata), parquet, None, partitioning)


def read_csv(path: str, view: Mapping[str, Any], time: str) -> pa.Table:
    with pa.input_stream(path) as file:
        header = file.read(1 << 16).split(b"\n")[0]
    delimiter = max(",;\t|", key=lambda one: header.count(one.encode()))
    parsing = pyarrow.csv.ParseOptions(delimiter=delimiter, newlines_in_values=True)
    with pyarrow.csv.open_csv(path, parse_options=parsing) as reader:
        types = dict.fromkeys(reader.schema.names, pa.string())
    as_text = pyarrow.csv.ConvertOptions(
        column_types=types, null_values=[""], strings_can_be_null=True, quoted_strings_can_be_null=False
    )
    raw = pyarrow.csv.read_csv(path, parse_options=parsing, convert_options=as_text)
    # A quoted "" is an empty string only in inputs.
    table = pa.table([pc.if_else(pc.equal(text, ""), None, text) for text in raw.columns], raw.column_names)
    # Spreadsheets add empty columns.
    table = table.select(
        [at for at, name in enumerate(table.column_names) if name or table[at].null_count < len(table)]
    )
    kinds = dict(find_columns(table.column_names, view, time).values())
    strings = {name: raw[name] for name, kind in inputs_of(view).items() if kind == "String"}
    return pa.table(
        {
            name: convert(name, table[name], kinds[name]) if name in kinds else _infer(table[name], delimiter)
            for name in table.column_names
        }
        | strings
    )


def _infer(text: pa.ChunkedArray, delimiter: str) -> pa.ChunkedArray:
    """The column in the first type that all its values have."""
    values = pc.if_else(pc.is_in(text, _NULLS), None, pc.utf8_trim_whitespace(text))
    if values.null_count == len(values):
        return text
    attempts = [(values, kind) for kind in (pa.date32(), pa.timestamp("us"), TIME)]
    if not pc.any(pc.match_substring_regex(values, _NOT_A_NUMBER)).as_py():
        is_whole = pc.all(pc.match_substring_regex(values, _INTEGER)).as_py()
        # Among decimal commas, a point may separate thousands.
        has_point = pc.any(pc.match_substring(values, ".")).as_py()
        numbers = pc.replace_substring(values, ",", ".") if delimiter == ";" and not has_point else values
        attempts = [(numbers, pa.int64() if is_whole else pa.float64()), (values, pa.bool_()), *attempts]
    for column, kind in attempts:
        with suppress(pa.ArrowInvalid):
            return column.cast(kind)
    return text
