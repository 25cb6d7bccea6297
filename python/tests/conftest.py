"""Most tests share one cluster, and define their own feature groups in it."""

import itertools
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

import stoa
from support import Define

_numbers = itertools.count()

# Tests must not connect to a cluster that the user's environment names.
for _name in [name for name in os.environ if name.startswith("STOA_") and not name.startswith("STOA_TEST_")]:
    del os.environ[_name]
# Otherwise another test process could take the default ports while a cluster restarts.
os.environ["STOA_DEV_RANDOM_PORTS"] = "1"
# A shell starts background commands with SIGINT ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="also run the slow tests")
    parser.addoption("--spark", choices=["local", "cluster", "connect"], default="local", help="see spark_support.py")


def pytest_itemcollected(item):
    for name in ("spark", "s3"):
        if name in item.nodeid or name in item.fixturenames:
            item.add_marker(name)


def pytest_runtest_setup(item):
    if item.get_closest_marker("full") and not item.config.getoption("--full"):
        pytest.skip("slow; pass --full to run it")


@pytest.fixture(autouse=True)
def here(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    with TemporaryDirectory() as directory:
        monkeypatch.chdir(directory)
        yield Path(directory)


@pytest.fixture(scope="session")
def client() -> Iterator[stoa.LocalClient]:
    with TemporaryDirectory() as directory:
        client = stoa.local(directory)
        client.apply(stoa.Project("p", owner="tests"))
        yield client
        client.stop()


@pytest.fixture(scope="session")
def define(client: stoa.Client) -> Define:
    def define(features: dict[str, Any], keys: Any = None, **more: Any) -> tuple[stoa.Group, stoa.View]:
        name = f"t{next(_numbers)}"
        entity = stoa.Entity(name, keys=keys or {"id": "Int64"})
        columns = [stoa.Feature(*feature) for feature in features.items()]
        group = stoa.FeatureGroup(name, project="p", entity=entity, features=columns, **more)
        view = stoa.FeatureView(f"{name}_view", project="p", entities=[entity], features=[group])
        client.apply(entity, group, view)
        return client.group(group), client.view(view)

    return define


@pytest.fixture(scope="session")
def doubles(define: Define) -> stoa.View:
    """x is twice the id, for ids below 5,000."""
    group, view = define({"x": "Float32"})
    group.write({"id": range(5000), "x": range(0, 10000, 2)})
    return view


@pytest.fixture
def s3(monkeypatch):
    from s3 import S3

    with TemporaryDirectory() as directory:
        server = S3(Path(directory), monkeypatch)
        yield server
        server.close()


@pytest.fixture(scope="session")
def spark_directory():
    with TemporaryDirectory() as directory:
        yield Path(directory)


@pytest.fixture(scope="session")
def spark(request, spark_directory):
    from spark_support import running_spark

    with running_spark(request.config.getoption("--spark"), spark_directory) as session:
        yield session


@pytest.fixture(scope="session")
def spark_cluster(request):
    if request.config.getoption("--spark") == "local":
        pytest.skip("needs executors; pass --spark=cluster or --spark=connect")
    return request.getfixturevalue("spark")


@pytest.fixture(params=["duckdb", pytest.param("spark", marks=pytest.mark.full)])
def joiner(request):
    from training_support import Joiner

    return Joiner(request.getfixturevalue("spark") if request.param == "spark" else None)
