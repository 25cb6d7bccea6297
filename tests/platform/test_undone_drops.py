"""A drop can be undone for a day. Each test follows the commands that the product prints."""

import itertools
import json
import os
import re
import signal
from datetime import UTC, datetime

import pytest

import stoa
from documents import CUSTOMER, SUMS, WIDE, N, ago, grant, group, project, table, view
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

SCORES, ORDERS = "shop/scores", "shop/orders"
ROWS = {key: key * 10 for key in range(20)}
DELETE = "--delete-all", "--accept=delete-rows,break-readers,delete-training-sets"


def undo_commands(output: str) -> list[list[str]]:
    return [command.split() for command in re.findall(r"`stoa (rollback \S+ --dropped \w+)`", output)]


def drop(cluster: Cluster, name: str) -> list[list[str]]:
    """Drops the view and the feature group of a name, and returns the commands that undo that."""
    outputs = [cluster.must("drop", kind, f"{name}@1", "--yes") for kind in ("view", "group")]
    return undo_commands("\n".join(reversed(outputs)))


def follow(cluster: Cluster, commands: list[list[str]]) -> None:
    assert commands
    for command in commands:
        cluster.must(*command)


def kept(cluster: Cluster) -> list[str]:
    return [one["definition"] for one in json.loads(cluster.until_ok("status", "--json"))["kept_drops"]]


def test_deleted_definitions_come_back_with_their_rows_but_without_erased_keys(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES), *table(ORDERS, aggregates=SUMS))
    cluster.write(SCORES, ROWS | {1: 1}, 60)
    cluster.write(SCORES, {2: 2}, -200)
    cluster.write(ORDERS, {1: 5, 2: 7, 3: 9})
    assert cluster.forget(1).code == 0
    cluster.write(SCORES, {1: 11})

    commands = undo_commands(cluster.must("apply", cluster.definitions(project("shop")), *DELETE))
    assert len(commands) == 4 and cluster.read(SCORES, [3]).startswith("404")
    assert cluster.try_write(SCORES, {3: 0}).status == 404 and "scores" not in cluster.must("list")
    assert cluster.forget(2).code == 0
    follow(cluster, commands)
    assert cluster.read(SCORES, [1, 2, 3]) == [11, "not_found", 30]
    cluster.write(ORDERS, {3: 1})
    assert cluster.read(ORDERS, [3]) == [[2, 10]] and 7 not in cluster.read(ORDERS, [2])[0]
    assert kept(cluster) == []


def test_a_reverted_deployment_gets_its_rows_back_and_only_owners_decide_that(cluster: Cluster) -> None:
    shop = project("shop", access={"owners": ["admin"], "readers": ["guest"], "writers": ["guest"]})
    deployed = [shop, project("ads"), CUSTOMER, *table(SCORES), grant(SCORES, "ads")]
    cluster.apply(*deployed)
    cluster.write(SCORES, ROWS)
    commands = undo_commands(cluster.must("apply", cluster.definitions(shop), *DELETE))
    cluster.apply(*deployed)
    cluster.write(SCORES, {1: -1})

    writer = cluster.client(api_key=cluster.key("nightly", "shop", "writer"))
    with pytest.raises(stoa.Forbidden):
        writer.discard_drop(f"{SCORES}@1")
    with pytest.raises(stoa.Unaccepted, match="deletes 1 row"):
        cluster.client().undo_drop("group", f"{SCORES}@1")
    assert cluster.accepting(*commands[0], "--dry-run").code == 0 and cluster.read(SCORES, [1]) == [-1]
    assert cluster.accepting(*commands[0]).code == 0
    cluster.reads(SCORES, ROWS)
    cluster.client().undo_drop("group", f"{SCORES}@1", accept="delete-rows")
    cluster.reads(SCORES, {1: -1, 2: "not_found"})

    assert "--yes" in cluster.run("rollback", f"{SCORES}@1", "--discard", "dropped").output
    cluster.client().discard_drop(f"{SCORES}@1")
    assert "no such drop" in cluster.run(*commands[0]).output and kept(cluster) == []


