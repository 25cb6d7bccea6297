"""Whatever `write` accepts as a key, `get` and `delete` accept as the same key."""

import asyncio
import itertools
import uuid
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import stoa
from support import Define, command

UUIDS = [uuid.UUID(int=5), uuid.UUID(int=2**127 + 1)]
DAYS = [date(2024, 3, 2), date(2024, 3, 14)]
TIMES = [datetime(2024, 3, 2, 12, 0, 0, 500001, UTC), datetime(2023, 11, 26, 15, 6, 40, tzinfo=UTC)]

INTEGERS: list[Any] = [
    [7, 100],
    [np.int8(7), np.int8(100)],
    np.array([7, 100], "uint64"),
    [Decimal(7), Decimal("1E+2")],
    ["7", "100"],
    pd.Series([7, 100], dtype="Int16"),
    pd.Series([7, 100], dtype="category"),
    pd.Series(["7", "100"], dtype="category"),
    pl.Series([7, 100], dtype=pl.Int128),
    pa.array([7, 100], pa.decimal128(38, 0)),
    pa.array([7, 100]).dictionary_encode(),
]
WHOLE: list[Any] = [[7.0, 100.0], [np.float32(7), np.float32(100)], [Decimal("7.00"), 100], [" 7", "1e2"]]
FLAGS: list[Any] = [[False, True], [0, 1], [0.0, 1.0], [Decimal(0), 1], [np.False_, np.True_], ["0", "1"]]
BYTES: list[Any] = [
    [b"a\0b", b"c"],
    [bytearray(b"a\0b"), memoryview(b"c")],
    np.array([b"a\0b", b"c"]),
    pl.Series([b"a\0b", b"c"]),
]
UUID_COLUMNS: list[Any] = [UUIDS, pd.Series(UUIDS), pd.Series(UUIDS, dtype="category"), pl.Series(UUIDS)]
if hasattr(pa, "uuid"):
    _ARROW = pa.array([one.bytes for one in UUIDS], pa.uuid())
    UUID_COLUMNS += [_ARROW, pd.Series(pd.arrays.ArrowExtensionArray(_ARROW))]
DATES: list[Any] = [
    DAYS,
    np.array(DAYS, "datetime64[D]"),
    pd.to_datetime(DAYS),
    pl.Series(DAYS),
    ["2024-03-02", "2024-03-14T00:00:00Z"],
    ["03/02/2024", "03/14/2024"],
    ["02.03.2024", "14.03.2024"],
    ["2-Mar-24", "14-Mar-24"],
    [20240302, 20240314],
    [20240302.0, 20240314.0],
    [1709337600, 1710374400],
]
INSTANTS: list[Any] = [
    TIMES,
    pd.Series(TIMES).dt.tz_convert("Asia/Tokyo"),
    pd.Series(TIMES).dt.tz_localize(None).to_numpy(),
    ["2024-03-02 13:00:00.500001+01:00", "2023-11-26T15:06:40"],
    [1709380800.5000007, 1701011200.0],
    ["1709380800500.001", "1701011200000"],
    [1709380800500001, 1701011200000000],
]

# For each key type: two keys in their own type, and columns that must be those keys.
SAME: dict[str, list[tuple[list[Any], list[Any]]]] = {
    "Bool": [([False, True], [*FLAGS, ["no", "Yes"]])],
    "Int64": [([7, 100], INTEGERS + WHOLE), ([0, 1], FLAGS), ([1000, 1234567], [["1.000", "1.234.567"]])],
    "String": [
        (["7", "100"], [*INTEGERS, ["7", 100]]),
        (["-1", str(2**64)], [[-1, 2**64]]),
        (["a\0b", "c"], [*BYTES, np.array(["a\0b", "c"])]),
        ([str(one) for one in UUIDS], UUID_COLUMNS),
    ],
    "Binary": [([b"a\0b", b"c"], BYTES), ([one.bytes for one in UUIDS], UUID_COLUMNS)],
    "Date": [(DAYS, DATES)],
    "Timestamp": [(TIMES, INSTANTS), (DAYS, DATES)],
}
COLUMNS = {id(column): column for cases in SAME.values() for _, columns in cases for column in columns}


@pytest.mark.full
@pytest.mark.parametrize("kind", SAME)
def test_what_write_accepts_as_a_key_get_and_delete_accept(define: Define, kind: str) -> None:
    group, view = define({"n": "Int64"}, {"id": kind}, event_time="ts")
    expected = {id(column): keys for keys, columns in SAME[kind] for column in columns}
    for n, column in zip(itertools.count(0, 2), COLUMNS.values()):
        frame = {"id": column, "ts": [datetime.now(UTC)] * 2, "n": [n, n + 1]}
        try:
            group.write(frame)
        except stoa.InvalidInput:
            assert id(column) not in expected, column
            continue
        keys = expected.get(id(column), column)
        for same in (frame, keys):
            assert view.get(same, max_age=0).to_dict() == {"n": [n, n + 1]}, column
        group.delete(frame)
        assert view.get(keys, max_age=0).status("n") == ["not_found"] * 2, column


@pytest.mark.parametrize(
    ("kind", "key", "why"),
    [
        ("String", 1.0, "1.0 is not a key of type String"),
        ("String", True, "True is not a key"),
        ("String", b"\xff", "is not a key"),
        ("Binary", "0a", "is not a key"),
        ("Bool", 2, "2 is not a key"),
        ("Int64", Decimal("1.5"), "is not a key"),
        ("Int64", UUIDS[0], "is not a key"),
        ("Int64", "1.234", "decimal separator of the column is ambiguous"),
        ("Date", "03/04/2026", "date order of the column is ambiguous"),
        ("Timestamp", 864000, "time unit of the column is ambiguous"),
    ],
)
def test_what_write_refuses_as_a_key_get_and_delete_refuse(define: Define, kind: str, key: Any, why: str) -> None:
    group, view = define({"n": "Int64"}, {"id": kind})
    with pytest.raises(stoa.InvalidInput):
        group.write({"id": [key], "n": [1]})
    for call in (view.get, group.delete):
        with pytest.raises(stoa.InvalidInput, match=f"row 0, key column id: .*{why}"):
            call({"id": [key]})


def test_a_frame_that_was_written_is_a_frame_of_keys(define: Define) -> None:
    group, view = define({"n": "Int64"}, {"shop_id": "String", "day": "Date"})
    frame = pd.DataFrame({"Shop ID": [7, 8], "DAY": DAYS, "n": [1, 2]})
    group.write(frame)
    table = pa.table(frame)
    indexed = frame.set_index(["Shop ID", "DAY"])
    for keys in (frame, indexed, table.to_pylist(), table.to_reader(), pl.DataFrame(table).lazy()):
        assert view.get(keys, max_age=0).to_dict() == {"n": [1, 2]}
    one_shop = {"shop_id": bytearray(b"7"), "day": DAYS}
    assert asyncio.run(view.get_async(one_shop, max_age=0)).to_dict() == {"n": [1, None]}
    with pytest.raises(stoa.InvalidInput, match="no column shop_id"):
        view.get(frame.assign(SHOP_ID=9))


def test_the_command_line_takes_a_uuid_for_a_binary_key(client: stoa.Client, define: Define) -> None:
    group, view = define({"s": "String"}, {"id": "Binary"})
    group.write({"id": UUIDS, "s": ["first", "second"]})
    command(client, "delete", group.name, f"id={UUIDS[1]}")
    assert view.get(UUIDS, max_age=0).to_dict() == {"s": ["first", None]}
