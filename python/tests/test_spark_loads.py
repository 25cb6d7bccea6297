"""Writes and backfills of Spark DataFrames, on executors in separate processes."""

import json
import time
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path

import pyarrow as pa
import pytest

import stoa
from offline_support import all_rows
from spark_faults import fail_part_1, inject, retries_and_twins, split_into_parts_of
from stoa._load_job import LoadJob
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from support import command
from test_concurrent_loads import at_once

pytestmark = pytest.mark.full

AT = "timestamp_seconds(1700000000) AS at"
# Its values differ in every evaluation.
RANDOM = "xxhash64(reflect('java.util.UUID', 'randomUUID')) AS x"
SAME_KEYS = ("7", "id"), ("'07'", "string(id)")


@pytest.fixture
def frame(spark_cluster):
    yield lambda rows, *columns: spark_cluster.range(rows, numPartitions=2).selectExpr(*columns)
    assert not spark_cluster.sql("SHOW VIEWS").collect()


def stored(group, feature="x"):
    return {row["id"]: row[feature] for batch in group.scan() for row in batch.to_pylist()}


def test_types_and_names_are_converted_as_for_other_frames(define, frame):
    columns = {
        "small": ("Int8", "id", 1),
        "text": ("String", "concat('é', id)", "é1"),
        "raw": ("Binary", "X'00ff'", b"\0\xff"),
        "price": ("Decimal128(2)", "19.99", Decimal("19.99")),
        "day": ("Date", "'2024-03-02'", date(2024, 3, 2)),
        "seen": ("Timestamp", "timestamp_micros(id)", datetime(1970, 1, 1, 0, 0, 0, 1, UTC)),
        "epoch": ("Timestamp", "id", datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)),
        "naive": ("Timestamp", "TIMESTAMP_NTZ'2024-03-10 02:30:00'", datetime(2024, 3, 10, 2, 30, tzinfo=UTC)),
        "tags": ("Array<String>", "array('a', 'b')", ["a", "b"]),
        "vector": ("FixedArray<Float32,2>", "IF(id = 0, NULL, array(0.5D, id))", [0.5, 1]),
        "document": ("Json", "map('a', named_struct('b', id))", '{"a": {"b": 1}}'),
        "absent": ("Float64", "NULL", None),
    }
    group, view = define({name: kind for name, (kind, _, _) in columns.items()})
    values = [f"{sql} AS {name.upper()}" for name, (_, sql, _) in columns.items()]
    rows = frame(100, "string(id) AS `the.key`", "raise_error('unused columns are not read') AS extra", *values)
    report = group.write(rows, map={"the.key": "id"}, unit={"EPOCH": "s"})

    assert (report.rows_read, report.rows_written) == (100, 100) and "extra" in str(report)
    assert view.get({"id": [1]}).to_arrow().to_pylist()[0] == {name: value for name, (_, _, value) in columns.items()}
    [load] = group.loads()
    assert (load.input, load.outcome) == ("a Spark DataFrame", "finished")


def test_invalid_rows_are_named_before_anything_is_written(define, frame):
    group, _ = define({"x": "Int8"}, event_time="at", history=True)
    rows = frame(100, "id", "IF(id = 7, 300, 1) AS x", "timestamp_seconds(IF(id = 93, NULL, 1700000000)) AS at")
    for load in (group.write, group.history.backfill):
        with pytest.raises(stoa.BadRows, match="2 of 100 rows") as raised:
            load(rows)
        assert [bad.row for bad in raised.value.report.bad] == [7, 93]
    assert group.write(rows, on_bad="skip", dry_run=True).rows_written == 98
    assert not stored(group)

    report = group.write(rows, on_bad="skip", bad_rows="bad.jsonl")
    assert (report.rows_read, report.rows_written, report.rows_bad, len(stored(group))) == (100, 98, 2, 98)
    assert [json.loads(line)["line"] for line in Path("bad.jsonl").read_text().splitlines()] == [7, 93]


