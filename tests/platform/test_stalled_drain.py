"""The warning about a drain without progress, which takes five minutes to appear."""

import pytest

from recovery_cluster import Cluster
from waiting import until


@pytest.mark.full
@pytest.mark.timeout(900)
def test_status_warns_until_the_drain_continues(cluster: Cluster) -> None:
    cluster.until_ok("placement", "pause")
    cluster.start(4)
    cluster.until_ok("node", "drain", 1)
    message = "the drain of node 1 has made no progress"
    assert message not in cluster.run("status").output
    until(lambda: f"Placement is stalled: {message}" in cluster.http("/v1/cluster").body, seconds=700)
    assert f"warning: {message}" in cluster.run("status").output
    cluster.must("placement", "resume")
    cluster.must("node", "drain", 1, "--wait", 120)
    until(lambda: message not in cluster.run("status").output)
