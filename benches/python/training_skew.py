"""Compares the CPU time of training on one bot key with that for the same events spread over many keys.

The events fall within one hop, and 5% of them are labels. They arrive up to a minute late. No cluster takes part.
"""

import argparse
import json
import statistics
import tempfile
import time
import warnings
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from stoa.offline._tables.pins import Pin
from stoa.offline._tables.schema import ORIGIN, TIME
from stoa.offline._tables.state import State
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._training.duckdb_job import join_labels

HOUR_US = 3600 * 10**6
START_US = 20_089 * 24 * HOUR_US
EVENTS_PER_KEY, EVENTS_PER_LABEL, BAR = 100, 20, 2
FIELDS = {"sku": "Int64", "event": "Int64"}
CASES: dict[str, tuple[str, dict[str, Any]]] = {
    **{name: ("Int64", {"function": name}) for name in ("count", "sum", "min", "max")},
    **{name: ("Float64", {"function": name}) for name in ("mean", "stddev")},
    "distinct": ("Int64", {"function": "distinct", "limit": 50}),
    "last": ("Array<Int64>", {"function": "last", "limit": 10}),
    "aligned": ("Array<Int64>", {"function": "last", "limit": 10, "aligned": [0, 1], "inputs": [0, 1]}),
    "most_frequent": ("Array<Int64>", {"function": "most_frequent", "limit": 3, "among": 50}),
    "lifetime": ("Int64", {"function": "sum", "window_us": 0, "hop_us": 0}),
    "event_id": ("Int64", {"function": "count"}),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    warnings.filterwarnings("ignore", ".*duplicates arrived")
    with tempfile.TemporaryDirectory(prefix="stoa-bench-") as directory:
        keys = {"people": max(given.events // EVENTS_PER_KEY, 1), "bot": 1}
        inputs = [generate(Path(directory, name), given.events, count) for name, count in keys.items()]
        for case in CASES:
            for as_served in (False, True):
                rounds = [[cpu_seconds(case, *one, as_served=as_served) for one in inputs] for _ in range(given.rounds)]
                people, bot = map(statistics.median, zip(*rounds, strict=True))
                figures = {"people_s": round(people, 2), "bot_s": round(bot, 2), "ratio": round(bot / people, 2)}
                name = f"bot_{case}{'_as_served' * as_served}"
                print(f"{name:<30}{json.dumps(figures | {'bar': BAR, 'holds': bot <= BAR * people})}")


def group_of(case: str) -> dict[str, Any]:
    kind, options = CASES[case]
    features = FIELDS | {"value": kind, ORIGIN: "Binary"}
    defaults = {"position": len(FIELDS), "of": 0, "inputs": [0], "limit": None, "filter_sql": None}
    return {
        "id": 1,
        "name": "bench/clicks@1",
        "keys": [("id", "Int64")],
        "ttl_us": None,
        "serve_last": False,
        "late_horizon_us": HOUR_US,
        "schema_version": 1,
        "features": [{"name": name, "type": kind, "quantized": False} for name, kind in features.items()],
        "aggregates": [defaults | {"window_us": 168 * HOUR_US, "hop_us": 6 * HOUR_US} | options],
        "event_id": [1] if case == "event_id" else [],
        "event_id_limit": 1000,
        "event_id_horizon_us": None,
    }


def generate(directory: Path, events: int, keys: int) -> tuple[Table, pa.Table]:
    random, order = np.random.default_rng(0), np.arange(events) + 1
    arrivals = START_US + HOUR_US + order * (2 * HOUR_US // events)
    columns = {
        "_event_time": pa.array(arrivals - random.integers(HOUR_US // 60, size=events), TIME),
        "_arrival_time": pa.array(arrivals, TIME),
        "_order": order,
        "sku": random.integers(300, size=events),
        "event": order - (order % 20 == 0),
    }
    columns["id"] = random.integers(keys, size=events + 1)[columns["event"]]
    constants = {"_supplied": "0-1", "_deleted": False, "_sequence": 0, "_source": "stream"}
    rows = pa.table(columns | {name: pa.repeat(value, events) for name, value in constants.items()})
    table = Table.create(Storage(directory), State("bench", group_of("count")))
    with table.writer() as writer:
        writer.write(rows)
        table.commit(replace(table.state, order=events), writer.close())
    return table, pa.table({"id": rows["id"], "at": rows["_arrival_time"]})[::EVENTS_PER_LABEL]


def cpu_seconds(case: str, table: Table, labels: pa.Table, *, as_served: bool) -> float:
    group, column = group_of(case), {"name": "value", "group": 1, "feature": len(FIELDS), "keys": ["id"]}
    view = {"name": "bench/train@1", "keys": group["keys"], "groups": [group], "columns": [column]}
    start = time.process_time()
    result = join_labels(view, {group["name"]: Pin.of(table)}, labels, "at", as_served=as_served).to_arrow()
    assert result["value"].null_count < len(labels) / 10
    return time.process_time() - start


if __name__ == "__main__":
    main()
