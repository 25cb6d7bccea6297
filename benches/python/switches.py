"""Times `stoa restore --overwrite` and `stoa rollback`, and the slowest write while each runs.

Starts a local cluster. Install a release build of the package first.
"""

import argparse
import os
import subprocess
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd

import stoa
from stoa._program import PROGRAM

FEATURES = [f"f{index}" for index in range(8)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        client = stoa.local(Path(directory, "cluster"))
        os.environ.update(STOA_SEEDS=",".join(client.seeds), STOA_CERTS=client.certs)
        try:
            group, backups = fill(client, options.rows), f"{directory}/backups"
            measure(group, "backup", backups)
            for _ in range(options.rounds):
                measure(group, "restore", backups, "--overwrite")
                measure(group, "rollback", group.name, "--yes")
        finally:
            client.stop()


def fill(client: stoa.Client, rows: int) -> stoa.Group:
    entity, random = stoa.Entity("item", keys={"id": "Int64"}), np.random.default_rng(0)
    features = [stoa.Feature(name, "Float32") for name in FEATURES]
    definition = stoa.FeatureGroup("items", project="bench", entity=entity, features=features)
    client.apply(stoa.Project("bench"), entity, definition)
    columns = {name: random.random(rows, "float32") for name in FEATURES}
    group = client.group(definition)
    group.write(pd.DataFrame({"id": random.integers(2**63, size=rows), **columns}), progress=False)
    return group


def measure(group: stoa.Group, *command: str) -> None:
    """Runs a command beside back-to-back writes of 100 random keys, so that a pause in any partition delays one."""
    random, latencies, started = np.random.default_rng(), [], time.perf_counter()
    with subprocess.Popen([PROGRAM, *command], stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            sent = time.perf_counter()
            group.write({"id": random.choice(10_000, size=100, replace=False), "f0": random.random(100, "float32")})
            latencies.append(time.perf_counter() - sent)
    if process.returncode:
        raise SystemExit(f"stoa {command[0]} exited with status {process.returncode}")
    seconds = time.perf_counter() - started
    print(f"{command[0]:9}{seconds:7.2f} s; slowest of {len(latencies):,} writes: {max(latencies):.3f} s", flush=True)


if __name__ == "__main__":
    main()
