"""Frames of every supported kind are written correctly, or rejected with the cause."""

import asyncio
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import stoa
from support import Define

Pair = tuple[stoa.Group, stoa.View]
NOON = datetime(2024, 3, 2, 12, tzinfo=UTC)
BERLIN = pd.Timestamp("2024-03-02 13:00", tz="Europe/Berlin")


@pytest.fixture(scope="module")
def pair(define: Define) -> Pair:
    kinds = {"n": "Int64", "f": "Float64", "s": "String", "b": "Bool", "t": "Timestamp", "j": "Json"}
    return define(kinds | {"d": "Decimal128(2)", "a": "Array<String>"})


def objects(*values: object) -> pd.Series:
    return pd.Series(values, dtype=object)


@pytest.mark.parametrize(
    ("name", "given", "expected"),
    [
        ("n", pd.array([2**62 + 1, None], "Int64"), [2**62 + 1, None]),
        ("n", [1, np.nan], [1, None]),
        ("n", objects(2**62 + 1, None, np.nan, pd.NA), [2**62 + 1, None, None, None]),
        ("n", pd.Categorical([7, None, 5]), [7, None, 5]),
        ("n", pd.arrays.SparseArray([0, 3]), [0, 3]),
        ("f", [0.5, np.nan], [0.5, None]),
        ("s", pd.Categorical(["b", None, "a"]), ["b", None, "a"]),
        ("s", objects(np.nan, "nan", None, ""), [None, "nan", None, ""]),
        ("s", [np.nan, np.nan], [None, None]),
        ("s", pd.array(["a", None], "string[pyarrow]"), ["a", None]),
        ("b", objects(True, np.nan, np.False_), [True, None, False]),
        ("t", [BERLIN, pd.NaT], [NOON, None]),
        ("t", pd.to_datetime(["2024-03-02 12:00"]), [NOON]),
        ("t", objects(date(2024, 3, 2), BERLIN, BERLIN.tz_convert("Asia/Tokyo")), [NOON.replace(hour=0), NOON, NOON]),
        ("j", [{"a": 1}, None, [2]], ['{"a": 1}', None, "[2]"]),
        ("d", [Decimal("1.5"), np.nan, 3], [Decimal("1.5"), None, 3]),
        ("a", objects(["a"], np.nan, np.array(["b", "c"])), [["a"], None, ["b", "c"]]),
        ("a", objects([], []), [[], []]),
    ],
)
def test_a_column_of_pandas_is_written_right(pair: Pair, name: str, given: Any, expected: list[Any]) -> None:
    ids = range(len(expected))
    assert pair[0].write(pd.DataFrame({"id": ids, name: given})).rows_written == len(ids)
    assert pair[1].get(ids).to_dict()[name] == expected


@pytest.mark.parametrize(
    ("frame", "why"),
    [
        ({"id": [1, 2], "n": [1, 2.5]}, "row 1: column n.*2.5"),
        ({"id": [None, 2], "n": [1, 2]}, "row 0: .*id"),
        ({"id": [1, 2], "s": ["a", 5]}, r"column s: cannot mix 'a' \(row 0\) and 5 \(row 1\)"),
        ({"id": [1, 2], "t": [NOON, 5]}, "column t: cannot mix"),
        ({"id": [1, 2], "a": [["a"], "bc"]}, "column a: cannot mix"),
        ({"id": [1], "s": [Decimal("1.1")]}, "column s.*not a string"),
        ({"id": [1], "s": [NOON]}, "column s.*not a string"),
        ({"id": [1], "n": [2**70]}, "column n"),
        ({"id": [1], "n": pd.to_timedelta(["1s"])}, "Duration"),
        ({"id": [1], "t": pd.period_range("2024-01", periods=1, freq="M")}, "to_timestamp"),
        ({"id": [1], "n": [1], "typo": [1]}, "typo.*ignore_unknown=True"),
        ({"id": [1, 2], "n": [1]}, "length"),
        ({"id": [1, 2], "s": "ab"}, "expected a list"),
        (pd.DataFrame({"n": [1]}), "the frame.*id"),
        (pd.DataFrame([[1, 2, 3]], columns=["id", "n", "n"]), "n twice"),
        (5, "frame or a dict of columns, got int"),
    ],
)
def test_what_does_not_fit_is_refused_with_the_cause(pair: Pair, frame: Any, why: str) -> None:
    with pytest.raises(stoa.InvalidInput, match=why) as refusal:
        pair[0].write(frame)
    assert "frame.parquet" not in str(refusal.value)


