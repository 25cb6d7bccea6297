"""`stoa compare` finds each kind of difference, and nothing else."""

import json
import subprocess
import threading
import time
from datetime import UTC, datetime, timedelta
from itertools import count

import pyarrow.compute as pc
import pytest

import stoa
from offline_support import all_rows
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._training import compare
from support import command


def ago(**duration):
    return datetime.now(UTC) - timedelta(**duration)


@pytest.mark.full
def test_values_agree_while_they_are_being_written(client, define):
    features = {"x": "Float32", "v": "FixedArray<Float32, 2>", "text": "String"}
    group, view = define(features, {"name": "String", "day": "Date"}, history=True)
    keys = {"name": [f"k{key}" for key in range(60)], "day": ["2024-01-01"] * 60}
    group.write(keys | {"x": [float("nan"), 0.1, None] * 20, "v": [[1, 2]] * 60})
    stopping = threading.Event()

    def write():
        for number in count():
            group.write(keys | {"text": [str(number)] * 60})
            if stopping.wait(0.05):
                return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        comparison = view.compare()
    finally:
        stopping.set()
        writer.join()
    assert (comparison.differences, comparison.keys, comparison.values + comparison.changing) == ([], 60, 180)
    assert "compared 30 values of 10 keys; all agree" in command(client, "compare", view.name, "--keys", "10")


def test_a_write_that_arrives_after_the_time_of_the_comparison_is_no_difference(client, define, monkeypatch):
    group, view = define({"x": "Int32"}, event_time="at", history=True)
    current_tables, numbers = compare.current_tables, count()

    def write_and_open(*arguments, **options):
        group.write({"id": [1], "at": [ago(hours=1)], "x": [next(numbers)]})
        return current_tables(*arguments, **options)

    monkeypatch.setattr(compare, "current_tables", write_and_open)
    comparison = view.compare()
    assert (comparison.differences, comparison.changing) == ([], 1)


@pytest.mark.full
def test_each_difference_has_its_cause(client, define):
    group, view = define({"x": "Int32"}, event_time="at", late_horizon="1s", history=True)
    group.delete([3], at=ago(hours=1))
    deleted = time.monotonic()
    group.write({"id": range(1, 8), "at": [ago(hours=2)] * 7, "x": [1] * 7})
    group.write({"id": [2], "at": [ago(minutes=-4)], "x": [2]})
    group.history.backfill({"id": [1], "at": [ago(hours=1)], "x": [2]})
    time.sleep(max(deleted + 2.1 - time.monotonic(), 0))
    group.write({"id": [3], "at": [ago(hours=2)], "x": [2]})
    group.history.flush()

    # Damage: key 4 is lost, key 5 has another value, and key 6 becomes key 99.
    table = Table(Storage(group.history.location))
    rows, writer = all_rows(table), table.writer()
    rows = rows.filter(pc.field("id") != 4)
    rows = rows.set_column(2, "x", pc.if_else(pc.equal(rows["id"], 5), 9, rows["x"]))
    writer.write(rows.set_column(0, "id", pc.if_else(pc.equal(rows["id"], 6), 99, rows["id"])))
    table.update(lambda state: state, writer.close(), table.files)

    with pytest.raises(subprocess.CalledProcessError) as ended:
        command(client, "compare", view.name, "--json")
    found = json.loads(ended.value.output)["differences"]
    assert ended.value.returncode == 3
    # The row of key 3 has returned after its delete was forgotten, on both sides.
    assert view.get({"id": [3]}).to_arrow()["x"].to_pylist() == [2]
    assert {one["key"]["id"]: (one["online"], one["history"], one["cause"]) for one in found} == {
        1: (1, 2, "backfill"),
        2: (2, 1, "future_event"),
        4: (1, None, "missing_in_history"),
        5: (1, 9, "unexplained"),
        6: (1, None, "missing_in_history"),
        99: (None, 1, "missing_online"),
    }


def test_an_added_feature_can_be_older_than_a_delete_only_online(client):
    entity, features = stoa.Entity("grown", keys={"id": "Int64"}), [stoa.Feature(name, "Int8") for name in "xy"]
    before, after = (
        stoa.FeatureGroup("grown", project="p", entity=entity, features=features[:n], event_time="at", history=True)
        for n in (1, 2)
    )
    client.apply(entity, before)
    client.group(before).delete([1], at=ago(hours=2))
    client.group(before).write({"id": [1], "at": [ago(hours=1)], "x": [1]})
    client.apply(after, view := stoa.FeatureView("grown", project="p", entities=[entity], features=[after]))
    client.group(after).write({"id": [1], "at": [ago(hours=3)], "y": [2]})
    [found] = client.view(view).compare().differences
    assert (found.feature, found.online, found.history, found.cause) == ("y", 2, None, "added_feature")


def test_a_view_without_history_is_told_how_to_get_it(doubles):
    with pytest.raises(stoa.InvalidInput, match="history: true"):
        doubles.compare()
