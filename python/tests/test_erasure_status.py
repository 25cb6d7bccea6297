"""Erasures finish without their caller, and their state is true meanwhile."""

import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, date, datetime
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

import stoa
from local_nodes import Nodes
from offline_support import all_rows
from stoa import Entity
from stoa._consequences import KINDS
from stoa._native import Sweep
from stoa.offline._erasure.sweep import run_command as run_sweep
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from support import command, eventually, variables
from test_forget import KEY, VALUE, ago, archive, define, files_with, forget, keys_in, start, write


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    client = start(tmp_path_factory.mktemp("erasures"))
    client.apply(stoa.Project("p"))
    yield client
    client.stop()
    shutil.rmtree(client.directory)


def sweep(client, exclude_history=()):
    """The history part of a purge, without its time limit."""
    run_sweep(client, {"include": [], "exclude_history": exclude_history, "history": []})


def http(client, path="", **body):
    try:
        response = urlopen(
            f"{client.console.rstrip('/')}/v1/erasures{path}", json.dumps(body).encode() if body else None
        )
    except HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response)


def waits(client, id, part):
    return {one["name"]: one["reason"] for one in client.erasure(id).waiting_for if one["part"] == part}


def values(location):
    return set(all_rows(Table(Storage(location)))["x"].to_pylist())


def test_http_has_the_scope_rules_and_the_dry_run_of_the_command(cluster):
    kinds = {"buyer": "Int8", "shelf": "Int8", "coupon": "String"}
    buyers, shelves, _ = (define(cluster, name, Entity(name, keys={"n": kind})) for name, kind in kinds.items())
    for group in (buyers, shelves):
        write(group, ago(days=1), n=[5, 6])
    status, plan = http(cluster, entity="buyer", keys={"n": [5, 5]}, dry_run=True)
    assert (status, plan["keys"], plan["groups"]) == (200, 1, [buyers.name, shelves.name])
    assert "same key columns" in str(http(cluster, entity="buyer", keys={"n": 5}))
    for keys in ({"n": []}, {"n": [5, 999]}, {"other": 5}):
        assert http(cluster, entity="buyer", keys=keys, exclude=["shelf"])[0] == 422
    assert (http(cluster, "/" + "0" * 16)[0], keys_in(buyers, "n")) == (404, [5, 6])
    assert forget(cluster, "buyer", "--purge", "--yes")[0] == forget(cluster, "--purge", "--dry-run")[0] == 1

    status, erasure = http(cluster, entity="buyer", rows=[{"n": 5}], exclude=["shelf"], purge=True)
    assert (status, erasure["keys"]) == (202, 1)
    eventually(lambda: http(cluster, "/" + erasure["id"])[1]["state"] != "pending")
    assert (keys_in(buyers, "n"), keys_in(shelves, "n")) == ([6], [5, 6])
    status, text, _ = forget(cluster, "--status", "--id", erasure["id"])
    assert status == 3 and "is incomplete" in text and "coupon has these key columns with another type" in text
    assert erasure["id"] in command(cluster, "audit", "export")


def test_the_receipt_and_the_state_name_the_features_that_hold_keys(cluster):
    seller, item = Entity("seller", keys={"seller": "Int64"}), Entity("item", keys={"item": "Int64"})
    sellers = define(cluster, "sellers", seller)
    features = [stoa.Feature(name, "Int64") for name in ("sold_by", "seller", "price")]
    items = stoa.FeatureGroup("items", project="p", entity=item, features=features)
    entities = [item, stoa.Role(entity=seller, keys={"seller": stoa.Lookup("sold_by")})]
    read = [items["sold_by"], items["price"], stoa.ViewFeature(sellers.name, "x")]
    cluster.apply(item, items, stoa.FeatureView("offers", project="p", entities=entities, features=read))
    receipt, expected = cluster.forget("seller", seller=1), ["p/items@1.sold_by", "p/items@1.seller"]
    assert [one["feature"] for one in receipt.remaining["key_features"]] == expected
    assert http(cluster, "/" + receipt.id)[1]["key_features"] == expected
    assert ", ".join(expected) in forget(cluster, "--status", "--id", receipt.id)[1]
    assert "key_features" not in cluster.forget("item", item=1).remaining


