"""Compares `stoa load` into a feature group with history, until its last row is archived, with a plain load.

Starts a local cluster and prints medians of alternating runs. Install a release build of the package first.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

import stoa
from stoa._consequences import KINDS
from stoa._program import PROGRAM
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table

FEATURES = [f"f{place}" for place in range(8)]
YEAR_US = 365 * 86_400 * 10**6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=5_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        file, random = Path(directory, "rows.parquet"), np.random.default_rng(0)
        times = np.sort(random.integers(54 * YEAR_US, 55 * YEAR_US, given.rows)).view("datetime64[us]")
        columns = {"id": random.integers(0, given.rows // 10, given.rows), "at": times}
        pq.write_table(pa.table(columns | {name: random.random(given.rows, "float32") for name in FEATURES}), file)
        client = stoa.local(Path(directory, "cluster"))
        try:
            runs = [load(client, file, history) for _ in range(given.rounds) for history in (False, True)]
        finally:
            client.stop()
    plain, archived = ([statistics.median(one) for one in zip(*runs[at::2], strict=True)] for at in (0, 1))
    print(f"plain load:       {plain[0]:6.2f} s, {given.rows / plain[0]:,.0f} rows/s")
    print(f"with history:     {archived[0]:6.2f} s, and archived {archived[1]:.2f} s later, without a gap")
    print(f"the archiver:     {archived[2]:6.2f} s of CPU, {given.rows / archived[2]:,.0f} rows per CPU second")
    print(f"its peak memory:  {archived[3]:6.0f} MiB")
    print(f"rate of the archiver on one core / rate of a plain load = {plain[0] / archived[2]:.2f}")
    print(f"rate with history / rate of a plain load, on shared cores = {plain[0] / sum(archived[:2]):.2f}")


def load(client: stoa.LocalClient, file: Path, history: bool) -> tuple[float, float, float, float]:
    """The seconds of the load and until it is archived, and the archiver's CPU seconds and peak MiB."""
    entity, features = stoa.Entity("item", keys={"id": "Int64"}), [stoa.Feature(name, "Float32") for name in FEATURES]
    group = stoa.FeatureGroup("g", project="bench", entity=entity, features=features, event_time="at", history=history)
    client.apply(stoa.Project("bench"), entity, group)
    flush = client.group(group).history.flush if history else lambda: None
    flush()
    environment = os.environ | {"STOA_SEEDS": ",".join(client.seeds), "STOA_CERTS": client.certs}
    cpu, start = archiver_usage(client)[0], time.perf_counter()
    subprocess.run([PROGRAM, "load", group.full_name, file], env=environment, check=True, capture_output=True)
    loaded = time.perf_counter()
    flush()
    end, (used, peak) = time.perf_counter(), archiver_usage(client)
    if history:
        table = Table(Storage(client.group(group).history.location))
        assert (table.state.order, table.state.gaps) == (pq.read_metadata(file).num_rows, ())
    client.drop("group", group.full_name, accept=KINDS)
    client.discard_drop(group.full_name)
    return loaded - start, end - loaded, used - cpu, peak


def archiver_usage(client: stoa.LocalClient) -> tuple[float, float]:
    cluster = (client.directory / "lock").read_text().strip()
    process = Path("/proc", subprocess.check_output(["pgrep", "-P", cluster, "-f", "stoa.offline"], text=True).strip())
    fields = (process / "stat").read_text().rpartition(") ")[2].split()
    peak_kib = int((process / "status").read_text().split("VmHWM:")[1].split()[0])
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), peak_kib / 1024


if __name__ == "__main__":
    main()
