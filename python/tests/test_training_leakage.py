"""The options that limit which events a label sees, the refusal of leaks, and the warnings about nulls."""

import json
import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pandas as pd
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import append, create_table, definition_of
from stoa.offline._queries.visibility import Visibility, delay_of_flags
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._training import named, null_causes
from support import command, python_with_older_package
from training_support import Joiner, pins_of, times, view_of

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

KEYS = list(range(40))
GROUPS = {"p/a@1": "at", "p/a@2": "at", "q/b@1": None}
VIEW = {"name": "p/v@1", "groups": [{"name": name, "event_time": time} for name, time in GROUPS.items()]}


def day(number):
    return datetime(2024, 1, number, tzinfo=UTC)


def values(training, name):
    return training.to_arrow()[name].to_pylist()


@pytest.fixture(scope="module")
def purchases(define):
    recent = stoa.Aggregate("recent", "last", of="item", limit=3, window="2d", hop="1h")
    group, view = define({"item": "Int64"}, aggregates=[recent], event_time="at", ttl="9d", history=True)
    events = pd.DataFrame({"id": 1, "at": map(day, (1, 2, 3, 4)), "item": [1, 2, 3, 4]})
    group.history.backfill(events)
    return group, view, events.rename(columns={"item": "bought"})


def test_aggregates_leave_out_the_events_at_the_time_of_a_label(client, purchases):
    group, view, labels = purchases

    def recent(labels, **options):
        return values(view.training_set(labels, "at", wait=False, **options), "recent")

    before = [None, [1], [2, 1], [3, 2]]
    assert recent(labels) == recent(labels, strictly_before=True) == recent(labels, delay="1d") == before
    assert recent(labels, strictly_before=True, delay={group: timedelta(days=1)}) == [None, None, [1], [2]]
    assert recent({"id": [1], "at": day(5)}) == [[4, 3]]
    assert values(view.scoring_set(day(3), wait=False), "recent") == [[2, 1]]

    assert recent(labels, name="before") == recent(labels, name="before") == before
    assert values(client.training_set("before"), "recent") == before
    recipe = json.loads(named.find(client._link, "before").storage.read("recipe.json"))
    assert (recipe["format"], recipe["visibility"]["delays_us"]) == (2, {group.name: 1})


def test_a_set_that_an_earlier_release_saved_keeps_its_own_events_and_warns(client, purchases, monkeypatch):
    _, view, labels = purchases
    with monkeypatch.context() as earlier:
        earlier.setattr(Visibility, "before_own_events", lambda self, _: self)
        view.training_set(labels, "at", name="earlier", accept="label-leak", wait=False)
    storage = named.find(client._link, "earlier").storage
    recipe = json.loads(storage.read("recipe.json"))
    del recipe["view"]["accepts_leaks"], recipe["view"]["missing_values"]
    assert recipe["format"] == 1
    storage.write("recipe.json", json.dumps(recipe).encode())
    for again in (partial(client.training_set, "earlier"), partial(view.training_set, labels, "at", name="earlier")):
        with pytest.warns(UserWarning, match="leakage in item, recent: 4 of 4 labels .* keeps its rows") as caught:
            assert values(again(), "recent") == [[1], [2, 1], [3, 2, 1], [4, 3, 2]]
        assert [one.filename for one in caught] == [__file__]


def test_own_rows_are_refused_before_anything_is_saved_and_an_accepted_set_reproduces(client, define):
    group, view = define({"x": "Int64"}, event_time="at", history=True)
    group.history.backfill({"id": [1, 1], "at": [day(1), day(2)], "x": [1, 2]})
    train = partial(view.training_set, {"id": [1], "at": [day(2)]}, "at", wait=False)
    with pytest.raises(stoa.Unaccepted, match=r"(?s)1 of 1 labels .* strictly_before=True.*label-leak"):
        train(name="accepted")
    assert not client.training_sets(view.name)
    assert values(train(strictly_before=True), "x") == [1]
    for training in (
        train(name="accepted", accept="label-leak"),
        train(name="accepted"),
        client.training_set("accepted"),
    ):
        assert values(training, "x") == [2] and "1 (100.0%) with an event at the label's own time" in repr(training)


