"""Feature groups with aggregates: definitions, writes, refills, erasure and backups."""

import re
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa import Aggregate
from stoa._consequences import KINDS
from stoa._load_job import LoadJob
from stoa.errors import BadRows, Conflict, InvalidInput, StoaError
from stoa.offline._archive.retention import apply_retention
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from support import command

NOW = datetime.now(UTC)
FIELDS = {"amount": "Float64", "item": "String"}
COUNT = Aggregate("events", "count", window="7d")
SUM = Aggregate("spend", "sum", of="amount", window="30d")
LAST = Aggregate("items", "last", of="item", limit=2, window="7d")


def events(*days_ago, key=1):
    return [{"id": key, "at": NOW - timedelta(days), "amount": 0.1 * days, "item": f"i{days}"} for days in days_ago]


def read(view, name="events", key=1):
    return view.get({"id": [key]}, max_age=0, timeout=60).to_arrow()[name][0].as_py()


def definition_of(group, **changes):
    fields = {"features": [stoa.Feature(*one) for one in FIELDS.items()], "aggregates": [COUNT], "event_time": "at"}
    return stoa.FeatureGroup(group.entity, project="p", entity=group.entity, **fields | {"event_id": "none"} | changes)


def test_the_guide_is_planned_applied_and_exported(client, here):
    guide = (Path(__file__).parents[2] / "docs/guides/aggregates.md").read_text()
    client.apply(stoa.Project("shop"), stoa.Entity("customer", keys={"customer_id": "Int64"}))
    (here / "guide.yaml").write_text(guide.split("```yaml\n")[1].split("```")[0])
    assert re.search(r"aggregates take .*", command(client, "plan", "guide.yaml"))[0] in guide
    [created] = client.plan(here / "guide.yaml")
    client.apply(created.after)
    assert not client.plan(here / "guide.yaml")
    described = command(client, "describe", "shop/purchases@1")
    assert "spend_7d: {function: sum, of: amount, window: 7d, hop: 6h}" in described
    assert "_aggregates" not in described


def test_invalid_definitions_are_refused(client, define):
    group, _ = define(FIELDS, aggregates=[COUNT], event_time="at")
    for aggregate, message in [
        (replace(COUNT, window="59s"), "1m to 366d"),
        (replace(COUNT, hop="1m"), "1 to 200 equal parts"),
        (replace(COUNT, name="item"), "unique name"),
        (replace(SUM, of="item"), "a number for sum"),
        (replace(LAST, limit=None), "number of values"),
        (replace(LAST, limit=1000), "at most 53248"),
        (replace(COUNT, filter="amount > 1 AND cost > 1"), "column 16.*`cost` is not"),
        (replace(COUNT, filter="ln(amount) > 1"), "can only compare"),
        (replace(COUNT, filter="amount"), "must be a Bool"),
        (replace(COUNT, filter="amount > 1"), "rebuilds its aggregates"),
    ]:
        with pytest.raises(StoaError, match=message):
            client.apply(definition_of(group, aggregates=[aggregate]))
    with pytest.raises(StoaError, match="longest window plus its hop"):
        client.apply(definition_of(group, ttl="7d"))
    source = stoa.Source("first", topic="t", format="json", group=group.name)
    with pytest.raises(StoaError, match="needs an `event_id`"):
        client.apply(replace(source, format="debezium"))
    with pytest.raises(StoaError, match="only one of its sources"):
        client.apply(source, replace(source, name="second"))


def test_writes_count_once_and_what_would_miscount_is_refused(client, define, here):
    group, view = define(FIELDS, aggregates=[COUNT, LAST], event_time="at")
    pq.write_table(pa.Table.from_pylist(events(1, 2, 3, 9)), here / "events.parquet")
    for _ in range(2):
        group.write(here / "events.parquet")
        group.write(events(4), name="once")
    # This handle learns of the change only from its write.
    (here / "longer.yaml").write_text(
        stoa.definitions.to_yaml(definition_of(group, aggregates=[COUNT, LAST], ttl="9d"))
    )
    command(client, "apply", "longer.yaml")
    group.write(events(5))
    assert [read(view, name) for name in ("events", "items", "item")] == [5, ["i1", "i2"], "i1"]
    with pytest.raises(StoaError, match="cannot be deleted"):
        group.delete({"id": [1]})
    with pytest.raises(StoaError, match="is an aggregate"):
        group._put(["events"], [[1]], [(0, 0, [7])])
    with pytest.raises(BadRows, match="up to 256 bytes"):
        group.write([events(1)[0] | {"item": "x" * 257}])


