"""Wrong clocks are reported, and do no lasting damage."""

import re

import pytest

import stoa
from documents import CUSTOMER, SUMS, project, table
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

DAY = 86400
NODES = (1, 2, 3)
KEYS = range(12)


def rows(value: object) -> dict[int, object]:
    return dict.fromkeys(KEYS, value)


@pytest.fixture
def shop(testbed: Testbed) -> Cluster:
    cluster = testbed.cluster(clocks=True, partitions=3)
    groups = [*table("shop/scores", ttl="7d"), *table("shop/plain", event_time="none")]
    cluster.apply(project("shop"), CUSTOMER, *groups, *table("shop/buys", aggregates=SUMS))
    cluster.write("shop/scores", rows(1), 60)
    cluster.write("shop/plain", rows(1), None)
    cluster.write("shop/buys", rows(5))
    return cluster


def wait_for_fault(cluster: Cluster, pattern: str) -> None:
    until(lambda: cluster.run("status"), lambda status: status.code == 1 and bool(re.search(pattern, status.output)))


def delete(cluster: Cluster, key: int, node: int) -> None:
    path = "/v1/groups/shop/scores@1/delete"
    until(lambda: cluster.http(path, {"keys": {"customer_id": [key]}}, node=node), lambda sent: sent.status == 200)


def test_a_slow_clock_is_named_and_loses_no_write_delete_or_erasure(shop: Cluster) -> None:
    for node in NODES:
        shop.shift(-3600, node)
        wait_for_fault(shop, f"node {node}.*its clock is 3600 s behind")
        metrics = shop.http("/metrics", node=node).body
        assert 'stoa_node_fault{cause="clock_skew"} 1' in metrics
        assert round(float(metrics.split("\nstoa_clock_skew_seconds ")[1].split()[0])) == -3600
        shop.write("shop/plain", {0: -node}, None, node=node)
        shop.write("shop/scores", {0: -node}, node=node)
        delete(shop, node, node)
        assert shop.forget(node + 3).code == 0
        shop.shift(0, node)
        shop.write("shop/scores", {node + 3: 9}, 30)
        shop.reads("shop/plain", {0: -node})
        shop.reads("shop/scores", {0: -node, node: "not_found", node + 3: "not_found"})
    shop.wait_until_healthy()


def test_a_jump_of_all_clocks_changes_nothing(shop: Cluster) -> None:
    delete(shop, 0, 1)
    for events, jump in [(2, -1800), (3, 30 * DAY)]:
        shop.shift(jump, *NODES)
        shop.kill(events)
        shop.launch()
        wait_for_fault(shop, "stoa clock accept")
        until(lambda: shop.run("status", "--json").output.count('"clock_skew"') == len(NODES))
        assert "clock_skew" in shop.run("status").output
        assert "but yours shows" in shop.run("clock", "accept").output
        shop.write("shop/plain", rows(events), None, node=events)
        shop.write("shop/buys", rows(5))
        shop.write("shop/scores", {0: 9}, 30)
        shop.reads("shop/plain", rows(events))
        shop.reads("shop/buys", rows([events, 5 * events]))
        shop.reads("shop/scores", rows(1) | {0: "not_found"})
    shop.shift(0, *NODES)
    shop.wait_until_healthy()
    shop.write("shop/plain", rows(4), None)
    shop.reads("shop/plain", rows(4))


@pytest.mark.full
def test_a_jump_expires_rows_once_it_is_accepted(shop: Cluster) -> None:
    shop.shift(8 * DAY, *NODES)
    shop.until_ok("clock", "accept", "--force")
    shop.wait_until_healthy()
    shop.reads("shop/scores", rows("expired"))


@pytest.mark.full
def test_downtime_expires_rows_and_they_return_if_the_clocks_were_wrong(shop: Cluster) -> None:
    shop.apply(*table("shop/brief", ttl="1s", late_horizon="1s"))
    shop.write("shop/brief", rows(1))
    shop.kill()
    shop.shift(30 * DAY, *NODES)
    shop.up()
    shop.write("shop/plain", rows(2), None)
    # Sweeps reach the newest feature group last.
    shop.write("shop/brief", rows(1))
    shop.reads("shop/brief", rows("not_found"))
    shop.reads("shop/scores", rows("expired"))

    shop.shift(0, *NODES)
    wait_for_fault(shop, "stoa clock accept")
    shop.until_ok("clock", "accept")
    assert "have wrong aggregates" in shop.log("commands")
    shop.wait_until_healthy()
    shop.write("shop/plain", rows(3), None)
    shop.reads("shop/plain", rows(3))
    shop.reads("shop/scores", rows(1))
    shop.kill()
    shop.up()
    shop.reads("shop/buys", rows([1, 5]))


@pytest.mark.full
def test_a_cluster_that_starts_in_the_past_refuses_writes_that_would_be_lost(shop: Cluster) -> None:
    shop.kill()
    shop.shift(-1800, *NODES)
    shop.launch()
    wait_for_fault(shop, "behind the timestamps in its data")
    refused = shop.try_write("shop/plain", rows(2), None)
    assert refused.status == 503, refused.body
    shop.shift(0, *NODES)
    shop.wait_until_healthy()
    shop.write("shop/plain", rows(3), None)
    shop.reads("shop/plain", rows(3))


@pytest.mark.full
@pytest.mark.parametrize("offset", [120, -120])
def test_writes_keep_their_order_across_an_accepted_jump(testbed: Testbed, offset: int) -> None:
    cluster = testbed.cluster(clocks=True, start=False)
    cluster.shift(offset)
    cluster.up()
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"), *table("shop/plain", event_time="none"))
    cluster.write("shop/scores", {1: 1}, -150)
    plain = cluster.client().group("shop/plain@1")
    plain.write([{"customer_id": 1, "n": 1}])
    cluster.shift(0)
    cluster.until_ok("clock", "accept")

    cluster.write("shop/plain", {1: 2}, None)
    try:
        plain.write([{"customer_id": 1, "n": 3}])
    except stoa.StoaError as error:
        assert "repeat the write" in str(error)
        plain.write([{"customer_id": 1, "n": 3}])
    assert cluster.read("shop/plain", [1]) == [3]
    cluster.write("shop/plain", {1: 4}, None)
    cluster.write("shop/scores", {1: 2})
    assert [cluster.read(name, [1]) for name in ("shop/plain", "shop/scores")] == [[4], [1]]
