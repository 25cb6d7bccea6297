"""Once an erasure is `complete`, its values are gone, whoever finished it and wherever its keys came from."""

import json
import re
import shlex
from typing import Any

import pytest

from documents import CUSTOMER, SUMS, WIDE, grant, group, project, table, view
from node_processes import stop
from recovery_cluster import Cluster
from test_purge import mark, markers
from test_revocations import exported
from testbed import Testbed
from waiting import until

pytestmark = pytest.mark.full

GONE = "not_found"


def erasures(cluster: Cluster) -> list[dict[str, Any]]:
    return json.loads(cluster.must("forget", "--status", "--json"))["erasures"]


def online_waits(cluster: Cluster) -> list[str]:
    return [wait["reason"] for one in erasures(cluster) for wait in one["waiting_for"] if wait["part"] == "online"]


def finish(cluster: Cluster) -> None:
    cluster.must("forget", "--purge", "--purge-timeout", 200)
    assert {one["state"] for one in erasures(cluster)} == {"complete"}


def is_blocked(cluster: Cluster, name: str, key: int, ages: Any) -> bool:
    response = cluster.try_write(name, {key: 1}, next(ages))
    return response.status == 200 and json.loads(response.body)["older"] == [0]


def test_the_cluster_erases_what_was_dated_ahead_and_keeps_what_came_later(cluster: Cluster) -> None:
    people, sums = "shop/people", "shop/sums"
    pair = group("shop/pair", WIDE), view("shop/pair", "shop/pair.n", "shop/pair.text")
    cluster.apply(project("shop"), CUSTOMER, group("shop/probe"), *table(people, features=WIDE), *pair)
    cluster.apply(*table(sums, aggregates=SUMS))
    mark(cluster, people, "ahead", key=1, age=-240)
    mark(cluster, people, "usual", key=2, age=60)
    mark(cluster, people, "kept", key=9, age=-240)
    mark(cluster, "shop/pair", "hidden", key=3, age=-200)
    cluster.write(sums, {2: 100})

    # The command waits for node 3 between listing the keys and deleting their rows.
    cluster.kill(3)
    command = cluster.spawn("forget", "forget", "customer", "customer_id=1,2,3,4", "--yes")
    ages = iter(range(9_000, 0, -1))
    until(lambda: is_blocked(cluster, "shop/probe", 1, ages))
    stop(command)
    assert cluster.read(people, [1, 2]) == [1, 2]
    cluster.write(people, {4: 44})
    cluster.write("shop/pair", {3: 33}, -220)
    cluster.write(sums, {2: 1, 4: 4})

    cluster.up()
    finish(cluster)
    assert cluster.read(people, [1, 2, 4, 9]) == [GONE, GONE, 44, 9]
    assert cluster.read("shop/pair", [3]) == [[33, "null"]]
    assert [total for _, total in cluster.read(sums, [2, 4])] == [0, 4]
    assert markers(cluster) == {"kept"}
    # The cutoff has moved, so the row cannot be replayed in a feature group without its tombstone.
    assert is_blocked(cluster, "shop/probe", 1, iter([-5]))


@pytest.mark.parametrize(("option", "expected"), [("--include", GONE), ("--exclude-history", 10)])
def test_restored_keys_are_erased_in_their_entity_and_wait_for_a_decision_in_another(
    testbed: Testbed, cluster: Cluster, backups: str, option: str, expected: object
) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    cluster.write("shop/scores", {1: 10, 2: 20}, 60)
    other = testbed.cluster("other")
    pets = group("vet/pets", entity="pet"), view("vet/pets") | {"entities": ["pet"]}
    other.apply(project("crm"), project("vet"), CUSTOMER, CUSTOMER | {"name": "pet"}, *pets)
    other.apply(*table("crm/people", features=WIDE))
    mark(other, "crm/people", "erased", key=1, age=60)
    mark(other, "crm/people", "kept", key=2, age=60)
    other.write("vet/pets", {1: 10, 2: 20}, 60)
    assert cluster.forget(1).code == 0
    cluster.must("backup", backups, "--project=shop")
    cluster.kill()

    other.must("backup", "own")
    other.save_volumes()
    other.must("restore", backups, "--merge")
    other.reads("crm/people", {1: GONE, 2: 2})
    [reason] = until(lambda: online_waits(other), lambda reasons: "vet/pets@1 has erased keys" in "".join(reasons))
    assert other.read("vet/pets", [1, 2]) == [10, 20]
    [remedy] = re.findall(f"`stoa (forget purge {option} [^`]+)`", reason)
    other.must(*shlex.split(remedy))
    finish(other)
    assert other.read("vet/pets", [1, 2]) == [expected, 20]
    assert markers(other) == {"kept"}

    # The decision is in the external record.
    other.revert_volumes()
    other.reads("crm/people", {1: GONE, 2: 2})
    finish(other)
    assert other.read("vet/pets", [1, 2]) == [expected, 20]


