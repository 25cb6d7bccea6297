"""A buffered writer counts each event once while partitions split and leaders fail."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

import documents
from recovery_cluster import Cluster

KEYS = range(40)


@pytest.mark.full
def test_events_count_once_through_a_split_and_lost_leaders(cluster: Cluster) -> None:
    events = documents.table("shop/events", aggregates=documents.SUMS)
    cluster.apply(documents.CUSTOMER, documents.project("shop"), *events)

    def disturb() -> None:
        cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
        for node in sorted(cluster.processes)[:2]:
            cluster.kill(node)
            cluster.start(node)
            cluster.wait_until_healthy()

    with cluster.client() as client, ThreadPoolExecutor() as pool:
        with client.group("shop/events@1").buffered_writer(timeout=60) as writer:
            faults, rounds = pool.submit(disturb), 0
            while not faults.done():
                for key in KEYS:
                    writer.write_row({"customer_id": key, "at": datetime.now(UTC), "n": key})
                rounds += 1
                time.sleep(0.01)
        faults.result()
        counted = client.view("shop/events@1").get(list(KEYS), max_age=0, timeout=60).to_dict()
    assert counted == {"events": [rounds] * len(KEYS), "total": [rounds * key for key in KEYS]}
