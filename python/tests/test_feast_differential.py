"""Random Feast operations give the same reads with Stoa as with Feast's SQLite store.

`FEAST_SEEDS=N` runs the first N seeds, and `FEAST_SEEDS=A:B` a range. The intended differences, which
docs/guides/feast.md lists, are in `Run.rows_for_sqlite` and `comparable`.
"""

import asyncio
import logging
import os
import random
import re
import time
import uuid
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from feast import Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, PushSource, RepoConfig
from feast import types as t
from feast.protos.feast.serving.ServingService_pb2 import FieldStatus

import stoa
from stoa._consequences import KINDS

SEEDS = range(*map(int, os.environ.get("FEAST_SEEDS", "3").split(":")))
STEPS = 30
START = datetime.now(UTC).replace(microsecond=0) - timedelta(days=1)
SECOND = timedelta(seconds=1)
TIME = pa.timestamp("us", "UTC")
OVERSIZED = "é" * 40_000
INVALID_KEYS = ["", "k" * 1025]

# Join key: its Feast type, its Arrow type, and the keys in use. "-" and 0 are the plugin's placeholders.
KEYS = {
    "user": (t.Int64, pa.int64(), [0, 1, -7, 2**40]),
    "Shop": (t.String, pa.string(), ["-", "a", "ü" * 512, "b", *INVALID_KEYS]),
}
# Feast type: Arrow types that a source may have, and values.
TYPES = {
    t.Bool: ([pa.bool_()], [False, True]),
    t.Int32: ([pa.int32(), pa.int64()], [0, -1, 300, 2**31 - 1, -(2**31)]),
    t.Int64: ([pa.int64()], [0, -1, 2**40, -(2**52)]),
    t.Float32: ([pa.float32(), pa.float64()], [0.0, 0.1, -3.5, float("inf"), float("nan")]),
    t.Float64: ([pa.float64()], [0.0, 0.1, 1e300, float("nan")]),
    t.String: ([pa.string(), pa.large_string()], ["", "ä", "x" * 200, "y" * 65_536, OVERSIZED]),
    t.Bytes: ([pa.binary()], [b"\0", b"\xff" * 130]),
    t.UnixTimestamp: ([TIME], [START, datetime(1960, 1, 1, 0, 0, 0, 500, UTC)]),
    t.Array(t.Int64): ([pa.list_(pa.int64())], [[], [-1, 2**40]]),
    t.Array(t.Float32): ([pa.list_(pa.float32())], [[], [0.1] * 40]),
    t.Array(t.String): ([pa.list_(pa.string())], [[], ["", "ä"]]),
}
WIDER = {t.Int32: t.Int64, t.Float32: t.Float64}


@dataclass
class View:
    name: str
    keys: list[str]
    features: dict[str, Any]
    removed: dict[str, Any] = field(default_factory=dict)
    ever_lost_a_feature: bool = False
    # For each key, the event time and created time of its row, if that was written since the last change of features.
    newest: dict[tuple[Any, ...], tuple[datetime, datetime]] = field(default_factory=dict)

    def definition(self, store: FeatureStore) -> FeatureView:
        path = str(Path(store.repo_path, f"{self.name}.parquet"))
        rows = FileSource(name=f"{self.name}_rows", path=path, timestamp_field="at", created_timestamp_column="made")
        kinds = {key: KEYS[key][0] for key in self.keys} | self.features
        return FeatureView(
            name=self.name,
            entities=[entity(key) for key in self.keys],
            schema=[Field(name=name, dtype=kind) for name, kind in kinds.items()],
            source=PushSource(name=f"{self.name}_feed", batch_source=rows),
        )


