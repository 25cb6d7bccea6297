"""By default, only the administrator forms a cluster, and only from empty nodes."""

import json

import pytest

from documents import CUSTOMER, project, table
from waiting import until


@pytest.fixture
def waiting(testbed):
    return testbed.cluster(start=False, bootstrap={"partitions": 6})


def assert_refused(cluster, reason, *options):
    result = until(lambda: cluster.run("init", *options), lambda result: result.code == 0 or reason in result.output)
    assert result.code == 1, result.output


def test_init_forms_one_cluster_of_all_waiting_nodes(waiting):
    waiting.launch()
    waiting.start(4)
    for node in waiting.processes:
        until(lambda node=node: "has not been formed" in waiting.http("/readyz", node=node).body)
    formed = waiting.until_ok("init", "--seeds", waiting.addr(2))
    assert f"Form cluster {waiting.id} on the empty nodes 1, 2, 3, 4." in formed
    # It needs the newest cluster version, and is not retried.
    assert waiting.try_apply(project("shop", quota={"memory_mib": 64}), CUSTOMER, *table("shop/rank")).code == 0
    assert all(node["replicas"] for node in json.loads(waiting.until_ok("status", "--json"))["nodes"])
    waiting.write("shop/rank", {1: 1})
    assert "already exists" in waiting.must("init")
    waiting.reads("shop/rank", {1: 1})


@pytest.mark.full
def test_only_the_administrator_may_form_a_cluster(waiting):
    waiting.launch()
    until(lambda: waiting.run("status").output, lambda output: "run `stoa init`" in output)
    waiting.must("certificate", "anna")
    assert_refused(waiting, "only admin may", "--principal", "anna")
    assert "is ready" in waiting.must("init")


@pytest.mark.full
def test_empty_nodes_form_no_second_cluster_while_a_node_may_have_data(waiting):
    waiting.launch()
    waiting.until_ok("init")
    waiting.kill(3)
    waiting.lose(1, 2)
    waiting.start(1)
    waiting.start(2)
    assert_refused(waiting, "all initial members must be running and empty")
    waiting.start(3)
    result = waiting.run("init", "--seeds", waiting.addr(1))
    assert "already" in result.output and "Form cluster" not in result.output

    waiting.lose()
    waiting.launch()
    until(lambda: waiting.run("status").output, lambda output: "run `stoa init`" in output)
    assert "is ready" in waiting.must("init")


@pytest.mark.full
def test_a_survivor_that_is_no_initial_member_prevents_a_second_cluster(waiting):
    waiting.launch()
    waiting.start(4)
    waiting.until_ok("init")
    waiting.wait_until_healthy()
    waiting.lose(1, 2, 3)
    waiting.launch()
    result = waiting.run("init")
    assert "Form cluster" not in result.output
    assert "already" in until(lambda: waiting.run("init").output, lambda out: "already" in out or "Form c" in out)
