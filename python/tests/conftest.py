"""The tests of a module share one cluster, and define their own feature groups in it.

Each history keeps the archiver and the nodes polling, so a cluster for all modules would slow down the later ones.
"""

import itertools
import warnings
from collections.abc import Iterator
from dataclasses import replace
from tempfile import TemporaryDirectory
from typing import Any

import pytest

import stoa
from stoa._consequences import KINDS
from support import Define

pytest_plugins = ["package_fixtures"]

_numbers = itertools.count()


@pytest.fixture(scope="module")
def client() -> Iterator[stoa.LocalClient]:
    with TemporaryDirectory() as directory:
        client = stoa.local(directory)
        client.apply(stoa.Project("p", owner="tests"))
        yield client
        client.stop()


@pytest.fixture(scope="module")
def define(client: stoa.Client) -> Define:
    def define(features: dict[str, Any], keys: Any = None, **more: Any) -> tuple[stoa.Group, stoa.View]:
        name = f"t{next(_numbers)}"
        entity = stoa.Entity(name, keys=keys or {"id": "Int64"})
        columns = [stoa.Feature(*feature) for feature in features.items()]
        if more.get("aggregates"):
            more["event_id"] = more.get("event_id") or "none"
        group = stoa.FeatureGroup(name, project="p", entity=entity, features=columns, **more)
        view = stoa.FeatureView(f"{name}_view", project="p", entities=[entity], features=[group])
        client.apply(entity, group, view)
        return client.group(group), client.view(view)

    return define


@pytest.fixture(scope="module")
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
