"""Reads with every supported form of keys, and every conversion of their results."""

import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import stoa
from support import Define, command, frozen

NOON = datetime(2024, 3, 2, 12, 0, 0, 7, UTC)
VALUES = {
    "Bool": (True, False),
    "Int8": (-128, 127),
    "Int16": (-300, 0),
    "Int32": (70000, -1),
    "Int64": (2**63 - 1, -(2**63)),
    "Float32": (1.5, float("inf")),
    "Float64": (0.1, -1e300),
    "Decimal128(2)": (Decimal("19.99"), Decimal("-0.01")),
    "Date": (date(1969, 12, 31), NOON.date()),
    "Timestamp": (NOON, NOON.replace(year=1950)),
    "String": ("größer", ""),
    "Binary": (b"\0\xff", b""),
    "Json": ('{"a": 1}', "[]"),
    "Array<Int32>": ([1, 2, 3], []),
    "Array<Bool>": ([True], [False, True]),
    "Array<String>": (["a", ""], ["bc"]),
    "Array<Timestamp>": ([], [NOON]),
    "FixedArray<Float32, 2>": ([1.0, 2.0], [3.0, 4.0]),
}


def test_every_type_comes_back_as_it_was_written(define: Define) -> None:
    kinds = {f"f{place}": kind for place, kind in enumerate(VALUES)}
    group, view = define(kinds)
    group.write({"id": [1, 2, 3]} | {name: [*VALUES[kind], None] for name, kind in kinds.items()})
    answer = view.get([3, 1, 2, 4] * 3)
    answer.to_arrow().validate(full=True)
    expected = {name: [None, *VALUES[kind], None] * 3 for name, kind in kinds.items()}
    assert answer.to_dict() == answer.to_polars().to_dict(as_series=False) == pa.table(answer).to_pydict() == expected
    assert answer.to_pandas()["f4"].tolist()[:2] == [pd.NA, 2**63 - 1]
    assert view.get([]).to_pandas().shape == (0, len(kinds))
    assert view.get([4]).to_dict() == {name: [None] for name in kinds}
    for offset, frame in [(10, answer.to_pandas()), (30, answer.to_polars())]:
        ids = list(range(offset, offset + 12))
        group.write(frame.assign(id=ids) if offset == 10 else frame.with_columns(id=pl.Series(ids)))
        assert view.get(ids).to_dict() == expected


@pytest.mark.parametrize(
    "keys",
    [
        [3, 1],
        (3, 1),
        range(3, 0, -2),
        [3.0, np.int16(1)],
        [(3,), (1,)],
        [{"id": 3}, {"id": 1}],
        {"id": np.array([3, 1], "uint8")},
        np.array([[3], [1]]),
        pd.Series([3, 1], dtype="category"),
        pd.DataFrame({"id": [3, 1], "other": "a"}),
        pd.DataFrame(index=pd.Index([3, 1], name="id")),
        pl.DataFrame({"id": [3, 1]}),
        pl.Series([3, 1]),
        pa.table({"id": [3, 1]}),
        pa.array([3, 1]),
    ],
)
def test_keys_are_taken_in_any_form(doubles: stoa.View, keys: Any) -> None:
    assert doubles.get(keys).to_numpy().tolist() == [[6], [2]]


@pytest.mark.parametrize("key", ["NA", float("inf"), 1.5, 2.0**53, 2**63, b"1"])
def test_what_is_no_key_is_named_with_its_row(doubles: stoa.View, key: object) -> None:
    with pytest.raises(stoa.InvalidInput, match=re.escape(f"row 1, key column id: {key!r} is not")):
        doubles.get([1, key])


