"""Frames are written in process, with the rules, reports and resumption of `stoa load`."""

import dataclasses
import json
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from support import another, command, variables

NOON = datetime(2024, 3, 2, 12, tzinfo=UTC)

# The feature type, and a column of three rows in one of the encodings that Arrow has for it.
COLUMNS = [
    ("Int8", pa.array([1, None, 300], pa.uint16())),
    ("Int64", pa.array(["1,200,300", "7", None])),
    ("Float32", pa.array(np.array([0.5, 1, np.inf], "float16"))),
    ("Bool", pa.array([True, None, False])),
    ("Decimal128(2)", pa.array([Decimal("1.5"), None, 3], pa.decimal256(40, 2))),
    ("String", pa.array(["b", None, "b"]).dictionary_encode()),
    ("String", pa.array(["longer than twelve bytes", "", None], pa.string_view())),
    ("String", pa.array([uuid.UUID(int=5).bytes, None, uuid.UUID(int=6).bytes], pa.uuid())),
    ("Binary", pa.array([b"ab", None, b"cd"], pa.binary(2))),
    ("Binary", pa.array([b"a", None, b""])),
    ("Date", pa.array([date(2024, 3, 2), None, date(1969, 1, 1)], pa.date64())),
    ("Date", pa.array(["02/03/2024", "25/03/2024", None])),
    ("Timestamp", pa.array([NOON, None, NOON], pa.timestamp("s", "Asia/Tokyo"))),
    ("Timestamp", pa.array([1_709_380_800_000, None, 1_709_380_800_001])),
    ("Array<String>", pa.array([["a", "b"], None, []])),
    ("Array<String>", pa.array([["a"], ["b"], ["a"]], pa.list_(pa.dictionary(pa.int8(), pa.string())))),
    ("Array<Int64>", pa.ListViewArray.from_arrays([0, 2, 0], [1, 1, 2], [1, 2, 3])),
    ("FixedArray<Float32, 2>", pa.array([[1, 2], [3, 4], [5, 6]], pa.list_(pa.float64(), 2))),
    ("Json", pa.array([{"a": "x", "b": [1]}, None, {"a": None, "b": []}])),
    ("Json", pa.array([[("k", 1)], [], [("l", 2)]], pa.map_(pa.string(), pa.int64()))),
    ("Int32", pa.nulls(3)),
]


@pytest.mark.parametrize("options", [{}, {"rows_per_batch": 1}], ids=["direct", "in a session"])
def test_a_frame_gives_the_report_and_values_of_its_parquet_file(define, options):
    features = {f"f{place}": kind for place, (kind, _) in enumerate(COLUMNS)}
    columns = {name: column for name, (_, column) in zip(features, COLUMNS, strict=True)} | {"extra": [1, 2, 3]}
    first, second = (pa.table({"id": ids} | columns) for ids in ([1, 2, 3], [4, 5, 6]))
    # Several chunks, and one chunk with an offset.
    for table in (pa.concat_tables([first.slice(1), second]), first.slice(1)):
        (from_frame, frame_view), (from_file, file_view) = define(features), define(features)
        pq.write_table(table, "rows.parquet")
        report = from_frame.write(table, on_bad="skip", **options)
        expected = from_file.write("rows.parquet", on_bad="skip", **options)

        assert report.rows_written and report.rows_bad and report.notes
        assert report.bad == [stoa.BadRow(bad.row - 1, bad.reason) for bad in expected.bad]
        assert dataclasses.replace(report, bad=expected.bad, notes=expected.notes) == expected
        assert frame_view.get(range(7)).to_dict() == file_view.get(range(7)).to_dict()


def test_a_write_starts_no_process(define, monkeypatch):
    group, view = define({"x": "Int32"})
    monkeypatch.delattr(subprocess, "Popen")
    for rows in (1, 5000):
        assert group.write({"id": range(rows), "x": range(rows)}).rows_written == rows
    assert view.get([4999]).to_dict() == {"x": [4999]}


