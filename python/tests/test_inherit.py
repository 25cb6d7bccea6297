"""A new version of a feature group inherits the history of an old one."""

import itertools
import json
import re
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import stoa
from offline_support import all_rows, append, create_table, definition_of
from stoa import Aggregate, Feature, _program
from stoa.offline._archive.retention import apply_retention
from stoa.offline._tables.state import HistoryGap
from support import command
from test_backfill import stray_files, table_of
from test_history_switches import END, check, random_table, switch
from test_writes import COLUMNS
from training_support import Joiner, pins_of, times, view_of

NOW = datetime.now(UTC)
X = Feature("x", "Int64")
_numbers = itertools.count()


@pytest.fixture
def version(client):
    """Defines the next version of one feature group."""
    name, versions = f"inherit{next(_numbers)}", itertools.count(1)

    def version(*features, key="id", key_type="Int64", event_time="at", project="p", **more):
        entity, common = (
            stoa.Entity(f"{name}_{key}", keys={key: key_type}),
            {"project": project, "version": next(versions)},
        )
        group = stoa.FeatureGroup(
            name,
            entity=entity,
            features=features,
            event_time=event_time,
            event_id="none",
            history=True,
            **common,
            **more,
        )
        view = stoa.FeatureView(f"{name}_view", entities=[entity], features=[group], **common)
        client.apply(entity, group, view)
        return client.group(group), client.view(view)

    return version


def ago(days):
    return NOW - timedelta(days)


def train(view, days, key=1, **options):
    labels = {next(iter(view.keys)): key, "t": list(map(ago, days))}
    return view.training_set(labels, time="t", accept="label-leak", **options).to_arrow().drop(list(labels)).to_pydict()


@pytest.mark.full
def test_deletes_partial_writes_and_changed_features_are_inherited(version):
    old, _ = version(X, Feature("score", "Float64"), Feature("code", "Int32"), Feature("gone", "Bool"))
    old.write([{"id": 1, "at": ago(9), "x": 1, "score": 0.1, "code": 7, "gone": True}])
    old.write([{"id": 1, "at": ago(7), "x": None}])
    old.delete([1], at=ago(5))
    old.write([{"id": 1, "at": ago(3), "gone": False}])
    old.write([{"id": 1, "at": ago(1), "x": 2}])
    old.history.backfill([{"id": 1, "at": ago(1), "x": -1}])
    features = Feature("added", "Int8", default=4), Feature("score", "Float32", storage="float16")
    new, view = version(*features, Feature("code", "String"), Feature("y", "Int8"), key="name", key_type="String")

    assert new.history.backfill(old.name, map={"id": "name"}, dry_run=True).rows_added and not table_of(new).files
    report = new.history.backfill(old.name, map={"id": "name"})
    assert "not inherited: x, gone" in report.notes and "added, y; if a feature was renamed" in repr(report)
    new.history.backfill(old.history.location, map={"id": "name", "x": "y"})
    assert train(view, [8, 6, 4, 2, 0], "1") == {
        "added": [4, 4, None, 4, 4],
        "score": [0.0999755859375] * 2 + [None] * 3,
        "code": ["7", "7", None, None, None],
        "y": [1, None, None, None, 2],
    }
    new.history.refill()
    assert view.get(["1"], max_age=0).to_dict() == {"added": [4], "score": [None], "code": [None], "y": [2]}


@pytest.mark.full
def test_values_of_every_type_stay_the_same(version):
    columns = [*COLUMNS, ("Float64", pa.array([float("nan"), -0.0, None]))]
    features = [Feature(f"f{at}", kind) for at, (kind, _) in enumerate(columns)]
    (old, _), (new, _) = version(*features), version(*features)
    values = {f"f{at}": column for at, (_, column) in enumerate(columns)}
    old.history.backfill({"id": [1, 2, 3], "at": [NOW] * 3} | values, on_bad="skip")
    assert new.history.backfill(old.name).rows_added == 2
    assert repr(all_rows(table_of(new)).to_pylist()) == repr(all_rows(table_of(old)).to_pylist())


@pytest.mark.full
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 6))])
def test_two_later_versions_agree_with_a_table_that_has_switches(version, seed):
    table, expected = random_table(seed)
    for event_time in ("at", None):
        group, _ = version(X, event_time=event_time)
        group.history.backfill(table.storage.uri)
        check(Joiner(None), table := table_of(group), {False: expected[False]})
    before = len(all_rows(table))
    apply_retention(table, 15, END)
    assert len(all_rows(table)) < before
    check(Joiner(None), table, {False: expected[False]}, since=END - 15)


