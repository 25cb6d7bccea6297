"""Rebuilds of aggregates beside other work."""

import signal

import pytest

from documents import CUSTOMER, SUMS, ago, group, project, table
from recovery_cluster import Cluster
from waiting import until

ORDERS, KEYS, EVENTS = "shop/orders", range(20), 200


@pytest.mark.full
def test_a_load_that_a_rebuild_interrupts_is_resumed(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(ORDERS, aggregates=SUMS[1:], history=True))
    cluster.archiver()
    file, at = cluster.dir / "orders.csv", ago()
    file.write_text("customer_id,at,n\n" + "".join(f"{key},{at},1\n" for key in KEYS) * EVENTS)
    arguments = "load", f"{ORDERS}@1", file, "--rows-per-batch", 2
    load = cluster.spawn("load", *arguments)
    until(lambda: isinstance(cluster.read(ORDERS, [0])[0], int))
    load.send_signal(signal.SIGSTOP)
    try:
        cluster.must("rebuild", f"{ORDERS}@1", "-f", cluster.definitions(group(ORDERS, aggregates=SUMS)))
    finally:
        load.send_signal(signal.SIGCONT)
    load.wait()
    cluster.must(*arguments)
    trained = cluster.train(ORDERS, [(key, ago()) for key in KEYS], wait=True)
    assert cluster.read(ORDERS, KEYS) == trained == [EVENTS] * len(KEYS)
