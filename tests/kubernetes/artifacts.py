"""What the tests of the release artifacts share. `deploy/packaging/verify` installs the artifacts and runs them."""

import os
import tomllib
from pathlib import Path

import pytest

from kubernetes_cluster.tools import REPOSITORY

VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
INSTALLED = Path(os.environ.get("STOA_TEST_INSTALLED", ""))
PACKAGES = INSTALLED / "packages"
PROGRAMS = ("stoa", "stoa-ingest", "stoa-controller")
NOTICES = "THIRD-PARTY-LICENSES.txt"

installed = pytest.mark.skipif("STOA_TEST_INSTALLED" not in os.environ, reason="run deploy/packaging/verify")


def artifact(pattern: str) -> Path:
    (path,) = PACKAGES.glob(pattern)
    return path


def write_prices(directory: Path) -> None:
    """Writes `prices.yaml`, with history and a Kafka source, and `prices.csv`, in which product 1 costs 12.34."""
    definitions = (REPOSITORY / "examples/kafka/prices.yaml").read_text()
    (directory / "prices.yaml").write_text(definitions.replace("event_time: none", "history: true"))
    (directory / "prices.csv").write_text("product_id,price,stock\n1,12.34,77\n")
