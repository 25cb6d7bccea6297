"""Measures the CPU time and peak memory of scoring sets, at one size and at ten times that, under one memory limit.

Each run is a new process that writes a Parquet file. No cluster takes part. The items have the history of training.py.
The `shop` runs add one given key with list aggregates, which every row repeats.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

import training
from stoa.offline._queries.visibility import Visibility
from stoa.offline._scoring.compute import compute
from stoa.offline._scoring.key_query import KeyQuery
from stoa.offline._tables.pins import Pin
from stoa.offline._tables.schema import TIME
from stoa.offline._tables.state import State
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._training.build import Options
from training import DAY_US, SCALE, SPAN_US, START_US

AT_US = START_US + SPAN_US
SHOP_EVENTS = 1000
PLAIN = {"quantized": False, "dropped": False, "default": None}
WINDOW = {"of": 0, "filter_sql": None, "inputs": [0], "window_us": 30 * DAY_US, "hop_us": DAY_US}
SHOPS = training.GROUP | {
    "id": 2,
    "name": "bench/shops@1",
    "keys": [("shop", "Int64")],
    "features": [
        {"name": name, "type": kind, **PLAIN}
        for name, kind in {"item": "Int64", "total": "Int64", "recent": "Array<Int64>", "_aggregates": "Binary"}.items()
    ],
    "aggregates": [
        {"position": 1, "function": "sum", "limit": None, **WINDOW},
        {"position": 2, "function": "last", "limit": 10, **WINDOW},
    ],
}
SHOP_COLUMNS = [
    {"name": name, "group": 2, "feature": at, "keys": ["shop"]} for at, name in ((1, "total"), (2, "recent"))
]
VIEWS: dict[str, dict[str, Any]] = {
    "items": training.VIEW,
    "shop": {
        "name": "bench/rank@1",
        "keys": [("id", "Int64"), ("shop", "Int64")],
        "groups": [training.GROUP, SHOPS],
        "columns": [*training.VIEW["columns"], *SHOP_COLUMNS],
    },
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="the history has 10 times as many rows")
    parser.add_argument("--memory-limit", default="1GiB")
    parser.add_argument("--no-scale", action="store_true", help="omit the runs at 10 times the size")
    parser.add_argument("--run", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.run:
        print(json.dumps(run_here(given.run[0], Path(given.run[1]), given.memory_limit)))
        return
    found: dict[str, list[dict[str, float]]] = {name: [] for name in VIEWS}
    for keys in [given.keys] if given.no_scale else [given.keys, given.keys * SCALE]:
        with tempfile.TemporaryDirectory(prefix="stoa-bench-") as directory:
            generate(Path(directory), keys)
            for name, runs in found.items():
                command = [sys.executable, __file__, "--memory-limit", given.memory_limit, "--run", name, directory]
                runs.append(json.loads(subprocess.check_output(command)))
                print(f"{name}_{keys:<12}{json.dumps(runs[-1])}", flush=True)
    for name, (small, large) in () if given.no_scale else found.items():
        print(f"{name}_scaled", json.dumps({figure: round(large[figure] / small[figure], 2) for figure in small}))


def generate(directory: Path, keys: int) -> None:
    training.generate(directory, keys)
    table, order = Table.create(Storage(directory / "shops"), State("bench", SHOPS)), np.arange(SHOP_EVENTS) + 1
    times = pa.array(AT_US - DAY_US + order, TIME)
    columns = {"item": order, "_order": order, "_event_time": times, "_arrival_time": times}
    constants = {"shop": 1, "_supplied": "0", "_deleted": False, "_sequence": 0, "_source": "stream"}
    writer = table.writer()
    writer.write(pa.table(columns | {name: pa.repeat(value, SHOP_EVENTS) for name, value in constants.items()}))
    table.commit(replace(table.state, order=SHOP_EVENTS), writer.close())


def run_here(name: str, directory: Path, memory_limit: str) -> dict[str, float]:
    view, cpu = VIEWS[name], time.process_time()
    tables = [Table(Storage(directory / folder)) for folder in ("history", "shops")[: len(view["groups"])]]
    query = KeyQuery(view, {"shop": pa.array([1])} if name == "shop" else {}, None)
    pins, options = {one.spec.name: Pin.of(one) for one in tables}, Options(memory_limit=memory_limit, progress=False)
    scoring = compute(query, view, pins, AT_US, Visibility(), options)
    scoring.to_parquet(directory / "scoring.parquet", progress=False)
    if any(scoring.report.missing.values()):
        sys.exit(f"a listed key has no row: {scoring.report}")
    peak_kib = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
    return {
        "rows": len(scoring),
        "cpu_seconds": round(time.process_time() - cpu, 1),
        "peak_gib": round(peak_kib / 2**20, 2),
    }


if __name__ == "__main__":
    main()
