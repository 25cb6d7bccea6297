"""Open views and feature groups after their definitions are dropped and defined again."""

import asyncio
import multiprocessing
import pickle
from typing import Any

import pytest

import stoa
from stoa._consequences import KINDS
from support import Define, another


def drop(client: stoa.Client, group: stoa.Group, view: stoa.View) -> None:
    with another(client) as other:
        other.drop("view", view.name, accept=KINDS)
        other.drop("group", group.name, accept=KINDS)


def recreate(
    client: stoa.Client, old: stoa.Group, rows: dict[str, Any], features: dict[str, Any], key: Any = "Int64"
) -> stoa.View:
    """Defines the group and its view again, with these rows."""
    name = old.name.removeprefix("p/").removesuffix("@1")
    entity = stoa.Entity(f"{name}_{key.lower()}", keys={"id": key})
    columns = [stoa.Feature(*feature) for feature in features.items()]
    group = stoa.FeatureGroup(name, project="p", entity=entity, features=columns)
    view = stoa.FeatureView(f"{name}_view", project="p", entities=[entity], features=[group])
    with another(client) as other:
        other.apply(entity, group, view)
    client.group(group).write(rows)
    return client.view(view)


def values(view: stoa.View, keys: list[Any]) -> list[Any]:
    return view.get(keys, max_age=0).to_dict()["n"]


def expect(view: stoa.View, wanted: list[Any]) -> None:
    assert values(view, [1, 2]) == wanted


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_views_follow_a_definition_with_the_same_columns(client: stoa.Client, define: Define) -> None:
    group, view = define({"n": "Int32"})
    group.write({"id": [1, 2], "n": [1, 2]})
    for_async, pickled = client.view(view.name), pickle.dumps(view)
    drop(client, group, view)
    for options in list[dict[str, Any]]([{}, {"max_age": 0}, {"partial": True}]):
        with pytest.raises(stoa.NotFound, match="dropped"):
            view.get([1], **options)
    with pytest.raises(stoa.NotFound):
        group.delete([1])

    recreate(client, group, {"id": [1], "n": [2**40]}, {"n": "Int64"})
    expect(view, [2**40, None])
    assert asyncio.run(for_async.get_async([1, 2], max_age=0)).to_dict()["n"] == [2**40, None]
    copy = pickle.loads(pickled)
    expect(copy, [2**40, None])
    assert copy.features == {"n": "Int64"}
    child = multiprocessing.get_context("fork").Process(target=expect, args=(view, [2**40, None]))
    child.start()
    child.join(60)
    child.kill()
    assert child.exitcode == 0


@pytest.mark.parametrize(
    ("rows", "features", "key"),
    [
        ({"id": [1], "m": [1], "n": [1]}, {"m": "Int64", "n": "Int64"}, "Int64"),
        ({"id": [1], "n": [1]}, {"n": "Float64"}, "Int64"),
        ({"id": [1], "n": [1]}, {"n": "Int64"}, "Int32"),
    ],
)
def test_views_refuse_other_keys_or_columns(
    client: stoa.Client, define: Define, rows: dict[str, Any], features: dict[str, Any], key: str
) -> None:
    group, view = define({"n": "Int64"})
    copy = pickle.loads(pickle.dumps(view))
    drop(client, group, view)
    assert values(recreate(client, group, rows, features, key), [1]) == [1]
    for old in (view, view, copy, copy):
        with pytest.raises(stoa.NotFound, match="different keys or columns; open it again"):
            old.get([1])
        with pytest.raises(stoa.NotFound, match="open it again"):
            asyncio.run(old.get_async([1]))
        assert (old.keys, old.features) == ({"id": "Int64"}, {"n": "Int64"})


def test_groups_write_and_delete_in_the_new_definition(client: stoa.Client, define: Define) -> None:
    group, view = define({"n": "Int64"})
    by_iterator, by_columns, writer = (client.group(group.name) for _ in range(3))
    copy = pickle.loads(pickle.dumps(group))
    drop(client, group, view)
    new = recreate(client, group, {"id": range(5), "n": range(5)}, {"n": "Int64", "m": "Bool"})
    group.delete([0])
    by_iterator.delete(key for key in [1])
    by_columns.delete({"id": iter([2])})
    copy.delete([3])
    writer.write({"id": [5], "n": [5]})
    assert values(new, list(range(6))) == [None, None, None, None, 4, 5]
    assert group.features == copy.features == {"n": "Int64", "m": "Bool"}


def test_a_group_takes_the_keys_of_its_new_definition(client: stoa.Client, define: Define) -> None:
    group, view = define({"n": "Int64"})
    drop(client, group, view)
    new = recreate(client, group, {"id": ["a", "b"], "n": [1, 2]}, {"n": "Int64"}, "String")
    group.delete(["a"])
    assert (values(new, ["a", "b"]), group.keys) == ([None, 2], {"id": "String"})
    with pytest.raises(stoa.InvalidInput, match="no column id"):
        group.delete({"other": ["b"]})


def test_keys_without_names_are_not_applied_to_other_key_columns(client: stoa.Client) -> None:
    def define(*keys: str) -> stoa.Group:
        entity = stoa.Entity("_".join(keys), keys=dict.fromkeys(keys, "Int64"))
        group = stoa.FeatureGroup("trades", project="p", entity=entity, features=[stoa.Feature("n", "Int8")])
        client.apply(entity, group)
        return client.group(group)

    old = define("buyer", "seller")
    client.drop("group", old.name, accept=KINDS)
    new = define("seller", "buyer")
    new.write({"buyer": [1, 2], "seller": [2, 1], "n": [12, 21]})
    for _ in range(2):
        with pytest.raises(stoa.NotFound, match="name the columns"):
            old.delete([(1, 2)])
    old.delete({"buyer": [1], "seller": [2]})
    assert [n for batch in new.scan() for n in batch["n"].to_pylist()] == [21]


def test_a_view_follows_a_rollback_to_its_original_types(client: stoa.Client, define: Define) -> None:
    group, view = define({"n": "Int32"})
    copy = view
    for value, kind in [(1, "Int64"), (2, "Int32")]:
        drop(client, group, view)
        recreate(client, group, {"id": [1], "n": [value]}, {"n": kind})
        copy = pickle.loads(pickle.dumps(copy))
        expect(view, [value, None])
        expect(copy, [value, None])


def test_scans_and_change_streams_end_with_their_group(client: stoa.Client, define: Define) -> None:
    group, view = define({"n": "Int64"})
    group.write({"id": [1], "n": [1]})
    scan, changes = group.scan(), group.changes("start")
    drop(client, group, view)
    recreate(client, group, {"id": [2], "n": [2]}, {"n": "Int64"})
    for stream in (scan, changes):
        with pytest.raises(stoa.NotFound, match="dropped"):
            next(stream)
    assert group.scan().to_arrow()["n"].to_pylist() == [2]