def test_columns_that_tasks_could_read_differently_are_refused(define, frame):
    group, _ = define({"x": "Float64"}, event_time="at")
    with pytest.raises(stoa.InvalidInput, match="misspelled"):
        group.write(frame(2, "id", "1 AS misspelled", AT))
    with pytest.raises(stoa.InvalidInput, match="mixed units"):
        group.write(frame(2, "id", "1 AS x", "1700000000L * IF(id = 0, 1, 1000) AS at"))
    german = frame(2, "id", "IF(id = 0, '1.234', '1,5') AS x", AT)
    with pytest.raises(stoa.InvalidInput, match="pass decimal="):
        group.write(german)
    assert not stored(group)
    group.write(german, decimal="comma")
    assert stored(group) == {0: 1234, 1: 1.5}


def test_duplicate_keys_have_the_same_winner_in_any_order(define, frame, monkeypatch):
    split_into_parts_of(monkeypatch, 500)
    (first, _), (second, _) = (define({"x": "Int64"}, event_time="at") for _ in range(2))
    rows = frame(1000, "concat(repeat('0', int(id % 3)), id % 100) AS id", "id AS x", AT)
    first.write(rows)
    second.write(rows.repartition(3).sortWithinPartitions("x", ascending=False).select("x", "at", "id"))
    assert stored(first) == stored(second) and len(stored(first)) == 100


def test_different_rows_of_a_key_are_refused_without_an_event_time(define, frame, monkeypatch):
    split_into_parts_of(monkeypatch, 500)
    group, _ = define({"x": "Int16"}, history=True)
    # The two rows of key 7 are in different Spark partitions.
    numbers, texts = (frame(1000, f"IF(id = 993, {key}, {rest}) AS id", "id AS x") for key, rest in SAME_KEYS)
    backfill = partial(group.history.backfill, at=datetime.now(UTC))
    for load, rows in ((group.write, numbers), (partial(group.write, dry_run=True), texts), (backfill, numbers)):
        with pytest.raises(stoa.InvalidInput, match="key 7 has different rows"):
            load(rows)
    with pytest.raises(stoa.InvalidInput, match="event_time would be ignored"):
        group.write(frame(3, "id", "1 AS x", "timestamp_seconds(id) AS event_time"))
    assert not stored(group)

    group.write(frame(1000, "id % 100 AS id", "IF(id = 7, 99999, id % 100) AS x"), on_bad="skip")
    assert stored(group) == {key: key for key in range(100)}
    assert len(set(stored(group, "_event_time").values())) == 1


def test_events_that_another_load_writes_after_the_check_are_refused(define, frame, monkeypatch):
    group, _ = define({"x": "Int64"}, event_time="at", aggregates=[stoa.Aggregate("events", "count", window="1d")])
    rows = frame(2000, "id % 50 AS id", "id AS x", f"timestamp_seconds({int(time.time())}) AS at")

    def after_another_load(*arguments, **options):
        group.write(rows.toArrow())
        return LoadJob(*arguments, **options)

    with monkeypatch.context() as patch, pytest.raises(stoa.Unaccepted, match="would count twice"):
        patch.setattr("stoa._spark.load.LoadJob", after_another_load)
        group.write(rows)
    with pytest.raises(stoa.Unaccepted, match="would count twice"):
        group.write(rows, dry_run=True)
    assert stored(group, "events") == dict.fromkeys(range(50), 40)


def test_events_count_once_under_retried_tasks_and_repeated_jobs(define, frame, monkeypatch):
    split_into_parts_of(monkeypatch, 1000)
    count = stoa.Aggregate("events", "count", window="1d")
    group, _ = define({"x": "Int64"}, event_time="at", aggregates=[count])
    rows = frame(2000, "id % 50 AS id", "id % 200 AS x", f"timestamp_seconds({int(time.time())}) AS at")
    with monkeypatch.context() as patch:
        inject(patch, retries_and_twins)
        report = group.write(rows, rows_per_batch=20)
    assert (report.rows_written, report.loaded_before) == (2000, False)
    assert stored(group, "events") == dict.fromkeys(range(50), 40)
    group.write(rows, rows_per_batch=20, dry_run=True)

    with pytest.raises(stoa.Unaccepted, match="would count twice"):
        group.write(rows, rows_per_batch=20, name="more")
    with monkeypatch.context() as patch, pytest.raises(Exception, match="injected failure"):
        inject(patch, fail_part_1)
        group.write(rows, rows_per_batch=20, name="more", accept="count-twice")
    assert 2000 < sum(stored(group, "events").values()) < 4000
    group.write(rows.repartition(3), rows_per_batch=20, name="more")
    assert stored(group, "events") == dict.fromkeys(range(50), 80)


