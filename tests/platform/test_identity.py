"""Clients, archivers and workers that keep running while the cluster is rebuilt or its volumes are rolled back."""

import shutil
from collections.abc import Callable
from typing import Any

import pytest

import stoa
from documents import CUSTOMER, SUMS, ago, grant, project, table, view
from waiting import until

NAMES = ["shop/spend", "shop/risk", "shop/age"]


def attempt(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except stoa.StoaError:
        return None


def first_value(view: stoa.View) -> int:
    """The first value that the view returns for key 1, right or wrong."""
    return until(lambda: attempt(lambda: view.get([1]).to_dict()["n"][0]))


def test_handles_follow_their_names_into_a_rebuilt_cluster(cluster):
    cluster.apply(project("shop"), CUSTOMER)
    for name in NAMES:
        cluster.apply(*table(name))
    client = cluster.client()
    views, groups = [client.view(f"{name}@1") for name in NAMES], [client.group(f"{name}@1") for name in NAMES]
    running = groups[0].changes()
    stored = running.position

    cluster.lose()
    cluster.partitions = 3
    cluster.up()
    cluster.apply(project("shop"), CUSTOMER)
    for name in sorted(NAMES):
        cluster.apply(*table(name))
        cluster.write(name, {1: 10 + NAMES.index(name)})

    assert [first_value(view) for view in views] == [10, 11, 12]
    for changes in running, cluster.client().group("shop/spend@1").changes(stored):
        assert [type(next(changes)) for _ in range(3)] == [stoa.Gap] * 3
        assert next(changes).rows["n"].to_pylist() == [10]
    for n, group in enumerate(groups):
        group.write([{"customer_id": 2, "at": ago(), "n": n}])
        cluster.reads(NAMES[n], {2: n})


@pytest.mark.full
def test_a_restarted_archiver_misses_no_write_after_a_rollback(cluster):
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores", history=True))
    cluster.save_volumes()
    for key in range(20):
        cluster.write("shop/scores", {key: key}, 600)
    assert cluster.archive().code == 0
    cluster.revert_volumes()
    keys = list(range(100, 160))
    for key in keys:
        cluster.write("shop/scores", {key: key}, 60)
    labels = [(key, ago()) for key in keys]
    assert "recording a gap" in cluster.archive().output
    assert cluster.train("shop/scores", labels, accept_gaps=True) == keys


@pytest.mark.full
def test_a_federation_detects_rollbacks_that_happened_while_it_was_apart(federation):
    home, member = federation
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), CUSTOMER, *table("shop/scores"))
    home.apply(project("other"), grant("shop/scores", "other"), view("other/n", "shop/scores.n"))
    member.write("shop/scores", {1: 0})
    member.save_volumes()
    member.write("shop/scores", {1: 1, 2: 2})
    home.reads("other/n", {1: 1, 2: 2})
    remote = home.client().view("shop/scores@1")
    home.kill()
    member.kill()
    member.copy_volumes("saved", "node")
    member.launch()
    for n in range(30):
        member.write("shop/scores", {1: n, 100 + n: n})
    home.launch()
    assert "1 of them are missing" in home.until_ok("federation", "discard", "shop", "--yes")
    home.reads("other/n", {1: 29, 2: "not_found", 100: 0})
    assert first_value(remote) == 29

    # The member keeps what a rolled-back home has lost, although the home's versions have overtaken its own.
    home.kill()
    home.copy_volumes("node", "saved")
    home.launch()
    home.apply(*table("shop/late"))
    member.write("shop/late", {1: 5})
    member.kill()
    home.kill()
    home.copy_volumes("saved", "node")
    home.launch()
    home.apply(project("unrelated"))
    member.launch()
    until(lambda: member.run("federation", "status").output, lambda output: "went back" in output)
    member.reads("shop/late", {1: 5})


@pytest.mark.full
def test_a_running_worker_replays_the_events_that_a_rollback_lost(testbed, cluster):
    program = shutil.which("stoa-ingest")
    assert program, "this test needs stoa-ingest on the PATH"
    kafka = testbed.kafka()
    source = {"kind": "source", "project": "shop", "name": "buys", "topic": "buys", "format": "json"}
    cluster.apply(project("shop"), CUSTOMER, *table("shop/buys", aggregates=SUMS), source | {"group": "shop/buys@1"})
    kafka.produce("buys", [{"customer_id": 1, "n": 1, "at": ago()}])
    cluster.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    cluster.reads("shop/buys", {1: [1, 1]})
    cluster.save_volumes()
    kafka.produce("buys", [{"customer_id": 1, "n": 10, "at": ago()}])
    cluster.reads("shop/buys", {1: [2, 11]})
    cluster.kill()
    kafka.produce("buys", [{"customer_id": 1, "n": 100, "at": ago()}])
    cluster.revert_volumes()
    cluster.reads("shop/buys", {1: [3, 111]})
