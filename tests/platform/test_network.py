"""Blocked UDP and the connection limit. Each test follows the remedy in the message."""

import re

import pytest

import stoa
from documents import CUSTOMER, project, table
from firewall import Firewall
from recovery_cluster import Result
from testbed import Testbed
from waiting import poll, until

pytestmark = pytest.mark.full

BLOCKED = "on TCP but not on UDP"


def test_blocked_udp_is_named_until_it_is_allowed(testbed: Testbed) -> None:
    cluster = testbed.cluster(start=False)
    firewalls = {node: testbed.enter_context(Firewall(cluster.addr(node))) for node in cluster.nodes}
    cluster.config["root"] = [{"node": n, "zone": "abc"[n - 1], "addr": firewalls[n].addr} for n in cluster.nodes]
    for node in 1, 3:
        cluster.start(node, advertise=firewalls[node].addr)

    # Node 2 is down, although its address accepts connections.
    message = f"node 3 ({firewalls[3].addr}) answers {BLOCKED}; allow UDP"
    assert until(lambda: cluster.http("/readyz"), lambda response: message in response.body).status == 503
    until(lambda: cluster.log("node-1"), lambda log: message in log)
    until(lambda: cluster.run("status", "--seeds", cluster.addr(1)).output, lambda output: message in output)

    for firewall in firewalls.values():
        firewall.allows_udp = True
    cluster.start(2, advertise=firewalls[2].addr)
    assert BLOCKED not in cluster.until_ok("status")

    for firewall in firewalls.values():
        firewall.allows_udp = False
    until(lambda: cluster.run("status").output, lambda output: f"and 1 more answer {BLOCKED}" in output)
    until(lambda: 'stoa_node_fault{cause="network"} 1' in cluster.http("/metrics").body)
    for firewall in firewalls.values():
        firewall.allows_udp = True
    cluster.wait_until_healthy()
    cluster.kill(3)
    assert not poll(lambda: BLOCKED in cluster.run("status").output, seconds=20)


def test_blocked_udp_is_named_for_a_new_node_without_replicas(testbed: Testbed) -> None:
    cluster = testbed.cluster()
    firewall = testbed.enter_context(Firewall(cluster.addr(4)))
    cluster.start(4, advertise=firewall.addr)
    until(lambda: cluster.run("status").output, lambda output: f"node 4 ({firewall.addr}) answers {BLOCKED}" in output)
    firewall.allows_udp = True
    assert BLOCKED not in cluster.until_ok("status")


def test_a_refused_client_connects_after_a_restart_with_a_higher_limit(testbed: Testbed) -> None:
    cluster = testbed.cluster(start=False)
    cluster.start(1, connections={"native_max": 16})
    cluster.up()
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    clients = [testbed.enter_context(stoa.connect(cluster.addr(2), certs=cluster.certs, zone="a")) for _ in range(20)]
    views = [client.view("shop/scores@1") for client in clients]

    def connections_after_reads() -> int:
        for view in views:
            view.get([1], timeout=30)
        return sum(map(int, re.findall(r"\nstoa_native_connections (\d+)", cluster.http("/metrics", node=1).body)))

    def connect() -> Result:
        until(connections_after_reads, lambda count: count >= 16)
        return cluster.run("list", "--seeds", cluster.addr(1))

    refused = until(connect, lambda result: result.code != 0)
    cluster.kill(1)
    cluster.start(1, connections={"native_max": 128})
    until(connections_after_reads, lambda count: count >= 20)
    assert connect().code == 0
    assert "raise `connections.native_max` and restart the node" in refused.output
