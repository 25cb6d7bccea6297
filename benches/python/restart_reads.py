"""Measures what a killed node reads from disk before it is ready, by table size. Needs Linux and a release build."""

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
FEATURES = [f"f{index}" for index in range(8)]
ROWS_PER_FILE = 5_000_000
POLL_INTERVAL_S = 0.02
STEP_MAX_S = 900
TARGET_RATIO = 1.5


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the stoa binary")
    parser.add_argument("--rows", type=int, nargs=2, default=[10_000_000, 50_000_000], help="the two table sizes")
    parser.add_argument("--updates", type=int, default=100_000, help="random rows to overwrite before each restart")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    random, medians = np.random.default_rng(0), []
    with tempfile.TemporaryDirectory() as root, closing(Cluster(Path(root, "c"), "bench", root, 12)) as cluster:
        cluster.program = str(options.program.resolve())
        cluster.up()
        features = [{"name": name, "type": "Float32"} for name in FEATURES]
        cluster.apply(project("bench"), CUSTOMER, group("bench/items", features))
        for loaded, rows in zip([0, options.rows[0]], options.rows, strict=True):
            for first in range(loaded, rows, ROWS_PER_FILE):
                load(cluster, np.arange(first, min(rows, first + ROWS_PER_FILE)))
            rounds = []
            for _ in range(options.rounds):
                load(cluster, random.choice(rows, options.updates, replace=False))
                rounds.append(restart(cluster))
                print(f"{rows:,} rows: ready after {rounds[-1][1]:.1f} s and {rounds[-1][0] / 2**20:,.0f} MiB")
            medians.append(statistics.median(read for read, _ in rounds))
    ratio = medians[1] / medians[0]
    print(f"ratio of the bytes: {ratio:.2f}; target {TARGET_RATIO}: {'met' if ratio <= TARGET_RATIO else 'MISSED'}")


def load(cluster: Cluster, keys: np.typing.NDArray[np.int64]) -> None:
    columns = {name: np.random.default_rng().random(len(keys), "float32") for name in FEATURES}
    pd.DataFrame({"customer_id": keys, "at": pd.Timestamp.now("UTC"), **columns}).to_parquet(cluster.dir / "in.parquet")
    cluster.must("load", "bench/items@1", "in.parquet", timeout=STEP_MAX_S)


def restart(cluster: Cluster) -> tuple[int, float]:
    """Kills a node, and starts it with an empty page cache. Returns the bytes and seconds until it is ready."""
    cluster.wait_until_healthy()
    cluster.kill(NODE)
    os.sync()
    for path in filter(Path.is_file, (cluster.dir / f"node-{NODE}").rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    started = time.perf_counter()
    cluster.start(NODE)
    while cluster.http("/readyz", node=NODE).status != 200:
        if time.perf_counter() - started > STEP_MAX_S:
            raise SystemExit(f"the node is not ready after {STEP_MAX_S} s")
        time.sleep(POLL_INTERVAL_S)
    (read,) = re.findall(r"^read_bytes: (\d+)", Path(f"/proc/{cluster.processes[NODE].pid}/io").read_text(), re.M)
    return int(read), time.perf_counter() - started


if __name__ == "__main__":
    main()
