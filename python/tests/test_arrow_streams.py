"""Arrow readers as input, and the Arrow streams that executors exchange."""

import json
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa
import pytest

import stoa
from stoa._spark import shuffle
from stoa._spark.columns import Columns

NOW = datetime.now(UTC)


@pytest.fixture(autouse=True)
def small_row_groups(monkeypatch):
    monkeypatch.setattr("stoa._spool._SAMPLE_ROWS", 10)
    monkeypatch.setattr("stoa._spool._ROW_GROUP_ROWS_MAX", 50)


def rows_of(group):
    return pa.Table.from_batches(group.scan()).sort_by("id")


@pytest.mark.parametrize("method", ["write", "backfill"])
def test_a_reader_is_not_held_in_memory(define, method):
    group, _ = define({"x": "String"}, event_time="at", history=True)
    allocated = []

    def batch(start):
        allocated.append(pa.total_allocated_bytes())
        return pa.record_batch({"id": range(start, start + 20), "at": [NOW] * 20, "x": ["x" * 2000] * 20})

    reader = pa.RecordBatchReader.from_batches(batch(0).schema, map(batch, range(0, 2000, 20)))
    added = group.write(reader).rows_written if method == "write" else group.history.backfill(reader).rows_added
    assert added == 2000
    assert max(allocated) - allocated[20] < 1 << 20


@pytest.mark.parametrize("count", [2, 20, 200])
def test_a_reader_gives_the_same_rows_as_its_table(define, count):
    columns = {
        "vector": ("FixedArray<Float32,2>", pa.array([None, [1, 2]], pa.list_(pa.float32(), 2))),
        "label": ("String", pa.array(["a", None]).dictionary_encode()),
        "price": ("Decimal128(2)", pa.array([Decimal("1.5"), None])),
        "document": ("Json", pa.array([{"a": [1]}, None])),
        "seen": ("Timestamp", pa.array([0, 1], pa.timestamp("s", "Europe/Oslo"))),
        "absent": ("Int8", pa.nulls(2)),
    }
    table = pa.table({name: values for name, (_, values) in columns.items()}).take(np.arange(count) % 2)
    table = table.append_column("id", [range(count)]).append_column("extra", [range(count)])
    # Only the last row shows the order of day and month.
    table = table.append_column("at", [["01/02/2024"] * (count - 1) + ["01/31/2024"]])
    whole, streamed = (define({name: kind for name, (kind, _) in columns.items()}, event_time="at")[0] for _ in "ab")
    assert streamed.write(table.to_reader(7)).rows_written == whole.write(table).rows_written == count
    assert rows_of(streamed) == rows_of(whole)


def test_a_late_invalid_row_or_failure_writes_nothing(define):
    group, _ = define({"x": "Int8"})
    table = pa.table({"id": range(129), "x": range(129)})

    def failing():
        yield from table[:128].to_batches(7)
        raise ConnectionError("the source is gone")

    with pytest.raises(ConnectionError):
        group.write(pa.RecordBatchReader.from_batches(table.schema, failing()))
    with pytest.raises(stoa.BadRows, match="row 128: ") as raised:
        group.write(table.to_reader(7), bad_rows="bad.jsonl")
    assert raised.value.report.bad[0].row == json.loads(Path("bad.jsonl").read_text())["line"] == 128
    assert not sum(map(len, group.scan()))
    assert [bad.row for bad in group.write(duckdb.from_arrow(table.to_reader(7)), on_bad="skip").bad] == [128]


def test_repeated_events_are_recognized_in_other_batches(define):
    group, _ = define({"x": "Int64"}, event_time="at", aggregates=[stoa.Aggregate("n", "count", window="1d")])
    table = pa.table({"id": [1] * 200, "at": [NOW] * 200, "x": [None, *range(199)]})
    assert [group.write(table.to_reader(size)).loaded_before for size in (7, 64)] == [False, True]
    assert rows_of(group)["n"].to_pylist() == [200]


def test_shuffled_rows_are_merged_in_order_and_in_small_chunks(monkeypatch):
    monkeypatch.setattr(shuffle, "_CHUNK_BYTES", 1000)
    monkeypatch.setattr(shuffle, "_PIECE_BYTES", 100)
    edges = np.array([0, 2**58 - 1, 2**58, 2**63, 2**64 - 1], np.uint64)
    ranks = np.append(np.random.default_rng(0).integers(2**64, size=20_000, dtype=np.uint64), edges)
    table = pa.table({"row": np.arange(len(ranks)), "": ranks.view(np.int64)})

    runs = shuffle.unpack([*shuffle.Packer(0).pack(table[:50]), *shuffle.Packer(1).pack(table[50:])])
    merged = list(shuffle.chunks(rows for bucket in sorted(runs) for rows in shuffle.merge(bucket, runs[bucket])))
    assert pa.concat_tables(merged)["row"].to_pylist() == np.argsort(ranks).tolist()
    assert max(chunk.nbytes for chunk in merged) < 2000
    assert (shuffle.checksums(run for some in runs.values() for run in some) == shuffle.checksums([table])).all()


@pytest.mark.parametrize(
    ("kind", "plain", "ambiguous"),
    [
        ("Timestamp", ["2024-03-02", "2024-03-02T10:15:30.12-05:00", "2-Mar-24"], ["3/4/2024 1:15", "24.03.02"]),
        ("Float64", ["1.234", "-1e3"], ["1,5", "1.234.567"]),
        ("Int64", ["1234", "7.0"], ["1.234", "1,234"]),
    ],
)
def test_executors_refuse_strings_whose_meaning_depends_on_other_rows(define, kind, plain, ambiguous):
    columns = Columns(define({"x": kind})[0]._open(), [("x", "string")], {})
    columns.refuse_ambiguous(pa.table({"x": [*plain, None]}))
    for text in ambiguous:
        with pytest.raises(stoa.InvalidInput, match="cast the column"):
            columns.refuse_ambiguous(pa.table({"x": [text]}))