def test_a_named_set_keeps_its_options_and_an_older_package_refuses_it(client, purchases, monkeypatch):
    group, view, labels = purchases
    saved = view.training_set(labels, "at", name="delayed", delay="1d", strictly_before=True).to_arrow()
    assert client.training_set("delayed").to_arrow() == saved
    same = view.training_set(labels, "at", name="delayed", delay={group.name: "24h"}, strictly_before=True)
    assert same.to_arrow() == saved
    for options in ({"delay": "1d"}, {"strictly_before": True}, {"strictly_before": True, "current_values": [group]}):
        with pytest.raises(stoa.Conflict, match=f"strictly_before=True, delay={{'{group.name}': '1d'}}"):
            view.training_set(labels, "at", name="delayed", **options)
    view.training_set({"id": [1], "at": day(5)}, "at", name="undelayed", delay="0s", as_served=True, wait=False)
    assert "visibility" not in json.loads(named.find(client._link, "undelayed").storage.read("recipe.json"))

    monkeypatch.setattr(named, "FORMAT", 1)
    assert len(client.training_set("undelayed")) == 1
    with pytest.raises(stoa.StoaError, match="has format 2.*upgrade stoa"):
        client.training_set("delayed")


def test_a_group_without_event_times_warns_and_can_give_its_current_values(client, define):
    group, view = define({"age": "Int64"}, ttl="1d", history=True)
    group.write({"id": KEYS, "age": KEYS})
    group.delete([0])
    labels, current = {"id": KEYS, "at": day(1)}, [None, *KEYS[1:]]
    with pytest.warns(UserWarning, match=f"values of age are null: .* no event time.*current-values={group.name}"):
        assert list(view.training_set(labels, "at").report.mostly_null) == ["age"]
    assert values(view.training_set(labels, "at", current_values=True, delay="1h", name="static"), "age") == current
    future = labels | {"at": datetime(2200, 1, 1)}
    assert values(view.training_set(future, "at", current_values=True, as_served=True, wait=False), "age") == current

    group.write({"id": [1], "age": [99]})
    group.history.flush()
    assert values(view.training_set(labels, "at", current_values=[group.name], name="static"), "age") == current


def test_current_values_are_refused_for_a_group_that_is_refreshed(define):
    group, view = define({"score": "Int64"}, history=True)
    group.history.backfill({"id": [1], "score": [1]}, at=day(1))
    group.write({"id": [1], "score": [2]})
    labels = {"id": [1], "t": day(2)}
    for current in (True, [group]):
        with pytest.raises(stoa.Unaccepted, match=f"current_values applies to {group.name}.*leave it out"):
            view.training_set(labels, "t", current_values=current)
    assert values(view.training_set(labels, "t", wait=False), "score") == [1]


def test_current_values_are_refused_with_later_events_of_aggregates(define):
    count = stoa.Aggregate("n", "count", window="lifetime")
    group, view = define({"x": "Int8"}, aggregates=[count], event_time="at", history=True)
    group.history.backfill({"id": [1, 1], "at": [day(1), day(3)], "x": [1, 1]})
    labels = {"id": [1], "at": day(2)}
    with pytest.raises(stoa.Unaccepted, match=f"x, n: current_values applies to {group.name}"):
        view.training_set(labels, "at", current_values=[group], strictly_before=True)
    view.training_set({"id": [1], "at": day(5)}, "at", current_values=[group], wait=False)


@pytest.mark.parametrize(("second", "changed"), [(1, {}), (2, {"x": "p/g@1"}), (None, {"x": "p/g@1"})])
def test_current_values_may_be_written_again_unchanged(joiner, here, second, changed):
    table = create_table(here, definition_of({"x": "Int8"}))
    append(table, [write(-9, id=2, x=5), write(-2, id=1, x=1), write(-1, id=1, x=second)])
    joiner(view_of(table), pins_of(table), {"id": [1, 2], "t": times([-5, -5])}, current_values=["g"])
    assert joiner.report.changed == changed