@pytest.mark.full
def test_a_view_that_was_defined_again_differently_comes_back_by_its_time(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, features=WIDE))
    cluster.write(SCORES, ROWS)
    client, name = cluster.client(), f"{SCORES}@1"
    existed = datetime.now(UTC)
    client.drop("view", name)
    cluster.apply(view(SCORES, f"{SCORES}.text"))
    with pytest.raises(stoa.Conflict, match=r"drop the new one, and then .* adding .*to"):
        client.undo_drop("view", name)
    client.drop("view", name)
    client.undo_drop("view", name, to=existed)
    assert cluster.read(SCORES, ROWS) == list(ROWS.values())


def test_http_and_python_list_drops_and_http_undoes_them(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES))
    cluster.write(SCORES, ROWS)
    drop(cluster, SCORES)
    cluster.apply(table(SCORES)[0])
    cluster.write(SCORES, {1: -1})
    drops = json.loads(cluster.http("/v1/projects/shop/drops").body)["drops"]
    listed = [(one["kind"], one["name"]) for one in drops]
    assert listed == [("group", f"{SCORES}@1"), ("view", f"{SCORES}@1")]
    assert [(one.kind, one.name) for one in cluster.client().kept_drops("shop")] == listed

    undo_group, undo_view = (f"/v1/{kind}/{SCORES}@1/undo-drop" for kind in ("groups", "views"))
    assert cluster.http(undo_view, {}, cluster.key("nightly", "shop", "writer")).status == 403
    assert json.loads(cluster.http(undo_group, {}).body)["code"] == "Unaccepted"
    undo_group += f"?accept=delete-rows&id={drops[0]['id']}"
    assert [cluster.http(path, {}).status for path in (undo_group, undo_group, undo_view)] == [204, 404, 204]
    assert cluster.read(SCORES, ROWS) == list(ROWS.values())
    assert cluster.http(undo_view, {}).status == 404


@pytest.mark.full
def test_readers_survive_restarts_and_replacements(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, features=WIDE), *table(ORDERS), *table("shop/unread"))
    cluster.write(SCORES, ROWS)
    cluster.must("drop", "view", f"{SCORES}@1")
    cluster.must("dump", f"{SCORES}@1", "scores.parquet")
    assert cluster.load(SCORES, ROWS, 1, "--replace").code == 0
    until(lambda: [file for file in cluster.dir.glob("node-*/**/readers") if SCORES.encode() in file.read_bytes()])
    # Only the shutdown can save this one.
    cluster.read(ORDERS, [1])
    cluster.kill(by=signal.SIGTERM)
    cluster.up()
    cluster.kill()
    cluster.up()
    cluster.must("drop", "view", "shop/unread@1")
    for command in (("drop", "view", f"{ORDERS}@1"), ("drop", "group", f"{SCORES}@1")):
        assert re.search(r"breaks its recent readers: \S+ \(\d+ s ago\)", cluster.run(*command).output)
        assert cluster.accepting(*command).code == 0

    cluster.kill()
    next(cluster.dir.glob("node-*/**/readers")).write_bytes(b"damaged")
    for _ in range(2):
        cluster.up()
        assert "knows only those of the last" in cluster.run("drop", "group", "shop/unread@1").output
        cluster.kill()


@pytest.mark.full
def test_kept_rows_survive_a_split_and_a_restart(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES), *table(ORDERS))
    for name in (SCORES, ORDERS):
        cluster.write(name, ROWS)
        drop(cluster, name)
    cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
    cluster.kill()
    cluster.up()
    assert f"{ORDERS}@1 (dropped)" in cluster.must("status", "--memory")
    # Without an option, the command brings back what is missing.
    cluster.must("rollback", f"{SCORES}@1")
    assert "pass --dropped" in cluster.run("rollback", f"{SCORES}@1").output
    cluster.must("rollback", f"{SCORES}@1", "--dropped", "view")
    cluster.reads(SCORES, ROWS)


@pytest.mark.full
def test_history_and_named_training_sets_continue(cluster: Cluster) -> None:
    labels = "shop/labels"
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, history=True), *table(labels, history=True, online=False))
    cluster.archiver("--interval", 3600)
    client = cluster.client()
    cluster.write(SCORES, {1: 1}, 60)
    client.group(f"{labels}@1").write({"customer_id": [1], "at": [ago(60)], "n": [5]})
    rows = [{"customer_id": 1, "t": ago(30)}]
    saved = client.view(f"{SCORES}@1").training_set(rows, time="t", name="march", accept="label-leak").to_arrow()
    # These are not archived at the drop.
    cluster.write(SCORES, {2: 2}, 50)
    cluster.write(labels, {2: 6}, 50)
    assert "break" not in cluster.must("drop", "group", f"{SCORES}@1", "--dry-run")

    commands = drop(cluster, SCORES) + drop(cluster, labels)
    assert client.training_sets() == []
    until(lambda: cluster.must("history", "status"), lambda output: "scores" not in output)
    follow(cluster, commands)
    assert client.training_set("shop/march").to_arrow() == saved
    assert cluster.train(SCORES, [(1, ago(30)), (2, ago(30))], wait=True) == [1, 2]
    assert cluster.train(labels, [(1, ago(30)), (2, ago(30))], wait=True) == [5, 6]


