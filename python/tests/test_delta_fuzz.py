"""Damaged Delta logs and deletion vectors are invalid input. `STOA_FUZZ_SEED` gives other damage."""

import base64
import json
import os
import random
import struct
import tracemalloc
import zlib
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

from stoa.errors import InvalidInput
from stoa.offline._delta.listing import _listing
from stoa.offline._delta.rows import read_rows
from stoa.offline._tables.storage import Storage
from test_delta_log import encode_z85

LOG = Path("t/_delta_log")
DEEP = "[" * 5000
ODD_VALUES = [None, True, -1, 0, 1.5, 1 << 63, 1 << 200, float("nan"), "", "x", "\0", "%ff", [], [1], {"a": 1}, DEEP]
ODD_VALUES += ["decimal(99,0)", "binary", "long", "date", "timestamp", "variant", "id", "name", "i", "p", "u"]
MEMORY_MAX = 16 << 20


@pytest.fixture
def rng():
    return random.Random(int(os.environ.get("STOA_FUZZ_SEED", "0")))


def damaged_bytes(rng, data):
    at, count = rng.randrange(rng.choice([min(len(data), 40), len(data)])), rng.choice([1, 2, 4])
    flipped = bytes([data[at] ^ 1 << rng.randrange(8)])
    middles = [(flipped, 1), (rng.randbytes(count), count), (b"\xff" * count, count), (b"", count), (b"", len(data))]
    middle, removed = rng.choice(middles)
    return data[:at] + middle + data[at + removed :]


def damaged_json(rng, value):
    """Replaces or removes one value, also within a schema."""
    if isinstance(value, str) and value.startswith('{"type"') and rng.random() < 0.9:
        return json.dumps(damaged_json(rng, json.loads(value)))
    if not (value and isinstance(value, list | dict)) or rng.random() < 0.05:
        return rng.choice(ODD_VALUES)
    copy = value.copy()
    # Most values are in the schema.
    places = (
        [*value, *["schemaString"] * 5 * ("schemaString" in value)] if isinstance(value, dict) else range(len(value))
    )
    at = rng.choice(places)
    copy[at] = damaged_json(rng, copy[at])
    if rng.random() < 0.05:
        del copy[at]
    return copy


def listing(since=None):
    """Checks the types that connectors/files/src/table.rs needs."""
    found = _listing(Storage("t"), {"version": None, "since": since, "id": "table"})
    found = json.loads(json.dumps(found, allow_nan=False))
    assert isinstance(found["id"], str)
    for column in found["columns"]:
        assert isinstance(column["name"], str) and isinstance(column["physical"], str)
        assert column["id"] is None or (type(column["id"]) is int and abs(column["id"]) < 1 << 31)
    for file in found["files"] + [file for one in found["differences"] for file in one["added"] + one["removed"]]:
        assert all(isinstance(text, str | None) for text in file["partition"].values())
        assert abs(file["removed_us"] or 0) < 1 << 63
    return found


def unless_invalid(read, *arguments):
    try:
        return read(*arguments)
    except InvalidInput:
        return None


def commit(version, *actions):
    LOG.mkdir(parents=True, exist_ok=True)
    (LOG / f"{version:020}.json").write_text("\n".join(map(json.dumps, actions)))


def new_table(**kinds):
    """The first actions of a table that is partitioned by all columns except `id` and `nested`."""
    fields = [
        {
            "name": name,
            "type": kind,
            "metadata": {"delta.columnMapping.physicalName": name, "delta.columnMapping.id": at},
        }
        for at, (name, kind) in enumerate(({"id": "long"} | kinds).items())
    ]
    fields[0]["metadata"]["delta.typeChanges"] = [{"fromType": "integer", "toType": "long"}]
    metadata = {
        "id": "table",
        "schemaString": json.dumps({"type": "struct", "fields": fields}),
        "partitionColumns": [name for name in kinds if name != "nested"],
        "configuration": {"delta.enableChangeDataFeed": "true", "delta.columnMapping.mode": "id"},
    }
    return [{"protocol": {"minReaderVersion": 3, "readerFeatures": ["deletionVectors"]}}, {"metaData": metadata}]


