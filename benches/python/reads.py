"""The contenders of `stoa-bench python`: each reads 100 random rows into a matrix of float32.

After `ready`, a line `NAME SECONDS` on standard input is answered by a line of JSON.
"""

import argparse
import json
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import feast
import numpy as np
import pandas as pd
import redis
from feast.types import Float32, Int64

import stoa

ROWS = 100
Reader = Callable[[list[int]], np.ndarray]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("seeds", "certs", "principal", "zone", "view", "rows", "redis"):
        parser.add_argument(f"--{name}", required=True)
    given, out = parser.parse_args(), sys.stdout
    rows = pd.DataFrame.from_dict(dict(json.loads(Path(given.rows).read_text())), "index", "float32").add_prefix("f")
    keys = rows.index.tolist()
    cluster = {
        "seeds": given.seeds,
        "certs": str(Path(given.certs).absolute()),
        "principal": given.principal,
        "zone": given.zone,
    }
    with tempfile.TemporaryDirectory() as directory, redirect_stdout(sys.stderr):
        view = stoa.connect(**cluster).view(given.view)
        readers: dict[str, Reader] = {
            "stoa": lambda ids: view.get({"id": ids}, timeout=1).to_numpy(),
            "redis_py": of_redis(given.redis, rows),
            "feast_stoa": of_feast(directory, {"type": "stoa", **cluster}, rows),
            "feast_redis": of_feast(directory, {"type": "redis", "connection_string": given.redis}, rows),
        }
        for name, read in readers.items():
            for ids in (random.sample(keys, ROWS) for _ in range(5)):
                np.testing.assert_array_equal(read(ids), rows.loc[ids].to_numpy(), name, strict=True)
        print("ready", file=out, flush=True)
        for name, seconds in map(str.split, sys.stdin):
            print(json.dumps(measure(readers[name], keys, float(seconds))), file=out, flush=True)


def measure(read: Reader, keys: list[int], seconds: float) -> dict[str, float]:
    # The keys are drawn in advance. Drawing takes a large part of a read's time, during which the server would go idle.
    picks = [random.sample(keys, ROWS) for _ in range(1000)]
    times, end = [], time.perf_counter() + seconds
    while not times or time.perf_counter() < end:
        ids = picks[len(times) % len(picks)]
        start = time.perf_counter()
        read(ids)
        times.append(time.perf_counter() - start)
    return {"calls": len(times), "p50_us": statistics.median(times) * 1e6}


def of_redis(address: str, rows: pd.DataFrame) -> Reader:
    """The fastest way to use Redis: one packed row per key, one MGET, and no Python object per value."""
    server = redis.Redis.from_url(f"redis://{address}")
    server.mset({b"row:%d" % key: row.tobytes() for key, row in zip(rows.index, rows.to_numpy(), strict=True)})

    def read(ids: list[int]) -> np.ndarray:
        packed = server.mget([b"row:%d" % key for key in ids])
        return np.frombuffer(b"".join(packed), np.float32).reshape(len(ids), -1)

    return read


def of_feast(directory: str, online: dict[str, Any], rows: pd.DataFrame) -> Reader:
    registry = {"path": f"{directory}/{online['type']}.db", "cache_ttl_seconds": 0}
    config = feast.RepoConfig(project="bench_feast", provider="local", registry=registry, online_store=online)
    entity = feast.Entity(name="id", value_type=feast.ValueType.INT64)
    names = list(rows)
    schema = [feast.Field(name="id", dtype=Int64), *(feast.Field(name=name, dtype=Float32) for name in names)]
    source = feast.FileSource(path=f"{directory}/rows.parquet", timestamp_field="at")
    writer = feast.FeatureStore(config=config)
    writer.apply([entity, feast.FeatureView(name="rows", entities=[entity], schema=schema, source=source)])
    writer.write_to_online_store("rows", rows.reset_index(names="id").assign(at=pd.Timestamp.now("UTC")))
    store, features = feast.FeatureStore(config=config), [f"rows:{name}" for name in names]

    def read(ids: list[int]) -> np.ndarray:
        columns = store.get_online_features(features, {"id": ids}).to_dict()
        return np.array([columns[name] for name in names], np.float32).T

    return read


if __name__ == "__main__":
    main()