@pytest.mark.full
def test_a_log_comes_back_only_for_its_own_view(cluster: Cluster) -> None:
    logged, log = view(SCORES) | {"logging": True}, f"{SCORES}_log@1"
    cluster.apply(project("shop"), CUSTOMER, group(SCORES, [N]), logged)
    undo_view = undo_commands(cluster.must("drop", "view", f"{SCORES}@1", "--yes"))
    undo_log = undo_commands(cluster.must("drop", "group", log, "--yes"))
    assert undo_commands(cluster.run(*undo_view[0]).output) == undo_log
    cluster.apply(view(SCORES, f"{SCORES}.n:other"))
    assert "log of an earlier view" in cluster.run(*undo_log[0]).output
    cluster.must("drop", "view", f"{SCORES}@1", "--yes")
    follow(cluster, undo_log)
    assert "other" not in cluster.must("describe", log)


@pytest.mark.full
@pytest.mark.parametrize("is_at_home", [True, False])
def test_a_federation_undoes_a_drop_where_the_rows_are(federation: tuple[Cluster, Cluster], is_at_home: bool) -> None:
    home = federation[0]
    owner, mirror = federation if is_at_home else reversed(federation)
    shop = project("shop", cluster=owner.name, mirrors=[mirror.name])
    home.apply(shop, CUSTOMER, *table(SCORES))
    owner.write(SCORES, ROWS)
    mirror.reads(SCORES, ROWS)
    follow(home, drop(home, SCORES))
    for cluster in federation:
        cluster.reads(SCORES, ROWS)

    commands = drop(home, SCORES)
    home.apply(*table(SCORES))
    mirror.reads(SCORES, {1: "not_found"})
    follow(home, commands)
    for cluster in federation:
        cluster.reads(SCORES, ROWS)

    drop(home, SCORES)
    assert len(json.loads(home.http("/v1/projects/shop/drops").body)["drops"]) >= 2
    for kind in ("groups", "views"):
        assert (response := home.http(f"/v1/{kind}/{SCORES}@1/undo-drop", {})).status == 204, response
    for cluster in federation:
        cluster.reads(SCORES, ROWS)
    until(lambda: home.run("federation", "status"), lambda result: result.code == 0)


@pytest.mark.full
def test_an_erasure_that_a_member_has_missed_reaches_its_kept_drop(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster=member.name), CUSTOMER, *table(SCORES))
    member.write(SCORES, ROWS)
    commands = drop(home, SCORES)
    member.kill()
    assert home.forget(1).code == 3
    member.up()
    until(lambda: member.run("forget", "status", "--json").output, lambda status: '"part":"nodes"' in status, 90)
    until(lambda: member.run("forget", "status", "--json").output, lambda status: '"part":"online"' not in status)
    follow(home, commands)
    member.reads(SCORES, {1: "not_found", 2: 20}, seconds=10)


@pytest.mark.full
def test_a_full_node_discards_only_the_drop_whose_memory_it_needs(testbed: Testbed) -> None:
    cluster, keys = testbed.cluster(memory={"max_mib": 128}), itertools.count()
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES), *table(ORDERS, features=WIDE))
    cluster.write(SCORES, ROWS)
    while cluster.try_write(ORDERS, {next(keys): {"text": os.urandom(2000).hex()} for _ in range(100)}).status == 200:
        pass
    drop(cluster, ORDERS)
    commands = drop(cluster, SCORES)
    until(lambda: kept(cluster), lambda names: f"group {ORDERS}@1" not in names)
    until(lambda: cluster.run("status").output, lambda status: len(re.findall(r" [1-8]\d % of 128", status)) == 3)
    follow(cluster, commands)
    cluster.reads(SCORES, ROWS)
