"""Compares the p99 of the Java client with that of the Rust client while the nodes are restarted one by one.

Both read the same 50 rows at the same time, from zone a and over TLS. Needs Maven, a Python with
tests/http/requirements.txt, and STOA_PROGRAM with `stoa-bench` beside it.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.extend(str(Path(__file__).resolve().parents[2] / "tests" / name) for name in ("harness", "http", "java"))

from cluster import NODES, Cluster
from java_program import compile_program
from test_java import TlsCluster
from test_java_faults import ROWS, Service, read

# Long enough that a slow read counts with its whole latency.
DEADLINE_MS = 1_000
WARMUP_READS, WARMUP_RATE = 20_000, 2_000
# The share of its time for which `stoa-bench against` first reads without measuring.
RUST_WARMUP = 0.2
PAUSE_S = 1
TARGET_RATIO = 1.5


def read_with_rust(cluster: Cluster, rate: int, seconds: int) -> Any:
    results = cluster.dir / "rust.json"
    command = [Path(cluster.program).with_name("stoa-bench"), "against", ",".join(cluster.seeds), "--json", results]
    options = f"--view lab/ranked@1 --key id=0..{ROWS} --rows {ROWS} --zone a --deadline-ms {DEADLINE_MS}"
    load = f"--rate {rate} --seconds {seconds}"
    subprocess.run([*command, "--certs", cluster.certs, *options.split(), *load.split()], capture_output=True)
    return json.loads(results.read_text())["runs"][0]


def restart_until(cluster: Cluster, is_done: Callable[[], bool], by: signal.Signals) -> int:
    """Returns the number of restarts."""
    count = 0
    while not is_done():
        node, count = NODES[count % len(NODES)], count + 1
        cluster.kill(node, by=by)
        cluster.start(node)
        cluster.stoa("status", "--wait", "90")
        time.sleep(PAUSE_S)
    return count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=200, help="reads per second of each client")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--kill", action="store_true", help="stop the nodes with SIGKILL instead of SIGTERM")
    options = parser.parse_args()
    os.environ["STOA_ZONE"] = "a"
    with tempfile.TemporaryDirectory() as work, TlsCluster(Path(work), "tls: true", partitions=12) as cluster:
        service = Service(cluster, compile_program("Ranker", Path(work, "java")))
        with service.start(service.nodes) as ask, ThreadPoolExecutor() as threads:
            read(ask, WARMUP_READS, WARMUP_RATE, DEADLINE_MS)
            rust = threads.submit(read_with_rust, cluster, options.rate, options.seconds)
            time.sleep(options.seconds * RUST_WARMUP)
            java = threads.submit(read, ask, options.rate * options.seconds, options.rate, DEADLINE_MS)
            restarts = restart_until(cluster, java.done, signal.SIGKILL if options.kill else signal.SIGTERM)
    of_java, of_rust = java.result(), rust.result()
    rust_p50_ms, rust_p99_ms = of_rust["p50_us"] / 1e3, of_rust["p99_us"] / 1e3
    ratio = of_java["p99_ms"] / rust_p99_ms
    print(f"{restarts} restarts")
    print(f"Java: p50 {of_java['p50_ms']:.2f} ms, p99 {of_java['p99_ms']:.2f} ms, outcomes {of_java['outcomes']}")
    print(f"Rust: p50 {rust_p50_ms:.2f} ms, p99 {rust_p99_ms:.2f} ms, {of_rust['failed']} failed")
    print(f"ratio of p99: {ratio:.2f}; target {TARGET_RATIO}: {'met' if ratio <= TARGET_RATIO else 'MISSED'}")


if __name__ == "__main__":
    main()
