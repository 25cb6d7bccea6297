"""Measures the CPU time that logging adds to a 100 x 48 read in the Java client.

Needs STOA_PROGRAM, Maven, and a Python with tests/http/requirements.txt. It runs no archiver, so the logged rows must
fit in the nodes' budget for unarchived rows.
"""

import argparse
import json
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.extend(str(Path(__file__).resolve().parents[2] / "tests" / name) for name in ("harness", "http", "java"))

from cluster import Cluster, until
from java_program import compile_program, java
from java_reads import FEATURES, fill
from test_rows import GROUP

ROUNDS = 5
LOGGED_ROWS = (0, 10, 100)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--warmup", type=int, default=5_000, help="reads that log one row, before the first round")
    parser.add_argument("--reads", type=int, default=150, help="reads per round and number of logged rows")
    options = parser.parse_args()
    selected = [{"group": "lab/stored@1", "feature": name} for name in FEATURES]
    view = {**GROUP, "kind": "feature_view", "name": "wide", "entities": ["item"], "features": selected}
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        path, cluster = compile_program("LogCost", work / "client"), stack.enter_context(Cluster(work, partitions=1))
        key = fill(cluster)
        cluster.apply(json.dumps(view | {"logging": True}))
        until("the setting", lambda: "logging" in cluster.ask("GET", "/v1/views/lab/wide@1", key).json())
        ask = stack.enter_context(java(path, "stoa.client.LogCost", cluster.url(), key))
        ask(f"{options.warmup} 1")
        rounds = [[float(ask(f"{options.reads} {rows}")) for rows in LOGGED_ROWS] for _ in range(ROUNDS)]
    for at, rows in enumerate(LOGGED_ROWS):
        ratio = statistics.median(times[at] / times[0] for times in rounds)
        print(
            f"{rows} rows logged: {[round(times[at]) for times in rounds]} CPU microseconds per read, ratio {ratio:.2f}"
        )


if __name__ == "__main__":
    main()
