"""Compares `Group.write` with `Group.delete` for one row, and with `stoa load` for a large frame.

Starts a local cluster and prints medians of alternating runs. Install a release build of the package first.
"""

import argparse
import os
import resource
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import numpy as np
import pandas as pd

import stoa
from stoa._program import PROGRAM

FEATURES = [f"f{place}" for place in range(8)]
THREADS = 32

Contenders = dict[str, Callable[[], object]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        client = stoa.local(Path(directory, "cluster"))
        try:
            entity = stoa.Entity("item", keys={"id": "Int64"})
            features = [stoa.Feature(name, "Float32") for name in FEATURES]
            definition = stoa.FeatureGroup("items", project="bench", entity=entity, features=features)
            client.apply(stoa.Project("bench"), entity, definition)
            small_writes(client.group(definition))
            large_writes(client, client.group(definition), Path(directory, "rows.parquet"), given.rows, given.rounds)
        finally:
            client.stop()


def small_writes(group: stoa.Group) -> None:
    columns = {"id": [1]} | {name: [0.5] for name in FEATURES}
    frame = pd.DataFrame(columns)
    contenders: Contenders = {
        "delete, dict": lambda: group.delete(columns),
        "write, dict": lambda: group.write(columns),
        "delete, pandas": lambda: group.delete(frame),
        "write, pandas": lambda: group.write(frame),
    }
    seconds = compare(contenders, 1000)
    for kind in ("dict", "pandas"):
        print(f"one row, {kind}: write / delete = {seconds[f'write, {kind}'] / seconds[f'delete, {kind}']:.2f}")
    for threads in (1, THREADS):
        with ThreadPoolExecutor(threads) as pool:
            start = time.perf_counter()
            done = list(pool.map(lambda key: group.write(columns | {"id": [key]}), range(3000)))
            print(f"{threads} threads: {len(done) / (time.perf_counter() - start):,.0f} one-row writes/s")


def large_writes(client: stoa.Client, group: stoa.Group, file: Path, rows: int, rounds: int) -> None:
    random, names = np.random.default_rng(0), count()
    frame = pd.DataFrame({"id": np.arange(rows)} | {name: random.random(rows, "float32") for name in FEATURES})
    # Resets the peak to the current size.
    Path("/proc/self/clear_refs").write_text("5")
    before = peak_mib()
    group.write(frame, progress=False)
    print(f"a frame of {frame.memory_usage().sum() >> 20} MiB raises peak memory by {peak_mib() - before} MiB")
    frame.to_parquet(file)
    environment = os.environ | {"STOA_SEEDS": ",".join(client.seeds), "STOA_CERTS": client.certs}

    def load() -> None:
        command = [str(PROGRAM), "load", f"--name={next(names)}", group.name, str(file)]
        subprocess.run(command, env=environment, check=True, capture_output=True)

    contenders: Contenders = {"stoa load": load, "write": lambda: group.write(frame, name=str(next(names)))}
    seconds = compare(contenders, rounds)
    print(f"{rows:,} rows: rate of write / rate of stoa load = {seconds['stoa load'] / seconds['write']:.2f}")


def compare(contenders: Contenders, rounds: int) -> dict[str, float]:
    """Prints the median wall and client CPU time of each, and returns the wall times."""
    samples: dict[str, list[tuple[float, float]]] = {name: [] for name in contenders}
    for _ in range(rounds):
        for name, run in contenders.items():
            wall, cpu = time.perf_counter(), cpu_seconds()
            run()
            samples[name].append((time.perf_counter() - wall, cpu_seconds() - cpu))
    medians = {
        name: [statistics.median(column) for column in zip(*runs, strict=True)] for name, runs in samples.items()
    }
    for name, (wall, cpu) in medians.items():
        print(f"  {name:15} {wall * 1000:9.2f} ms, {cpu * 1000:9.2f} ms of client CPU")
    return {name: wall for name, (wall, _) in medians.items()}


def cpu_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def peak_mib() -> int:
    return int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


if __name__ == "__main__":
    main()