@pytest.mark.parametrize(
    ("rows", "labels", "count"),
    [
        pytest.param([(k, k) for k in KEYS], [(k, k) for k in KEYS], 40, id="own rows"),
        pytest.param([(k, k) for k in KEYS], [(k, k + k % 3) for k in KEYS], 0, id="coincidences"),
        pytest.param([(k, t) for k in KEYS for t in (1, 2)], [(k, 1 + k % 2) for k in KEYS], 0, id="snapshots"),
        pytest.param([(k, t) for k in KEYS for t in (1, 2)], [(1, 1), (2, 2)], 0, id="sampled snapshots"),
        pytest.param([(1, 1), (1, 2)], [(1, 1), (1, 2)] * 20, 0, id="snapshots of one key"),
    ],
)
def test_own_rows_without_aggregates_are_detected_from_the_data(joiner, here, rows, labels, count):
    table = create_table(here, definition_of({"x": "Int8"}))
    append(table, [write(at, id=key, x=1) for key, at in rows])
    joiner(view_of(table), pins_of(table), {"id": [key for key, _ in labels], "t": times([at for _, at in labels])})
    assert joiner.report.same_time == {"x": count}


@pytest.mark.parametrize(("unit", "after"), [("1d", timedelta(hours=14)), ("1s", timedelta(milliseconds=300))])
def test_event_times_that_are_coarser_than_the_labels_are_reported(define, joiner, unit, after):
    count = stoa.Aggregate("n", "count", window="lifetime")
    group, view = define({"x": "Int8"}, aggregates=[count], event_time="at", history=True)
    rounded = [day(2) + key * (timedelta(1) if unit == "1d" else timedelta(seconds=1)) for key in KEYS]
    group.history.backfill({"id": KEYS * 2, "at": [day(1)] * 40 + rounded, "x": KEYS * 2})
    definition, pins = view._open().definition(), pins_of(Table(Storage(group.history.location)))
    labels = {"id": KEYS, "t": [one + after for one in rounded]}
    assert joiner(definition, pins, labels, strictly_before=True)["n"].to_pylist() == [2] * 40
    [leak] = joiner.leaks
    assert "leakage in x, n" in leak and leak.endswith(f"={unit}) or more")
    assert joiner(definition, pins, labels, delay=unit)["n"].to_pylist() == [1] * 40
    assert joiner.leaks == []


def test_milliseconds_are_reported_for_few_labels_and_among_precise_events(define, joiner):
    count = stoa.Aggregate("n", "count", window="lifetime")
    group, view = define({"x": "Int8"}, aggregates=[count], event_time="at", history=True)
    rounded, precise = (day(2) + timedelta(microseconds=us) for us in (123_000, 123_456))
    group.history.backfill({"id": KEYS, "at": [rounded] + [precise] * 39, "x": KEYS})
    definition, pins = view._open().definition(), pins_of(Table(Storage(group.history.location)))
    labels = pd.DataFrame({"id": KEYS, "t": [precise] + [day(3)] * 39})
    assert joiner(definition, pins, labels[:3], strictly_before=True)["n"].to_pylist() == [1, 1, 1]
    [leak] = joiner.leaks
    assert "leakage in x, n" in leak and leak.endswith("=1ms) or more")
    assert joiner(definition, pins, labels[:3], delay="1ms")["n"].to_pylist() == [None, 1, 1]
    assert joiner.leaks == []
    joiner(definition, pins, labels, strictly_before=True)
    assert joiner.leaks == [], "one label of 40 may be a coincidence"


@pytest.mark.parametrize(
    ("event_us", "labels_us", "expected"),
    [
        pytest.param(7000, [7001, 7999, 9000], {"x": "1ms"}, id="own rows"),
        pytest.param(-7000, [-6500], {"x": "1ms"}, id="before 1970"),
        pytest.param(7000, [7500, 8500, 9500], {}, id="a coincidence"),
        pytest.param(7000, [7000, 8000, 8000], {}, id="labels in milliseconds"),
        pytest.param(7001, [7500] * 3, {}, id="precise events"),
        pytest.param(60 * 10**6, [60 * 10**6 + 1] * 3, {}, id="just after a snapshot"),
    ],
)
def test_milliseconds_are_reported_without_aggregates(joiner, here, event_us, labels_us, expected):
    table, keys = create_table(here, definition_of({"x": "Int8"})), KEYS[: len(labels_us)]
    append(table, [write(event_us, id=key, x=1) for key in keys])
    joiner(view_of(table), pins_of(table), {"id": keys, "t": times(labels_us)}, strictly_before=True)
    assert joiner.report.rounded_times == expected