class Run:
    """One project in SQLite and one in Stoa. Two processes use Stoa, one with each engine, and either may act."""

    def __init__(self, seed: int, client: stoa.Client, log: pytest.LogCaptureFixture) -> None:
        self.random, self.client, self.log = random.Random(seed), client, log
        self.project = f"d{uuid.uuid4().hex}"
        online = {"type": "stoa", "seeds": client.seeds, "certs": client.certs, "accept": list(KINDS)}
        online["on_bad"] = "skip"
        self.sqlite = opened("expected", {"type": "sqlite", "path": "online.db"}, "local")
        self.stores = [opened(self.project, online, engine) for engine in ("local", "feast_stoa.StoaComputeEngine")]
        self.views: dict[str, View] = {}
        self.clock = START

    def step(self) -> None:
        self.random.shuffle(self.stores)
        steps = {self.create: 3, self.add: 2, self.remove: 1, self.widen: 3, self.push: 6, self.materialize: 6}
        steps |= {self.delete: 2, self.teardown: 0.5}
        view = self.random.choice(list(self.views.values())) if self.views else None
        step = self.random.choices(list(steps), list(steps.values()))[0] if view else self.create
        print(step.__name__, view and view.name, "with", self.stores[0].config.batch_engine_config)
        step(view)
        if self.views:
            self.compare()

    def create(self, _: View | None) -> None:
        for name in [name for name in ("one", "Two", "three") if name not in self.views][:1]:
            keys = self.random.choice([["user"], ["Shop"], ["user", "Shop"]])
            kinds = [self.random.choice(list(WIDER)), *self.random.choices(list(TYPES), k=4)]
            self.views[name] = View(name, keys, {f"f{place}": kind for place, kind in enumerate(kinds)})
            self.apply(self.views[name])

    def add(self, view: View) -> None:
        name = self.random.choice([*view.removed, f"F{len(view.features) + len(view.removed)}"])
        view.features[name] = view.removed.pop(name, None) or self.random.choice(list(TYPES))
        self.apply(view)

    def remove(self, view: View) -> None:
        if len(view.features) > 1:
            name = self.random.choice(list(view.features))
            view.removed[name], view.ever_lost_a_feature = view.features.pop(name), True
            self.apply(view)

    def widen(self, view: View) -> None:
        for name in [name for name, kind in view.features.items() if kind in WIDER][:1]:
            view.features[name] = WIDER[view.features[name]]
            self.apply(view)

    def delete(self, view: View) -> None:
        del self.views[view.name]
        self.apply(view)

    def teardown(self, _: View | None) -> None:
        self.views.clear()
        for store in (self.sqlite, self.stores[0]):
            store.teardown()
        assert not [name for name in self.client.names("group") if name.startswith(self.project)]

    def apply(self, changed: View) -> None:
        changed.newest.clear()
        for store in (self.sqlite, self.stores[0]):
            views = [view.definition(store) for view in self.views.values()]
            # SQLite does not update precomputed vectors when it materializes.
            service = FeatureService(name="all", features=views, precompute_online=store is not self.sqlite)
            deleted = [] if changed.name in self.views else [changed.definition(store)]
            store.apply([*map(entity, KEYS), *views, service], objects_to_delete=deleted, partial=not deleted)

    def push(self, view: View) -> None:
        rows = self.rows(view, self.random.choices(self.keys(view), k=6))
        kept, problems = self.rows_for_sqlite(view, rows)
        self.log.clear()
        if self.random.random() < 0.5:
            self.stores[0].push(f"{view.name}_feed", rows.to_pandas(), allow_registry_cache=False)
        else:
            asyncio.run(self.stores[0].push_async(f"{view.name}_feed", rows.to_pandas(), allow_registry_cache=False))
        assert self.warned(view) == problems
        if kept:
            self.sqlite.push(f"{view.name}_feed", kept.to_pandas(), allow_registry_cache=False)

    def materialize(self, view: View) -> None:
        rows = self.rows(view, self.random.sample(self.keys(view), 4))
        kept, problems = self.rows_for_sqlite(view, rows)
        self.log.clear()
        for store, table in [(self.stores[0], rows), (self.sqlite, kept)]:
            if table:
                pq.write_table(table, Path(store.repo_path, f"{view.name}.parquet"))
                store.materialize(START - timedelta(days=1), self.clock + SECOND, [view.name])
        assert self.warned(view) == problems

    def keys(self, view: View) -> list[tuple[Any, ...]]:
        if len(view.keys) == 1:
            return [(value,) for value in KEYS[view.keys[0]][2]]
        return [(0, "-"), (0, "a"), (1, "-"), (1, "b"), (0, "")]

    def rows(self, view: View, keys: list[tuple[Any, ...]]) -> pa.Table:
        """Mostly new events. Others are late, or have the event time of the stored row and another created time."""
        times = []
        for key in keys:
            self.clock += SECOND + timedelta(microseconds=1)
            at, made = view.newest.get(key, (self.clock, self.clock))
            earlier = made - (self.clock - START)
            others = [(at - SECOND, self.clock), (at, earlier), (at, self.clock)] if key in view.newest else []
            times.append(self.random.choice([(self.clock, self.clock), *others]))
        columns = {name: pa.array(values, KEYS[name][1]) for name, *values in zip(view.keys, *keys, strict=True)}
        columns |= {name: pa.array(values, TIME) for name, *values in zip(("at", "made"), *times, strict=True)}
        for name, kind in view.features.items():
            types, values = TYPES[kind]
            nulls = [None] * self.random.randrange(2)
            columns[name] = pa.array(self.random.choices(values + nulls, k=len(keys)), self.random.choice(types))
        return pa.table(columns)

    def rows_for_sqlite(self, view: View, rows: pa.Table) -> tuple[pa.Table, Counter[str]]:
        """SQLite stores every write. Stoa keeps the newest event, skips invalid keys and nulls oversized values."""
        kept, problems = [], Counter[str]()
        for row in rows.to_pylist():
            key, times = tuple(row[name] for name in view.keys), (row["at"], row["made"])
            if row.get("Shop") in INVALID_KEYS:
                problems["their key"] += 1
                continue
            for name in [name for name, value in row.items() if value == OVERSIZED]:
                row[name] = None
                problems["the value"] += 1
            if times >= view.newest.get(key, times):
                view.newest[key] = times
                kept.append(row)
        return pa.Table.from_pylist(kept, rows.schema), problems

    def warned(self, view: View) -> Counter[str]:
        problems = Counter[str]()
        for record in self.log.records:
            if record.name == "feast_stoa":
                found = re.match(rf"feature view {view.name}: (\d+) of .* because (\w+ \w+)", record.getMessage())
                assert found, record.getMessage()
                problems[found[2]] += int(found[1])
        return problems

    def compare(self) -> None:
        pairs = [(user, shop) for user in [*KEYS["user"][2], 9] for shop in [*KEYS["Shop"][2], "unknown"]]
        self.random.shuffle(pairs)
        keys = dict(zip(KEYS, map(list, zip(*pairs, strict=True)), strict=True))
        names = [f"{view.name}:{name}" for view in self.views.values() for name in view.features]
        # SQLite takes the time of a row from any of its features, even one that was removed when it was last written.
        untimed = tuple(f"{view.name}__" for view in self.views.values() if view.ever_lost_a_feature)
        by_service, is_async = self.random.random() < 0.5, self.random.random() < 0.5

        def read(store: FeatureStore) -> dict[str, list[Any]]:
            request = store.get_feature_service("all") if by_service else names, dict(keys), True
            if is_async and store is not self.sqlite:
                return comparable(asyncio.run(store.get_online_features_async(*request)), untimed)
            return comparable(store.get_online_features(*request), untimed)

        for store in (self.sqlite, *self.stores):
            store.refresh_registry()
        expected = read(self.sqlite)

        def differences(store: FeatureStore) -> list[str]:
            found = read(store)
            assert found.keys() == expected.keys()
            cells = [(name, *cell) for name in found for cell in zip(pairs, found[name], expected[name], strict=True)]
            return [f"{name} {key!s:.20}: {a!s:.60}, not {b!s:.60}" for name, key, a, b in cells if a != b]

        wrong = differences(self.stores[0])
        assert not wrong, "in the process that acted"
        # The other process may read a replica that is still applying the write.
        end = time.monotonic() + 10
        while (wrong := differences(self.stores[1])) and time.monotonic() < end:
            time.sleep(0.01)
        assert not wrong, "in the other process"


