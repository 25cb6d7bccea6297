"""Refills: the online store from a history table."""

import math
import random
import time
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

import stoa
from offline_support import DAY_US, append, create_table, definition_of

FEATURES = {"a": "Int32", "b": "String", "c": "Float64"}
KEYS = range(150)
NOON = datetime(2024, 3, 2, 12, tzinfo=UTC)


def random_writes(rng, count):
    """Partial rows, nulls and deletes, with many ties. Each write goes to half of the keys."""
    writes = []
    for _ in range(count):
        features, events = rng.sample(list(FEATURES), rng.randint(1, 3)), []
        for _ in (keys := rng.sample(KEYS, 80)):
            number = rng.randrange(10**6)
            values = [rng.choice([{"a": number, "b": str(number), "c": number / 2}[f]] * 3 + [None]) for f in features]
            stamp = rng.randrange(4) * 1000, rng.choice([0, 0, 5, 2**63 + 1])
            events.append((*stamp, None if rng.random() < 0.15 else values))
        writes.append((features, [keys], events))
    return writes


def write(writes, *groups):
    for group in groups:
        for one in writes:
            group._put(*one)


def reads(view, keys=KEYS):
    found = view.get(keys, max_age=0).to_arrow(details=True)
    return found.drop([name for name in found.column_names if name.endswith(".age")]).to_pylist()


def table_with(rows, features=None, **more):
    append(create_table("table", definition_of(features or {"a": "Int32", "b": "Int32"}, **more)), rows)
    return "table"


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 10))])
def test_a_refill_equals_the_writes_of_the_history_followed_by_those_of_the_store(define, seed, monkeypatch):
    monkeypatch.setattr("stoa.offline._repair.winners._BUCKET_ROWS", 300)
    rng = random.Random(seed)
    source, _ = define(FEATURES, event_time="at", history=True)
    target, view = define(dict(reversed(FEATURES.items())), event_time="at")
    reference, expected = define(FEATURES, event_time="at")
    for _ in range(2):
        write(random_writes(rng, 4), source, reference)
        source.history.flush()
    write(random_writes(rng, 2), target, reference)

    report = target.history.refill(source.history.location)
    assert report.rows_written and report.deletes_written and not report.left_out
    assert reads(view) == reads(expected)
    assert target.history.refill(source.history.location).rows_written == 0
    assert reads(view) == reads(expected)
    # Late events reveal the event time and sequence of each value, and the tombstones.
    write(random_writes(rng, 3), target, reference)
    assert reads(view) == reads(expected)


def test_a_delete_that_the_store_had_forgotten_is_not_repeated(define):
    def event(key, time, day, **more):
        return {"id": key, "_event_time": time, "_arrival_time": day * DAY_US, **more}

    rows = [event(key, 5, 1, a=1, b=1) for key in (1, 2)] + [event(key, 10, 2, _deleted=True) for key in (1, 2)]
    # The late horizon is a week.
    rows += [event(1, 5, 30, a=2), event(2, 5, 3, a=2), event(2, 20, 30, b=3)]
    group, view = define({"a": "Int32", "b": "Int32"}, event_time="at")
    location = table_with(rows)
    for _ in range(2):
        group.history.refill(location)
        assert view.get([1, 2], max_age=0).to_dict() == {"a": [2, None], "b": [None, 3]}


def test_every_type_of_key_and_value_is_refilled_exactly(define):
    columns = {
        "Int8": [-128, None],
        "Int64": [2**63 - 1, -(2**63)],
        "Float32": [0.1, math.nan],
        "Float64": [-0.0, -math.inf],
        "Bool": [False, None],
        "Decimal128(2)": [Decimal("9" * 36 + ".99"), None],
        "String": [" NULL ", ""],
        "Binary": [b"\0\xff", b""],
        "Date": [date(1969, 1, 1), None],
        "Timestamp": [NOON, None],
        "Json": ['{"b": 1.0,  "a": []}', "null"],
        "Array<String>": [["", "é"], []],
        "Array<Int16>": [[1, -2], None],
        "FixedArray<Float32, 2>": [[0.1, 2], None],
    }
    key_columns = {"String": [" 01", "1"], "Int16": [1, 1], "Date": [NOON.date()] * 2, "Timestamp": [NOON] * 2}
    key_columns |= {"Bool": [True, False], "Binary": [b"\0", b"a"]}
    features, key_types = (
        {f"{p}{at}": kind for at, kind in enumerate(of)} for p, of in [("f", columns), ("k", key_columns)]
    )
    (source, expected), (target, view) = define(features, key_types, history=True), define(features, key_types)
    keys = {name: key_columns[kind] for name, kind in key_types.items()}
    source.write(keys | {name: columns[kind] for name, kind in features.items()})
    source.history.flush()

    assert target.history.refill(source.history.location).rows_written == 2
    assert repr(reads(view, keys)) == repr(reads(expected, keys))