@pytest.mark.full
def test_a_replacing_load_is_delayed_like_an_event(define):
    group, view = define({"x": "Int64"}, history=True)
    group.write({"id": KEYS, "x": [1] * 40})
    group.history.flush()
    group.write({"id": [0], "x": [2]}, replace=True, max_shrink=1.0)
    group.history.flush()
    [switch] = Table(Storage(group.history.location)).state.switches
    at_us = switch.at_us + 3600 * 10**6
    labels = {"id": [0, 1, 0, 1], "t": times([at_us - 1, at_us - 1, at_us, at_us])}
    assert values(view.training_set(labels, "t", delay="1h", as_served=True), "x") == [1, 1, 2, None]
    assert values(view.training_set(labels, "t", delay="1h"), "x")[1:] == [1, 2, None]
    current = view.training_set({"id": [0, 1], "t": day(1)}, "t", current_values=True, accept="label-leak")
    assert (values(current, "x"), current.report.changed) == ([2, None], {"x": group.name})
    with pytest.warns(UserWarning, match="a replacing load, rollback or restore had removed these keys"):
        view.training_set({"id": KEYS, "t": times([at_us] * 40)}, "t")


def test_a_delay_cannot_reach_before_the_retention_period(define):
    group, view = define({"x": "Int64"}, event_time="at", history=True)
    group.history.backfill({"id": [1], "at": [day(1)], "x": [1]})
    start_us = int(day(4).timestamp()) * 10**6
    Table(Storage(group.history.location)).update(lambda state: replace(state, retained_from_us=start_us))
    with pytest.raises(stoa.InvalidInput, match="needs for labels before 2024-01-06 00:00:00"):
        view.training_set({"id": [1], "t": day(5)}, "t", delay="2d", wait=False)
    assert values(view.training_set({"id": [1], "t": day(6)}, "t", delay="2d", wait=False), "x") == [1]
    assert values(view.training_set({"id": [1], "t": day(2)}, "t", current_values=[group], wait=False), "x") == [1]


@pytest.mark.full
def test_the_command_takes_the_options(client, purchases, define, here, monkeypatch, capfd):
    group, view, labels = purchases
    labels.to_parquet("labels.parquet")

    def run(name, *arguments):
        command(client, "training-set", *arguments, "labels.parquet", "--time=at", "--to=set.parquet", "--overwrite")
        return pq.read_table("set.parquet")[name].to_pylist()

    assert run("item", "--strictly-before", "--delay=9d", f"--delay={group.name}=1d", view.name) == [None, None, 1, 2]
    profiles, static = define({"age": "Int64"}, history=True)
    profiles.write({"id": [1], "age": [30]})
    assert run("age", "--current-values", static.name) == [30] * 4
    profiles.write({"id": [1], "age": [31]})
    Path("set.parquet").unlink()
    with pytest.raises(subprocess.CalledProcessError):
        run("age", "--current-values", static.name)
    assert "--accept label-leak" in capfd.readouterr().err and not Path("set.parquet").exists()
    assert run("age", "--current-values", "--accept", "label-leak", static.name) == [31] * 4
    assert run("item", view.name) == [None, 1, 2, 3]

    monkeypatch.setenv("STOA_PYTHON", python_with_older_package(here))
    with pytest.raises(subprocess.CalledProcessError):
        run("item", view.name)
    assert "has an older one" in capfd.readouterr().err


def test_groups_have_short_names_and_a_default_delay():
    found = Visibility.of(VIEW, delay=delay_of_flags(["a@2=0", "2ms", "q/b=1m"]))
    assert found.delays_us == {"p/a@1": 2000, "q/b@1": 60 * 10**6}
    assert Visibility.of(VIEW, current_values=True) == Visibility.of(VIEW, current_values="b")
    with pytest.raises(stoa.InvalidInput, match="twice for all feature groups"):
        delay_of_flags(["1m", "2m"])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *(({"delay": one}, "expected a duration") for one in (5, "5", "-1s", True, timedelta(-1), "99999d", pd.NaT)),
        ({"delay": "1h30m"}, "a whole number with one unit .* such as 90m"),
        ({"delay": {"a": "1s"}}, "ambiguous; expected p/a@1 or p/a@2"),
        ({"delay": {"b": "1s", "q/b@1": "2s"}}, "q/b@1 twice"),
        ({"current_values": ["c"]}, "c, which is not a feature group of p/v@1"),
        ({"delay": {"b": "1s"}, "current_values": True}, "both delay and current_values"),
    ],
)
def test_invalid_options_are_refused(options, message):
    with pytest.raises(stoa.InvalidInput, match=message):
        Visibility.of(VIEW, **options)