def test_a_frame_is_evaluated_once_and_refused_if_it_changes(define, frame, spark_cluster):
    def lose_the_cache(*_):
        spark_cluster.catalog.clearCache()

    group, _ = define({"x": "Int64"})
    assert group.write(frame(10, "id", RANDOM)).rows_written == 10
    before = stored(group)
    with pytest.raises(stoa.InvalidInput, match="got different rows"):
        group.write(frame(10, "id", RANDOM), replace=True, progress=lose_the_cache)
    assert stored(group) == before


def test_a_replacement_is_guarded_and_can_be_retried_and_rolled_back(client, define, frame):
    group, _ = define({"x": "Int64"})
    group.write({"id": [1, 2, 3], "x": [1, 1, 1]})
    with pytest.raises(stoa.InvalidInput, match="max_shrink"):
        group.write(frame(0, "id", "2 AS x"), replace=True)
    for _ in range(2):
        group.write(frame(2, "id", "2 AS x"), replace=True)
        assert stored(group) == {0: 2, 1: 2}
    command(client, "rollback", group.name, "--yes")
    assert stored(group) == {1: 1, 2: 1, 3: 1}


def test_a_backfill_commits_one_attempt_of_each_task(define, frame, monkeypatch):
    split_into_parts_of(monkeypatch, 500)
    inject(monkeypatch, retries_and_twins)
    group, view = define({"x": "Int64"}, event_time="at", history=True)
    rows = frame(1000, "id % 100 AS id", "id AS x", "timestamp_seconds(1700000000 + id * 3600) AS at")
    assert group.history.backfill(rows).rows_added == 1000
    assert group.history.backfill(rows.repartition(3)).backfilled_before

    table = Table(Storage(group.history.location))
    assert sorted(all_rows(table)["x"].to_pylist()) == list(range(1000))
    assert {one.path for one in table.storage.list() if "=" in one.path} == {file.path for file in table.files}
    assert not stored(group)
    trained = view.training_set(rows.withColumnRenamed("x", "label"), time="at", accept="label-leak")
    assert trained.where("x = label").count() == 1000


def test_an_offline_only_group_is_written_and_replaced(define, frame):
    def newest():
        labels = pa.table({"id": [0, 1, 2], "t": [datetime.now(UTC)] * 3})
        return view.training_set(labels, "t").to_arrow()["x"].to_pylist()

    group, view = define({"x": "Int64"}, history=True, online=False)
    assert group.write(frame(3, "id", "1 AS x")).rows_history_only == 3
    assert newest() == [1, 1, 1]
    group.write(frame(2, "id", "2 AS x"), replace=True)
    assert newest() == [2, 2, None]
    with pytest.raises(stoa.Unaccepted, match="no values for x"):
        group.write(frame(2, "id", "CAST(NULL AS INT) AS x"), replace=True)


@pytest.mark.parametrize("more", [{}, {"history": True, "online": False}], ids=["online", "offline-only"])
def test_runs_of_one_load_count_once_together_and_in_turn(define, frame, more):
    total = stoa.Aggregate("total", "sum", of="x", window="1d")
    group, view = define({"x": "Int64"}, aggregates=[total], **more)
    rows = frame(200, "id % 100 AS id", "1 AS x")
    at_once(*[partial(group.write, rows)] * 2)
    assert group.write(rows).loaded_before
    if more:
        assert len(all_rows(Table(Storage(group.history.location)))) == 200
    else:
        assert view.get(range(100), max_age=0, timeout=60).to_dict()["total"] == [2] * 100


def test_a_replacement_beyond_the_memory_quota_is_estimated_and_discarded(client, frame):
    entity, features = stoa.Entity("limited", keys={"id": "Int64"}), [stoa.Feature("x", "String")]
    definition = stoa.FeatureGroup("rows", project="limited", entity=entity, features=features)
    client.apply(stoa.Project("limited", quota=stoa.Quota(memory_mib=1)), entity, definition)
    group, rows = client.group(definition), frame(2500, "id", "lpad(string(id), 4000, 'x') AS x")
    assert group.write(rows, dry_run=True).memory["fits"] is False
    with pytest.raises(stoa.StoaError, match="memory quota reached: project limited"):
        group.write(rows, replace=True, rows_per_batch=25)
    group.write({"id": [1], "x": ["fits"]})
    assert stored(group) == {1: "fits"}
