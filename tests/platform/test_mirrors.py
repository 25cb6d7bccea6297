"""Mirrors follow restores and rollbacks of their source, and copy aggregates exactly."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event
from typing import Any

import pytest

from documents import CUSTOMER, SUMS, WIDE, N, ago, grant, group, project, table, view
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

KEYS = range(40)
VISITS = {"name": "visits", "type": "Int64"}
SALARY = {"name": "salary", "type": "Int64", "personal": True}


def each(value: Any) -> dict[int, Any]:
    return dict.fromkeys(KEYS, value)


@contextmanager
def steady_reads(cluster: Cluster, name: str, values: set[int], **options: Any) -> Iterator[None]:
    """Every read must succeed, and have the same one of `values` for all keys."""
    done = Event()

    def read() -> None:
        while not done.wait(0.01):
            assert cluster.read(name, KEYS, **options) in [[value] * len(KEYS) for value in values]

    with ThreadPoolExecutor() as pool:
        reader = pool.submit(read)
        try:
            yield
        finally:
            done.set()
        reader.result()


@pytest.mark.full
def test_a_mirror_switches_to_restored_rows_and_schemas(federation: tuple[Cluster, Cluster], backups: str) -> None:
    home, member = federation
    crm = project("crm", cluster="home", mirrors=["ranking"], access={"owners": ["admin"]})
    home.apply(crm, CUSTOMER, *table("crm/people"))
    reader, writer = home.key("reader", "crm"), home.key("writer", "crm", "writer")
    home.write("crm/people", each(1), 60, key=writer)
    home.must("backup", backups)
    home.apply(group("crm/people", [N, VISITS, SALARY]))
    home.write("crm/people", each({"n": 2, "visits": 20, "salary": 70_000}), 30, key=writer)
    member.reads("crm/people", each(2), key=reader)

    with steady_reads(member, "crm/people", {1, 2}, key=reader):
        home.must("restore", backups, "--overwrite")
        member.reads("crm/people", each(1), key=reader)
        views = view("crm/visits", "crm/people.visits"), view("crm/salary", "crm/people.salary")
        home.apply(group("crm/people", [N, SALARY, VISITS]), *views)
        home.write("crm/people", each({"n": 1, "visits": 3, "salary": 85_000}), key=writer)
        member.reads("crm/visits", each(3), key=reader)
        with steady_reads(member, "crm/visits", {3, 20}, key=reader):
            home.must("rollback", "crm/people@1", "--yes")
            member.reads("crm/visits", each(20), key=reader)
    assert member.read("crm/salary", KEYS, key=reader)[:3] == "403"
    home.until_ok("federation", "status")


@pytest.mark.full
def test_aggregates_are_granted_mirrored_and_moved(federation: tuple[Cluster, Cluster], backups: str) -> None:
    home, member = federation
    home.apply(project("shop"), project("ads", cluster="ranking"), CUSTOMER, *table("shop/orders", aggregates=SUMS))
    home.write("shop/orders", each(5))
    home.apply(grant("shop/orders", "ads", "total"), view("ads/spend", "shop/orders.total"))
    member.reads("ads/spend", each(5))
    home.write("shop/orders", each(7))
    member.reads("ads/spend", each(12))
    # It continues from a checkpoint that may be older than its rows.
    member.kill()
    home.write("shop/orders", each(1))
    assert home.forget(0).code == 3, "the receipt must report the unreachable member"
    member.up()
    member.reads("ads/spend", each(13) | {0: home.read("shop/orders", [0])[0][1]})

    home.apply(project("shop", cluster="home", mirrors=["ranking"]))
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.must("backup", backups)
    member.write("shop/orders", {1: 100})
    for cluster in federation:
        cluster.reads("shop/orders", {1: [4, 113], 2: [3, 13]})
    member.must("restore", backups, "--group", "shop/orders@1", "--overwrite")
    home.reads("shop/orders", {1: [3, 13], 2: [3, 13]})


@pytest.mark.full
def test_a_mirror_without_memory_for_two_generations_is_refilled_in_place(testbed: Testbed) -> None:
    home, member = testbed.federation(memory={"max_mib": 160})
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table("shop/big", features=WIDE))
    assert home.load("shop/big", range(6_000), 8_000).code == 0
    home.must("backup", testbed.backups)
    home.write("shop/big", each(-1))
    member.reads("shop/big", each(-1))
    home.must("restore", testbed.backups, "--overwrite")

    def is_restored() -> bool:
        seen = member.read("shop/big", KEYS)
        if isinstance(seen, str):
            assert seen.startswith("503"), seen
        else:
            assert set(seen) <= {-1, "unavailable"} or set(seen) <= {*KEYS, "unavailable"}, seen
        return seen == list(KEYS)

    until(is_restored)
    assert any("refilled in place" in member.log(f"node-{node}") for node in member.nodes)


@pytest.mark.full
def test_a_mirror_follows_an_owners_rebuild_and_its_rollback(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    shop = project("shop", cluster="home", mirrors=["ranking"])
    home.apply(shop, CUSTOMER, *table("shop/orders", aggregates=SUMS[1:], history=True))
    home.archiver()
    home.write("shop/orders", each(5))
    home.write("shop/orders", each(7))
    member.reads("shop/orders", each(12))
    changed = group("shop/orders", aggregates=[SUMS[0], SUMS[1] | {"filter": "n > 5"}])
    rebuild = ["rebuild", "shop/orders@1", "-f", home.definitions(changed), "--api-key"]
    refused = home.run(*rebuild, home.key("writer", "shop", "writer"))
    assert refused.code == 1 and "may not" in refused.output
    with steady_reads(member, "shop/orders", {12, 7}):
        home.must(*rebuild, home.key("owner", "shop", "owner"))
        member.reads("shop/orders", each(7))
    assert "pause for rebuild" in home.must("audit", "export")
    home.must("rollback", "shop/orders@1", "--yes")
    member.reads("shop/orders", each(12))


@pytest.mark.full
def test_a_members_aggregates_are_changed_by_way_of_the_home_cluster(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster="ranking"), CUSTOMER, *table("shop/orders", aggregates=SUMS[1:], history=True))
    home.archiver(), member.archiver()
    member.write("shop/orders", each(5))
    member.write("shop/orders", each(7))
    changed = group("shop/orders", aggregates=[SUMS[0], SUMS[1] | {"filter": "n > 5"}])
    for refused in home.try_apply(changed), home.run("rebuild", "shop/orders@1", "-f", home.definitions(changed)):
        assert refused.code == 1 and "stoa federation promote shop --to-cluster home" in refused.output
    home.apply(project("shop", cluster="ranking", mirrors=["home"]))
    home.until_ok("federation", "promote", "shop", "--to", "home")
    home.must("rebuild", "shop/orders@1", "-f", home.definitions(changed))
    home.until_ok("federation", "promote", "shop", "--to", "ranking", "--accept=delete-rows")
    # Until all nodes know of the move, a write can fail in part and is repeated. The filter ignores this one.
    member.write("shop/orders", each(0))
    assert member.try_write("shop/orders", each(6)).status == 200
    member.reads("shop/orders", each(13))
    assert member.train("shop/orders", [(1, ago())], wait=True) == [13]
