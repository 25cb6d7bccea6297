"""Each test gets its own clusters. The report of a failed test shows the end of every log."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from recovery_cluster import Cluster
from testbed import Testbed

pytest_plugins = ["package_fixtures"]


@pytest.fixture
def testbed(here: Path) -> Iterator[Testbed]:
    with Testbed(here) as testbed:
        yield testbed
        testbed.print_logs()


@pytest.fixture
def cluster(testbed: Testbed) -> Cluster:
    return testbed.cluster()


@pytest.fixture
def federation(testbed: Testbed) -> tuple[Cluster, Cluster]:
    return testbed.federation()


@pytest.fixture
def backups(testbed: Testbed) -> str:
    return testbed.backups
