"""A Feast project that is first served from SQLite, for tests that move it to Stoa."""

import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast import types as t
from google.protobuf.json_format import MessageToJson

import stoa
from stoa._consequences import KINDS

NOW = datetime.now(UTC).replace(microsecond=0)
HOUR = timedelta(hours=1)
SHOP = Entity(name="shop", join_keys=["shop_id"], value_type=ValueType.INT64)


class Project:
    """`sqlite` and `stoa` are two stores with separate registries."""

    def __init__(self, client: stoa.Client, name: str = "") -> None:
        self.client, self.name = client, name or f"m{uuid4().hex[:12]}"
        self._online = {"type": "stoa", "seeds": client.seeds, "certs": client.certs, "accept": list(KINDS)}
        self._online["on_bad"] = "skip"
        self.sqlite = self._store("sqlite", {"type": "sqlite", "path": f"{self.name}-online.db"})
        self.stoa = self._store("stoa", self._online)

    def server(self) -> FeatureStore:
        """Another store on Stoa, which keeps the current registry."""
        shutil.copy(f"{self.name}-stoa.db", f"{self.name}-server.db")
        return self._store("server", self._online)

    def catch_up(self, store: FeatureStore | None = None) -> None:
        """Makes the next reads show the writes of other clients, as they show a client's own."""
        store = store or self.stoa
        store.provider.online_store._client(store.config)._link.note_write()

    def groups(self) -> list[str]:
        return sorted(name for name in self.client.names("group") if name.startswith(self.name.lower()))

    def imported(self, dump: str = "") -> subprocess.CompletedProcess[str]:
        """`stoa import` of the whole registry by default, since `feast registry-dump` fails on some views."""
        dump = dump or MessageToJson(self.sqlite.registry.proto())
        command = [Path(sys.executable).with_name("stoa"), "import", "feast", "-"]
        return subprocess.run(command, input=dump, capture_output=True, text=True, check=True)

    def _store(self, role: str, online: dict[str, Any]) -> FeatureStore:
        registry = str(Path(f"{self.name}-{role}.db").absolute())
        return FeatureStore(
            config=RepoConfig(
                project=self.name, provider="local", registry=registry, online_store=online, repo_path=Path.cwd()
            )
        )


def source(name: str, columns: dict[str, Any], at: datetime = NOW - HOUR, **more: Any) -> FileSource:
    table = pa.table(columns)
    pq.write_table(table.append_column("at", pa.array([at] * len(table))), f"{name}.parquet")
    return FileSource(name=name, path=f"{name}.parquet", **{"timestamp_field": "at"} | more)


def view(name: str, rows: Any, features: dict[str, Any], entities: Any = (SHOP,), **more: Any) -> FeatureView:
    """The values of `features` are types or whole fields."""
    keys = {entity.join_key: t.from_value_type(entity.value_type) for entity in entities}
    schema = [one if isinstance(one, Field) else Field(name=of, dtype=one) for of, one in (keys | features).items()]
    return FeatureView(name=name, entities=list(entities), schema=schema, source=rows, **more)


def materialize(store: FeatureStore, *views: str) -> None:
    store.materialize(NOW - 24 * HOUR, NOW, list(views) or None)


def read(store: FeatureStore, features: Any, **keys: Any) -> dict[str, list[Any]]:
    answer = store.get_online_features(features, dict(keys)).to_dict()
    return {name: values for name, values in answer.items() if name not in keys}
