"""Backfills in several parts, and which repeats are skipped."""

import pickle
from dataclasses import replace
from datetime import timedelta
from decimal import Decimal

import pyarrow as pa
import pytest

import stoa
from offline_support import all_rows
from stoa._progress import Meter
from stoa.offline._tables.row_hash import MODULUS, hash_rows
from stoa.offline._tables.storage import Storage
from stoa.offline._writes.backfill import backfill_parts
from test_backfill import NOON, frame_of, stray_files, table_of


@pytest.fixture
def group(define):
    return define({"x": "Int8"}, event_time="at", history=True)[0]


def run(group, write, **options):
    return backfill_parts(group, write, options, Meter(False), input="a test", parts=4)


def task(token, index, *frames):
    return pickle.loads(pickle.dumps(pickle.loads(pickle.dumps(token)).write(index, iter(frames))))


def values_of(group):
    return all_rows(table_of(group))["x"].to_pylist()


def test_one_result_per_part_is_committed_in_the_order_of_the_parts(group):
    def write(token):
        task(token, 0, frame_of([9]))
        last = [task(token, 3, frame_of([4])) for _ in range(2)]
        assert len(stray_files(group)) == 3 and not table_of(group).files
        return [*last, task(token, 1), task(token, 0, frame_of([1, 2]), frame_of([3]))]

    assert run(group, write).rows_added == 4
    assert values_of(group) == [1, 2, 3, 4] and not stray_files(group)


def test_the_driver_reports_the_mistakes_of_all_parts(group):
    def write(token):
        return [task(token, 0, frame_of([1]), frame_of([300])), task(token, 1, frame_of([2, 400]))]

    with pytest.raises(stoa.BadRows, match='2 of 4 rows are invalid.*on_bad="skip"') as caught:
        run(group, write)
    assert [bad.row for bad in caught.value.report.bad] == [1, 3]
    with pytest.raises(stoa.InvalidInput, match="event time column"):
        run(group, lambda token: [task(token, 0, frame_of([1])), task(token, 1, {"id": [1], "x": [1]})])
    with pytest.raises(stoa.Conflict, match="must see the same storage"):
        run(group, lambda token: [task(replace(token, storage=Storage("other"), parts=1), 0, frame_of([1]))])
    assert run(group, write, on_bad="skip", dry_run=True).rows_added == 2
    assert not table_of(group).files and not stray_files(group)
    assert run(group, write, on_bad="skip").rows_bad == 2
    assert run(group, write, on_bad="skip").backfilled_before
    assert values_of(group) == [1, 2] and not stray_files(group)


@pytest.mark.full
def test_a_key_that_is_erased_between_two_parts_is_in_no_file(client, define):
    group, _ = define({"x": "Int8"}, {"part_id": "Int64"}, event_time="at", history=True)
    rows, tokens = frame_of([1, 2]).rename_columns({"id": "part_id"}), []

    def write(token):
        first = task(token, 0, rows)
        if not tokens:
            client.forget(group.entity, part_id=[0])
        tokens.append(token)
        return [first, task(token, 1, rows)]

    assert run(group, write).rows_erased == 2
    assert task(tokens[0], 1, rows).error, "a task that outlives the driver"
    assert values_of(group) == [2, 2] and not stray_files(group)


def test_a_repeat_is_skipped_only_if_it_would_change_nothing(group):
    def skips(x, at=NOON):
        return group.history.backfill({"id": [1], "at": [at], "x": [x]}).backfilled_before

    assert [skips(100), skips(50), skips(100), skips(100)] == [False, False, False, True]
    assert not skips(7, NOON + timedelta(1)) and skips(100)
    assert values_of(group) == [100, 50, 100, 7]


def test_events_are_added_once_however_they_are_divided(define):
    count = stoa.Aggregate("events", "count", window="7d")
    group, _ = define({"x": "Int8"}, event_time="at", history=True, aggregates=[count])
    rows = frame_of([1, 2, 3])
    assert run(group, lambda token: [task(token, 0, rows)]).rows_added == 3
    assert run(group, lambda token: [task(token, 0, frame_of([3, 2, 1]))], force=True).rows_added == 3
    assert run(group, lambda token: [task(token, 1, rows[2:], rows[:1]), task(token, 2, rows[1:2])]).backfilled_before


def test_the_hash_of_rows_is_stable_and_depends_on_every_value():
    columns = {
        "id": [1, 2, 3],
        "text": ["ab", "ba", ""],
        "lists": [[["a"], ["b"]], [["a", "b"]], None],
        "float": [0.0, None, 1.5],
        "flag": [False, True, None],
        "time": [NOON, NOON + timedelta(1), None],
        "decimal": [Decimal("1.5"), Decimal("2.5"), None],
        "struct": [{"a": 1, "b": 2}, {"a": 2, "b": 1}, None],
        "map": pa.array([[("a", 1)], [], None], pa.map_(pa.string(), pa.int8())),
    }
    rows = pa.record_batch(columns | {"ignored": pa.nulls(3)})
    assert hash_rows(rows) == (hash_rows(rows[1:]) + hash_rows(rows[:1]) + hash_rows(rows[:0])) % MODULUS
    assert hash_rows(rows) == hash_rows(rows.select(sorted(columns)))
    for at, name in enumerate(columns):
        assert hash_rows(rows.set_column(at, name, rows[name].take([1, 0, 2]))) != hash_rows(rows), name
    assert hash_rows(rows) == 0x6ECB7C7579AB2853800407C5D41AFE24
