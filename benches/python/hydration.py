"""Measures how fast a restarted node loads rows from its snapshots into memory. Needs Linux and a release build."""

import argparse
import os
import re
import statistics
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/harness"))

from documents import CUSTOMER, group, project
from recovery_cluster import Cluster

NODE = 3
POLL_INTERVAL_S = 0.05
ROUND_MAX_S = 600
TARGET_ROWS_PER_CPU_S = 1_000_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the stoa binary")
    parser.add_argument("--rows", type=int, default=3_000_000)
    parser.add_argument("--features", type=int, default=8, help="Float32 features per row")
    parser.add_argument("--threads", type=int, default=os.cpu_count())
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    # A small replay limit leaves nearly all rows in snapshots.
    config = {"partitions": 12, "threads": options.threads, "log": {"replay_mib_max": 4}}
    with tempfile.TemporaryDirectory() as root, closing(Cluster(Path(root, "c"), "bench", root, **config)) as cluster:
        cluster.program = str(options.program.resolve())
        cluster.up()
        fill(cluster, options.rows, [f"f{index}" for index in range(options.features)])
        rate = statistics.median(measure(cluster) for _ in range(options.rounds))
    verdict = "met" if rate >= TARGET_ROWS_PER_CPU_S else "MISSED"
    print(f"hydration: {rate:,.0f} rows/s per core; target {TARGET_ROWS_PER_CPU_S:,}: {verdict}")


def fill(cluster: Cluster, rows: int, names: list[str]) -> None:
    features, random = [{"name": name, "type": "Float32"} for name in names], np.random.default_rng(0)
    cluster.apply(project("bench"), CUSTOMER, group("bench/items", features))
    columns = {name: random.random(rows, "float32") for name in names}
    frame = pd.DataFrame({"customer_id": random.integers(2**63, size=rows), "at": pd.Timestamp.now("UTC"), **columns})
    frame.to_parquet(cluster.dir / "rows.parquet")
    cluster.must("load", "bench/items@1", "rows.parquet", timeout=ROUND_MAX_S)


def measure(cluster: Cluster) -> float:
    """Restarts a node, and returns the rows that it hydrates per CPU second of its whole process."""
    cluster.wait_until_healthy()
    cluster.kill(NODE)
    cluster.start(NODE)
    started, peak, samples = time.perf_counter(), 0, []
    while (elapsed := time.perf_counter() - started) < ROUND_MAX_S:
        found = re.search(r"^stoa_hydration_rows_left (\d+)", cluster.http("/metrics", node=NODE).body, re.MULTILINE)
        left = int(found[1]) if found else peak
        peak = max(peak, left)
        if 0 < left < peak:
            samples.append((peak - left, time.perf_counter(), cpu_seconds(cluster.processes[NODE].pid)))
        elif not left and (peak or cluster.http("/readyz", node=NODE).status == 200):
            break
        time.sleep(POLL_INTERVAL_S)
    if len(samples) < 3:
        raise SystemExit("too few samples of stoa_hydration_rows_left; raise --rows")
    rows, seconds, cpu = np.subtract(samples[-1], samples[0])
    print(f"{peak:,} rows hydrated {elapsed:.1f} s after startup: {rows / seconds:,.0f}/s on {cpu / seconds:.2f} cores")
    return float(rows / cpu)


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
