"""Compares the CPU time and allocation of a 100 x 48 read in the Java client with those of an earlier commit.

Needs STOA_PROGRAM, Maven, and a Python with tests/http/requirements.txt.
"""

import argparse
import json
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.extend(str(Path(__file__).resolve().parents[2] / "tests" / name) for name in ("harness", "http", "java"))

from cluster import Cluster
from java_program import compile_program, java
from test_java import TlsCluster
from test_rows import CATALOG, GROUP, ok

FEATURES = {f"f{at}": ("Int32", "Float32", "Int64", "Float64")[at % 4] for at in range(48)}
ROUNDS = 5
# Otherwise java.net.http starts a thread per read on two cores, and threads that have ended cannot be measured.
COMMON_POOL = "-Djava.util.concurrent.ForkJoinPool.common.parallelism=2"


def fill(cluster: Cluster) -> str:
    stored = [{"name": name, "type": kind} for name, kind in FEATURES.items()]
    selected = [{"group": "lab/stored@1", "feature": name} for name in FEATURES]
    group = {**GROUP, "name": "stored", "entity": "item", "event_time": "none", "features": stored}
    view = {**GROUP, "kind": "feature_view", "name": "wide", "entities": ["item"], "features": selected}
    cluster.apply("\n---\n".join(map(json.dumps, [*CATALOG, group, view])))
    rows = [{"id": n, **{name: n + at for at, name in enumerate(FEATURES)}} for n in range(1_000)]
    ok(cluster.ask("POST", "/v1/groups/lab/stored@1/write", cluster.key("lab", "writer"), json={"rows": rows}))
    return cluster.key("lab", "reader")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", default="b0528d64", help="the commit to compare with")
    parser.add_argument("--warmup", type=int, default=20_000, help="reads before the first round")
    parser.add_argument("--reads", type=int, default=1_500, help="reads per round")
    parser.add_argument("--tls", action="store_true")
    options = parser.parse_args()
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        paths = [compile_program("ReadCost", work / "old", options.against), compile_program("ReadCost", work / "new")]
        cluster = stack.enter_context(TlsCluster(work, "tls: true") if options.tls else Cluster(work))
        arguments = (COMMON_POOL, "stoa.client.ReadCost", cluster.url(), cluster.certs / "ca.pem", fill(cluster))
        clients = [stack.enter_context(java(path, *arguments)) for path in paths]
        for ask in clients:
            ask(str(options.warmup))
        rounds = [[ask(str(options.reads)).split() for ask in clients] for _ in range(ROUNDS)]
    for at, unit in enumerate(("CPU microseconds", "allocated bytes")):
        old, new = ([round(float(sides[side][at])) for sides in rounds] for side in (0, 1))
        ratio = statistics.median(new) / statistics.median(old)
        print(f"{unit} per read: {options.against} {old}, current {new}, ratio of medians {ratio:.2f}")


if __name__ == "__main__":
    main()
