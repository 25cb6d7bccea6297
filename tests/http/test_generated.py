"""A client that openapi-python-client generates from the served OpenAPI document."""

import json
import subprocess
import sys
from importlib import import_module

import pytest

from cluster import Cluster

pytest.importorskip("openapi_python_client")

# The generator does not support plain-text bodies, so it is told to send them as bytes. Its hooks only format.
CONFIG = {"content_type_overrides": {"text/plain": "application/octet-stream"}, "post_hooks": []}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("generated")) as cluster:
        cluster.load_example()
        yield cluster


@pytest.fixture(scope="module")
def models(shop):
    (shop.dir / "openapi.json").write_bytes(shop.ask("GET", "/openapi.json").content)
    (shop.dir / "config.json").write_text(json.dumps(CONFIG))
    # A warning means that an operation or a type was left out.
    command = "generate --path openapi.json --config config.json --meta none --output-path stoa_api --fail-on-warning"
    subprocess.run(
        [sys.executable, "-m", "openapi_python_client", *command.split()], cwd=shop.dir, timeout=300, check=True
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(shop.dir)
        yield import_module("stoa_api.models")


@pytest.fixture(scope="module")
def call(shop, models):
    def call(operation, *path, **more):
        return import_module(f"stoa_api.api.{operation}").sync(*path, client=client, stoa_deadline_ms=30_000, **more)

    key = shop.key("shop", "writer")
    with import_module("stoa_api").AuthenticatedClient(
        shop.url(), key, timeout=60, raise_on_unexpected_status=True
    ) as client:
        yield call


def test_it_reads_what_it_wrote(call, models):
    values = {"title": "Wool scarf", "price": "24.90", "units_28d": None}
    row = models.WriteRequestRowsItem.from_dict({"product_id": 9001, **values})
    written = call("rows.write_rows", "shop", "products@1", body=models.WriteRequest(rows=[row]))
    assert written.applied == 1

    read = models.ReadRequest.from_dict({"keys": {"product_id": [9001, 9002]}, "at_least": written.position})
    assert call("rows.read_view", "shop", "rank@1", body=read).rows[0].values.to_dict() == values
    read.layout = models.Layout.COLUMNS
    title = call("rows.read_view", "shop", "rank@1", body=read).columns[0]
    assert (title.values, title.status) == (["Wool scarf", None], [models.Status.PRESENT, models.Status.NOT_FOUND])


def test_it_finds_a_feature(call, models):
    best = call("catalog.search", q="units_28d").found[0]
    assert (best.kind, best.type_, best.description) == (models.Kind.FEATURE, "Int32", "Units sold in 28 days")


def test_an_error_comes_as_a_problem(call, models):
    problem = call("rows.read_row", "shop", "none@1", keys=models.ReadRowKeys.from_dict({"product_id": "1"}))
    assert isinstance(problem, models.Problem)
    assert (problem.status, problem.code) == (404, "NotFound")
