"""Times `materialize` and `get_online_features` of Feast with Stoa and with Redis as the online store.

Starts one local Stoa cluster and one Redis server. Needs `redis-server` and `pip install 'feast[redis]'`. The stores
take turns, and each figure is the median of the rounds. CPU time includes the server's. Stoa syncs each write to the
logs of three replicas; Redis has one copy in memory. Exits with 1 if a target is missed.
"""

import argparse
import io
import random
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import feast
import numpy as np
import pandas as pd
import psutil
import redis
from feast.types import Float32, Int64

import stoa

FEATURES = [f"f{number}" for number in range(48)]
REFERENCES = [f"rows:{name}" for name in FEATURES]
ROWS_PER_READ = 100
TARGET = 5.0
START = pd.Timestamp.now("UTC").floor("s") - pd.Timedelta(hours=1)


@dataclass
class Contender:
    name: str
    store: feast.FeatureStore
    server: psutil.Process

    def timed(self, call: Callable[[feast.FeatureStore], object], repeats: int) -> tuple[float, float]:
        """Wall and CPU seconds per call."""
        wall, cpu = time.perf_counter(), self._cpu()
        for _ in range(repeats):
            call(self.store)
        return (time.perf_counter() - wall) / repeats, (self._cpu() - cpu) / repeats

    def _cpu(self) -> float:
        return time.process_time() + sum(self.server.cpu_times()[:2])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=25_000, help="rows per materialization")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory()))
        cluster = stoa.local(directory / "cluster")
        stack.callback(cluster.stop)
        node = psutil.Process(int((cluster.directory / "lock").read_text()))
        port, redis_server = stack.enter_context(running_redis())
        of_stoa = {"type": "stoa", "seeds": cluster.seeds, "certs": cluster.certs}
        of_redis = {"type": "redis", "connection_string": f"127.0.0.1:{port}"}
        contenders = [
            Contender("Redis", opened(directory, "redis", of_redis, "local"), redis_server),
            Contender("Stoa", opened(directory, "engine", of_stoa, "feast_stoa.StoaComputeEngine"), node),
            Contender("Stoa, Feast's engine", opened(directory, "plain", of_stoa, "local"), node),
        ]
        ratios = [materializations(contenders, directory, given.rows, given.rounds)]
        ratios.append(reads(contenders[:2], given.rows, given.rounds * 2))
    return int(min(ratios) < TARGET)


def materializations(contenders: list[Contender], directory: Path, rows: int, rounds: int) -> float:
    def materialize(store: feast.FeatureStore) -> None:
        with redirect_stdout(io.StringIO()):
            store.materialize(START, pd.Timestamp.now("UTC"))

    times: dict[str, list[tuple[float, float]]] = {contender.name: [] for contender in contenders}
    # The first round is small and not counted. Each has later events, since both stores skip what they already have.
    for turn, count in enumerate([ROWS_PER_READ] + [rows] * rounds):
        frame = pd.DataFrame(np.random.default_rng(turn).random((count, len(FEATURES)), np.float32), columns=FEATURES)
        frame.assign(id=range(count), at=START + pd.Timedelta(seconds=turn + 1)).to_parquet(directory / "rows.parquet")
        for contender in contenders:
            times[contender.name].append(contender.timed(materialize, 1))
            ids = random.sample(range(count), ROWS_PER_READ)
            served = contender.store.get_online_features(REFERENCES, {"id": ids}).to_df()
            np.testing.assert_array_equal(served[FEATURES], frame.loc[ids], contender.name)
    return report(f"materialize, {rows:,} rows x {len(FEATURES)}", {name: all[1:] for name, all in times.items()})


def reads(contenders: list[Contender], rows: int, rounds: int) -> float:
    picks = [random.sample(range(rows), ROWS_PER_READ) for _ in range(1000)]

    def read(store: feast.FeatureStore) -> Any:
        return store.get_online_features(REFERENCES, {"id": random.choice(picks)})

    ratios = []
    for title, call in [("", read), (", then to_dict()", lambda store: read(store).to_dict())]:
        times: dict[str, list[tuple[float, float]]] = {contender.name: [] for contender in contenders}
        for _ in range(rounds):
            for contender in contenders:
                times[contender.name].append(contender.timed(call, 50))
        ratios.append(report(f"get_online_features, {ROWS_PER_READ} rows x {len(FEATURES)}{title}", times))
    return min(ratios)


def report(title: str, times: dict[str, list[tuple[float, float]]]) -> float:
    """Prints the medians. Returns how many times faster Stoa is by wall time."""
    medians = {name: [statistics.median(of) for of in zip(*rounds, strict=True)] for name, rounds in times.items()}
    redis_wall, redis_cpu = medians["Redis"]
    print(title)
    for name, (wall, cpu) in medians.items():
        columns = (
            f"wall {wall * 1e3:9.2f} ms {redis_wall / wall:5.1f} x   CPU {cpu * 1e3:9.2f} ms {redis_cpu / cpu:5.1f} x"
        )
        print(f"  {name:<22}{columns}", flush=True)
    return redis_wall / medians["Stoa"][0]


def opened(directory: Path, project: str, online: dict[str, Any], engine: str) -> feast.FeatureStore:
    registry = {"path": str(directory / f"{project}.db"), "cache_ttl_seconds": 0}
    config = feast.RepoConfig(
        project=project, provider="local", registry=registry, online_store=online, batch_engine=engine
    )
    entity = feast.Entity(name="id", value_type=feast.ValueType.INT64)
    schema = [feast.Field(name="id", dtype=Int64), *(feast.Field(name=name, dtype=Float32) for name in FEATURES)]
    source = feast.FileSource(path=str(directory / "rows.parquet"), timestamp_field="at")
    store = feast.FeatureStore(config=config)
    store.apply([entity, feast.FeatureView(name="rows", entities=[entity], schema=schema, source=source)])
    return store


@contextmanager
def running_redis() -> Iterator[tuple[int, psutil.Process]]:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            if not any("Ready to accept connections" in line for line in server.stdout or ()):
                raise RuntimeError("redis-server did not start")
            redis.Redis("127.0.0.1", port).ping()
            yield port, psutil.Process(server.pid)
        finally:
            server.terminate()


if __name__ == "__main__":
    sys.exit(main())