def test_a_member_that_was_down_purges_the_mirror_that_it_has_dropped(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home"), project("ads", cluster="ranking"), CUSTOMER)
    home.apply(group("shop/people", WIDE), grant("shop/people", "ads", "n", "text"))
    home.apply(view("ads/people", "shop/people.text"))
    mark(home, "shop/people", "erased", age=60)
    member.reads("ads/people", {7: "<marker erased>"})
    member.kill()
    assert markers(member) == {"erased"}
    assert home.forget(7).code == 3
    # The member learns of both at once, and may then no longer read the list.
    home.run("drop", "view", "ads/people@1", "--yes")
    home.run("drop", "grant", "shop/people@1", "--to", "ads")
    assert "kind: grant" not in str(exported(home))
    member.up()
    finish(home)
    assert markers(member) == markers(home) == set()


def test_a_member_erases_what_was_dated_ahead_and_keeps_what_came_later_through_a_recovery(
    federation: tuple[Cluster, Cluster],
) -> None:
    home, member = federation
    home.apply(project("shop", cluster="ranking"), CUSTOMER, *table("shop/people", features=WIDE))
    member.reads("shop/people", {1: GONE})
    mark(member, "shop/people", "ahead", key=1, age=-240)
    # The member learns of an erasure over HTTP only from its home.
    response = home.http("/v1/erasures", {"entity": "customer", "keys": {"customer_id": [1, 2]}})
    assert response.status == 202
    erasure = json.loads(response.body)["id"]

    def has_deleted_rows() -> bool:
        return erasure in (one["id"] for one in erasures(member)) and not online_waits(member)

    until(has_deleted_rows)
    member.write("shop/people", {2: 22})
    member.lose(2, 3)
    member.launch(bootstrap={"nodes": 0})
    member.until_ok("recover", "--lost", "2,3", "--yes")
    member.wait_until_healthy()
    until(has_deleted_rows)
    assert member.read("shop/people", [1, 2]) == [GONE, 22]


def test_a_lost_erasure_clears_aggregates_that_have_later_events_in_its_hop(cluster: Cluster, backups: str) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table("shop/sums", aggregates=SUMS))
    cluster.must("backup", backups, "--project=shop")
    cluster.write("shop/sums", {1: 100, 2: 200})
    cluster.save_volumes()
    assert cluster.forget(1, "--backups", backups).code == 0
    cluster.revert_volumes()
    cluster.write("shop/sums", {1: 1, 2: 2})
    cluster.must("forget", "--reapply", "--backups", backups, "--yes")
    assert [total for _, total in cluster.read("shop/sums", [1, 2])] == [0, 202]
    cluster.write("shop/sums", {1: 5})
    finish(cluster)
    assert [total for _, total in cluster.read("shop/sums", [1, 2])] == [5, 202]


def test_a_mirror_that_is_copied_during_an_erasure_keeps_what_came_later(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    people = "shop/people"
    home.apply(project("shop", cluster="ranking"), project("crm"), CUSTOMER, *table(people), group("crm/probe"))
    member.write(people, {1: 1}, -240)
    # The command waits for node 3 after it has listed the keys, and the cluster finishes it when its lease ends.
    home.kill(3)
    command = home.spawn("forget", "forget", "customer", "customer_id=1,2", "--yes")
    ages = iter(range(9_000, 0, -1))
    until(lambda: is_blocked(home, "crm/probe", 1, ages))
    stop(command)
    home.up()
    member.write(people, {2: 22}, -5)
    home.apply(project("shop", cluster="ranking", mirrors=["home"]))
    finish(home)
    for cluster in federation:
        cluster.reads(people, {1: GONE, 2: 22}, seconds=10)