def test_keys_of_several_columns(define: Define) -> None:
    group, view = define({"x": "Int8"}, {"shop": "String", "day": "Date", "at": "Timestamp"})
    group.write([{"shop": "ab", "day": NOON.date(), "at": NOON, "x": 1}])
    times = [pd.Timestamp(NOON).tz_convert("Asia/Tokyo"), np.datetime64(NOON.replace(tzinfo=None), "ns"), NOON.date()]
    assert view.get({"at": times, "day": "2024-03-02", "shop": "ab"}).to_dict() == {"x": [1, 1, None]}
    for keys, why in [
        ([("ab", NOON, NOON)], "not a key of type Date"),
        ([("ab", NOON, pd.NaT)], "not a key of type Date"),
        (["ab"], "one value for each"),
        ({"shop": ["ab"], "day": [], "at": NOON}, "day has 0 values"),
        ({"shop": "ab"}, "no column day"),
        ({"shop": ["a"] * 4100 + [b"\xff"], "day": NOON.date(), "at": NOON}, "row 4100"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=why):
            view.get(keys)


def test_lists_of_keys_are_found_by_name_and_have_one_length(define: Define) -> None:
    group, view = define({"x": "Int8"}, {"a": "Int8", "b": "Int8"})
    group.write({"a": [1], "b": [2], "x": [3]})
    assert view.get({"b": [2, 1], "a": [1, 2]}).to_dict() == {"x": [3, None]}
    with pytest.raises(stoa.InvalidInput, match="b has 2 values"):
        view.get({"a": [1], "b": [2, 3]})


def test_a_long_frame_is_read_in_parts_and_keeps_its_index(doubles: stoa.View) -> None:
    keys = pd.DataFrame({"id": range(5000)}).sample(frac=1, random_state=1)
    answer = doubles.get(keys)
    assert keys.join(answer.to_pandas()).x.tolist() == answer.to_numpy()[:, 0].tolist() == (keys.id * 2).tolist()


def test_a_matrix_of_several_parts_equals_its_values(define: Define) -> None:
    group, view = define({"a": "Float32", "v": "FixedArray<Float32, 2>", "b": "Float32", "n": "Int16"})
    ids = range(50)
    values = {"a": [i / 2 for i in ids], "v": [[i, -i] for i in ids], "b": [i / 4 for i in ids], "n": list(ids)}
    nulled = {name: [None if i % (3 + at) == 0 else of[i] for i in ids] for at, (name, of) in enumerate(values.items())}
    group.write({"id": list(ids), **nulled})
    answer = view.get(np.random.default_rng(1).integers(60, size=5000))
    found = answer.to_dict()
    for columns in (["a", "v", "b", "n"], ["n", "v", "a", "a"]):
        cells = [[[-1] * (1 + (name == "v")) if of is None else of for of in found[name]] for name in columns]
        expected = [np.hstack(row).tolist() for row in zip(*cells, strict=True)]
        assert answer.to_numpy(columns, missing=-1).tolist() == expected


def test_a_matrix_loses_nothing_unless_told_to(define: Define) -> None:
    group, view = define({"n": "Int64", "v": "FixedArray<Float32, 2>", "d": "Decimal128(2)", "s": "String"})
    group.write({"id": [1, 2], "n": [2**24 + 1, 2**53 + 1], "v": np.array([[1, 2], [3, 4]]), "d": [19.99, 0]})
    answer = view.get([9, 1])
    assert answer.to_numpy(["d", "v", "n"], missing=-1).tolist() == [[-1] * 4, [19.99, 1, 2, 2**24 + 1]]
    assert answer.to_numpy(["n"], dtype="float32", missing=-1).tolist() == [[-1], [2**24]]
    assert answer.to_numpy(["v"]).dtype == np.float32
    for column, why in [("s", "s has non-numeric type"), ("n", "does not fit in a float"), ("z", "no feature 'z'")]:
        with pytest.raises(stoa.InvalidInput, match=why):
            view.get([2]).to_numpy([column])


def test_status_and_times_stand_beside_the_values(define: Define) -> None:
    group, view = define({"x": "String"}, event_time="ts", ttl=timedelta(days=1), on_expired="serve_last")
    now = datetime.now(UTC)
    group.write({"id": [1, 2, 3], "ts": [now, now, NOON], "x": ["<b>", None, "old"]})
    answer = view.get([1, 2, 3, 4], max_age=0)
    details = answer.to_dict(details=True)
    assert details["x.status"] == answer.status("x") == ["present", "null", "expired", "not_found"]
    assert details["x.event_time"] == answer.event_time("x") == [now, now, NOON, None]
    assert details["x.age"] == answer.age("x") and isinstance(details["x.age"][0], timedelta)
    assert "old (expired)" in repr(answer) and "&lt;b&gt;" in answer._repr_html_()
    assert "id Int64" in repr(view) and "String" in group._repr_html_()


def test_silence_is_an_error_unless_a_part_will_do(client: stoa.LocalClient, doubles: stoa.View) -> None:
    with frozen(client):
        with pytest.raises(stoa.Unavailable, match="partial=True"):
            doubles.get([1], timeout=0.05)
        assert doubles.get([1], timeout=0.05, partial=True).status("x") == [stoa.Status.UNAVAILABLE]
    with pytest.raises(stoa.InvalidInput, match="timeout is -1"):
        doubles.get([1], timeout=-1)
    with pytest.raises(stoa.NotFound, match="nothing"):
        client.view("p/nothing@1")


def test_user_text_does_not_select_the_exception(doubles: stoa.View, define: Define) -> None:
    text = "(Forbidden 3010)"
    group, _ = define({"x": "Int8"})
    for call in (lambda: doubles.get([text]), lambda: group.write({"id": [1], text: [1]})):
        with pytest.raises(stoa.InvalidInput, match=text) as error:
            call()
        assert error.value.code is None


def test_a_key_has_its_rights_alone_and_is_not_shown(client: stoa.Client) -> None:
    project = stoa.Project("closed", access=stoa.Access(owners=["admin"]))
    entity = stoa.Entity("member", keys={"id": "Int64"})
    group = stoa.FeatureGroup("g", project=project, entity=entity, features=[stoa.Feature("x", "Int8")])
    client.apply(project, entity, group)
    key = max(command(client, "key", "create", "k", "--project=closed", "--role=reader").split(), key=len)
    with stoa.connect(client.seeds, certs=client.certs, api_key=key) as reader:
        assert key not in repr(reader) + repr(reader._link.settings)
        opened = reader.group(group)
        for call in (opened.write, opened.delete):
            with pytest.raises(stoa.Forbidden):
                call({"id": [1], "x": [1]})
    with pytest.raises(stoa.StoaError, match="closed"):
        opened.delete([1])
