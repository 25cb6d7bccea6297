"""An old event recreates a deleted row after the late horizon. Everything that reads history agrees with serving."""

import json
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from spark_support import to_spark
from stoa.offline._tables.pins import Pin
from stoa.offline._training import named
from support import command, eventually

OLD = datetime.now(UTC) - timedelta(hours=1)


def now():
    return datetime.now(UTC)


def served(view):
    return view.get({"id": [1]}, max_age=0).to_arrow()["x"][0].as_py()


def train(view, *times, **options):
    labels = {"id": [1] * len(times), "t": list(times)}
    return view.training_set(labels, time="t", **options).to_arrow()["x"].to_pylist()


@pytest.fixture
def returned(define):
    """A feature group and its view, and the times at which its row existed, was deleted, and was back."""
    group, view = define({"x": "Int64", "y": "Int64"}, event_time="at", late_horizon="1s", history=True)
    group.write({"id": [1], "at": [OLD], "x": [1], "y": [1]})
    existed = now()
    group.delete([1])
    deleted = now()
    eventually(lambda: now() > deleted + timedelta(seconds=1.2))
    group.write({"id": [1], "at": [OLD - timedelta(hours=1)], "x": [2]})
    assert served(view) == 2
    return group, view, (existed, deleted, now())


def test_the_row_counts_from_its_return(returned):
    group, view, times = returned
    assert train(view, *times) == train(view, *times, as_served=True) == [1, None, 2]
    assert view.training_set({"id": [1], "t": [now()]}, time="t").to_arrow()["y"].to_pylist() == [None]
    assert not view.compare().differences
    report = group.history.refill()
    assert (report.rows_written, report.deletes_written, served(view)) == (0, 0, 2)

    group.delete([1])
    assert (served(view), train(view, *times, now())) == (None, [1, None, 2, None])


@pytest.mark.full
def test_the_row_counts_on_spark(returned, spark):
    _, view, times = returned
    labels = to_spark(spark, pa.table({"id": [1] * len(times), "t": times}))
    assert [row.x for row in view.training_set(labels, time="t").orderBy("t").collect()] == [1, None, 2]


@pytest.mark.full
@pytest.mark.parametrize(("target", "value"), [(0, 1), (1, None), (2, 2)])
def test_a_rollback_gives_the_row_of_its_time(client, returned, target, value):
    group, view, times = returned
    group.write({"id": [1], "at": [now()], "x": [3]})
    report = json.loads(command(client, "rollback", group.name, "--to", times[target].isoformat(), "--yes", "--json"))
    assert report["rows"] == (value is not None)
    assert [served(view)] == train(view, now()) == train(view, now(), as_served=True) == [value]
    assert not view.compare().differences


@pytest.mark.full
def test_a_set_that_an_earlier_release_saved_keeps_its_rows(client, returned, monkeypatch):
    group, view, times = returned
    current, earlier = f"{group.entity}_current", f"{group.entity}_earlier"
    assert train(view, *times, name=current) == [1, None, 2]
    with monkeypatch.context() as patch:
        pin_of, encode = Pin.of, named.Recipe.encode
        patch.setattr(Pin, "of", lambda table: Pin(table, pin_of(table).order, (), keeps_deletes=True))
        patch.setattr(named.Recipe, "encode", lambda self: encode(self).replace(b"forgets_deletes", b"unknown"))
        assert train(view, *times, name=earlier) == [1, None, None]
    for name, values in ((current, [1, None, 2]), (earlier, [1, None, None])):
        assert client.training_set(name).to_arrow()["x"].to_pylist() == values
        client.drop_training_set(name)


@pytest.mark.full
def test_an_inherited_history_names_the_rows_that_stay_deleted(define, returned):
    old, _, _ = returned
    new, view = define({"x": "Int64", "y": "Int64"}, event_time="at", history=True)
    new.history.flush()
    assert "returned with older events after the late horizon (1 in all)" in str(new.history.backfill(old.name))
    new.history.refill()
    assert [served(view)] == train(view, now()) == [None]
    new.write({"id": [1], "at": [now()], "x": [2]})
    assert [served(view)] == train(view, now()) == [2]
