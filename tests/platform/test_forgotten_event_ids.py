"""Data health reports keys that forget event IDs too early, and errors do not invite a second count."""

import http.client
import itertools
import json
import signal
from contextlib import closing
from typing import Any

import pytest

from documents import CUSTOMER, SUMS, ago, project, table
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

NAME = "shop/buys"
FIRST_ID = 777_000


def buys(**event_id: Any) -> list[dict[str, Any]]:
    return table(NAME, aggregates=SUMS[:1], event_id={"columns": "n", **event_id}, history=True)


def write(cluster: Cluster, numbers: range, age: int) -> None:
    rows = [{"customer_id": 1, "at": ago(age - number), "n": FIRST_ID + number} for number in numbers]
    assert cluster.http(f"/v1/groups/{NAME}@1/write", {"rows": rows}).status == 200


def expect(cluster: Cluster, code: int) -> dict[str, Any]:
    result = until(lambda: cluster.run("health", "--group", f"{NAME}@1", "--json"), lambda result: result.code == code)
    assert str(FIRST_ID)[:3] not in "".join(of["cause"] + of["remedy"] for of in json.loads(result.output)["problems"])
    return dict(json.loads(result.output))


@pytest.mark.full
@pytest.mark.parametrize(
    ("change", "notices"),
    [({"limit": 10}, []), pytest.param({"limit": 3, "horizon": "1m"}, ["horizon"], marks=pytest.mark.full)],
)
def test_a_rebuild_corrects_the_count_and_clears_the_problem(
    testbed: Testbed, change: dict[str, Any], notices: list[str]
) -> None:
    cluster = testbed.cluster(partitions=1)
    cluster.apply(project("shop"), CUSTOMER, *buys(limit=3))
    cluster.archiver()
    write(cluster, range(3), 600)
    expect(cluster, 0)

    write(cluster, range(3, 5), 600)
    [problem] = expect(cluster, 3)["problems"]
    assert (problem["kind"], problem["reason"]) == ("failing", "event_ids")
    assert f"`stoa rebuild {NAME}@1 -f FILE`" in problem["remedy"]
    write(cluster, range(1), 0)
    assert cluster.read(NAME, [1]) == [6]

    cluster.must("rebuild", f"{NAME}@1", "-f", cluster.definitions(project("shop"), CUSTOMER, *buys(**change)))
    assert cluster.read(NAME, [1]) == [5]
    assert [notice["reason"] for notice in expect(cluster, 0)["notices"]] == notices


@pytest.mark.full
def test_the_problem_survives_a_restart_and_a_split_and_ends_with_its_key(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1)
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, aggregates=SUMS[:1], event_id={"columns": "n", "limit": 3}))
    cluster.write(NAME, {2: 1})
    write(cluster, range(5), 600)
    cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
    cluster.kill()
    cluster.up()
    assert [problem["reason"] for problem in expect(cluster, 3)["problems"]] == ["event_ids"]
    cluster.must("forget", "customer", "customer_id=1", "--yes")
    expect(cluster, 0)


@pytest.mark.full
def test_a_write_with_an_unknown_outcome_is_not_told_to_retry(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1)
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, aggregates=SUMS[:1]))

    def write_without_quorum(node: int) -> tuple[dict[str, Any], str | None]:
        """If the node is the leader, it appends the event but cannot commit it."""
        cluster.wait_until_healthy()
        cluster.write(NAME, {1: 1}, node=node)
        others = [process for other, process in cluster.processes.items() if other != node]
        for process in others:
            process.send_signal(signal.SIGSTOP)
        try:
            with closing(http.client.HTTPConnection(cluster.http_addr(node), timeout=40)) as link:
                body = json.dumps({"rows": [{"customer_id": 1, "at": ago(), "n": 1}]})
                link.request("POST", f"/v1/groups/{NAME}@1/write", body, {"Stoa-Deadline-Ms": "4000"})
                response = link.getresponse()
                return json.load(response), response.getheader("Retry-After")
        finally:
            for process in others:
                process.send_signal(signal.SIGCONT)

    nodes = itertools.cycle(cluster.nodes)
    error, retry_after = until(lambda: write_without_quorum(next(nodes)), lambda seen: seen[0].get("may_have_written"))
    assert (error["status"], retry_after) == (503, None)
    assert "Do not resend" in error["detail"] and "safe to retry" not in error["detail"]
