"""Load records across rollbacks, crashes and drops."""

import pytest

from documents import CUSTOMER, ago, group, project
from recovery_cluster import Cluster
from stoa import _native
from waiting import until


@pytest.mark.full
def test_outcomes_follow_rollbacks_and_vanished_clients(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, group("shop/prices"))
    prices = cluster.client().group("shop/prices@1")
    for n in (1, 2):
        prices.write([{"customer_id": 1, "n": n, "at": ago()}], replace=True)
    cluster.must("rollback", prices.name, "--yes")
    alive = _native.RunningLoad(prices._reopen(), "merge", "alive", "", 0)
    _native.RunningLoad(prices._reopen(), "merge", "vanished", "", 0)
    expected = ["interrupted", "running", "rolled_back", "finished"]
    until(lambda: [load.outcome for load in prices.loads()], expected.__eq__)

    alive.end("failed", {}, None, [])
    before = cluster.must("loads", prices.name)
    cluster.kill()
    cluster.up()
    assert cluster.until_ok("loads", prices.name) == before
    cluster.must("drop", "group", prices.name, "--yes")
    cluster.apply(group("shop/prices"))
    assert "no recorded loads" in cluster.must("loads", prices.name)