@pytest.mark.full
@pytest.mark.filterwarnings("ignore:.*was not erased")
def test_an_archiver_erases_many_requests_in_one_rewrite_and_old_tables_too(here, request):
    # It counts the pending erasures, and the other tests leave some.
    cluster = start(here / "own")
    request.addfinalizer(cluster.stop)
    cluster.apply(stoa.Project("p"))
    user, history = Entity("user", keys={"email": "String"}), here / "history"
    groups = {name: define(cluster, name, user, history=True) for name in ("live", "off", "dropped")}
    groups["other"] = define(cluster, "other", Entity("inbox", keys={"email": "String"}), history=True)
    for group in groups.values():
        write(group, ago(days=1), VALUE, email=[KEY, "second"])
        write(group, ago(days=1), email=["kept"])
    archive(cluster, history)
    define(cluster, "off", user, history=False)
    for name in ("dropped", "other"):
        cluster.drop("group", groups[name].name, accept=KINDS)
    cluster.discard_drop(groups["other"].name)

    ids = [http(cluster, entity="user", keys={"email": key})[1]["id"] for key in (KEY, "second")]
    eventually(lambda: not any(waits(cluster, id, "online") for id in ids))
    assert [one.id for one in cluster.erasures(pending=True)] == ids[::-1]
    assert cluster.erasures(before=ids[1])[0].id == ids[0]
    assert "no archiver is running" in waits(cluster, ids[0], "history")[str(history / "p/live_v1")]
    assert list(waits(cluster, ids[0], "nodes")) == ["node 1", "node 2", "node 3"]
    write(groups["live"], ago(seconds=0), "returned", email=["second"])
    archive(cluster, history)
    assert [values(history / f"p/{name}_v1") for name in groups] == [{"v", "returned"}, {"v"}, {"v"}, {"v", VALUE}]
    assert Table(Storage(history / "p/live_v1")).state.erasures == 1
    assert len(list(history.glob("_erasures/*/*"))) == 1

    define(cluster, "live", user, history=False)
    sweep(cluster)
    with pytest.raises(stoa.IncompleteErasure, match="other_v1: .*`stoa forget purge --include inbox`"):
        cluster.purge_erasures(timeout=0)
    command(cluster, "forget", "--purge", "--include", "inbox")
    assert [cluster.erasure(id).state for id in ids] == ["complete"] * 2
    assert files_with(history, KEY) == files_with(history, VALUE) == files_with(cluster.directory, VALUE) == []

    # No feature group has history now, so only the cluster's memory leads to the destination.
    receipt = cluster.forget("user", email="kept", include="inbox", purge=True, receipt="receipt.json")
    assert (len(receipt.history), receipt.status.state, "nodes" in receipt.remaining) == (4, "complete", False)
    assert json.loads(Path("receipt.json").read_text())["status"]["state"] == "complete"
    shutil.rmtree(history)
    with pytest.raises(stoa.IncompleteErasure, match=f"forget untrack-history {history}") as raised:
        cluster.forget("user", email="third")
    assert waits(cluster, raised.value.receipt.id, "history")
    command(cluster, "forget", "--untrack-history", str(history))
    assert not waits(cluster, raised.value.receipt.id, "history")


@pytest.mark.full
def test_a_request_finishes_in_offline_groups_members_and_mirrors_although_a_member_was_down(here, request):
    home, member = stoa.local(here / "home"), stoa.local(here / "member")
    for client in (home, member):
        request.addfinalizer(client.stop)
    command(member, "federation", "join", "member", "--yes", "--home", home.seeds[0], "--home-certs", home.certs)
    home.apply(stoa.Project("p", cluster="home", mirrors=["member"]), stoa.Project("q", cluster="member"))
    entity = Entity("e", keys={"i": "Int16", "d": "Date", "t": "Timestamp", "b": "Binary", "f": "Bool"})
    key = {"d": [date(2020, 1, 2)], "t": [datetime(2020, 1, 2, tzinfo=UTC)], "b": [b"\0\xff"], "f": [True]}
    options = {"mirrored": {}, "offline": {"online": False}, "theirs": {"project": "q"}}
    groups = [define(home, name, entity, history=True, **more) for name, more in options.items()]
    for group in groups:
        write(group, ago(minutes=-3 if "offline" in group.name else 9), VALUE, i=[7], **key)
        write(group, ago(days=1), i=[8], **key)
        group.history.flush()
    tables = [group.history.location for group in groups]
    member.stop()
    given = {"i": 7, "d": "2020-01-02", "t": "2020-01-02T00:00:00Z", "b": "00ff", "f": True}
    id = http(home, entity="e", keys=given, purge=True)[1]["id"]
    eventually(lambda: not waits(home, id, "history"))
    assert (home.erasure(id).state, list(waits(home, id, "member"))) == ("pending", ["member"])
    request.addfinalizer(stoa.local(here / "member").stop)
    eventually(lambda: home.erasure(id).state == "complete")
    assert list(map(values, tables)) == [{"v"}] * 3
    assert files_with(here, VALUE) == []
    assert home.forget("e", i=[8], **key, purge=True).status.state == "complete"


@pytest.mark.full
def test_a_killed_command_is_finished_and_a_node_that_is_down_is_named(here):
    with closing(Nodes(here / "nodes")) as nodes:
        client, group = nodes.client, nodes.define("g", {"x": "String"})
        write(group, ago(days=1), VALUE, id=[1])
        nodes.wait_until_healthy()
        nodes.kill(1)
        # The command waits for node 1 between listing the key, which issues a ticket, and deleting its row.
        arguments = [stoa._program.PROGRAM, "forget", "e", "id=1", "--yes"]
        with subprocess.Popen(arguments, env=variables(client)) as process:
            eventually(lambda: Sweep(client._link.connection()).refresh() or process.poll())
            process.kill()
        [erasure] = client.erasures()
        eventually(lambda: not waits(client, erasure.id, "online"))
        assert keys_in(group, "id") == []
        with pytest.raises(stoa.IncompleteErasure, match="still waiting for node 1"):
            client.purge_erasures(erasure.id, timeout=2)
        nodes.start(1)
        assert [one.state for one in client.purge_erasures(erasure.id)] == ["complete"]
        assert files_with(here, VALUE) == []


