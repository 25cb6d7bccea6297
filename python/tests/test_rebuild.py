"""`stoa rebuild` from history. tests/kafka/test_rebuild.py has the tests with sources."""

import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pytest

import stoa
from stoa import _native
from stoa._load_job import LoadJob
from stoa._program import PROGRAM
from stoa.errors import Conflict, StoaError, Unaccepted
from stoa.offline._repair import rebuild as rebuild_module
from support import variables
from test_aggregates import COUNT, FIELDS, NOW, SUM, definition_of, events, read


def command(client, *arguments, status=0):
    done = subprocess.run([PROGRAM, *arguments], env=variables(client), text=True, capture_output=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def rebuild(client, group, *options, status=0, **changes):
    Path("new.yaml").write_text(stoa.definitions.to_yaml(definition_of(group, **changes)))
    return command(client, "rebuild", group.name, "-f", "new.yaml", *options, status=status)


def train(view, *times, column="events", **options):
    labels = {"id": [1] * len(times), "t": list(times)}
    return view.training_set(labels, time="t", **options).to_arrow()[column].to_pylist()


def now():
    return datetime.now(UTC)


def view_of(client, group, *features):
    name, columns = f"{group.entity}_new", [{"group": group.name, "feature": one} for one in features]
    view = {"kind": "feature_view", "project": "p", "name": name, "version": 1, "entities": [group.entity]}
    Path("view.yaml").write_text(json.dumps(view | {"features": columns}))
    client.apply(Path("view.yaml"))
    return client.view(f"p/{name}@1")


def test_apply_rebuilds_once_that_and_the_change_to_a_model_are_accepted(client, define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    group.write(events(1, 2, 20))
    [counted] = view.get([1], max_age=0).to_dict()["events"]
    names = {"project": "p", "entities": [group.entity]}
    client.apply(
        stoa.FeatureView("ranked", features=[stoa.ViewFeature(group.name, "events")], models=["ranker@7"], **names)
    )
    changed = definition_of(group, aggregates=[SUM, replace(COUNT, filter="amount < -1")])
    added = stoa.FeatureView("summed", features=[stoa.ViewFeature(group.name, "spend")], **names)
    Path("new.yaml").write_text("\n---\n".join(map(stoa.definitions.to_yaml, [changed, added])))

    typo = replace(added, features=[stoa.ViewFeature(group.name, "spent")])
    Path("typo.yaml").write_text("\n---\n".join(map(stoa.definitions.to_yaml, [changed, typo])))
    assert "spent" in command(client, "apply", "typo.yaml", "--accept", "rebuild,change-model-inputs", status=1)
    plan = command(client, "plan", "new.yaml")
    assert "+ view p/summed@1" in plan and "! changes events, an input of model ranker@7 (view p/ranked@1)" in plan
    assert "ranker@7" in command(client, "rebuild", group.name, "-f", "new.yaml", status=1)
    refusal = command(client, "apply", "new.yaml", "--accept", "rebuild", status=1)
    assert view.get([1], max_age=0).to_dict()["events"] == [counted] != [0]
    command(client, "apply", "new.yaml", "--accept", refusal.split()[-1])
    assert client.view("p/ranked@1").get([1], max_age=0).to_dict()["events"] == [0]
    command(client, "plan", "new.yaml", "--check")


def test_python_applies_a_rebuild_and_an_aggregate_that_only_moves_is_no_changed_input(client, define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    group.write(events(1, 2))
    names = {"project": "p", "entities": [group.entity]}
    read_by_model = [stoa.ViewFeature(group.name, "events")]
    client.apply(stoa.FeatureView(f"{group.entity}_ranked", features=read_by_model, models=["ranker@7"], **names))
    added = stoa.FeatureView(f"{group.entity}_summed", features=[stoa.ViewFeature(group.name, "spend")], **names)
    changed = definition_of(group, aggregates=[SUM, COUNT])
    with pytest.raises(Unaccepted) as refusal:
        client.apply(changed, added)
    assert list(refusal.value.accept) == ["rebuild"]
    wider = [*changed.features, stoa.Feature("brand", "String")]
    with pytest.raises(Conflict, match=f"(?s)history lacks brand.*`stoa rebuild {group.name} -f FILE` first"):
        client.apply(definition_of(group, features=wider), accept="rebuild")

    client.apply(changed, added, accept=refusal.value.accept)
    assert (read(view), read(client.view(added.full_name), "spend")) == (2, pytest.approx(0.3))
    assert not client.plan(changed, added)


@pytest.mark.full
def test_the_cluster_refuses_a_rebuild_whose_consequences_were_not_accepted(client, define, monkeypatch):
    group, view = define(FIELDS | {"note": "String"}, aggregates=[COUNT], event_time="at", history=True)
    group.write([one | {"note": "gift"} for one in events(1, 20)])
    client.drop("view", view.name, accept="break-readers")
    names = {"project": "p", "entities": [group.entity], "features": [stoa.ViewFeature(group.name, "events")]}
    client.apply(ranked := stoa.FeatureView(f"{group.entity}_ranked", models=["ranker@7"], **names))
    # The TTL follows the longest window.
    changes = {"aggregates": [replace(COUNT, window="2d")]}
    kinds = ["expire-rows", "clear-features", "change-model-inputs"]
    assert rebuild(client, group, status=1, **changes).split()[-1] == ",".join(kinds)

    # A caller that has checked nothing gets as far as the staging.
    unchecked = _native.Rebuild
    with monkeypatch.context() as patch, pytest.raises(Unaccepted) as refusal:
        patch.setattr(_native, "Rebuild", lambda group, change, _: unchecked(group, change, []))
        client.apply(definition_of(group, **changes), accept=["rebuild", *kinds])
    assert list(refusal.value.accept) == kinds and "note" in client.group(group.name).features

    rebuild(client, group, "--accept", ",".join(kinds), **changes)
    assert read(client.view(ranked.full_name)) == 1 and "note" not in client.group(group.name).features


@pytest.mark.full
def test_an_aggregate_and_an_event_id_are_added_and_rolled_back(client, define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    group.write(events(1, 1, 2, 20), name="events")
    group.history.flush()
    group.history.backfill(events(25, 40))
    before, name = now(), f"{group.entity}_before"
    assert train(view, before, name=name) == [3]
    changes = {"aggregates": [SUM, COUNT], "event_id": stoa.EventId(["item"], limit=1)}
    with pytest.raises(Conflict, match=f"stoa rebuild {group.name} -f FILE"):
        client.apply(definition_of(group, **changes))
    assert "from 5 distinct events" in rebuild(client, group, **changes)
    assert not client.plan(definition_of(group, **changes))
    new = view_of(client, group, "spend")
    assert (read(view), read(new, "spend")) == (2, pytest.approx(4.8))
    assert train(view, NOW - timedelta(39), before, now()) == [1, 2, 2]
    assert view.training_set({"id": [1], "t": [before]}, time="t").report.late == dict.fromkeys([*FIELDS, "events"], 0)
    assert train(view, before, now(), as_served=True) == [3, 2]
    assert train(new, before, now(), column="spend", as_served=True) == [None, pytest.approx(4.8)]
    later = [at + timedelta(hours=1) for at in (before, now())]
    assert train(new, *later, column="spend", as_served=True, delay="1h") == [None, pytest.approx(4.8)]
    assert client.training_set(name).to_arrow()["events"].to_pylist() == [3]
    client.drop_training_set(name)

    command(client, "drop", "view", new.name, "--yes")
    command(client, "rollback", group.name, "--yes")
    assert (read(view), train(view, NOW - timedelta(39), now())) == (3, [1, 3])


@pytest.mark.full
def test_writes_count_once_whenever_they_arrive(client, define, monkeypatch):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    other, _ = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    other.write(events(3, 4), name="events")
    other.history.flush()
    written = []

    def before(step, action):
        original = getattr(rebuild_module.Rebuild, step)
        monkeypatch.setattr(rebuild_module.Rebuild, step, lambda self: (action(), original(self))[1])

    # Identical events: in history, just before the staging, and copied.
    group.write(events(1), name="events")
    for step in ("run", "_flush"):
        before(step, lambda: written.append(group.write(events(1), name=f"event{len(written)}", force=True)))
    # These have origins, so they are not copied.
    before("_switch", lambda: group.history.refill(other.history.location))
    flags = dict.fromkeys(["json", "dry_run", "kafka_only", "keep_archived", "allow_incomplete", "changes_sources"])
    rebuild_module.run_command(client, {"group": group.name, "change": "00" * 8, **flags})
    assert [read(view), *train(view, now()), *train(view, now(), as_served=True)] == [3 + len(written)] * 3


@pytest.mark.full
def test_open_clients_lose_no_write_and_see_no_dip(client, define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    done = threading.Event()

    def write():
        count = 0
        while not done.wait(0.02):
            group.write([events(1)[0] | {"item": str(uuid4())}])
            count += 1
            assert read(view) == count
        return count

    with ThreadPoolExecutor(1) as pool:
        count = pool.submit(write)
        try:
            rebuild(client, group, aggregates=[SUM, COUNT])
            rebuild(client, group, "--accept", "expire-rows")
        finally:
            done.set()
    assert [count.result()] == [read(view)] == train(view, now())


@pytest.mark.full
def test_what_cannot_be_rebuilt_is_refused(client, define):
    plain, _ = define(FIELDS)
    assert "stoa source rewind" in command(client, "rebuild", plain.name, status=1)
    unarchived, _ = define(FIELDS, aggregates=[COUNT], event_time="at")
    assert "neither history nor a Kafka source" in rebuild(client, unarchived, status=1)
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", history=True)
    group.write(events(1), name="events")
    group.history.flush()
    before, features = now(), [stoa.Feature(*one) for one in ({"brand": "String"} | FIELDS).items()]
    assert "history lacks brand" in rebuild(client, group, features=features, status=1)
    assert "does not fit the new definition" in rebuild(client, group, aggregates=[SUM], status=1)
    assert "define a new version" in rebuild(client, group, late_horizon="3d", status=1)
    with LoadJob(group, {}, input="a job") as job:
        assert "a job has not finished" in rebuild(client, group, event_id="item", status=1)
        job.finish([])
    assert "Nothing was changed" in rebuild(client, group, "--dry-run", aggregates=[replace(COUNT, window="1h")])
    assert not client.plan(definition_of(group))

    assert "stoa history gaps" in rebuild(client, group, "--allow-incomplete", features=features)
    with pytest.raises(StoaError, match="a rebuild could not decode"):
        train(view, now())
    command(client, "rollback", group.name, "--yes")
    assert train(view, now()) == [1]
    command(client, "rollback", group.name, "--to", "previous", "--yes")
    with pytest.raises(StoaError, match="a rebuild could not decode"):
        train(view, now())
    group.history.accept_gaps()
    group.write([events(2)[0] | {"brand": "b"}], name="brand")
    assert [read(view)] == train(view, now()) == [2]
    command(client, "rollback", group.name, "--discard", "previous", "--yes")
    assert "history cannot reverse" in command(client, "rollback", group.name, "--to", before.isoformat(), status=1)


@pytest.mark.full
def test_widening_a_field_is_refused_with_a_rebuild_that_works(client, define):
    group, view = define(FIELDS | {"amount": "Float32"}, aggregates=[COUNT], event_time="at", history=True)
    group.write(events(1, 2), name="events")
    assert [one.kind for one in client.plan(definition_of(group)).consequences] == ["rebuild"]
    rebuild(client, group)
    assert not client.plan(definition_of(group)) and read(view) == 2
