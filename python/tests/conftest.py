"""Most tests share one cluster, and define their own feature groups in it."""

import itertools
import warnings
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from tempfile import TemporaryDirectory
from typing import Any

import pytest

import stoa
from stoa._consequences import KINDS
from support import Define

pytest_plugins = ["package_fixtures"]

_numbers = itertools.count()
_archived: list[tuple[stoa.Client, stoa.FeatureGroup]] = []


def cluster_scope(fixture_name: str, config: pytest.Config) -> str:
    """The slow tests leave so many histories to poll that each module needs a new cluster."""
    return "module" if config.getoption("--full") else "session"


@pytest.fixture(scope=cluster_scope)
def client() -> Iterator[stoa.LocalClient]:
    with TemporaryDirectory() as directory:
        client = stoa.local(directory)
        client.apply(stoa.Project("p", owner="tests"))
        yield client
        client.stop()


@pytest.fixture(scope=cluster_scope)
def define(client: stoa.Client, request: pytest.FixtureRequest) -> Define:
    def define(features: dict[str, Any], keys: Any = None, **more: Any) -> tuple[stoa.Group, stoa.View]:
        name = f"t{next(_numbers)}"
        entity = stoa.Entity(name, keys=keys or {"id": "Int64"})
        columns = [stoa.Feature(*feature) for feature in features.items()]
        group = stoa.FeatureGroup(name, project="p", entity=entity, features=columns, **more)
        view = stoa.FeatureView(f"{name}_view", project="p", entities=[entity], features=[group])
        client.apply(entity, group, view)
        if group.history and request.scope == "session":
            _archived.append((client, group))
        return client.group(group), client.view(view)

    return define


@pytest.fixture(scope="module", autouse=True)
def drop_archived_groups() -> Iterator[None]:
    """Each history keeps the archiver and the node polling, which would slow down all later modules."""
    yield
    while _archived:
        client, group = _archived.pop()
        # A test may have dropped them, or added a definition that depends on them.
        with warnings.catch_warnings(), suppress(stoa.StoaError):
            warnings.simplefilter("ignore")
            client.drop("view", f"p/{group.name}_view@1", accept=KINDS)
            client.drop("group", group.full_name, accept=KINDS)


@pytest.fixture(scope=cluster_scope)
def doubles(define: Define) -> stoa.View:
    """x is twice the id, for ids below 5,000."""
    group, view = define({"x": "Float32"})
    group.write({"id": range(5000), "x": range(0, 10000, 2)})
    return view


@pytest.fixture(params=["duckdb", pytest.param("spark", marks=pytest.mark.full)])
def joiner(request):
    from training_support import Joiner

    return Joiner(request.getfixturevalue("spark") if request.param == "spark" else None)


@pytest.fixture
def new_shop(client):
    """Creates a `log_support.Shop`. Its views and histories are removed after the test."""
    from log_support import Shop

    shops = []

    def new_shop(**options):
        shops.append(Shop(client, **options))
        return shops[-1]

    yield new_shop
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for shop in shops:
            client.apply(stoa.Project(shop.project), replace(shop.group, history=None), delete=True, accept=KINDS)


@pytest.fixture(scope="session")
def java(tmp_path_factory):
    from java_support import compile_programs

    return compile_programs(tmp_path_factory.mktemp("java"))
