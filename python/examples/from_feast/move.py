"""Moves a Feast repository from SQLite to Stoa, in a temporary directory: `python move.py`."""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import pandas as pd
from feast import FeatureStore

import stoa

NOW, DAY = pd.Timestamp.now("UTC"), pd.Timedelta(days=1)
KEYS = {"product_id": [2, 1, 99]}


def serve(repo: Path, online_store: dict[str, Any]) -> dict[str, list[Any]]:
    """The team's workflow, which is the same before and after the move: apply, materialize, read."""
    config = f"project: outlet\nprovider: local\nregistry: registry.db\nonline_store: {json.dumps(online_store)}\n"
    (repo / "feature_store.yaml").write_text(config)
    subprocess.run([Path(sys.executable).with_name("feast"), "apply"], cwd=repo, check=True)
    store = FeatureStore(str(repo))
    store.materialize(NOW - 7 * DAY, NOW)
    return store.get_online_features(["sales:units", "sales:price"], dict(KEYS)).to_dict()


def main(repo: Path) -> None:
    shutil.copy(Path(__file__).with_name("features.py"), repo)
    sales = pd.DataFrame({"product_id": [1, 2], "units": [40, 7], "price": [1.5, 12.25], "at": NOW - DAY})
    sales.to_parquet(repo / "sales.parquet")
    before = serve(repo, {"type": "sqlite", "path": "online.db"})

    # The move itself only changes the online store in feature_store.yaml.
    client = stoa.local(repo / "stoa-data")
    after = serve(repo, {"type": "stoa", "seeds": client.seeds, "certs": client.certs})
    assert after == before
    print("Feast answers as before:", after)

    # Where latency matters, a model can read the same rows without Feast.
    group = client.group("outlet/sales@1")
    features = [stoa.ViewFeature(group.name, name) for name in ("units", "price")]
    client.apply(stoa.FeatureView("rank", project="outlet", entities=[group.entity], features=features))
    print("Without Feast:", client.view("outlet/rank@1").get(KEYS).to_dict())
    client.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory))
