"""A pytest plugin with the options, markers and fixtures that `python/tests` and `tests/platform` share."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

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


def pytest_configure(config):
    config.addinivalue_line("markers", "full: too slow for every commit; runs only with --full")
    config.addinivalue_line("markers", "spark: needs Spark; set on every test with `spark` in its ID or fixtures")
    config.addinivalue_line("markers", "s3: needs an S3 server; set likewise")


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