def test_backfilled_rows_reach_the_store_once_and_are_archived_again(define):
    group, view = define({"a": "Int32"}, event_time="at", history=True)
    group.write({"id": [1], "at": [NOON], "a": [10]}, name="once")
    group.history.backfill({"id": [1, 2, 2], "at": [NOON] * 3, "a": [1, 2, 3]})

    assert group.history.refill().rows_written == 1
    assert view.get([1, 2]).to_dict() == {"a": [10, 3]}
    labels = {"id": [1, 2], "now": [datetime.now(UTC)] * 2}
    assert view.training_set(labels, time="now").to_arrow()["a"].to_pylist() == [10, 3]
    again = group.history.refill()
    assert (again.history_rows, again.rows_written) == (5, 0) and "up to date" in repr(again)


def test_a_refill_from_another_feature_group_has_its_latest_writes(define):
    (source, _), (target, view) = define({"a": "Int32"}, history=True), define({"a": "Int32"})
    location = source.history.location
    source.write({"id": [1], "a": [10]})
    target.history.refill(location)
    assert view.get([1]).to_dict() == {"a": [10]}


def test_an_interrupted_refill_can_be_completed_even_if_a_delete_ties_with_an_upsert(define):
    group, view = define({"a": "Int32", "b": "Int32"}, event_time="at")
    group._put(["b"], [[1]], [(5, 0, [1])])
    location = table_with([{"id": 1, "_event_time": 9, "_deleted": True}, {"id": 1, "_event_time": 9, "a": 2}])

    def interrupt(phase, *_):
        while phase == "loading":
            if view.get([1], max_age=0).to_dict()["b"] == [None]:
                raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        group.history.refill(location, progress=interrupt)
    assert group.history.refill(location).rows_written == 1
    assert view.get([1]).to_dict() == {"a": [2], "b": [None]}


def test_what_the_store_would_remove_is_left_out(define):
    group, view = define({"a": "Int32", "b": "Int32"}, event_time="at", ttl="10d", on_expired="serve_last")

    def ago(days):
        return time.time_ns() // 1000 - days * DAY_US

    group._put(["a"], [[5]], [(ago(9), 0, [1])])
    rows = [
        {"id": 1, "_event_time": ago(18), "a": 1},
        {"id": 2, "_event_time": ago(18), "a": 2},
        {"id": 2, "_event_time": ago(16), "b": 2},
        {"id": 3, "_event_time": ago(8), "_deleted": True},
        {"id": 4, "_event_time": ago(8), "_deleted": True, "_arrival_time": ago(6)},
        {"id": 5, "_event_time": ago(8), "_deleted": True},
    ]
    report = group.history.refill(table_with(rows))
    assert (report.rows_written, report.deletes_written, report.rows_expired) == (2, 2, 1)
    group._put(["b"], [[3, 4]], [(ago(9), 0, [7])] * 2)
    assert view.get(range(1, 6)).status("b") == ["not_found", "expired", "present", "not_found", "not_found"]


@pytest.mark.full
def test_the_table_can_be_in_object_storage(define, s3):
    group, view = define({"a": "Int32"})
    append(create_table(s3.url("table"), definition_of({"a": "Int32"})), [{"id": 1, "_event_time": 5, "a": 2}])
    group.history.refill(s3.url("table"))
    assert view.get([1]).to_dict() == {"a": [2]}


def test_features_are_matched_by_name_and_type(define):
    features = {"gone": "Int32", "wider": "Int8", "narrower": "Int64", "other": "String"}
    row = {"id": 1, "_event_time": 5, "gone": 1, "wider": 2, "narrower": 3, "other": "4"}
    location = table_with([row, {"id": 1, "_event_time": 7, "gone": 5}], features, keys={"id": "Int32"})
    group, view = define({"other": "Int32", "new": "Int32", "narrower": "Int32", "wider": "Int64"})

    report = group.history.refill(location)
    assert view.get([1]).to_dict() == {"other": [None], "new": [None], "narrower": [None], "wider": [2]}
    assert reads(view, [1])[0]["wider.event_time"].microsecond == 7
    assert sorted(report.left_out) == ["gone", "narrower", "new", "other"]
    assert "left out other: it is String in the history and Int32 in" in repr(report)
    with pytest.raises(stoa.InvalidInput, match=r"has the keys \(id Int32\), but .* has \(id String\)"):
        define({"wider": "Int8"}, {"id": "String"})[0].history.refill(location)
    with pytest.raises(stoa.InvalidInput, match="no feature of .* fits"):
        define({"new": "Int8"})[0].history.refill(location)
    with pytest.raises(stoa.NotFound, match="no history table"):
        group.history.refill("elsewhere")
