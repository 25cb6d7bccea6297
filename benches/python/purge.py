"""Compares `stoa forget purge` with a full backup, each beside 200 reads/s of 100 rows.

Starts a local cluster with default settings. Install a release build of the package first.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import numpy as np
import numpy.typing as npt
import pandas as pd

import stoa
from stoa._program import PROGRAM

FEATURES = [f"f{index}" for index in range(8)]
ERASED_KEYS = 1000
READ_INTERVAL_S = 0.005
TARGET = 2

Keys = npt.NDArray[np.int64]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    keys = np.random.default_rng(0).integers(2**63, size=options.rows)
    erased, kept = np.split(keys, [options.rounds * ERASED_KEYS])
    ratios = []
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        client = stoa.local(Path(directory, "cluster"))
        os.environ.update(STOA_SEEDS=",".join(client.seeds), STOA_CERTS=client.certs)
        try:
            view = fill(client, keys)
            for batch in np.split(erased, options.rounds):
                pd.DataFrame({"id": batch}).to_csv("keys.csv", index=False)
                backup = measure(view, kept, "backup", f"{directory}/backups", "--full")
                ratios.append(measure(view, kept, "forget", "item", "--file=keys.csv", "--purge", "--yes") / backup)
        finally:
            client.stop()
    ratio = statistics.median(ratios)
    print(f"purge: {ratio:.2f} x the time of a backup; target {TARGET} x: {'met' if ratio <= TARGET else 'MISSED'}")


def fill(client: stoa.Client, keys: Keys) -> stoa.View:
    entity, random = stoa.Entity("item", keys={"id": "Int64"}), np.random.default_rng(0)
    features = [stoa.Feature(name, "Float32") for name in FEATURES]
    group = stoa.FeatureGroup("items", project="bench", entity=entity, features=features)
    view = stoa.FeatureView("items", project="bench", entities=[entity], features=[group[name] for name in FEATURES])
    client.apply(stoa.Project("bench"), entity, group, view)
    columns = {name: random.random(len(keys), "float32") for name in FEATURES}
    client.group(group).write(pd.DataFrame({"id": keys, **columns}), progress=False)
    return client.view(view)


def measure(view: stoa.View, keys: Keys, *command: str) -> float:
    """Returns the command's duration. A read fails if it raises an error or lacks a value."""
    random, latencies, failed, started = np.random.default_rng(), [], 0, time.perf_counter()
    with subprocess.Popen([PROGRAM, *command], stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            sent = time.perf_counter()
            try:
                failed += bool(np.isnan(view.get(random.choice(keys, 100)).to_numpy()).any())
            except stoa.StoaError:
                failed += 1
            latencies.append(time.perf_counter() - sent)
            time.sleep(max(0, READ_INTERVAL_S - latencies[-1]))
    if process.returncode:
        raise SystemExit(f"stoa {command[0]} exited with status {process.returncode}")
    seconds, p99 = time.perf_counter() - started, np.percentile(latencies, 99) * 1000
    print(f"{command[0]:7}{seconds:7.2f} s; {failed} of {len(latencies):,} reads failed, p99 {p99:.1f} ms", flush=True)
    return seconds


if __name__ == "__main__":
    main()