def encode_vector(rng, rows):
    """Follows the Roaring specification, with any kind of container for each 65,536 rows."""
    keys, runs, headers, bodies = sorted({row >> 16 for row in rows}), 0, b"", []
    for at, key in enumerate(keys):
        lows = np.array(sorted(row & 0xFFFF for row in rows if row >> 16 == key))
        headers += struct.pack("<HH", key, len(lows) - 1)
        if rng.random() < 0.3:
            runs |= 1 << at
            spans = np.split(lows, np.flatnonzero(np.diff(lows) > 1) + 1)
            bodies.append(np.array([len(spans), *(n for one in spans for n in (one[0], len(one) - 1))], "<u2"))
        elif len(lows) > 4096:
            bodies.append(np.packbits(np.isin(np.arange(1 << 16), lows), bitorder="little"))
        else:
            bodies.append(lows.astype("<u2"))
    if runs:
        start = struct.pack("<HH", 12347, len(keys) - 1) + runs.to_bytes((len(keys) + 7) // 8, "little") + headers
    else:
        start = struct.pack("<II", 12346, len(keys)) + headers
    if not runs or len(keys) >= 4:
        offsets = np.cumsum([len(start) + 4 * len(keys), *(body.nbytes for body in bodies[:-1])])
        start += offsets.astype("<u4").tobytes()
    return struct.pack("<IQI", 1681511377, 1, 0) + start + b"".join(map(bytes, bodies))


def inline(data, cardinality):
    return {
        "storageType": "i",
        "pathOrInlineDv": encode_z85(data),
        "sizeInBytes": len(data),
        "cardinality": cardinality,
    }


def deleted_rows(vector):
    """As a bitmap, for a data file of 500 bytes."""
    commit(1, {"add": {"path": "a.parquet", "size": 500, "deletionVector": vector}})
    [file] = listing()["files"]
    return ~int.from_bytes(base64.b64decode(file["rows"]), "little", signed=True)


@pytest.mark.full
def test_deletion_vectors(rng):
    commit(0, *new_table())
    file, refusals = Path("t/vector.bin").absolute(), 0
    tracemalloc.start()
    try:
        for _ in range(10):
            starts = [(key << 16) + rng.randrange(50_000) for key in rng.sample(range(10), rng.randint(1, 5))]
            rows = {start + at for start in starts for at in range(rng.choice([1, 2, 30, 4096, 4097]))}
            data, wanted = encode_vector(rng, rows), np.zeros(10 << 16, bool)
            wanted[list(rows)] = True
            bitmap = int.from_bytes(np.packbits(wanted, bitorder="little").tobytes(), "little")
            framed = struct.pack(f">BI{len(data)}sI", 1, len(data), data, zlib.crc32(data))
            stored = inline(data, len(rows)) | {"storageType": "p", "pathOrInlineDv": file.as_uri(), "offset": 1}
            file.write_bytes(framed)
            assert deleted_rows(stored) == deleted_rows(inline(data, len(rows))) == bitmap
            for _ in range(5):
                file.write_bytes(damaged_bytes(rng, framed))
                assert unless_invalid(deleted_rows, stored) in (None, bitmap)
            # A vector in the log has no checksum, so damage can move its rows. Its cardinality still holds.
            for _ in range(15):
                found = unless_invalid(deleted_rows, inline(damaged_bytes(rng, data), len(rows)))
                assert found is None or found.bit_count() == len(rows)
                refusals += found is None
        with pytest.raises(InvalidInput, match="more rows than its data file"):
            deleted_rows(inline(encode_vector(rng, {(1 << 32) - 1}), 1))
        assert tracemalloc.get_traced_memory()[1] < MEMORY_MAX
    finally:
        tracemalloc.stop()
    assert refusals > 50


@pytest.mark.full
def test_commits(rng):
    members = [
        {
            "name": "a",
            "type": "long",
            "metadata": {"delta.columnMapping.physicalName": "a", "delta.columnMapping.id": 9},
        }
    ]
    nested = {"type": "array", "elementType": {"type": "struct", "fields": members}}
    first = new_table(nested=nested, day="date", at="timestamp", price="decimal(4,2)", ratio="float", n="byte")
    values = {"day": "2026-01-02", "at": "2026-01-02 03:04:05", "price": "1.5", "ratio": "0.5", "n": "7"}
    file = {"path": "a.parquet", "partitionValues": values, "size": 500, "modificationTime": 1, "dataChange": True}
    first += [{"add": file}, {"add": file | {"path": "b.parquet"}}]
    vector = inline(encode_vector(rng, {1}), 1)
    second = [{"commitInfo": {"timestamp": 1}}, {"remove": file}, {"add": file | {"deletionVector": vector}}]
    log = [first, second, [{"cdc": file | {"path": "changes.parquet"}}]]
    for version, actions in enumerate(log):
        commit(version, *actions)
    for name in "ab":
        pq.write_table(pa.table({"id": [1, 2], "nested": [[{"a": 1}], None]}), f"t/{name}.parquet")
    whole = listing(0)
    assert len(whole["differences"]) == 2 and sum(map(len, read_rows(Storage("t")))) == 3
    refusals = 0
    for _ in range(800):
        version = rng.choice([0, 0, 0, 1, 1, 2])
        path = LOG / f"{version:020}.json"
        contents = path.read_bytes()
        if rng.random() < 0.2:
            path.write_bytes(damaged_bytes(rng, contents))
        else:
            actions = log[version].copy()
            at = rng.randrange(len(actions))
            actions[at] = damaged_json(rng, actions[at])
            commit(version, *actions)
        refusals += unless_invalid(listing, 0) is None
        unless_invalid(list, read_rows(Storage("t")))
        # Only a cut between two actions leaves a valid commit.
        if (cut := contents[: rng.randrange(1, len(contents))]).strip().splitlines()[-1] not in contents.splitlines():
            path.write_bytes(cut)
            assert unless_invalid(listing, 0) is None
        path.write_bytes(contents)
    assert 200 < refusals < 700
    (LOG / f"{3:020}.json").write_text(DEEP)
    assert unless_invalid(listing) is None


def test_checkpoints(rng):
    write_deltalake("t", pa.table({"id": [1, 2], "part": ["first", "second"]}), partition_by="part")
    DeltaTable("t").create_checkpoint()
    path, whole = LOG / f"{0:020}.checkpoint.parquet", listing()
    # Spark writes these checksums.
    actions = pq.read_table(path, columns=["add", "metaData", "protocol"])
    pq.write_table(
        actions, path, write_page_checksum=True, compression="none", store_schema=False, write_statistics=False
    )
    contents = path.read_bytes()
    assert listing() == whole
    path.write_bytes(contents.replace(b"second", b"secant"))
    assert unless_invalid(listing) is None
    refusals = 0
    for _ in range(300):
        path.write_bytes(damaged_bytes(rng, contents))
        refusals += unless_invalid(listing) is None
    assert refusals > 100