def comparable(response: Any, untimed: tuple[str, ...]) -> dict[str, list[Any]]:
    """For each feature, the value, status and event time of each row."""
    columns = {}
    for (name, values), vector in zip(response.to_dict().items(), response.proto.results, strict=True):
        # SQLite keeps whole seconds.
        times = [at.seconds for at in vector.event_timestamps]
        # A feature that was added after its row was written is not found in SQLite, and null in Stoa.
        statuses = [
            FieldStatus.PRESENT if at and status == FieldStatus.NOT_FOUND else status
            for status, at in zip(vector.statuses, times, strict=True)
        ]
        columns[name] = list(
            zip(values, statuses, map(bool, times) if name.startswith(untimed) else times, strict=True)
        )
    return columns


def entity(key: str) -> Entity:
    return Entity(name=f"{key}_entity", join_keys=[key], value_type=KEYS[key][0].to_value_type())


def opened(project: str, online: dict[str, Any], engine: str) -> FeatureStore:
    repository = Path.cwd() / project
    repository.mkdir(exist_ok=True)
    paths = {"repo_path": repository, "registry": str(repository / "registry.db")}
    return FeatureStore(
        config=RepoConfig(project=project, provider="local", online_store=online, batch_engine=engine, **paths)
    )


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_random_operations_are_read_as_from_sqlite(
    seed: int, client: stoa.Client, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "feast_stoa")
    run = Run(seed, client, caplog)
    for _ in range(STEPS):
        run.step()
    run.teardown(None)
