"""The port does what its OpenAPI document says, as schemathesis finds with all its checks."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import Cluster
from schema_catalog import CATALOG, NAME, PROJECT, row

pytest.importorskip("schemathesis")
pytestmark = pytest.mark.full

HERE = Path(__file__).resolve().parent
# For one that hangs: schemathesis.toml bounds the work.
RUN_S_MAX = 900
# No API key may call these, so the run cannot drain its cluster. test_nodes.py covers the node and placement routes.
ADMIN_ONLY = {
    "get_audit",
    "get_federation_audit",
    "drain_node",
    "undrain_node",
    "remove_node",
    "pause_placement",
    "resume_placement",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("schema")) as cluster:
        cluster.apply(CATALOG)
        yield cluster


@pytest.fixture(scope="module")
def key(cluster):
    return cluster.key(PROJECT, "owner")


@pytest.fixture(scope="module")
def run(cluster, key):
    cluster.ask("POST", f"/v1/groups/{PROJECT}/{NAME}/write", key, json={"rows": [row(1)]}).raise_for_status()
    env = {
        **os.environ,
        "PYTHONPATH": str(HERE),
        "PYTHONHASHSEED": "0",
        "SCHEMATHESIS_HOOKS": "schema_hooks",
        "STOA_API_KEY": key,
        "STOA_URL": cluster.url(),
    }
    command = [sys.executable, "-m", "schemathesis.cli", "--config-file", str(HERE / "schemathesis.toml")]
    command += ["run", "--checks", "all", "--no-color", cluster.url() + "/openapi.json"]
    return subprocess.run(
        command, cwd=cluster.dir, env=env, capture_output=True, text=True, timeout=RUN_S_MAX, check=False
    )


def test_no_answer_contradicts_the_document(run):
    print(run.stdout, run.stderr)
    assert run.returncode == 0


def test_every_operation_that_is_open_to_keys_was_seen_to_succeed(cluster, run):
    paths = cluster.ask("GET", "/openapi.json").json()["paths"]
    described = {operation["operationId"] for path in paths.values() for operation in path.values()}
    answers = map(json.loads, (cluster.dir / "answers.jsonl").read_text().splitlines())
    assert {operation for operation, status in answers if operation and status < 300} == described - ADMIN_ONLY


def test_the_key_the_view_and_its_row_outlast_the_run(cluster, key, run):
    answer = cluster.ask("GET", f"/v1/views/{PROJECT}/{NAME}/row?id=1", key)
    assert answer.ok, answer.text
    assert {"id": 1, **answer.json()["rows"][0]["values"]} == row(1)