def test_an_index_is_a_key_and_the_newest_of_duplicates_stands(define: Define) -> None:
    group, view = define({"x": "Int8"}, event_time="ts")
    frame = pd.DataFrame({"ID": [1, 1, 2, 2], "ts": [NOON, NOON.replace(hour=1), NOON, NOON], "x": [1, 2, 3, 4]})
    group.write(frame.set_index(["ID", "ts"]))
    group.write(pd.DataFrame({"ts": NOON, "x": 5}, index=pd.RangeIndex(3, 4, name="id")))
    assert view.get([1, 2, 3]).to_dict() == {"x": [1, 4, 5]}


def test_bad_rows_stop_all_unless_they_are_to_be_skipped(define: Define) -> None:
    group, view = define({"x": "Int8"})
    frame = {"key": [1, 2], "x": [1, 300], "other": [object(), 1]}
    options: Any = {"map": {"key": "id"}, "ignore_unknown": True}
    with pytest.raises(stoa.BadRows, match='on_bad="skip"') as refusal:
        group.write(frame, **options)
    assert [bad.row for bad in refusal.value.report.bad] == [1]
    assert "1 can be written, 1 rejected" in repr(group.write(frame, on_bad="skip", dry_run=True, **options))
    assert view.get([1]).status("x") == ["not_found"]
    assert group.write(frame, on_bad="skip", **options).ignored_columns == ["other"]
    assert view.get([1, 2]).to_dict() == {"x": [1, None]}


@pytest.mark.parametrize("stream", [pa.Table.to_reader, lambda table: (row for row in table.to_pylist())])
def test_a_stream_that_a_failed_write_has_read_is_refused(define: Define, stream: Any) -> None:
    group, view = define({"x": "Int64"})
    rows = stream(table := pa.table({"id": [1, None], "x": [1, 2]}))
    with pytest.raises(stoa.BadRows):
        group.write(rows)
    with pytest.raises(stoa.InvalidInput, match="already read.*create it again"):
        group.write(rows, on_bad="skip")
    assert group.write(stream(table), on_bad="skip").rows_bad == 1
    assert view.get([1]).to_dict() == {"x": [1]}


def test_a_dict_that_lacks_a_feature_does_not_erase_it(define: Define) -> None:
    group, view = define({"x": "Int64", "y": "Int64"})
    group.write([{"id": 1, "y": 7}])
    with pytest.raises(stoa.InvalidInput, match="rows 0 and 1 has x, y"):
        group.write(rows := [{"id": 1, "x": 2}, {"id": 2, "y": 1}])
    group.write(rows[:1])
    assert view.get([1]).to_dict() == {"x": [2], "y": [7]}
    group.write(pd.DataFrame(rows))
    assert view.get([1]).to_dict() == {"x": [2], "y": [None]}


def test_the_factor_of_a_time_unit_counts(define: Define) -> None:
    group, view = define({"seen": "Timestamp"})
    group.write({"id": [1], "seen": np.array([170_000_000], "datetime64[10s]")})
    assert view.get([1]).to_dict() == {"seen": [datetime.fromtimestamp(1_700_000_000, UTC)]}


def test_extra_columns_are_named_if_no_feature_is_missing(define: Define) -> None:
    group, view = define({"x": "Int8"})
    report = group.write({"id": [1], "x": [2], "created": [object()]})
    assert report.notes == [f"extra columns are not loaded into {group.name}: created"]
    assert view.get([1], max_age=0).to_dict() == {"x": [2]}


