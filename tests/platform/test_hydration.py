"""After a restart, a node reports the rows that it has yet to load, and other nodes cannot stop until it is done."""

import json
import re

import pytest

from documents import CUSTOMER, WIDE, project, table
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

ROWS = 150_000


def left(cluster: Cluster, what: str) -> int | None:
    found = re.search(rf"^stoa_hydration_{what}_left (\d+)", cluster.http("/metrics", node=3).body, re.MULTILINE)
    return int(found[1]) if found else None


@pytest.mark.full
def test_progress_is_reported_and_can_stop_waits_for_it(testbed: Testbed) -> None:
    cluster = testbed.cluster(log={"segment_mib": 1, "replay_mib_max": 1})
    cluster.apply(project("shop"), CUSTOMER, *table("shop/orders", features=WIDE))
    assert cluster.load("shop/orders", range(ROWS), 8).code == 0
    cluster.wait_until_healthy()
    cluster.kill()

    # A node that cannot catch up postpones hydration.
    cluster.start(3, threads=2)
    until(lambda: left(cluster, "replicas") == 2)
    rows = left(cluster, "rows")
    assert rows and rows <= ROWS
    expected = [None, None, {"rows_left": rows, "replicas_left": 2, "stalled": False}]
    commands = [cluster.spawn("text", "status"), cluster.spawn("json", "status", "--json")]
    assert [node["hydration"] for node in json.loads(cluster.http("/v1/cluster").body)["nodes"]] == expected
    assert [command.wait() for command in commands] == [1, 1]
    assert [node["hydration"] for node in json.loads(cluster.log("json").splitlines()[-1])["nodes"]] == expected
    assert f"node 3 has {rows} rows left to load into memory" in cluster.log("text")
    cluster.up()

    cluster.kill(3)
    cluster.start(3)
    cluster.must("node", "can-stop", 1, "--wait", 120)
    assert (left(cluster, "rows"), left(cluster, "replicas")) == (0, 0)
    cluster.reads("shop/orders", {7: 7, ROWS - 1: ROWS - 1}, node=3)
