"""A pytest plugin that points Feast's own tests at a local cluster of Stoa; see docs/internals/development.md."""

import os
import tempfile
from collections.abc import Iterator
from typing import Any

import pytest

import stoa

os.environ |= {"FULL_REPO_CONFIGS_MODULE": __name__, "FEAST_IS_LOCAL_TEST": "True"}
# The tests read rows that are older than the ttl of their views.
_STORE = ({"type": "stoa", "enforce_ttl": False, "accept": ["delete-rows", "break-readers"]}, None)
# These tests are about another store: they start DynamoDB, or set a Redis option.
_OF_OTHERS = ("_dynamo", "test_entity_ttl_online_store")


class _Stores(dict[str, Any]):
    """Stoa also runs the tests that ask for one of these stores by name, and runs those for all stores once."""

    def values(self) -> Any:
        return [_STORE]


AVAILABLE_ONLINE_STORES = _Stores.fromkeys(["redis", "sqlite", "mongodb"], _STORE)
AVAILABLE_OFFLINE_STORES: list[Any] = []


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if any(word in item.name for word in _OF_OTHERS):
            item.add_marker(pytest.mark.skip("of another store"))


@pytest.fixture(scope="session", autouse=True)
def cluster() -> Iterator[None]:
    # The variable has excluded the cloud stores. If it stayed set, some tests would pass without doing anything.
    del os.environ["FEAST_IS_LOCAL_TEST"]
    with tempfile.TemporaryDirectory() as directory:
        client = stoa.local(directory)
        _STORE[0].update(seeds=client.seeds, certs=client.certs)
        yield
        client.stop()
