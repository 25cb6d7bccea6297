"""The current rows of a table as Arrow data, for labels."""

from collections.abc import Iterator, Sequence
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from ...errors import InvalidInput
from .._tables.storage import Storage
from .deletion_vectors import ALL_ROWS, DeletionVectors
from .fetch import Fetcher
from .log import USE_SPARK, Log, reporting_damage
from .schema import Column, Schema, Shape, arrow_type

_VARIANT = pa.field(
    "variant",
    pa.struct({"metadata": pa.binary(), "value": pa.binary()}),
    metadata={"ARROW:extension:name": "arrow.parquet.variant"},
)


def read_rows(storage: Storage) -> Iterator[pa.RecordBatch]:
    """The first batch is empty, so that a table without rows has a schema too."""
    with reporting_damage(storage):
        log, vectors = Log(storage), DeletionVectors(storage)
        snapshot = log.snapshot(log.newest)
        log.check_supported(snapshot)
        schema, files = Schema(snapshot), snapshot.files
        for column in schema.columns:
            if (what := column["unsupported"]) and not what.startswith(("of the variant", "a binary")):
                raise InvalidInput(f"{storage}: column {column['name']} is {what}; {USE_SPARK}")
        target = pa.schema([(column["name"], _type(column["shape"])) for column in schema.columns])
        yield pa.RecordBatch.from_pylist([], target)
        try:
            vectors.load(files.values())
            contents = Fetcher(storage, {path: one.size for path, one in files.items()}).each(files)
            for one, data in zip(files.values(), contents, strict=True):
                partition = schema.partition_values(one.partition)
                for batch in _kept_batches(data, vectors.kept_rows(one.vector)):
                    arrays = [_values(column, batch, partition) for column in schema.columns]
                    yield pa.RecordBatch.from_arrays(arrays, schema=target)
        except FileNotFoundError:
            raise InvalidInput(f"{storage}: a file of version {snapshot.version} was not found") from None


def _kept_batches(data: bytes, kept: int) -> Iterator[pa.RecordBatch]:
    file, start = pq.ParquetFile(pa.BufferReader(data), coerce_int96_timestamp_unit="us"), 0
    if kept == ALL_ROWS:
        yield from file.iter_batches()
        return
    rows = file.metadata.num_rows
    bitmap = (kept & ((1 << rows) - 1)).to_bytes(rows // 8 + 1, "little")
    mask = np.unpackbits(np.frombuffer(bitmap, np.uint8), bitorder="little").astype(bool)
    for batch in file.iter_batches():
        yield batch.filter(pa.array(mask[start : (start := start + len(batch))]))


def _values(column: Column, batch: pa.RecordBatch, partition: dict[str, Any]) -> pa.Array:
    if column["physical"] in partition:
        return pa.repeat(pa.scalar(partition[column["physical"]], _type(column["shape"])), len(batch))
    return _member(column, list(batch.schema), batch.columns, len(batch))


def _member(column: Column, fields: Sequence[pa.Field], arrays: Sequence[pa.Array], rows: int) -> pa.Array:
    """A column among stored ones, which may predate it. This follows `Column::find` of the loader."""
    ids = [(field.metadata or {}).get(b"PARQUET:field_id") for field in fields]
    if column["id"] is not None and any(ids):
        found = [at for at, one in enumerate(ids) if one and int(one) == column["id"]]
    else:
        found = [at for at, field in enumerate(fields) if field.name.lower() == column["physical"].lower()]
    return _conform(arrays[found[0]], column["shape"]) if found else pa.nulls(rows, _type(column["shape"]))


def _conform(stored: pa.Array, shape: Shape) -> pa.Array:
    """Gives stored values the types, and their structs the fields, that the table has now."""
    wanted = _type(shape)
    if stored.null_count == len(stored):
        return pa.nulls(len(stored), wanted)
    if "struct" in shape:
        members = [_member(column, list(stored.type), stored.flatten(), len(stored)) for column in shape["struct"]]
        return pa.StructArray.from_arrays(members, fields=list(wanted), mask=stored.is_null())
    if "array" in shape:
        lists = stored.cast(pa.list_(stored.type.value_field))
        return pa.ListArray.from_arrays(_offsets(lists), _conform(lists.values, shape["array"]))
    if "map" in shape:
        return pa.MapArray.from_arrays(
            _offsets(stored), *map(_conform, stored.values.flatten(), shape["map"], strict=True)
        )
    if shape["primitive"] == "variant":
        return _json_of_variants(getattr(stored, "storage", stored))
    # Some writers store nanoseconds in a column of microseconds.
    return stored.cast(wanted, safe=not pa.types.is_timestamp(stored.type))


def _json_of_variants(stored: pa.StructArray) -> pa.Array:
    if "typed_value" in stored.type.names:
        raise InvalidInput(f"labels cannot have a shredded variant column; {USE_SPARK}")
    variants = pa.table([stored.cast(_VARIANT.type)], schema=pa.schema([_VARIANT]))
    with duckdb.connect() as connection:
        return pa.table(connection.from_arrow(variants).select("variant::JSON::VARCHAR"))[0].combine_chunks()


def _offsets(lists: pa.Array) -> pa.Array:
    """With a null for each null list."""
    return pa.array(lists.offsets.to_numpy(), mask=np.append(lists.is_null().to_numpy(zero_copy_only=False), False))


def _type(shape: Shape) -> pa.DataType:
    if "struct" in shape:
        return pa.struct([(column["name"], _type(column["shape"])) for column in shape["struct"]])
    if "array" in shape:
        return pa.list_(_type(shape["array"]))
    if "map" in shape:
        return pa.map_(*map(_type, shape["map"], strict=True))
    return pa.string() if shape["primitive"] == "variant" else arrow_type(shape["primitive"])