@pytest.mark.full
def test_a_new_version_is_refilled_from_history_once(client, define):
    old, old_view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    old.write(events(1, 1, 20), name="events")
    old.history.flush()
    old.history.backfill(events(2, 25))
    assert {one.cause for one in old_view.compare().differences} == {"backfill"}
    new, view = define(FIELDS, aggregates=[COUNT, SUM], event_time="at", history=True)
    for _ in range(2):
        old.history.refill()
        new.history.refill(old.history.location)
    assert (read(old_view), read(view), read(view, "spend")) == (3, 3, pytest.approx(4.9))
    assert not old_view.compare().differences
    assert not view.compare().differences

    old.write(events(1, key=2), name="events")
    new.history.refill(old.history.location)
    assert read(view, key=2) == 1

    labels = {"id": [1], "t": [NOW - timedelta(19)]}
    training = view.training_set(labels, time="t", name="refilled")
    assert (training.to_arrow()["events"].to_pylist(), training.report.late["events"]) == ([2], 1)
    new.write(events(21), name="events")
    assert client.training_set("refilled").to_arrow()["events"].to_pylist() == [2]
    client.drop_training_set("refilled")

    client.apply(stoa.Source("refilled", topic="t", format="json", group=new.name))
    with pytest.raises(Conflict, match="before you define its source"):
        new.history.refill(old.history.location)
    client.drop("source", "p/refilled", accept=KINDS)


def test_retention_keeps_the_windows_of_its_period(define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    group.history.flush()
    group.history.backfill(events(14, 15, 16, 30, 31))
    apply_retention(Table(Storage(group.history.location)), 10 * 86_400 * 10**6, int(NOW.timestamp()) * 10**6)
    assert view.training_set({"id": [1], "t": [NOW - timedelta(10)]}, time="t").to_arrow()["events"].to_pylist() == [3]
    with pytest.raises(InvalidInput, match="that its aggregates need"):
        view.training_set({"id": [1], "t": [NOW - timedelta(11)]}, time="t")


def test_a_grantee_trains_on_an_aggregate_whose_inputs_are_hidden(client, define):
    other, _ = define(FIELDS)
    secret = definition_of(other, aggregates=[replace(SUM, filter="item <> 'i2'")], history=True)
    secret = replace(secret, project="till")
    view = stoa.FeatureView("granted", project="p", entities=[other.entity], features=[secret["spend"]])
    closed = stoa.Project("till", access={"owners": ["admin"]})
    client.apply(closed, secret, stoa.Grant(group=secret, features=["spend"], to="p"), view)
    client.group(secret).write(events(1, 2, 3), name="events")
    with stoa.connect(client.seeds, certs=client.certs, principal="app", project="p") as app:
        granted = app.view(view)
        assert granted._open().definition()["groups"][0]["features"][-1]["default"] is None
        trained = granted.training_set({"id": [1], "t": [NOW]}, time="t").to_arrow()
        assert [trained["spend"][0].as_py(), read(granted, "spend")] == pytest.approx([0.4, 0.4])
        assert not granted.compare().differences


@pytest.mark.full
def test_erasure_restore_and_a_load_after_a_split(here):
    client = stoa.local()
    try:
        entity = stoa.Entity("person", keys={"id": "Int64"})
        fields = {"features": [stoa.Feature(*one) for one in FIELDS.items()], "event_time": "at", "history": True}
        definition = stoa.FeatureGroup("g", project="p", entity=entity, aggregates=[COUNT], event_id="none", **fields)
        client.apply(
            stoa.Project("p"),
            entity,
            definition,
            stoa.FeatureView("v", project="p", entities=[entity], features=[definition]),
        )
        group, view, rows = client.group(definition), client.view("p/v@1"), events(1, 2) + events(1, 2, 3, key=2)
        group.write(rows, name="first")
        with LoadJob(group, {"name": "interrupted"}, input="parts") as job:
            job.token.write([events(1, key=99)], 0)
        partition = re.search(r"(\d+)\W+[\d.]+ %", command(client, "partition", "list"))[1]
        command(client, "partition", "split", partition, "--wait", "120")
        command(client, "backup", "backup")
        with pytest.raises(StoaError, match="split or merged"):
            LoadJob(stoa.local().group(definition), {"name": "interrupted"}, input="parts")
        assert stoa.local().group(definition).write(rows, name="first").loaded_before

        client.forget("person", {"id": [1]})
        group.write([*events(1), {**events(0)[0], "at": datetime.now(UTC)}])
        assert (read(view), read(view, key=2)) == (1, 3)
        assert not view.compare().differences

        shutil.copytree(group.history.location, here / "earlier")
        assert "1 row erased" in command(client, "restore", "backup", "--merge")
        assert (read(view), read(view, key=2)) == (1, 3)
        command(client, "restore", "backup", "--overwrite")
        assert [read(client.view("p/v@1"), key=key) for key in (1, 2)] == [None, 3]

        with pytest.raises(Conflict, match="already has rows"):
            client.group(definition).history.refill(here / "earlier")
        client.drop("view", "p/v@1", accept=KINDS)
        client.drop("group", "p/g@1", accept=KINDS)
        client.apply(definition)
        assert client.group(definition).history.refill(here / "earlier").rows_written == 5
    finally:
        client.stop()
