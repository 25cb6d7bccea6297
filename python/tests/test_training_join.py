"""Types, labels and failures of the join, over synthetic tables."""

import gc
import os
import signal
import tempfile
import uuid
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import DAY_US, all_rows, append, create_table, definition_of
from stoa._arrow import type_of
from stoa._progress import Meter
from stoa.offline._engines import duckdb as duckdb_module
from stoa.offline._training import labels as labels_module
from stoa.offline._training import training_set
from stoa.offline._training.duckdb_job import join_labels
from training_support import pins_of, times, view_of

NOON = datetime(2024, 3, 10, 12, tzinfo=UTC)
NOON_US = int(NOON.timestamp()) * 10**6
VALUES = {
    "Bool": True,
    "Int8": -128,
    "Int16": 300,
    "Int32": 2**31 - 1,
    "Int64": -(2**63),
    "Float32": float("inf"),
    "Float64": 0.1,
    "Decimal128(2)": Decimal("9" * 36 + ".25"),
    "Date": date(1500, 1, 2),
    "Timestamp": datetime(1500, 1, 2, 3, 4, 5, 6, UTC),
    "String": "it's é\0",
    "Binary": b"\0\xff",
    "Json": '{"a": 1}',
    "Array<Int8>": [1, -2],
    "Array<String>": ["", "b"],
    "Array<Float32>": [],
    "FixedArray<Float32,2>": [0.5, 2.0],
}
KEYS = {"Bool": True, "Int8": -3, "Int16": 9, "Int32": 7, "Int64": 2**63 - 1, "String": "é ", "Binary": b"\0"}
KEYS |= {"Date": date(1969, 1, 2), "Timestamp": NOON}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """x is the id from noon, and 0 for the day before."""
    table = create_table(tmp_path_factory.mktemp("shop"), definition_of({"x": "Int32"}, {"user_id": "Int64"}))
    append(table, [{"user_id": key, "_event_time": NOON_US - DAY_US, "x": 0} for key in (1, 2)])
    append(table, [{"user_id": key, "_event_time": NOON_US, "x": key} for key in (1, 2)])
    return table


def build(table, labels, time="t", **options):
    return join_labels(view_of(table), pins_of(table), labels, time, **options)


def test_every_type_of_feature_and_key_keeps_its_type(joiner, here):
    features = {f"f{at}": kind for at, kind in enumerate(VALUES)} | {
        "never": "FixedArray<Float32,3>",
        "order": "String",
    }
    keys = {f"k{at}": kind for at, kind in enumerate(KEYS)}
    definition = definition_of(features, keys)
    definition["features"][-1]["default"] = b"'; --".hex()
    table, key = create_table(here / "it's a * {table}", definition), dict(zip(keys, KEYS.values(), strict=True))
    values = dict(zip(features, VALUES.values(), strict=False))
    append(table, [key | {"_event_time": -5} | values, key | {"_event_time": 10} | dict.fromkeys(values)])
    labels = {name: pa.array([key[name]] * 3, type_of(kind)) for name, kind in keys.items()}

    result = joiner(view_of(table), pins_of(table), labels | {"t": times([10, -6, -5])})

    assert result.column_names == [*keys, "t", *features]
    assert [result[name].type for name in features] == [type_of(kind) for kind in features.values()]
    nulls, default = dict.fromkeys(features), {"order": "'; --"}
    assert result.select(list(features)).to_pylist() == [nulls | default, nulls, nulls | values | default]


def test_several_groups_with_added_features_and_without_rows(joiner, here):
    old, new = definition_of({"a": "Int8"}), definition_of({"a": "Int64", "b": "Float32"}, schema_version=2)
    grown, empty = (
        create_table(here / "1", old),
        create_table(here / "2", definition_of({"c": "Date"}, id=2, name="p/e@1")),
    )
    append(grown, [{"id": 1, "_event_time": 0, "a": 1}])
    grown.commit(replace(grown.state, group=new))
    append(grown, [{"id": 1, "_event_time": 5, "a": 2**40, "b": 0.5}])
    view, pins = view_of(grown, empty), pins_of(grown, empty)

    result = joiner(view, pins, {"id": [1, 1, 1], "t": times([5, 0, 5])})
    assert result.select(["a", "b", "c"]).to_pydict() == {
        "a": [2**40, 1, 2**40],
        "b": [0.5, None, 0.5],
        "c": [None] * 3,
    }
    assert joiner.report.missing == {"a": 0, "b": 0, "c": 3}
    # Only the file without b is read.
    assert joiner(view, pins, {"id": [1], "t": times([0])}).schema == result.schema
    assert joiner(view, pins, {"id": pa.array([], "int64"), "t": times([])}).schema == result.schema


