"""Feast's feature server in one process, with the rows of ./rows.json in the Redis that is named. Prints its address."""

import json
import socket
import sys
from contextlib import redirect_stdout
from pathlib import Path

import pandas as pd
import uvicorn
from feast import Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast.feature_server import get_app
from feast.types import Float32, Int64


def filled(redis: str) -> FeatureStore:
    keys, rows = zip(*json.loads(Path("rows.json").read_text()), strict=True)
    names = [f"f{at:02}" for at in range(len(rows[0]))]
    frame = pd.DataFrame(list(rows), columns=names, dtype="float32").assign(id=keys, at=pd.Timestamp.now("UTC"))
    frame.to_parquet("rows.parquet")
    online = {"type": "redis", "connection_string": redis}
    store = FeatureStore(config=RepoConfig(project="shop", provider="local", registry="registry", online_store=online))
    entity = Entity(name="id", value_type=ValueType.INT64)
    schema = [Field(name="id", dtype=Int64), *(Field(name=name, dtype=Float32) for name in names)]
    source = FileSource(path="rows.parquet", timestamp_field="at")
    view = FeatureView(name="rows", entities=[entity], schema=schema, source=source)
    store.apply([entity, view, FeatureService(name="rank", features=[view[names]])])
    store.write_to_online_store("rows", frame)
    return store


with redirect_stdout(sys.stderr):
    app = get_app(filled(sys.argv[1]))
listener = socket.create_server(("127.0.0.1", 0))
print(f"127.0.0.1:{listener.getsockname()[1]}", flush=True)
uvicorn.Server(uvicorn.Config(app, log_level="error")).run([listener])