@pytest.mark.full
def test_repeats_follow_new_writes_rollbacks_and_replacements(version, joiner):
    def values(pins=None):
        table, labels = table_of(new), {"id": [1, 1, 1, 2], "t": times([15, 25, 55, 55])}
        return joiner(view_of(table), pins or pins_of(table), labels)["x"].to_pylist()

    old, (new, view) = create_table("old", definition_of({"x": "Int64"})), version(X)
    append(old, [{"id": key, "_event_time": 10, "x": 1} for key in (1, 2)])
    assert new.history.backfill("old").rows_added == 2
    assert new.history.backfill("old").backfilled_before
    append(old, [{"id": 1, "_event_time": 20, "x": -1}])
    assert new.history.backfill("old").rows_added == 1
    pins = pins_of(table_of(new))

    switch(old, "restore", 30, parent=0, as_of_us=15, inherits=True)
    assert "these rows replace" in repr(new.history.backfill("old"))
    assert values() == [1, 1, 1, 1]
    pins[new.name].table.refresh()
    assert values(pins) == [1, -1, -1, 1], "a named training set"

    for at_us, x in ((40, 2), (50, 3)):
        switch(old, "replace", at_us)
        append(old, [{"id": 1, "_event_time": 10, "_arrival_time": at_us, "x": x}])
    new.history.backfill("old")
    new.history.refill()
    new.history.flush()
    assert view.get([1, 2], max_age=0).to_dict() == {"x": [3, None]}
    labels, table = {"id": [1, 2] * 3, "t": times([15, 15, 45, 45, 55, 55])}, table_of(new)
    found, expected = (joiner(view_of(one), pins_of(one), labels)["x"].to_pylist() for one in (table, old))
    assert found == expected and found[2:] == [2, None, 3, None]


@pytest.mark.full
@pytest.mark.parametrize("change", ["rollback", "removal", "correction", "events"])
def test_a_repeat_that_contradicts_a_refill_is_refused_until_that_is_undone(client, version, change):
    more = {"aggregates": [Aggregate("total", "sum", of="x", window="30d")]} if change == "events" else {}
    (old, expected), (new, view) = version(X, **more), version(X, **more)
    old.write({"id": [1, 2], "at": [ago(5)] * 2, "x": [1, 2]})
    if change == "rollback":
        old.write({"id": [1, 2], "at": [ago(3)] * 2, "x": [-1, -2]}, replace=True)
    new.history.backfill(old.name)
    new.history.refill()
    if change == "rollback":
        old.rollback()
    else:
        old.write({"id": [1, 3 if change == "removal" else 2], "at": [ago(5)] * 2, "x": [1, 7]}, replace=True)

    with pytest.raises(stoa.Conflict, match="was refilled at") as refusal:
        new.history.backfill(old.name)
    [remedy] = re.findall("`stoa (.*?)`", str(refusal.value))
    assert _program.run(client._link.settings, [*remedy.split(), "--yes", "--json"]).status == 0
    new.history.backfill(old.name)
    new.history.refill()
    assert view.get([1, 2, 3], max_age=0).to_dict() == expected.get([1, 2, 3], max_age=0).to_dict()
    assert train(view, [4, 2, -1], 2) == train(expected, [4, 2, -1], 2)


@pytest.mark.full
def test_a_repeat_that_only_supersedes_a_refill_keeps_other_writes(version):
    features = X, Feature("tags", "Array<Int64>")
    (old, _), (new, view) = version(*features), version(*features)
    old.write({"id": [1, 2], "at": [ago(5)] * 2, "x": [1, 2], "tags": [[1], None]})
    old.delete([4], at=ago(5))
    new.history.backfill(old.name)
    new.history.refill()
    new.write([{"id": 3, "at": ago(4), "x": 3}])
    old.write({"id": [1, 2], "at": [ago(5), ago(3)], "x": [1, 20], "tags": [[1], [2]]}, replace=True)
    new.history.backfill(old.name)
    new.history.refill()
    assert view.get([1, 2, 3], max_age=0).to_dict() == {"x": [1, 20, 3], "tags": [[1], [2], None]}


@pytest.mark.full
@pytest.mark.parametrize("refills_first", [True, pytest.param(False, marks=pytest.mark.full)])
def test_events_count_once_with_a_refill(version, refills_first):
    old, _ = version(X, aggregates=[Aggregate("events", "count", window="7d")])
    new, view = version(X, aggregates=[Aggregate("total", "sum", of="x", window="30d")])
    for totals in ([1, 20], [2, 40]):
        old.write({"id": [1] * 3, "at": [ago(90), ago(2), ago(2)], "x": [1, 10, 10]}, name=str(totals[0]), force=True)
        if refills_first:
            new.history.refill(old.history.location)
        assert new.history.backfill(old.name).rows_added == 3
        new.history.refill()
        assert train(view, [80, 0])["total"] == totals
        assert view.get([1], max_age=0).to_dict()["total"] == totals[1:]