@pytest.mark.parametrize(
    ("keys", "at"),
    [
        ([2.0, 1.0], pa.array([NOON_US, NOON_US - 1], pa.timestamp("us"))),
        (["2", " 1"], ["2024-03-10 12:00:00", "2024-03-10T12:59:59.999999+01:00"]),
        (pa.array([2, 1], "int8"), [date(2024, 3, 11), date(2024, 3, 10)]),
        ([Decimal(2), Decimal(1)], [NOON_US // 10**6, NOON_US // 10**6 - 1]),
        ([2, 1], [NOON_US * 1000, NOON_US * 1000 - 1]),
        ([2, 1], [NOON_US / 1e6, NOON_US / 1e6 - 0.5]),
    ],
)
def test_keys_and_times_are_converted(joiner, shop, keys, at):
    result = joiner(view_of(shop), pins_of(shop), {"User ID": keys, "T": at})
    assert result.to_pydict() == pa.table({"User ID": keys, "T": at, "x": [2, 0]}).to_pydict()


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"user_id": ["1", "1", "x"]}, "row 2 of the labels, column user_id: .*x"),
        ({"t": times([0, None, 0])}, "row 1 of the labels, column t: the value is missing"),
        ({"user_id": [1.0, 1.0, 1.5]}, "row 2 of the labels, column user_id: .*1.5"),
        ({"user_id": [1.0, 2.0**60, 1.0]}, "row 1 of the labels, column user_id"),
        ({"user_id": ["1", "1", "0x1"]}, "row 2 of the labels, column user_id: .*0x1"),
        ({"t": ["2024-01-01", "2024-01-01", "now"]}, "row 2 of the labels, column t: .*now"),
        ({"t": [True] * 3}, "row 0 of the labels, column t"),
        ({"t": [1, 2, 3]}, "unit"),
        ({"x": [1, 2, 3]}, "the labels and p/v@1 both have a column x; rename or drop it"),
        ({"user_id": None}, "no column user_id, only t; p/v@1 is read by user_id"),
        ({"t": None}, "no column t, only user_id; pass the name of their time column"),
    ],
)
def test_bad_labels_are_refused(joiner, shop, change, message):
    labels = {name: one for name, one in ({"user_id": [1, 2, 1], "t": times([0] * 3)} | change).items() if one}
    with pytest.raises(stoa.InvalidInput, match=message):
        joiner(view_of(shop), pins_of(shop), labels)


def test_a_file_that_vanishes_is_read_from_its_replacement(joiner, here):
    table = create_table(here, definition_of({"x": "Int32"}))
    append(table, [{"id": 1, "_event_time": 0, "x": 1}])
    pins, other = pins_of(create_table(here, table.spec.definition)), table
    append(other, [{"id": 1, "_event_time": 0, "x": 2}])
    old, writer = other.files, other.writer()
    writer.write(all_rows(other))
    other.commit(other.state, writer.close(), old)
    for file in old:
        other.storage.delete(file.path)
    assert joiner(view_of(table), pins, {"id": [1], "t": times([0])})["x"].to_pylist() == [1]


def test_files_outside_the_labels_times_are_not_read(here):
    table = create_table(here, definition_of({"x": "Int32"}, ttl_us=DAY_US))
    append(table, [{"id": 1, "_event_time": day * DAY_US, "x": day} for day in (0, 40, 80)])
    for file in table.files:
        if file.month != "1970-02":
            table.storage.delete(file.path)
    assert build(table, {"id": [1], "t": times([41 * DAY_US])}).to_arrow()["x"].to_pylist() == [40]
    with pytest.raises(stoa.Unavailable, match="_month=1970-01"):
        build(table, {"id": [1], "t": times([DAY_US])})