@pytest.mark.parametrize("rows", [400, 2000])
@pytest.mark.parametrize("as_file", [False, True])
def test_every_bad_row_is_listed_once(define, rows, as_file):
    group, _ = define({"x": "Int8"})
    frame = pd.DataFrame({"id": range(rows), "x": [1, 2, 3, 999] * (rows // 4)})
    frame.to_csv("rows.csv", index=False)
    given, expected = ("rows.csv", range(5, rows + 2, 4)) if as_file else (frame, range(3, rows, 4))

    for options in ({}, {"dry_run": True}):
        with pytest.raises(stoa.BadRows, match=f"{rows // 4 - 20} more in report.bad") as refusal:
            group.write(given, **options)
        assert [bad.row for bad in refusal.value.report.bad] == list(expected)
    for options in ({"dry_run": True}, {}, {}):
        report = group.write(given, on_bad="skip", **options)
        assert [bad.row for bad in report.bad] == list(expected)
        assert report.rows_written == rows * 3 // 4 and len(repr(report).splitlines()) < 25


def test_a_file_keeps_a_limited_number_of_bad_rows_in_memory(define, monkeypatch):
    monkeypatch.setattr("stoa._write._FILE_BAD_ROWS_MAX", 30)
    group, _ = define({"x": "Int8"})
    table = pa.table({"id": range(100), "x": [999] * 100})
    pq.write_table(table, "rows.parquet")
    for given, kept, first in [("rows.parquet", 30, 1), (table, 100, 0)]:
        with pytest.raises(stoa.BadRows) as refusal:
            group.write(given, bad_rows=Path("bad.jsonl"))
        assert (refusal.value.report.rows_bad, len(refusal.value.report.bad)) == (100, kept)
        assert pd.read_json("bad.jsonl", lines=True).line.tolist() == list(range(first, first + 100))


def test_the_command_lists_bad_rows_by_file_and_overwrites_no_input(client, define):
    group, _ = define({"x": "Int8"})
    Path("parts").mkdir()
    for name in ("a.csv", "parts/b.csv"):
        Path(name).write_text("id,x\n" + "".join(f"{key},{key * 100}\n" for key in range(30)))

    command(client, "load", group.name, "a.csv", "parts", "--on-bad=skip", "--bad-rows=bad.jsonl")
    listed = [json.loads(line) for line in Path("bad.jsonl").read_text().splitlines()]
    assert [(bad["file"], bad["line"]) for bad in listed] == [(f, n) for f in ("a.csv", "parts") for n in range(4, 32)]
    assert "200" in listed[0]["reason"]

    for target in ("./a.csv", "parts/bad.jsonl", "/dev/full"):
        with pytest.raises(subprocess.CalledProcessError):
            command(client, "load", group.name, "a.csv", "parts", "--on-bad=skip", f"--bad-rows={target}")
    assert Path("a.csv").read_text().startswith("id,x") and not Path("parts/bad.jsonl").exists()


def test_an_open_group_writes_by_the_current_definition(client):
    entity = stoa.Entity("evolving", keys={"id": "Int64"})

    def apply(**features):
        columns = [stoa.Feature(*feature) for feature in features.items()]
        with another(client) as other:
            other.apply(entity, stoa.FeatureGroup("evolving", project="p", entity=entity, features=columns))

    def write(**values):
        group.write({"id": [1]} | {name: [value] for name, value in values.items()})
        assert pa.Table.from_batches(client.group(group.name).scan()).select(list(values)).to_pylist() == [values]

    apply(f="Float32", n="Int8")
    group = client.group("p/evolving@1")
    write(f=0.5, n=1)
    # Under the earlier definition, these would be rounded, rejected and ignored.
    apply(f="Float64", n="Int8")
    write(f=0.1)
    apply(f="Float64", n="Int64")
    write(n=2**40)
    apply(f="Float64", n="Int64", added="String")
    write(f=0.2, n=2, added="new")
    apply(f="Float64", n="Int64", added="String", small="Int8")
    with pytest.raises(stoa.BadRows, match="no rows were written"):
        write(f=0.3, n=3, added="newer", small=999)
    assert next(iter(group.scan()))["n"].to_pylist() == [2]


def test_concurrent_writes_share_batches_and_get_their_own_reports(define):
    group, view = define({"x": "Int32"}, event_time="ts")
    group.write({"id": range(0, 400, 2), "ts": [NOON] * 200, "x": [-1] * 200})
    changes = group.changes()

    def write(key):
        return group.write({"id": [key], "ts": [NOON.replace(hour=1)], "x": [key]}).rows_written

    with ThreadPoolExecutor(100) as pool:
        assert list(pool.map(write, range(400))) == [0, 1] * 200
    assert view.get(range(400)).to_dict()["x"] == [key if key % 2 else -1 for key in range(400)]
    sizes = []
    while sum(sizes) < 400:
        rows = changes.poll(timeout=30).rows
        sizes += [len(rows)] if rows["x"][0].as_py() >= 0 else []
    assert max(sizes) > 1


def test_writes_and_deletes_without_event_times_keep_their_order(define):
    group, view = define({"x": "Int32"})
    for turn in range(5):
        group.write({"id": range(1500), "x": [turn] * 1500})
        assert group.write({"id": [1], "x": [-1]}).rows_written == 1
        group.delete([1, 2])
        group.write({"id": [2], "x": [-2]})
        assert view.get([0, 1, 2]).to_dict() == {"x": [turn, None, -2]}


def test_a_named_write_is_recognized_whatever_the_layout_of_the_frame(define):
    group, _ = define({"x": "String"})
    table = pa.table({"id": [0, 1, 2, 3], "x": ["zero", "a", None, "c"]})
    assert not group.write(table.slice(1), name="once").loaded_before
    assert group.write(pa.concat_tables([table.take([1]), table.take([2, 3])]), name="once").loaded_before
    assert not group.write({"id": [1, 2, 3], "x": ["a", None, "d"]}, name="once").loaded_before


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"dates": "sideways"}, "dates.*sideways"),
        ({"unit": {"x": "weeks"}}, "unit.*weeks"),
        ({"rows_per_batch": -1}, "rows_per_batch"),
        ({"at": "noon"}, r"\bat\b"),
    ],
)
def test_an_invalid_option_is_named(doubles, client, options, why):
    with pytest.raises(stoa.InvalidInput, match=why):
        client.group(doubles.name.replace("_view", "")).write({"id": [1], "x": [2]}, **options)


def test_invalid_arrow_data_is_rejected(define):
    with pytest.raises(stoa.InvalidInput, match="UTF"):
        define({"x": "String"})[0].write(pa.table({"id": [1], "x": pa.array([b"\xff"]).view(pa.string())}))


INTERRUPTED = """
import numpy, stoa, sys
def interrupt(*_):
    sys.exit(7)
rows = numpy.arange(3_000_000)
stoa.connect().group(sys.argv[1]).write({"id": rows, "x": rows}, progress=interrupt)
"""


def test_a_process_can_exit_in_the_middle_of_a_write(client, define):
    group, _ = define({"x": "Int64"})
    assert subprocess.run([sys.executable, "-c", INTERRUPTED, group.name], env=variables(client)).returncode == 7


def test_a_run_of_separators_in_a_column_name_counts_as_one(define):
    group, view = define({"total_spend": "Int8"}, {"customer_id": "Int64"})
    Path("rows.csv").write_text("customer - id,Total  Spend\n1,10\n")
    group.write("rows.csv")
    group.write({"customer - id": [2], "total__spend": [20]})
    assert view.get({"\ufeffcustomer - id": [1, 2]}).to_dict() == {"total_spend": [10, 20]}