@pytest.mark.full
def test_features_are_matched_by_the_aliases_of_either_version(version):
    old, _ = version(replace(X, aliases=["y"]), Feature("a", "Int64"))
    new, view = version(Feature("b", "Int64", aliases=["a"]), Feature("y", "Int64"))
    old.write([{"id": 1, "at": ago(2), "x": 1, "a": 2}])
    assert not new.history.backfill(old.name).notes
    assert train(view, [1]) == {"b": [2], "y": [1]}


@pytest.mark.full
def test_gaps_and_retention_limit_the_new_version_too(version):
    old, (new, view) = create_table("old", definition_of({"x": "Int64"})), version(X)
    append(old, [{"id": 1, "_event_time": 10, "x": 1}])
    cutoff_us = int(ago(5).timestamp() * 1e6)
    old.commit(replace(old.state, gaps=(HistoryGap("overflow", 1, 2, repaired=True),), retained_from_us=cutoff_us))
    assert "inherited a gap" in repr(new.history.backfill("old"))
    with pytest.raises(stoa.Conflict, match="has a gap"):
        train(view, [1])
    new.history.accept_gaps()
    assert new.history.backfill("old").backfilled_before
    assert train(view, [1]) == {"x": [1]}
    with pytest.raises(stoa.InvalidInput, match="retention has removed"):
        train(view, [6])


@pytest.mark.full
def test_what_does_not_fit_is_named_and_adds_nothing(version):
    old = create_table("old", definition_of({"x": "Int64", "tags": "Array<Int64>"}))
    append(old, [{"id": 1, "_event_time": at, "x": x, "tags": [1]} for at, x in ((1, 300), (2, 3))])
    create_table("renamed", definition_of({"x": "Int64"}, {"key": "Int64"}))
    create_table("other", definition_of({"x": "Int64"}, {"id": "String"}))
    new, _ = version(Feature("x", "Int8"), Feature("tags", "Bool"))
    for source, options, message in [
        (new.name, {}, "already has the rows"),
        ("other", {}, r"has the keys \(id String\)"),
        ("renamed", {"map": {"key": "id"}}, "erased keys can be recognized only while p/g@1 exists"),
        ({"id": [1], "at": [NOW], "x": [1]}, {"replace": True}, "only adds rows"),
        ("old", {"at": NOW}, "option at does not apply"),
        ("old", {"map": {"y": "x"}}, "cannot map y"),
        ("old", {}, "tags is Array<Int64>.*ignore_unknown"),
        ("old", {"ignore_unknown": True}, "1 of 2 rows are invalid"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=message):
            new.history.backfill(source, **options)
    assert not table_of(new).files and not stray_files(new)
    new.history.backfill("old", ignore_unknown=True, on_bad="skip")
    [row] = all_rows(table_of(new)).to_pylist()
    assert (row["x"], row["_event_time"].microsecond) == (3, 2)


@pytest.mark.full
@pytest.mark.parametrize("event_time", ["at", None])
def test_erased_keys_return_neither_during_the_copy_nor_from_an_old_copy(client, version, event_time):
    key, receipts = f"heir_{event_time}".lower(), []
    (old, _), (new, _) = version(X, key=key), version(X, key=key, event_time=event_time)
    old.history.backfill({key: [1, 2], "at": [ago(2), ago(1)], "x": [1, 2]})
    shutil.copytree(old.history.location, "copy")

    def erase_once(phase, *_):
        if phase == "loading" and not receipts:
            receipts.append(client.forget(old.entity, **{key: [1]}))

    assert new.history.backfill(old.name, progress=erase_once).rows_added == 1
    assert new.history.backfill("copy", name="again").rows_erased == 1
    assert all_rows(table_of(new))["x"].to_pylist() == [2, 2] and not stray_files(new)
    renamed, _ = version(X, key="renamed", event_time=event_time)
    assert renamed.history.backfill("copy", map={key: "renamed"}).rows_erased == 1


@pytest.mark.full
def test_personal_features_need_permission_and_stay_personal(client, version):
    client.apply(stoa.Project("heirs", owner="tests", access=stoa.Access(owners=["admin"])))
    (old, _), (exposed, _), (new, view) = (
        version(replace(X, personal=one), project="heirs") for one in (True, None, True)
    )
    old.history.backfill([{"id": 1, "at": ago(2), "x": 1}])
    with pytest.raises(stoa.Forbidden, match="x would get personal values.*personal: true"):
        exposed.history.backfill(old.name)
    key = max(command(client, "key", "create", "heir", "--project=heirs", "--role=writer").split(), key=len)
    with stoa.connect(client.seeds, certs=client.certs, api_key=key) as writer:
        for source in (old.name, old.history.location):
            with pytest.raises(stoa.Forbidden, match="access to its personal features"):
                writer.group(exposed.name).history.backfill(source)
    assert (
        json.loads(command(client, "history", "backfill", new.name, old.name, "--map=x=x", "--json"))["rows_added"] == 1
    )
    assert train(view, [1]) == {"x": [1]}
