"""Nested values become the same JSON text from every kind of frame and from Parquet."""

import uuid
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from support import Define

Pair = tuple[stoa.Group, stoa.View]
BERLIN = pd.Timestamp("2024-03-02 13:00:00.25", tz="Europe/Berlin")


@pytest.fixture(scope="module")
def pair(define: Define) -> Pair:
    return define({"j": "Json"})


def stored(pair: Pair, frame: Any, rows: int = 1) -> Any:
    pair[0].write({"id": range(rows), "j": ['"old"'] * rows})
    pair[0].write(frame)
    return pair[1].get(range(rows), max_age=0).to_dict()["j"]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"a": [1, 2], "b": {"c": 'é"\n', "d": None}}, '{"a": [1, 2], "b": {"c": "é\\"\\n", "d": null}}'),
        ([[1], [], [4, 5]], "[[1], [], [4, 5]]"),
        ([{"a": True}, None], '[{"a": true}, null]'),
        ([1.0, 1e-7, 1e16, float("nan"), float("-inf")], "[1.0, 1e-07, 1e+16, null, null]"),
        ({"d": Decimal("12345678901234567890.10")}, '{"d": 12345678901234567890.10}'),
        ({"day": date(2024, 3, 2), "at": [BERLIN]}, '{"day": "2024-03-02", "at": ["2024-03-02T12:00:00.25Z"]}'),
        ([datetime(2024, 3, 2, 12)], '["2024-03-02T12:00:00Z"]'),
        ({"t": time(17, 5, 0, 500000), "for": timedelta(seconds=-90)}, '{"t": "17:05:00.5", "for": "-PT90S"}'),
        ({"raw": b"\0\xff"}, '{"raw": "AP8="}'),
        (2.5, "2.5"),
    ],
)
def test_every_input_gives_the_same_text(pair: Pair, value: Any, expected: str) -> None:
    columns = {"id": [0, 1], "j": [value, None]}
    table = pa.table(columns)
    pq.write_table(table, "nested.parquet")
    with_arrow_types = table.to_pandas(types_mapper=pd.ArrowDtype)
    for frame in (columns, table, pl.DataFrame(table), table.to_pandas(), with_arrow_types, "nested.parquet"):
        assert stored(pair, frame, 2) == [expected, None], type(frame)


def test_a_map_is_an_object(pair: Pair) -> None:
    kind = pa.map_(pa.date32(), pa.map_(pa.int64(), pa.string()))
    table = pa.table({"id": [0, 1], "j": pa.array([[(date(2024, 3, 2), [(1, "a")])], []], kind)})
    pq.write_table(table, "maps.parquet")
    with_dicts = table.to_pandas(maps_as_pydicts="strict")
    for frame in (table, "maps.parquet", pd.read_parquet("maps.parquet", dtype_backend="pyarrow"), with_dicts):
        assert stored(pair, frame, 2) == ['{"2024-03-02": {"1": "a"}}', "{}"], type(frame)


@pytest.mark.skipif(not hasattr(pa, "uuid"), reason="pyarrow 18 added the type")
def test_a_nested_uuid_is_a_string(pair: Pair) -> None:
    one = uuid.UUID(int=5)
    table = pa.table({"id": [0], "j": pa.StructArray.from_arrays([pa.array([one.bytes], pa.uuid())], ["by"])})
    pq.write_table(table, "uuid.parquet")
    for frame in (table, "uuid.parquet", table.to_pylist()):
        assert stored(pair, frame) == [f'{{"by": "{one}"}}'], type(frame)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({np.int64(1): np.float32(0.1), "b": np.True_, "s": np.str_("x")}, '{"1": 0.1, "b": true, "s": "x"}'),
        (np.array([[1, np.nan], [3, 4]]), "[[1.0, null], [3.0, 4.0]]"),
        ((pd.NA, pd.NaT, np.datetime64("NaT"), np.array(3)), "[null, null, null, 3]"),
        ([np.datetime64("2024-03-02"), np.timedelta64(1500, "ns")], '["2024-03-02", "PT0.000001S"]'),
        ([datetime(2024, 3, 2, tzinfo=timezone(timedelta(hours=1)))], '["2024-03-01T23:00:00Z"]'),
        ([("a", 1)], '[["a", 1]]'),
        (b'{"a":1}', '{"a":1}'),
        (np.nan, None),
    ],
)
def test_python_objects_of_different_shapes_share_a_column(pair: Pair, value: Any, expected: str | None) -> None:
    assert stored(pair, {"id": range(3), "j": [value, 7, "{ }"]}, 3) == [expected, "7", "{ }"]


def test_an_index_label_does_not_make_a_column_a_frame(pair: Pair) -> None:
    frame = pd.DataFrame({"id": [0, 1], "j": ["[1]", "[2]"]}, index=["columns", "rows"])
    assert stored(pair, frame, 2) == ["[1]", "[2]"]


def test_what_cannot_be_json_is_named_with_its_row(pair: Pair) -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    for value, why in [
        ([{1}], "a set cannot"),
        ({"a": pd.Series({"b": 1})}, "a Series cannot"),
        ({(1, 2): 3}, "cannot be a JSON key"),
        (cycle, "contains itself"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=f"column j: row 1: .*{why}"):
            pair[0].write({"id": [0, 1], "j": [{}, value]})
    maps = pa.array([[(0.5, 1)], [(float("nan"), 1)]], pa.map_(pa.float64(), pa.int64()))
    report = pair[0].write(pa.table({"id": [0, 1], "j": maps}), on_bad="skip")
    assert [(bad.row, "cannot be a JSON key" in bad.reason) for bad in report.bad] == [(1, True)]