def test_pandas_labels_keep_their_index_and_types(shop):
    labels = pd.DataFrame(
        {
            "user_id": pd.Categorical([2, 9, 2]),
            "t": pd.to_datetime([NOON_US * 1000 - 1, NOON_US * 1000, NOON_US * 1000], utc=True).tz_convert(
                "Asia/Tokyo"
            ),
            "note": [{"any": "object"}, 1, None],
            7: np.float16(1),
        },
        index=["c", "a", "a"],
    )
    expected, result = labels.assign(x=pd.array([0, None, 2], "Int32")), build(shop, labels)
    labels.iloc[0, 2] = "changed"
    pd.testing.assert_frame_equal(result.to_pandas(), expected)
    assert str(result.report) == "3 rows\n  1 (33.3%) without a feature row: x"
    with pytest.raises(stoa.InvalidInput, match="column note"):
        result.to_arrow()

    indexed = build(shop, labels[["user_id", "t"]].set_index(["user_id", "t"]))
    pd.testing.assert_frame_equal(
        indexed.to_pandas(), expected.set_index(["user_id", "t"])[["x"]].set_axis(["x"], axis=1)
    )
    assert indexed.to_arrow().column_names == ["user_id", "t", "x"]
    assert build(shop, labels[["user_id", "t"]]).to_arrow().column_names == ["user_id", "t", "x"]


def test_every_form_of_labels_gives_the_same_rows(shop, here):
    columns = {"user_id": [2, 1], "t": [NOON, NOON - timedelta(seconds=1)], "y": ["a", "b;\nc"]}
    frame = pd.DataFrame(columns)
    frame.to_parquet("labels")
    frame.to_parquet("parts", partition_cols=["y"])
    frame.to_csv("labels.csv", sep=";", index=False, encoding="utf-8-sig")
    frame.to_csv("labels.csv.gz", index=False)
    forms = [columns, frame, frame.to_dict("records"), pa.table(columns), pl.DataFrame(columns).lazy()]
    forms += [pa.table(columns).to_reader(), "labels", here / "parts", "labels.csv", "labels.csv.gz"]
    mixed = {"user_id": ["2", 1], "t": [NOON.isoformat(), np.datetime64("2024-03-10T11:59:59")]}
    for labels in (*forms, columns | mixed, pd.DataFrame(columns | mixed)):
        assert build(shop, labels).to_polars().to_dict(as_series=False) == columns | {"x": [2, 0]}
    assert build(shop, {"user_id": [2, 1], "t": NOON}).to_pandas()["x"].tolist() == [2, 1]
    assert list(build(shop, []).to_pandas().columns) == ["user_id", "t", "x"]
    with pytest.raises(stoa.NotFound, match="no file of labels at absent.csv"):
        build(shop, "absent.csv")


def test_string_keys_are_converted_as_in_reads(here):
    table, name = create_table(here / "t", definition_of({"x": "Int8"}, {"id": "String"})), uuid.uuid4()
    append(table, [{"id": key, "_event_time": 0, "x": at} for at, key in enumerate(["7", "007", str(name)])])
    (here / "labels.csv").write_text("id,t\n007,2024-01-01\n7,2024-01-01\n")
    for labels, expected in (("labels.csv", [1, 0]), ({"id": [7], "t": NOON}, [0]), ({"id": [name], "t": NOON}, [2])):
        assert build(table, labels).to_arrow()["x"].to_pylist() == expected


def test_the_other_columns_of_a_csv_file_lose_nothing(shop, here):
    rows = [
        "user_id;t;zip;order;country;price;n;;",
        f"1;2024-01-01;00123;{2**70};NA;1,5;{2**60 + 1};;",
        "1;2024-01-01;4;5;;NA;;;",
    ]
    (here / "labels.csv").write_text("\n".join(rows))
    assert build(shop, "labels.csv").to_pandas().iloc[0, 2:-1].tolist() == ["00123", str(2**70), "NA", 1.5, 2**60 + 1]
    (here / "labels.csv").write_text("user_id,t,city\n1,2024-01-01,Köln\n", "latin-1")
    with pytest.warns(UserWarning, match="read as Windows-1252"):
        assert build(shop, "labels.csv").to_arrow()["city"].to_pylist() == ["Köln"]


def test_a_point_among_decimal_commas_is_not_read_as_a_decimal_point(shop, here):
    (here / "labels.csv").write_text("user_id;t;amount;share\n1;2024-01-01;1.234;0.5\n1;2024-01-01;12,5;1\n")
    with pytest.warns(UserWarning, match="column amount: read as String"):
        result = build(shop, "labels.csv").to_arrow().select(["amount", "share"])
    assert result.to_pydict() == {"amount": ["1.234", "12,5"], "share": [0.5, 1.0]}