def write(at, **more):
    return {"_event_time": at, **more}


# The labels are at 100, and the TTL is 50.
@pytest.mark.parametrize(
    ("writes", "options", "cause"),
    [
        ([], {}, "the history of p/g@1 is empty"),
        ([write(90, id=-1, x=1)], {}, "does not have these keys; check the values of id"),
        ([write(101, x=1)], {}, "the history of these keys in p/g@1 starts after the labels"),
        ([write(90, y=1), write(101, x=1)], {}, "the history of this feature in p/g@1 starts after the labels"),
        ([write(90, y=1)], {}, "no write to p/g@1 has included this feature"),
        ([write(90, y=1), write(90, id=-1, x=1)], {}, "writes to these keys of p/g@1 lack this feature"),
        ([write(90, x=None)], {}, "nulls were written"),
        ([write(49, x=1), write(101, x=1)], {}, "older than the ttl of p/g@1 (50us)"),
        ([write(49, x=1), write(90, y=1)], {}, "older than the ttl"),
        ([write(80, x=1), write(90, _deleted=True)], {}, "had been deleted"),
        ([write(90, x=1)], {"delay": "11us"}, "the delay of p/g@1 excludes"),
        ([write(100, x=1)], {"strictly_before": True}, "is at the label's own time"),
        ([write(90, x=1, _arrival_time=101)], {"as_served": True}, "train without as_served"),
    ],
)
def test_nulls_are_explained_by_their_cause(writes, options, cause, here):
    table, joiner = create_table(here, definition_of({"x": "Int8", "y": "Int8"}, ttl_us=50)), Joiner(None)
    if writes:
        append(table, [{"id": key} | one for one in writes for key in KEYS])
    joiner(view_of(table), pins_of(table), {"id": KEYS, "t": times([100] * 40)}, diagnose=True, **options)
    assert cause in joiner.report.mostly_null["x"]


def test_several_causes_have_their_shares_and_few_nulls_or_labels_need_no_diagnosis(joiner, here, monkeypatch):
    table = create_table(here, definition_of({"x": "Int8", "never": "Int8"}))
    append(table, [write(0, id=1, x=1)])
    view = view_of(table)

    def causes(keys):
        joiner(view, pins_of(table), {"id": keys, "t": times([0] * len(keys))}, diagnose=True)
        return joiner.report.mostly_null

    found = causes([None] * 30 + [float("nan")] * 27 + [2.0] * 19 + [1.0] * 4)["x"]
    assert "for about 75%, the key id is null" in found and "For about 25%, the history" in found
    monkeypatch.delattr(null_causes, "_Diagnosis")
    del view["columns"][1]
    assert causes([2] * 29) == causes([2] * 75 + [1] * 5) == {}
    with pytest.raises(stoa.InvalidInput, match="row 1 of the labels, column id"):
        causes([None, 1.5])


def test_following_the_remedies_removes_the_nulls(client):
    entity = stoa.Entity("remedied", keys={"id": "Int64"})
    options = {"project": "p", "entity": entity, "event_time": "at", "history": True, "ttl": "3d", "event_id": "none"}
    mean = stoa.Aggregate("average", "mean", of="x", window="1d")
    group = stoa.FeatureGroup("remedied", features=[stoa.Feature("x", "Int8")], aggregates=[mean], **options)
    twice = [stoa.OnDemandFeature("twice", "2 * x")]
    view = stoa.FeatureView("remedied", project="p", entities=[entity], features=[group], on_demand=twice)
    client.apply(entity, group, view)

    def causes():
        with pytest.warns(UserWarning, match="nearly all values"):
            return client.view(view).training_set({"id": KEYS, "t": day(9)}, "t", wait=False).report.mostly_null

    client.group(group).history.backfill({"id": KEYS, "at": [day(20)] * 40, "x": KEYS})
    found = causes()
    assert "(2024-01-20 00:00:00 UTC or later)" in found["x"] and "history backfill p/remedied@1" in found["x"]
    assert "uses the null values of x" in found["twice"]
    client.group(group).history.backfill({"id": KEYS, "at": [day(1)] * 40, "x": KEYS})
    assert causes()["x"].endswith("(3d); raise the ttl")
    client.apply(replace(group, ttl="30d"))
    [(name, cause)] = causes().items()
    assert name == "average" and "too few events" in cause
