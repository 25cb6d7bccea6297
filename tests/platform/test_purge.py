"""After a purge, no file of any node holds an erased value. Each test searches the data directories for markers."""

import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from glob import glob

import pytest

import stoa
from documents import CUSTOMER, WIDE, N, ago, group, project, table
from node_processes import stop
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import WAIT_SECONDS_MAX, until

SOON = {"purge_within_s": 10}
SMALL_LOG = {"segment_mib": 1, "replay_mib_max": 1}


def contents(cluster: Cluster, pattern: str) -> Iterator[bytes]:
    for path in map(cluster.dir.joinpath, glob(pattern, root_dir=cluster.dir, recursive=True)):
        with suppress(FileNotFoundError, IsADirectoryError):
            if path.name != "reserve":
                yield path.read_bytes()


def markers(cluster: Cluster, nodes: str = "?", files: str = "*") -> set[str]:
    found = (re.findall(rb"<marker (\w+)>", data) for data in contents(cluster, f"node-{nodes}/**/{files}"))
    return {name.decode() for names in found for name in names}


def mark(cluster: Cluster, name: str, marker: str, key: int = 7, age: float = 0) -> None:
    cluster.write(name, {key: {"n": key, "text": f"<marker {marker}>"}}, age)


def gauge(cluster: Cluster, name: str, node: int = 1) -> float | None:
    found = re.search(rf"^stoa_purge_{name} (\S+)", cluster.http("/metrics", node=node).body, re.MULTILINE)
    return float(found[1]) if found else None


def wait_until_purged(cluster: Cluster, seconds: float = WAIT_SECONDS_MAX) -> None:
    until(lambda: {gauge(cluster, "pending", node) for node in cluster.processes}, lambda seen: seen == {0}, seconds)


def force_snapshots(cluster: Cluster, name: str, expected: set[str]) -> None:
    def load() -> set[str]:
        assert cluster.load(name, range(100, 400), 8_000).code == 0
        return set.intersection(*(markers(cluster, str(node), "*.chunk") for node in cluster.processes))

    until(load, expected.issubset)


def test_a_purge_removes_every_earlier_form_of_a_value(testbed: Testbed) -> None:
    cluster = testbed.cluster(erasure=SOON, log=SMALL_LOG)
    last = {"name": "recent", "function": "last", "of": "text", "limit": 3, "window": "1d"}
    names = {"overwritten", "deleted", "replaced", "narrowed", "dropped"}
    cluster.apply(
        project("shop"),
        CUSTOMER,
        *table("shop/people", features=WIDE),
        *(group(f"shop/{name}", WIDE) for name in names),
        group("shop/expired", WIDE, ttl="1h"),
        group("shop/aggregated", WIDE, aggregates=[last]),
    )
    for name in names | {"aggregated"}:
        mark(cluster, f"shop/{name}", name, age=60)
    mark(cluster, "shop/expired", "expired", age=7_200)
    mark(cluster, "shop/people", "kept", key=8)
    force_snapshots(cluster, "shop/people", names | {"aggregated", "expired", "kept"})
    for name in ("overwritten", "aggregated"):
        mark(cluster, f"shop/{name}", "logged")
    cluster.client().group("shop/deleted@1").delete([7])
    assert cluster.load("shop/replaced", [1], 8, "--replace").code == 0
    cluster.apply(group("shop/narrowed", [N, WIDE[1] | {"dropped": True}]))
    cluster.must("drop", "group", "shop/dropped@1", "--yes")

    assert cluster.forget(7).code == 0
    wait_until_purged(cluster)
    assert markers(cluster) == {"kept"}
    cluster.reads("shop/people", {8: 8, 399: 399})
    cluster.must("rollback", "shop/dropped@1")


@pytest.mark.full
def test_a_node_that_was_down_is_overdue_until_it_has_purged(testbed: Testbed) -> None:
    cluster = testbed.cluster(erasure=SOON, log=SMALL_LOG)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/people", features=WIDE))
    stopped = cluster.client().group("shop/people@1")
    stopped.register_consumer("stopped")
    position = stopped.changes("start").position
    mark(cluster, "shop/people", "erased")
    force_snapshots(cluster, "shop/people", {"erased"})
    cluster.kill(3)
    until(lambda: cluster.forget(7), lambda result: result.code == 3)

    until(lambda: gauge(cluster, "overdue_seconds"))
    until(lambda: [gauge(cluster, "waiting", node) for node in (1, 2)] == [0, 0] and not markers(cluster, "[12]"))
    assert (gauge(cluster, "pending"), markers(cluster, "3")) == (1, {"erased"})
    cluster.kill()
    cluster.up()
    wait_until_purged(cluster)
    assert (gauge(cluster, "overdue_seconds"), markers(cluster)) == (0, set())
    cluster.reads("shop/people", {399: 399})
    assert position
    assert isinstance(cluster.client().group("shop/people@1").changes(position).poll(timeout=60), stoa.Gap)


