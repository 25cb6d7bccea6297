"""The actions in commits and checkpoints, reduced to what a reader needs."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

import pyarrow as pa
import pyarrow.parquet as pq

# Statistics are most of a checkpoint, and are not decoded.
_CHECKPOINT_COLUMNS = [
    *(f"add.{name}" for name in ("path", "partitionValues", "size", "modificationTime", "deletionVector")),
    "metaData",
    "protocol",
    "sidecar.path",
]
# Later times do not fit 64 bits as microseconds.
_TIME_MS_MAX = (1 << 63) // 1000


class DeletionVector(NamedTuple):
    storage_type: str
    path_or_inline: str
    offset: int | None
    size: int
    cardinality: int


class FileAction(NamedTuple):
    path: str
    """Decoded. It is relative to the table, or absolute."""
    partition: Mapping[str, str | None]
    """By physical column name. A `remove` may omit the values."""
    vector: DeletionVector | None
    is_data_change: bool
    size: int
    order: tuple[int, str]
    """Sorts older files first."""


@dataclass
class Actions:
    """The contents of one log file."""

    adds: list[FileAction] = field(default_factory=list)
    removes: list[FileAction] = field(default_factory=list)
    change_data: list[FileAction] = field(default_factory=list)
    sidecars: list[str] = field(default_factory=list)
    metadata: Mapping[str, Any] | None = None
    protocol: Mapping[str, Any] | None = None
    time_us: int | None = None


def parse(name: str, contents: bytes) -> Actions:
    actions = Actions()
    files = {"add": actions.adds, "remove": actions.removes, "cdc": actions.change_data}
    for kind, body in _json_actions(contents) if name.endswith(".json") else _parquet_actions(contents):
        if kind in files:
            files[kind].append(_file_action(body))
        elif kind == "sidecar":
            actions.sidecars.append(decode_path(body["path"]))
        elif kind == "metaData":
            actions.metadata = body
        elif kind == "protocol":
            actions.protocol = body
        elif kind == "commitInfo" and isinstance(ms := body.get("inCommitTimestamp") or body.get("timestamp"), int):
            actions.time_us = ms * 1000 if abs(ms) < _TIME_MS_MAX else None
    return actions


def required[Value](body: Mapping[str, Any], name: str, kind: type[Value]) -> Value:
    value = body[name]
    if type(value) is not kind or value == "":
        raise ValueError(f"its log has an invalid {name}")
    return value


def decode_path(uri: str) -> str:
    return unquote(urlsplit(uri).path if uri.startswith("file:") else uri)


def _json_actions(contents: bytes) -> Iterator[tuple[str, Any]]:
    lines = filter(bytes.strip, contents.splitlines())
    return ((kind, body) for line in lines for kind, body in json.loads(line).items() if body)


def _parquet_actions(contents: bytes) -> Iterator[tuple[str, Any]]:
    file = pq.ParquetFile(pa.BufferReader(contents), page_checksum_verification=True)
    for batch in file.iter_batches(columns=_CHECKPOINT_COLUMNS):
        for kind, column in zip(batch.schema.names, batch.columns, strict=True):
            if column.null_count < len(column):
                # Some writers store an absent action as a struct of nulls.
                yield from ((kind, body) for body in column.to_pylist() if body and any(body.values()))


def _file_action(body: Mapping[str, Any]) -> FileAction:
    vector, described = None, body.get("deletionVector")
    if described and described["storageType"]:
        where = described["storageType"], described["pathOrInlineDv"], described.get("offset")
        vector = DeletionVector(*where, described["sizeInBytes"], described["cardinality"])
    # The protocol requires strings, but deltalake also accepts numbers and booleans.
    values = dict(body.get("partitionValues") or ()).items()
    partition = {name: one if isinstance(one, str | None) else json.dumps(one) for name, one in values}
    path, size = required(body, "path", str), int(body.get("size") or 0)
    order = int(body.get("modificationTime") or 0), path
    return FileAction(decode_path(path), partition, vector, body.get("dataChange", True), size, order)
