"""Compares training sets with a hand-written DuckDB ASOF join and with Feast's file engine, on the same files.

Each run is a new process that joins a Parquet file of labels into memory; its imports are not timed. No cluster takes
part. The history has 8 Float32 features, a TTL of 90 days, 10 rows per key in one year, and a tie in every tenth row.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

from stoa.offline._tables.pins import Pin
from stoa.offline._tables.schema import TIME
from stoa.offline._tables.state import State
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._training.duckdb_job import join_labels

FEATURES = [f"f{place}" for place in range(8)]
DAY_US = 86_400 * 10**6
START_US, SPAN_US, TTL_US = 20_089 * DAY_US, 365 * DAY_US, 90 * DAY_US
ROWS_PER_LABEL = ROWS_PER_KEY = SCALE = 10
COMMIT_ROWS = 1_000_000

GROUP = {
    "id": 1,
    "name": "bench/items@1",
    "keys": [("id", "Int64")],
    "ttl_us": TTL_US,
    "serve_last": False,
    "late_horizon_us": 7 * DAY_US,
    "schema_version": 1,
    "features": [
        {"name": name, "type": "Float32", "quantized": False, "dropped": False, "default": None} for name in FEATURES
    ],
}
VIEW = {
    "name": "bench/train@1",
    "keys": GROUP["keys"],
    "groups": [GROUP],
    "columns": [{"name": name, "group": 1, "feature": at, "keys": ["id"]} for at, name in enumerate(FEATURES)],
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--labels", type=int, default=1_000_000, help="the history has 10 times as many rows")
    parser.add_argument("--feast-labels", type=int, help="a smaller size for the comparison with Feast; 0 omits it")
    parser.add_argument("--no-scale", action="store_true", help="omit the run at 10 times the size")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--run", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.run:
        print(json.dumps(run_here(given.run[0], Path(given.run[1]))))
        return
    feast_labels = given.labels if given.feast_labels is None else given.feast_labels
    runs = [("stoa", given.labels), ("duckdb", given.labels)]
    runs += [("stoa", feast_labels), ("feast", feast_labels)] if feast_labels else []
    runs += [] if given.no_scale else [("stoa", given.labels * SCALE)]
    medians = measure(list(dict.fromkeys(runs)), given.rounds)

    def speed(than: str, labels: int, bar: float) -> dict[str, Any]:
        ratio = medians[than, labels]["seconds"] / medians["stoa", labels]["seconds"]
        return {"labels": labels, "ratio": round(ratio, 2), "bar": bar, "holds": ratio >= bar}

    found: dict[str, Any] = {f"{name}_{labels}": figures for (name, labels), figures in medians.items()}
    found["to_duckdb"] = speed("duckdb", given.labels, 0.8)
    if feast_labels:
        found["to_feast"] = speed("feast", feast_labels, 10)
    if not given.no_scale:
        large = medians["stoa", given.labels * SCALE]
        ratio = large["seconds"] / medians["stoa", given.labels]["seconds"]
        found["scaled_time"] = {"ratio": round(ratio, 2), "bar": 12, "holds": ratio <= 12}
        found["scaled_memory"] = {"gib": large["peak_gib"], "bar": 8, "holds": large["peak_gib"] <= 8}
    lines = (f"{name:<18}{json.dumps(figures)}" for name, figures in found.items())
    print(json.dumps(found, indent=2) if given.json else "\n".join(lines))


def measure(runs: list[tuple[str, int]], rounds: int) -> dict[tuple[str, int], dict[str, float]]:
    samples: dict[tuple[str, int], list[dict[str, Any]]] = {run: [] for run in runs}
    with tempfile.TemporaryDirectory(prefix="stoa-bench-") as directory:
        for labels in {labels for _, labels in runs}:
            generate(Path(directory, str(labels)), labels)
        for _ in range(rounds):
            for name, labels in runs:
                command = [sys.executable, __file__, "--run", name, f"{directory}/{labels}"]
                samples[name, labels].append(json.loads(subprocess.check_output(command).splitlines()[-1]))
    for name, labels in runs:
        if name == "duckdb" and samples[name, labels][0]["digest"] != samples["stoa", labels][0]["digest"]:
            sys.exit("the training set differs from the hand-written join")
    figures = ("seconds", "cpu_seconds", "peak_gib")
    return {
        run: {figure: round(statistics.median(one[figure] for one in found), 2) for figure in figures}
        for run, found in samples.items()
    }


def generate(directory: Path, labels: int) -> None:
    random, rows = np.random.default_rng(0), labels * ROWS_PER_LABEL
    table = Table.create(Storage(directory / "history"), State("bench", GROUP))
    for first in range(0, rows, COMMIT_ROWS):
        order = np.arange(first, min(first + COMMIT_ROWS, rows)) + 1
        keys = random.integers(rows // ROWS_PER_KEY, size=len(order))
        times = START_US + order * (SPAN_US // rows)
        keys[1::10], times[1::10] = keys[::10][: len(keys[1::10])], times[::10][: len(keys[1::10])]
        columns = {"id": keys, "_event_time": pa.array(times, TIME), "_arrival_time": pa.array(times, TIME)}
        columns |= {name: random.random(len(order), "float32").astype("float64") for name in FEATURES}
        constants = {"_supplied": "0-7", "_deleted": False, "_sequence": 0, "_source": "stream"}
        columns |= {"_order": order} | {name: pa.repeat(value, len(order)) for name, value in constants.items()}
        writer = table.writer()
        writer.write(pa.table(columns))
        table.commit(replace(table.state, order=int(order[-1])), writer.close())
    times = pa.array(START_US + random.integers(SPAN_US, size=labels), TIME)
    columns = {"id": random.integers(rows // ROWS_PER_KEY, size=labels), "at": times, "label": random.random(labels)}
    pq.write_table(pa.table(columns), directory / "labels.parquet", row_group_size=1 << 18)
    # Feast skips directories whose names start with an underscore.
    (directory / "files").mkdir()
    for at, file in enumerate(table.files):
        (directory / "files" / f"{at:05}.parquet").hardlink_to(table.storage.uri_of(file.path))


def run_here(name: str, directory: Path) -> dict[str, Any]:
    join = {"stoa": with_stoa, "duckdb": by_hand, "feast": with_feast}[name](directory)
    wall, cpu = time.perf_counter(), time.process_time()
    result = join()
    found = {"seconds": time.perf_counter() - wall, "cpu_seconds": time.process_time() - cpu}
    found["peak_gib"] = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0]) / 2**20
    # Weighted by position, so that it also covers the order of the rows.
    weights = np.arange(len(result), dtype="uint64") * 2 + 1
    hashes = (pd.util.hash_array(result[column].to_numpy()) for column in result.column_names)
    return found | {"digest": [int((one * weights).sum()) for one in hashes]}


def with_stoa(directory: Path) -> Callable[[], pa.Table]:
    def join() -> pa.Table:
        pins = {"bench/items@1": Pin.of(Table(Storage(directory / "history")))}
        return join_labels(VIEW, pins, directory / "labels.parquet", "at").to_arrow()

    return join


def by_hand(directory: Path) -> Callable[[], pa.Table]:
    is_live = f"epoch_us(h._event_time) >= epoch_us(l.at) - {TTL_US}"
    query = f"""
        SELECT l.id, l.at, l.label, {", ".join(f"CASE WHEN {is_live} THEN h.{name} END AS {name}" for name in FEATURES)}
        FROM (
            SELECT *, file_row_number AS place, epoch_us("at")::HUGEINT * {1 << 64} + {(1 << 63) - 1} AS position
            FROM read_parquet('{directory}/labels.parquet', file_row_number = true)
        ) l
        ASOF LEFT JOIN (
            SELECT id, _event_time, epoch_us(_event_time)::HUGEINT * {1 << 64} + _order AS position,
                {", ".join(f"{name}::FLOAT AS {name}" for name in FEATURES)}
            FROM read_parquet('{directory}/files/*.parquet')
        ) h ON l.id = h.id AND l.position >= h.position
        ORDER BY l.place"""
    settings = {"autoinstall_known_extensions": False, "temp_directory": str(directory / "spill")}
    return lambda: duckdb.connect(config=settings).sql(query).to_arrow_table()


def with_feast(directory: Path) -> Callable[[], pa.Table]:
    import feast
    from feast.types import Float64

    config = feast.RepoConfig(
        project="bench",
        provider="local",
        registry=str(directory / "registry.db"),
        offline_store="file",
        online_store={"type": "sqlite", "path": str(directory / "online.db")},
        entity_key_serialization_version=3,
    )
    store = feast.FeatureStore(config=config)
    item = feast.Entity(name="item", join_keys=["id"], value_type=feast.ValueType.INT64)
    source = feast.FileSource(path=str(directory / "files"), timestamp_field="_event_time")
    schema, ttl = [feast.Field(name=name, dtype=Float64) for name in FEATURES], timedelta(microseconds=TTL_US)
    store.apply([item, feast.FeatureView(name="items", entities=[item], schema=schema, ttl=ttl, source=source)])

    def join() -> pa.Table:
        labels = pd.read_parquet(directory / "labels.parquet").rename(columns={"at": "event_timestamp"})
        return store.get_historical_features(labels, [f"items:{name}" for name in FEATURES]).to_arrow()

    return join


if __name__ == "__main__":
    main()