@pytest.mark.full
def test_a_purge_ends_in_time_although_a_rewrite_hangs(here, request):
    client = start(here / "cluster")
    request.addfinalizer(client.stop)
    client.apply(stoa.Project("p"))
    entity = Entity("slow", keys={"slow": "String"})
    write(define(client, "slow", entity, history=True), ago(days=1), VALUE, slow=[KEY])
    archive(client, here / "history")
    # Otherwise the nodes would wait for an archiver.
    define(client, "slow", entity, history=False)
    id = http(client, entity="slow", keys={"slow": KEY})[1]["id"]
    eventually(lambda: not waits(client, id, "online"))
    # Opening a named pipe blocks until it has a writer.
    [file] = here.glob("history/p/slow_v1/_month=*/*.parquet")
    saved = file.rename("saved.parquet")
    os.mkfifo(file)

    arguments = [stoa._program.PROGRAM, "forget", "purge", "--wait=5"]
    done = subprocess.run(arguments, env=variables(client), capture_output=True, text=True, timeout=90)
    assert done.returncode == 3 and "longer --wait" in done.stderr
    with pytest.warns(UserWarning, match="longer timeout"), pytest.raises(stoa.IncompleteErasure, match="slow_v1"):
        client.purge_erasures(timeout=5)
    saved.replace(file)
    assert [one.state for one in client.purge_erasures(timeout=float("inf"))] == ["complete"]
    assert files_with(here / "history", VALUE) == []


@pytest.mark.full
def test_a_restored_cluster_finishes_the_history_of_a_lost_request(cluster, here, request):
    cluster.apply(stoa.Project("inn"))
    group = define(cluster, "stays", Entity("lodger", keys={"lodger": "String"}), project="inn", history=True)
    write(group, ago(days=1), VALUE, lodger=[KEY])
    archive(cluster, here / "history")
    id = http(cluster, entity="lodger", keys={"lodger": KEY})[1]["id"]
    command(cluster, "backup", "backups", "--project=inn")
    other = start(here / "other")
    request.addfinalizer(other.stop)
    other.apply(stoa.Project("p"))
    write(define(other, "pets", Entity("pet", keys={"lodger": "String"}), history=True), ago(days=1), lodger=[KEY])
    archive(other, here / "history")
    command(other, "restore", "backups", "--merge")
    with pytest.raises(stoa.NotFound):
        other.erasure(id)
    [erasure] = other.erasures(pending=True)
    assert "stoa archive" in waits(other, erasure.id, "history")[group.name]
    command(other, "archive", "--to=history", "--once", "--adopt", group.name)
    assert files_with(here / "history", VALUE) == []
    [(unrelated, reason)] = waits(other, erasure.id, "history").items()
    assert "--exclude-history pet" in reason
    with suppress(stoa.IncompleteErasure):
        other.purge_erasures(exclude_history="pet", timeout=0)
    sweep(other, exclude_history=["pet"])
    assert (waits(other, erasure.id, "history"), values(unrelated)) == ({}, {"v"})


@pytest.mark.full
def test_statements_about_saved_training_sets_are_true(client):
    reader, book = Entity("borrower", keys={"borrower": "Int64"}), Entity("book", keys={"book": "Int64"})
    views = {}
    for entity in (reader, book):
        group = define(client, entity.name, entity, history=True)
        write(group, ago(days=1), **{entity.name: [7]})
        view = stoa.FeatureView(
            entity.name, project="p", entities=[entity], features=[stoa.ViewFeature(group.name, "x")]
        )
        client.apply(view)
        views[entity.name] = client.view(view)
    labels = {"book": [7], "at": [ago(hours=1)]}
    views["book"].training_set(labels, time="at", name="anonymous")
    for name, view in views.items():
        view.training_set(labels | {"borrower": [7]}, time="at", name=name)
    listed = {one["name"] for one in client.forget("borrower", borrower=7).remaining["training_sets"]}
    assert listed - {None} == {"p/borrower", "p/book"}
    with pytest.warns(UserWarning, match="now null, but the saved labels still hold them"):
        rows = client.training_set("p/borrower").to_arrow()
    assert rows.select(["borrower", "x"]).to_pylist() == [{"borrower": 7, "x": None}]


def test_concurrent_first_requests_share_one_list(cluster):
    group = define(cluster, "crowd", Entity("fan", keys={"fan": "Int64"}))
    write(group, ago(days=1), fan=list(range(9)))
    with ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(lambda key: http(cluster, entity="fan", keys={"fan": key}), range(8)))
    assert {status for status, _ in responses} == {202}
    eventually(lambda: keys_in(group, "fan") == [8])
    # A lift counts one record per list, and these keys go to a single list.
    http(cluster, entity="fan", keys={"fan": list(range(8))})
    assert cluster.lift_erasure("fan", fan=list(range(8))) == 8
