"""What the tests of the chart share."""

import json
import os
import shutil
from pathlib import Path

import pytest
import yaml  # type: ignore[import-untyped]

from kubernetes_cluster.api import Json
from kubernetes_cluster.tools import REPOSITORY, run

CHART = REPOSITORY / "deploy/helm/stoa"
VARIANTS = {
    "default": CHART / "values.yaml",
    "eks": CHART / "values-eks.yaml",
    "one-machine": CHART / "values-one-machine.yaml",
    "all": CHART / "ci/all-values.yaml",
}

full = pytest.mark.skipif(not os.environ.get("STOA_TEST_FULL"), reason="slow: set STOA_TEST_FULL=1")


def program(variable: str) -> Path:
    """The program that an environment variable names. Without it the test skips, or fails in CI."""
    if path := shutil.which(os.environ.get(variable, "")):
        return Path(path).absolute()
    reason = f"{variable} does not name a program"
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


def template(*options: str | Path, values: str = "") -> str:
    return run("helm", "template", "stoa", CHART, *options, "--values=-", stdin=values)


def render(*options: str | Path, values: str = "") -> dict[str, Json]:
    """The objects by KIND/NAME."""
    documents = yaml.load_all(template(*options, values=values), yaml.CSafeLoader)
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in documents if each}


def install(namespace: str, *options: str | Path, values: str = "") -> str:
    """Installs or upgrades the release `stoa`, and returns Helm's output with the notes."""
    return run("helm", "upgrade", "--install", "stoa", CHART, "-n", namespace, *options, "--values=-", stdin=values)


def settings(config_map: Json) -> Json:
    return dict(json.loads(config_map["data"]["settings.json"]))
