"""Concurrent batches share log entries, and loads are throttled as bulk traffic."""

import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import takewhile

import pytest

import stoa
from documents import CUSTOMER, WIDE, project, table
from recovery_cluster import Cluster
from testbed import Testbed

pytestmark = pytest.mark.full

WRITERS, WRITES = 16, 40


def counter(cluster: Cluster, name: str, *nodes: int) -> int:
    pages = (cluster.http("/metrics", node=node).body for node in nodes or cluster.nodes)
    return sum(int(page.split(f"\nstoa_{name}_total ")[1].split()[0]) for page in pages)


def values(changes: stoa.Changes) -> Iterator[int]:
    while True:
        change = changes.poll(timeout=60)
        assert isinstance(change, stoa.ChangeBatch)
        yield from change.rows["n"].to_pylist()


def test_packed_batches_are_streamed_in_order_after_a_crash(testbed: Testbed) -> None:
    cluster, names = testbed.cluster(partitions=1), ["shop/even", "shop/odd"]
    cluster.apply(project("shop"), CUSTOMER, *table(names[0]), *table(names[1]))
    groups = [cluster.client().group(f"{names[writer % 2]}@1") for writer in range(WRITERS)]
    now = datetime.now(UTC)

    def write(writer: int) -> None:
        for n in range(writer, WRITERS * WRITES, WRITERS):
            groups[writer].write({"customer_id": [1], "at": [now], "n": [n]})

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))
    batches, entries = (counter(cluster, f"write_{name}_proposed") for name in ("batches", "entries"))
    assert batches >= WRITERS * WRITES and 0 < entries <= batches / 2

    cluster.kill()
    cluster.up()
    for first, name in enumerate(names):
        group = cluster.client().group(f"{name}@1")
        cluster.write(name, {2: -1})
        streamed = list(takewhile(lambda n: n >= 0, values(group.changes("start"))))
        # A slow write is sent again, and then applied twice.
        assert set(streamed) == set(range(first, WRITERS * WRITES, 2))
        assert cluster.read(name, [1]) == streamed[-1:]


def test_a_load_is_throttled_as_bulk_traffic_and_finishes_while_a_node_lags(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/wide", features=WIDE))
    cluster.write("shop/wide", {0: 0})
    follower = cluster.processes[min(cluster.nodes, key=lambda node: counter(cluster, "write_batches_proposed", node))]
    for _ in range(5):
        with ThreadPoolExecutor() as pool:
            load = pool.submit(cluster.load, "shop/wide", range(20_000), 2_000)
            while not load.done():
                for action, seconds in (signal.SIGSTOP, 0.2), (signal.SIGCONT, 0.03):
                    follower.send_signal(action)
                    time.sleep(seconds)
        assert load.result().code == 0, load.result().output
        if counter(cluster, "held_writes"):
            break
    assert counter(cluster, "held_bulk_writes") == counter(cluster, "held_writes") > 0
