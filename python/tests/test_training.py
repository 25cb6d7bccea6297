"""Training sets of a running cluster."""

import json
import random
import subprocess
import time
import warnings
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import all_rows
from spark_support import from_spark, to_spark
from stoa.offline._archive.retention import apply_retention
from stoa.offline._tables.state import HistoryGap
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from support import command
from training_support import times


def day(number):
    return datetime(2024, 1, number, tzinfo=UTC)


LABELS = pd.DataFrame({"id": [2, 1, 3, 1], "t": [day(9), day(9), day(9), day(2)], "y": [0.5, None, 1, 0]}, list("abca"))
EXPECTED = LABELS.assign(x=pd.array([20, 15, None, 10], "Int16"))


@pytest.fixture
def shop(define):
    group, view = define({"x": "Int16"}, event_time="at", history=True)
    group.write({"id": [1, 2, 1], "at": [day(1), day(1), day(5)], "x": [10, 20, 15]})
    return group, view


def table_of(group):
    return Table(Storage(group.history.location))


@pytest.mark.full
def test_as_served_equals_recorded_online_reads(client):
    rng, keys = random.Random(1), list(range(12))
    entity = stoa.Entity("served", keys={"id": "Int64"})
    common = {"project": "p", "entity": entity, "event_time": "at", "ttl": "2s", "history": True}
    first = [stoa.Feature("a", "Int8", default=-1), stoa.Feature("b", "Float32", storage="float16")]
    second = [stoa.Feature("a", "Int64", default=-1), first[1], stoa.Feature("c", "String", default="none")]
    kept = [stoa.Feature("d", "Int8"), stoa.Feature("e", "Float32", storage="float16", default=0.1)]
    last = stoa.FeatureGroup("served_last", features=kept, on_expired="serve_last", **common)
    makers = {"a": lambda: rng.randrange(99), "b": rng.random, "c": lambda: str(rng.random())}
    makers |= {"d": makers["a"], "e": rng.random}
    recorded = []
    for version, features in enumerate((first, second), 1):
        brief = stoa.FeatureGroup("served", features=features, late_horizon="1s", **common)
        definition = stoa.FeatureView("reads", version=version, project="p", entities=[entity], features=[brief, last])
        client.apply(entity, brief, last, definition)
        view, groups = client.view(definition), [client.group(brief), client.group(last)]
        end, rounds = time.monotonic() + 2, len(recorded) + 3
        # An added feature is not written with events from before earlier deletes, which test_compare.py covers.
        added = (time.time_ns() // 10**8 + 3) * 10**5
        while time.monotonic() < end or len(recorded) < rounds:
            # Rarely written keys have the time to expire.
            chosen = rng.choices(keys, [2**-key for key in keys], k=4)
            for group in groups:
                names = rng.sample(list(group.features), rng.randint(1, len(group.features)))
                now = time.time_ns() // 10**8 * 10**5
                stamps = [(now - rng.randrange(-2, 25) * 10**5, rng.choice([0, 0, 2**63])) for _ in chosen]
                stamps = [(max(at, added) if "c" in names else at, sequence) for at, sequence in stamps]
                values = [[makers[name]() if rng.random() < 0.9 else None for name in names] for _ in chosen]
                events = [
                    (*stamp, None if rng.random() < 0.2 else row) for stamp, row in zip(stamps, values, strict=True)
                ]
                group._open().put(names, [chosen], events)
            # Values expire at multiples of 100 ms, and a replica's clock is a little behind.
            while (before := time.time_ns() // 1000) % 10**5 < 30_000:
                time.sleep(0.01)
            recorded.append((before, view.get(keys, max_age=0, timeout=60).to_arrow(), time.time_ns() // 1000))
            time.sleep(0.05)

    def offline(at):
        labels = {"id": keys * len(recorded), "t": times([read[at] for read in recorded for _ in keys])}
        return view.training_set(labels, "t", as_served=True).to_arrow()

    starts, ends = offline(0), offline(2)
    assert starts.drop_columns(["id", "t"]).schema == recorded[-1][1].schema
    online = [row for _, read, _ in recorded for row in read.to_pylist()]
    compared = 0
    for served, start, end in zip(online, starts.to_pylist(), ends.to_pylist(), strict=True):
        # Unless a value expired during the read.
        if start | {"t": None} == end | {"t": None}:
            assert start | served == start
            compared += any(value is not None for value in served.values())
    assert compared > 5


def test_a_named_set_keeps_its_rows(client, shop):
    group, view = shop
    saved = view.training_set(LABELS, "t", name="kept")
    pd.testing.assert_frame_equal(saved.to_pandas(), EXPECTED)
    assert (saved.name, saved.report.late, saved.statistics().loc["x", "max"]) == ("p/kept", {"x": 3}, 20)
    assert json.loads(client._link.connection().training_profile("p/kept"))["features"][0]["name"] == "x"

    group.write({"id": [1], "at": [day(6)], "x": [16]})
    group.history.backfill({"id": [3], "at": [day(1)], "x": [30]})
    assert view.training_set(LABELS, "t").to_arrow()["x"].to_pylist() == [20, 16, 30, 10]
    assert view.training_set(LABELS, "t", as_served=True).to_arrow()["x"].null_count == 4
    table = table_of(group)
    old, writer = table.files, table.writer()
    writer.write(all_rows(table))
    table.update(lambda state: state, writer.close(), old)
    for file in old:
        table.storage.delete(file.path)

    pd.testing.assert_frame_equal(client.training_set("kept").to_pandas(), EXPECTED)
    pd.testing.assert_frame_equal(view.training_set(LABELS.copy(), "t", name="p/kept").to_pandas(), EXPECTED)
    for labels, options in ((LABELS.assign(y=1.0), {}), (LABELS[::-1], {}), (LABELS, {"as_served": True})):
        with pytest.raises(stoa.Conflict, match=r"choose another name, or remove it with drop_training_set\('p/kept'"):
            view.training_set(labels, "t", name="kept", **options)

    [record] = client.training_sets(view.name)
    assert (record.name, record.rows, Path(record.location).parts[-3:]) == (
        "p/kept",
        4,
        ("_training_sets", "p", "kept"),
    )
    client.drop_training_set("kept")
    assert not client.training_sets(view.name) and not record.storage.list()
    with pytest.raises(stoa.NotFound, match="no training set kept"):
        client.training_set("kept")
    with pytest.raises(stoa.InvalidInput, match="expected NAME or p/NAME"):
        view.training_set(LABELS, "t", name="../kept")


@pytest.mark.full
def test_a_named_set_warns_after_an_erasure_and_refuses_after_retention(client, define):
    group, view = define({"x": "Int16"}, {"trained": "Int64"}, event_time="at", history=True)
    group.history.backfill({"trained": [1, 2, 2], "at": [day(5), day(2), day(3)], "x": [15, 22, 23]})
    view.training_set({"trained": [2], "t": day(2)}, "t", name="early", accept="label-leak")
    view.training_set({"trained": [1, 2], "t": day(9)}, "t", name="late")

    apply_retention(table_of(group), 0, int(day(4).timestamp()) * 10**6)
    with pytest.raises(
        stoa.Conflict, match=f"p/early cannot be reproduced: retention has removed rows of {group.name}"
    ):
        client.training_set("early")
    with pytest.raises(stoa.InvalidInput, match="labels start at 2024-01-02 .* before 2024-01-04"):
        view.training_set({"trained": [2], "t": day(2)}, "t", wait=False)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert client.training_set("late").to_arrow()["x"].to_pylist() == [15, 23]

    client.forget(group._open().entity(), trained=1)
    with pytest.warns(UserWarning, match="erased .* their features are now null") as caught:
        assert client.training_set("late").to_arrow()["x"].to_pylist() == [None, 23]
    assert caught[0].filename == __file__


def test_gaps_and_missing_history_are_refused_with_the_fix(shop, doubles):
    group, view = shop
    with pytest.raises(stoa.InvalidInput, match="has no history; add `history: true`"):
        doubles.training_set(LABELS, "t")
    group.history.flush()
    table_of(group).update(lambda state: replace(state, gaps=(HistoryGap("overflow", 0, 1, repaired=True),)))
    with pytest.raises(stoa.Conflict, match=f"`stoa history gaps {group.name} --accept`"):
        view.training_set(LABELS, "t", wait=False)
    assert len(view.training_set(LABELS, "t", wait=False, accept_gaps=True)) == 4
    group.history.accept_gaps()
    assert len(view.training_set(LABELS, "t", wait=False)) == 4


def test_permissions_are_those_of_an_online_read(client):
    project = stoa.Project("training", access=stoa.Access(owners=["admin"]))
    entity = stoa.Entity("trainee", keys={"id": "Int64"})
    features = [stoa.Feature("x", "Int16"), stoa.Feature("age", "Int8", personal=True)]
    group = stoa.FeatureGroup("g", project=project, entity=entity, features=features, event_time="at", history=True)
    plain = stoa.FeatureView("plain", project=project, entities=[entity], features=[group["x"]])
    whole = stoa.FeatureView("whole", project=project, entities=[entity], features=[group])
    client.apply(project, entity, group, plain, whole)
    client.group(group).write({"id": [1], "at": [day(1)], "x": [1], "age": [2]})
    client.view(whole).training_set(LABELS, "t", name="ages")
    key = max(command(client, "key", "create", "k", "--project=training", "--role=reader").split(), key=len)
    with stoa.connect(client.seeds, certs=client.certs, api_key=key) as reader:
        assert reader.view(plain).training_set(LABELS, "t").to_arrow()["x"].to_pylist() == [None, 1, None, 1]
        with pytest.raises(stoa.Forbidden):
            reader.view(whole).training_set(LABELS, "t")
        with pytest.raises(stoa.Forbidden):
            reader.training_set("ages")


@pytest.mark.full
def test_the_command_writes_and_reproduces_a_set(client, shop, here, capfd):
    _, view = shop
    LABELS.to_csv("labels.csv", index=False)
    arguments = ["training-set", "--name=by_command", "--to=set.parquet"]
    report = json.loads(command(client, *arguments, view.name, "labels.csv", "--time=t", "--json"))
    assert (report["rows"], report["missing"], report["path"]) == (4, {"x": 1}, str(here / "set.parquet"))
    written = pq.read_table("set.parquet")
    assert written["x"].to_pylist() == [20, 15, None, 10]
    [export] = (one for one in client._link.connection().training_exports() if one["view"] == view.name)
    assert (export["path"], export["training_set"]) == (report["path"], "p/by_command")

    Path("set.parquet").write_text("old")
    with pytest.raises(subprocess.CalledProcessError):
        command(client, *arguments)
    assert "pass --overwrite" in capfd.readouterr().err
    assert "4 rows" in command(client, *arguments, "--overwrite")
    assert pq.read_table("set.parquet") == written


@pytest.mark.full
def test_a_spark_data_frame_is_joined_and_reproduced_on_spark(client, shop, spark):
    group, view = shop
    rows = pa.table({"id": [2, 1, 3, 1] * 500, "t": [day(2) + timedelta(minutes=5 * at) for at in range(2000)]})
    labels = to_spark(spark, rows).repartition(3).localCheckpoint()
    expected = view.training_set(from_spark(labels), "t").to_arrow()

    frame = view.training_set(labels, "t", name="on_spark")
    assert isinstance(frame, type(labels)) and frame.training_report.missing == {"x": 500}
    assert from_spark(frame).to_pydict() == expected.to_pydict()
    assert not spark.catalog.listTables()

    group.write({"id": [3], "at": [day(1)], "x": [30]})
    group.history.flush()
    assert from_spark(client.training_set("on_spark", spark=spark)).to_pydict() == expected.to_pydict()
    assert from_spark(view.training_set(labels, "t", name="on_spark")).to_pydict() == expected.to_pydict()
    assert client.training_set("on_spark").to_arrow()["x"] == expected["x"]
    with pytest.raises(stoa.Conflict, match="other labels"):
        view.training_set(labels.selectExpr("id + 1 AS id", "t"), "t", name="on_spark")
