"""Event IDs through splits, evicted sessions, failovers and restores."""

import re
import signal

import pytest

import stoa
from documents import CUSTOMER, SUMS, project, table
from stoa._load_job import LoadJob
from test_evicted_sessions import SESSIONS_MAX, start_sessions, write_parts
from test_generations import blocked_restore
from test_loads import rows
from testbed import Testbed

pytestmark = pytest.mark.full


def test_interrupted_loads_resume_by_id_unless_a_key_has_forgotten(testbed: Testbed) -> None:
    cluster, names = testbed.cluster(partitions=1), ["shop/evicted", "shop/split", "shop/busy"]
    tables = [one for name in names for one in table(name, aggregates=SUMS[1:], event_id={"columns": "n", "limit": 1})]
    cluster.apply(project("shop"), CUSTOMER, *tables, *table("shop/other"))
    evicted, split, busy = (cluster.client().group(f"{name}@1") for name in names)
    write_parts(evicted, 2)
    start_sessions(cluster.client().group("shop/other@1"), SESSIONS_MAX)
    write_parts(evicted, 3)
    assert cluster.read("shop/evicted", range(3)) == [1, 1, 1]

    write_parts(split, 2)
    with LoadJob(busy, {"name": "busy"}, input="parts") as job:
        job.token.write([rows({1: 1}) + rows({1: 2})], 0)
    cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
    split, busy = (cluster.client().group(f"{name}@1") for name in names[1:])
    write_parts(split, 3)
    assert cluster.read("shop/split", range(3)) == [1, 1, 1]
    with LoadJob(busy, {"name": "busy"}, input="parts") as job, pytest.raises(stoa.Conflict, match="a duplicate"):
        job.token.write([rows({1: 1})], 1)
    assert cluster.read("shop/busy", [1]) == [3]


def test_http_writes_are_retried_and_backups_keep_their_ids(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1)
    backups = cluster.dir / "backups"
    cluster.apply(project("shop"), CUSTOMER, *table("shop/buys", aggregates=SUMS[:1], event_id="n"))
    for _ in range(2):
        cluster.write("shop/buys", {1: 0}, 600)
    nodes = sorted(cluster.processes)
    metrics = "".join(cluster.http("/metrics", node=node).body for node in nodes)
    assert re.search(r'stoa_duplicate_events_total\{group="shop/buys@1"\} [1-9]', metrics)

    # One of them is the leader, which leaves the first attempt unanswered.
    for number, node in enumerate(nodes):
        cluster.processes[node].send_signal(signal.SIGSTOP)
        try:
            assert cluster.try_write("shop/buys", {1: number + 1}, 600, node=nodes[number - 1]).status == 200
        finally:
            cluster.processes[node].send_signal(signal.SIGCONT)
        cluster.wait_until_healthy()
    assert cluster.read("shop/buys", [1]) == [4]

    cluster.must("backup", backups)
    with blocked_restore(cluster, backups):
        for age in (600, 0):
            assert "again after the restore" in cluster.try_write("shop/buys", {1: 0}, age).body
            cluster.write("shop/buys", {1: 9})
    cluster.must("restore", backups, "--backup=1", "--overwrite")
    for order in (0, 9):
        cluster.write("shop/buys", {1: order}, 600)
    assert cluster.read("shop/buys", [1]) == [5]