def test_a_directory_of_labels_has_the_columns_of_all_its_files(here):
    table = create_table(here / "t", definition_of({"x": "Int8"}, {"id": "String"}))
    append(table, [{"id": key, "_event_time": 0, "x": at} for at, key in enumerate(["7", "007"])])
    for key, columns in (("007", {"y": [None]}), ("7", {"y": [1], "z": ["new"]})):
        os.makedirs(f"labels/id={key}")
        pq.write_table(pa.table({"t": [NOON]} | columns), f"labels/id={key}/part.parquet")
    result = build(table, "labels").to_arrow().drop_columns("t")
    assert result.to_pydict() == {"y": [None, 1], "z": [None, "new"], "id": ["007", "7"], "x": [1, 0]}
    with pytest.raises(stoa.InvalidInput, match="is a Delta Lake table"):
        build(table, ".")


def test_a_time_without_a_zone_is_utc_even_if_the_local_clock_skips_it(joiner, here):
    table, skipped = create_table(here, definition_of({"x": "Int8"})), NOON_US - 570 * 60 * 10**6
    append(table, [{"id": 1, "_event_time": skipped + later, "x": later} for later in (0, 1)])
    for at in ([datetime(2024, 3, 10, 2, 30)], ["2024-03-10 02:30"]):
        assert joiner(view_of(table), pins_of(table), {"id": [1], "t": at})["x"].to_pylist() == [0]


def test_parquet_labels_stream_to_a_file_in_order(shop, here, monkeypatch):
    monkeypatch.setattr(labels_module, "_KEY_ROWS", 700)
    monkeypatch.setattr(labels_module, "_PART_ROWS", 300)
    monkeypatch.setattr(training_set, "_BATCH_ROWS_MAX", 1000)
    keys = np.random.default_rng(0).integers(1, 3, 5000)
    labels = pa.table({"user_id": keys, "t": times([NOON_US] * 5000), "n": range(5000)})
    pq.write_table(labels, "labels.parquet", row_group_size=450)
    result = build(shop, "labels.parquet")
    result.to_parquet("new/set.parquet")
    assert pq.read_table("new/set.parquet") == labels.append_column("x", pa.array(keys, "int32")) == pa.table(result)

    def cancel(phase, rows, total):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        result.to_parquet("new/set.parquet", progress=cancel)
    assert os.listdir("new") == ["set.parquet"] and len(pq.read_table("new/set.parquet")) == 5000

    pq.write_table(labels.set_column(0, "user_id", pa.array(keys + (np.arange(5000) == 4321) / 2)), "labels.parquet")
    with pytest.raises(stoa.StoaError, match="labels.parquet has changed"):
        result.to_arrow()
    with pytest.raises(stoa.InvalidInput, match="row 4321 of the labels"):
        build(shop, "labels.parquet")


def test_progress_ends_at_all_rows_and_temporary_files_are_removed(shop, here, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(here))
    reported = []
    result = build(shop, {"user_id": range(100), "t": NOON}, meter=Meter(lambda *progress: reported.append(progress)))
    assert reported == sorted(reported) and len(reported) > 2 and reported[-1] == ("joining", 100, 100)
    assert len(os.listdir(here)) == 1
    del result
    gc.collect()
    assert not os.listdir(here)
    with pytest.raises(stoa.InvalidInput, match="at least 128MiB, such as 4GiB"):
        build(shop, [], memory_limit="plenty")


def test_ctrl_c_stops_a_running_query():
    engine = duckdb_module.DuckDB()
    previous = signal.signal(signal.SIGPROF, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_PROF, 0.1)
            engine.fetch("SELECT max(hash(range)) FROM range(1000000000000000)")
    finally:
        signal.signal(signal.SIGPROF, previous)
    assert engine.fetch("SELECT 1") == [(1,)]


@pytest.mark.full
def test_history_labels_and_output_on_s3(s3):
    table = create_table(s3.url("history"), definition_of({"x": "Array<Int8>", "unused": "String"}))
    append(table, [{"id": 1, "_event_time": day * DAY_US, "x": [day]} for day in (0, 40)])
    table.storage.parent().write("labels.csv", b"id,t\n1,1970-03-01\n1,1970-01-02\n")
    build(table, s3.url("labels.csv")).to_parquet(s3.url("out/set.parquet"))
    written = pq.read_table(pa.py_buffer(table.storage.parent().read("out/set.parquet")))
    assert written["x"].to_pylist() == [[40], [0]]
