"""Cloud zone names, for nodes and for callers."""

import json
import re
import warnings

import pytest

import stoa
from documents import CUSTOMER, project, table
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until


def keys_read(cluster: Cluster, node: int) -> int:
    metrics = cluster.http("/metrics", node=node).body
    return sum(map(int, re.findall(r"^stoa_read_keys_total\S* (\d+)$", metrics, re.MULTILINE)))


def assert_reads_from(cluster: Cluster, zone: str, node: int) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        view = cluster.client(zone=zone).view("shop/scores@1")

    def served() -> int:
        before = keys_read(cluster, node)
        for key in range(40):
            view.get([key], timeout=10)
        return keys_read(cluster, node) - before

    # A client avoids a stalled node for a while, but never changes its preferred zone.
    until(served, lambda keys: keys >= 40)


def assert_zones(cluster: Cluster, zones: list[str], unknown: str) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    for node, zone in enumerate(zones, 1):
        assert_reads_from(cluster, zone, node)
    message = f'no node is in zone "{unknown}", so reads may cross zones'
    with pytest.warns(UserWarning, match=message):
        cluster.client(zone=unknown)
    assert message in cluster.must("list", "--zone", unknown)
    assert "no node is in zone" not in cluster.must("list", "--zone", zones[0]) + cluster.must("list")


def test_nodes_take_cloud_zone_names(testbed: Testbed) -> None:
    cluster = testbed.cluster(start=False)
    root = [{"node": n, "zone": "eu-north-1" + "abc"[n - 1], "addr": cluster.addr(n)} for n in cluster.nodes]
    for node in root:
        cluster.start(node["node"], zone=node["zone"], root=root)
    cluster.wait_until_healthy()
    assert_zones(cluster, ["eu-north-1a", "eu_north_1b", "eu-north-1c"], unknown="eu-west-1a")


def test_cloud_zones_match_zones_named_by_their_letter(cluster: Cluster) -> None:
    assert_zones(cluster, ["eu-north-1a", "us-central1-b", "eu-north-1c"], unknown="eu-north-1d")


def test_aliases_replace_the_match_by_letter(testbed: Testbed) -> None:
    cluster = testbed.cluster(start=False)
    aliases = {"STOA_ZONE_ALIASES": "us-east-1b=a,us-east-1c=b,us-east-1d=c"}
    cluster.node_env = dict.fromkeys(cluster.nodes, aliases)
    cluster.up()
    assert_zones(cluster, ["us-east-1b", "us-east-1c", "us-east-1d"], unknown="us-east-1a")
    assert_reads_from(cluster, "b", 2)
    assert json.loads(cluster.http("/v1/cluster/endpoints").body)["zone_aliases"]["us_east_1c"] == "b"


@pytest.mark.filterwarnings("error::UserWarning")
def test_a_local_cluster_uses_aliases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STOA_ZONE_ALIASES", "us-east-1d=c")
    local = stoa.local()
    try:
        stoa.connect(zone="us-east-1d").close()
    finally:
        local.stop()


def test_a_zone_with_a_node_but_no_replicas_gets_a_warning(cluster: Cluster) -> None:
    cluster.start(4, zone="d")
    message = 'no replica is in zone "d", so reads cross zones; replicas are in a, b, c'
    until(lambda: cluster.must("list", "--zone", "d"), lambda output: message in output)