def test_an_event_in_the_future_gets_a_hint_about_time_zones(define: Define) -> None:
    group, _ = define({"x": "Int8"}, event_time="ts")
    in_tokyo = pd.Timestamp.now("Asia/Tokyo").tz_localize(None)
    with pytest.raises(stoa.BadRows, match="without an offset are read as UTC"):
        group.write({"id": [1], "ts": [in_tokyo], "x": [1]})
    with pytest.raises(stoa.StoaError, match="Check the time zone"):
        group.delete([1], at=in_tokyo)


@pytest.mark.full
def test_a_frame_is_written_again_unless_its_write_has_a_name(define: Define) -> None:
    group, view = define({"x": "String"})
    first = pl.DataFrame({"id": [1], "x": ["a"]}).cast({"x": pl.Categorical})
    Path("second.csv").write_text("id,x\n1,b\n")
    for options, expected in [({}, "a"), ({"name": "once"}, "b")]:
        for frame in (first, "second.csv", first):
            asyncio.run(group.write_async(frame, **options))
        assert view.get([1]).to_dict() == {"x": [expected]}


@pytest.mark.full
def test_a_client_reads_its_own_deletes(define: Define) -> None:
    group, view = define({"x": "Int8"})
    group.write({"id": range(100), "x": range(100)})
    for key in range(99):
        group.delete([key])
        assert view.get([key, key + 1]).status("x") == ["not_found", "present"]
    with pytest.warns(UserWarning, match="newer events"):
        group.delete([99], at=NOON)


def test_a_delete_as_of_now_raises_if_a_row_stays(define: Define) -> None:
    group, view = define({"x": "Int8", "y": "Int8"}, event_time="ts")
    group.write({"id": [1, 2], "ts": [NOON] * 2, "x": [1, 1]})
    group.write({"id": [2, 3], "ts": [datetime.now(UTC) + timedelta(minutes=4)] * 2, "y": [2, 2]})
    for keys in [1, 2], [3]:
        with pytest.raises(stoa.Conflict, match="1 of the rows are newer") as refusal:
            group.delete(keys)
        assert view.get(keys, max_age=0).to_dict()["y"][-1] == 2
        group.delete(keys, at=datetime.fromisoformat(str(refusal.value).split()[-1]))
    group.delete([1, 2, 3])
    assert view.get([1, 2, 3], max_age=0).status("y") == ["not_found"] * 3


def test_rows_that_no_read_shows_are_warned_of(define: Define) -> None:
    group, _ = define({"x": "Int8"}, event_time="ts", ttl="1h")
    assert group.write(pd.DataFrame({"id": [], "ts": [], "x": []})).rows_read == 0
    with pytest.warns(UserWarning, match="too old"):
        group.write({"id": [1], "ts": [NOON], "x": [1]})


@pytest.mark.full
def test_an_interrupted_write_goes_on(define: Define) -> None:
    def interrupt(phase: str, rows: int, total: int) -> None:
        assert total == 3000
        if phase == "loading" and rows:
            raise KeyboardInterrupt

    group, view = define({"x": "Int32"})
    frame = {"id": range(3000), "x": range(3000)}
    with pytest.raises(KeyboardInterrupt):
        group.write(frame, progress=interrupt, rows_per_batch=5)
    assert group.write(frame, rows_per_batch=5).rows_before > 0
    assert view.get(frame).to_dict()["x"] == list(frame["x"])


def test_a_mapped_column_is_found_whatever_its_case(pair: Pair) -> None:
    pair[0].write({"id": [900], "Unit Cost": [9.5]}, map={"unit cost": "f"})
    assert pair[1].get([900]).to_dict()["f"] == [9.5]


def test_what_could_mean_other_rows_is_refused(pair: Pair) -> None:
    frame = pd.DataFrame({"id": [901, 902], "n": [2, 1]})
    with pytest.raises(stoa.InvalidInput, match="different indexes"):
        pair[0].write({"id": frame.id, "n": frame.n.sort_values()})
    with pytest.raises(stoa.InvalidInput, match="its index has the key names"):
        pair[0].delete(frame.set_index("id").n)
    with pytest.raises(stoa.InvalidInput, match="float32"):
        pair[1].get({"id": np.array([2**24 + 1], "float32")})
