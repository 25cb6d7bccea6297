"""Stoa as the online store of Feast: `type: stoa` in feature_store.yaml."""

from feast.repo_config import ONLINE_STORE_CLASS_FOR_TYPE

from ._engine import StoaComputeEngine, StoaComputeEngineConfig
from ._store import StoaOnlineStore, StoaOnlineStoreConfig

__all__ = ["StoaComputeEngine", "StoaComputeEngineConfig", "StoaOnlineStore", "StoaOnlineStoreConfig"]

# This covers an interpreter that started before this package was installed, or that does not read .pth files.
ONLINE_STORE_CLASS_FOR_TYPE.setdefault("stoa", "feast_stoa.StoaOnlineStore")
