"""The tests share one broker, schema registry and cluster. STOA_PROGRAM and STOA_INGEST_PROGRAM name the programs."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from kafka_services.broker import Broker
from kafka_services.downloads import download
from kafka_services.pipeline import Pipeline
from kafka_services.registry import Registry, RegistryProxy
from kafka_services.serializers import Serializers
from kafka_services.store import Store
from kafka_services.tools import missing, program

os.environ["NO_PROXY"] = os.environ["no_proxy"] = "127.0.0.1,localhost"
os.environ["STOA_DEV_RANDOM_PORTS"] = "1"


@pytest.fixture(scope="session", autouse=True)
def programs() -> None:
    for variable in ("STOA_PROGRAM", "STOA_INGEST_PROGRAM"):
        os.environ[variable] = os.path.abspath(program(variable))
    for command in ("java", "mvn"):
        if not shutil.which(command):
            missing(f"Kafka and the schema registry need `{command}`")
    download()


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
