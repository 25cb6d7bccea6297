"""Background work stays off the read threads, runs at a lower priority, and has a budget while reads are served."""

import contextlib
import os
import re
from pathlib import Path

from documents import CUSTOMER, WIDE, project, table
from ports import IS_PORTABLE
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

ROWS = 3_000


def metric(cluster: Cluster, name: str) -> list[float]:
    texts = (cluster.http("/metrics", node=node).body for node in cluster.nodes)
    return [float(re.findall(rf"^stoa_{re.escape(name)} (\S+)", text, re.MULTILINE)[0]) for text in texts]


def sent_by_bulk_threads(cluster: Cluster, destination: str) -> float:
    """Takes a backup and returns the bytes of it that bulk threads sent over TCP."""
    name = 'bulk_sent_bytes_total{thread="bulk"}'
    before = sum(metric(cluster, name))
    cluster.must("backup", destination)
    return sum(metric(cluster, name)) - before


def niceness(process: int) -> dict[str, int]:
    """By the first word of each thread's name."""
    found = {}
    for thread in Path(f"/proc/{process}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name = (thread / "comm").read_text().strip().split("-")[0]
            found[name] = os.getpriority(os.PRIO_PROCESS, int(thread.name))
    return found


def test_a_backup_is_background_work_even_without_capabilities(testbed: Testbed) -> None:
    cluster = testbed.cluster(background={"cpu_percent": 80, "disk_mib_per_s": 64})
    if os.geteuid() == 0:
        program, wrapper = cluster.program, cluster.dir / "unprivileged"
        wrapper.write_text(f'#!/bin/sh\nexec setpriv --bounding-set=-sys_nice --inh-caps=-sys_nice {program} "$@"\n')
        wrapper.chmod(0o755)
        cluster.program = str(wrapper)
        cluster.kill(3)
        cluster.up()
    cluster.apply(project("shop"), CUSTOMER, *table("shop/orders", features=WIDE))
    assert cluster.load("shop/orders", range(ROWS), 8).code == 0

    before = sum(metric(cluster, "background_cpu_seconds_total"))
    # A client uses QUIC while a slow TCP handshake is pending, and a backup this small can finish in that time.
    assert any(sent_by_bulk_threads(cluster, f"backup-{attempt}") > ROWS * 32 for attempt in range(20))
    assert metric(cluster, 'bulk_sent_bytes_total{thread="reads"}') == [0, 0, 0]
    assert sum(metric(cluster, "background_cpu_seconds_total")) > before

    def is_limited_after_a_read() -> bool:
        cluster.reads("shop/orders", {7: 7}, node=1)
        return metric(cluster, "background_cpu_limit_cores")[0] in (0.8, 0.4, 0.2)

    until(is_limited_after_a_read)
    until(lambda: metric(cluster, "background_cpu_limit_cores") == [0, 0, 0])
    assert metric(cluster, "background_disk_limit_bytes") == [64 << 20] * 3

    for process in cluster.processes.values():
        nice = niceness(process.pid)
        if IS_PORTABLE:
            assert len(set(nice.values())) == 1
            continue
        assert nice["reads"] <= nice["http"]
        assert nice["tokio"] == min(nice["http"] + 5, 19)
        assert nice["bulk"] == nice["background"] == min(nice["tokio"] + 3, 19)
