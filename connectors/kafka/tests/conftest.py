"""The tests share one broker, schema registry and cluster. STOA_PROGRAM and STOA_INGEST_PROGRAM name the programs."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.broker import Broker
from harness.pipeline import Pipeline
from harness.registry import Registry, RegistryProxy
from harness.serializers import Serializers
from harness.store import Store
from harness.tools import need_java, program

os.environ["NO_PROXY"] = os.environ["no_proxy"] = "127.0.0.1,localhost"


@pytest.fixture(scope="session", autouse=True)
def programs() -> None:
    need_java()
    for variable in ("STOA_PROGRAM", "STOA_INGEST_PROGRAM"):
        os.environ[variable] = os.path.abspath(program(variable))


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    with Broker(tmp_path_factory.mktemp("kafka")) as broker:
        yield broker


@pytest.fixture(scope="session")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with Registry(tmp_path_factory.mktemp("registry")) as registry:
        yield registry


@pytest.fixture(scope="session")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    with Store(tmp_path_factory.mktemp("cluster")) as store:
        yield store


@pytest.fixture
def proxy(registry: Registry) -> Iterator[RegistryProxy]:
    with RegistryProxy(registry) as proxy:
        yield proxy


@pytest.fixture
def pipeline(store: Store, broker: Broker, tmp_path: Path) -> Iterator[Pipeline]:
    with Pipeline(store, broker, tmp_path) as pipeline:
        yield pipeline


@pytest.fixture
def serialize(registry: Registry, pipeline: Pipeline) -> Serializers:
    return Serializers(registry, pipeline.topic)