@pytest.mark.full
def test_a_restart_starts_the_purge_which_waits_for_the_archiver(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table("shop/people", features=WIDE, history=True))
    mark(cluster, "shop/people", "erased")
    assert cluster.archive().code == 0
    cluster.forget(7)
    cluster.write("shop/people", {8: 1}, 60)
    cluster.write("shop/people", {8: 2}, 20)
    between = ago(40)
    cluster.kill()
    cluster.up()

    until(lambda: len(list(cluster.dir.glob("node-?/snapshots/*/[0-9]*/manifest"))) >= 9)
    assert (gauge(cluster, "waiting"), markers(cluster)) == (1, {"erased"})
    reason = "shop/people@1 has not acknowledged its changes; run `stoa archive`"
    until(lambda: cluster.run("forget", "--status").output, lambda output: reason in output)
    cluster.archiver()
    wait_until_purged(cluster)
    assert markers(cluster) == set()
    assert cluster.train("shop/people", [(8, between)], wait=True) == [1]
    assert "changes were lost" not in cluster.log("archiver")


@pytest.mark.full
def test_an_erasure_points_to_the_problem_of_a_stalled_archiver(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table("shop/people", features=WIDE, history=True))
    mark(cluster, "shop/people", "erased")
    assert cluster.archive().code == 0
    mark(cluster, "shop/people", "erased")
    stalled = cluster.spawn("stalled", "archive", "--to", cluster.dir / "elsewhere")
    until(lambda: f"its history is at {cluster.history}" in cluster.run("history", "status").output)
    cluster.spawn("forget", "forget", "customer", "customer_id=7", "--yes", env={"STOA_PYTHON": "false"}).wait()
    assert "its archiver has reported a problem; see `stoa history status`" in cluster.must("forget", "--status")

    cluster.spawn("purge", "forget", "--purge")
    status = until(lambda: cluster.run("forget", "--status").output, lambda output: "not acknowledged" in output)
    assert "see `stoa history status` if it is running" in status
    stop(stalled)
    cluster.archiver()
    wait_until_purged(cluster)
    assert markers(cluster) == set()


@pytest.mark.full
def test_a_purge_covers_the_source_of_a_split(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1, erasure=SOON, log=SMALL_LOG)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/people", features=WIDE))
    mark(cluster, "shop/people", "erased")
    force_snapshots(cluster, "shop/people", {"erased"})
    cluster.must("partition", "split", cluster.first_partition())
    assert cluster.forget(7).code == 0
    # The source stays for 90 seconds.
    wait_until_purged(cluster, 90 + WAIT_SECONDS_MAX)
    assert markers(cluster) == set()
    cluster.reads("shop/people", {key: key for key in range(100, 400)})


@pytest.mark.full
def test_a_mirror_and_its_source_are_purged(testbed: Testbed) -> None:
    home, member = testbed.federation(erasure=SOON)
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table("shop/people", features=WIDE))
    mark(home, "shop/people", "erased")
    member.reads("shop/people", {7: 7})
    assert markers(member) == {"erased"}
    assert home.forget(7).code == 0
    for cluster in (home, member):
        cluster.kill()
        cluster.up()
        wait_until_purged(cluster)
        assert markers(cluster) == set()
    home.write("shop/people", {8: 8})
    member.reads("shop/people", {8: 8})


@pytest.mark.full
def test_a_restarted_member_purges_the_list_of_its_home_on_request(testbed: Testbed) -> None:
    home, member = testbed.federation()
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table("shop/people", features=WIDE))
    mark(home, "shop/people", "erased")
    member.reads("shop/people", {7: 7})
    assert home.forget(7).code == 0
    member.kill()
    member.up()
    until(lambda: member.run("forget", "--status").output, lambda output: "another cluster" in output)
    for cluster in (home, member):
        cluster.must("forget", "--purge")
        wait_until_purged(cluster)
        assert markers(cluster) == set()


@pytest.mark.full
@pytest.mark.parametrize("stopped", [(3,), (1, 2, 3)])
def test_an_old_volume_from_before_a_purge_cannot_rejoin(testbed: Testbed, stopped: tuple[int, ...]) -> None:
    cluster = testbed.cluster(erasure=SOON, rebuild_after_s=1)
    cluster.apply(project("crm"), CUSTOMER, *table("crm/people", features=WIDE))
    mark(cluster, "crm/people", "erased")
    mark(cluster, "crm/people", "kept", key=8)
    until(lambda: "erased" in markers(cluster, "3"))
    cluster.save_volumes()
    cluster.wait_until_healthy()
    assert cluster.forget(7, "--purge").code == 0
    cluster.kill(*stopped)
    shutil.rmtree(cluster.dir / "node-3")
    shutil.copytree(cluster.dir / "saved-3", cluster.dir / "node-3")
    assert "erased" in markers(cluster, "3")
    for node in stopped:
        cluster.start(node)
    until(lambda: cluster.log("node-3"), lambda log: "is an outdated copy" in log, 40)
    cluster.lose(3)
    cluster.start(3)
    until(lambda: markers(cluster, "3"), lambda found: found == {"kept"})
