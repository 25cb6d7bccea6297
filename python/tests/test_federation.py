"""A client of a home cluster, with projects in a member."""

import pickle
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from feast import types

import feast_project
import stoa
from support import command, eventually

PERSON = stoa.Entity("person", keys={"id": "Int64"})


@pytest.fixture(scope="module")
def home(clusters) -> stoa.Client:
    return clusters[0]


@pytest.fixture(scope="module")
def clusters() -> Iterator[tuple[stoa.Client, stoa.Client]]:
    with TemporaryDirectory() as directory, ExitStack() as stack:
        home, member = stoa.local(f"{directory}/home"), stoa.local(f"{directory}/member")
        stack.callback(home.stop)
        stack.callback(member.stop)
        # Both archivers get the same destination.
        (home.directory / "stoa-history").mkdir(exist_ok=True)
        (member.directory / "stoa-history").symlink_to(home.directory / "stoa-history")
        command(member, "federation", "join", "member", "--yes", "--home", home.seeds[0], "--home-certs", home.certs)
        home.apply(PERSON)
        yield home, member


def group_of(project: str, feature: str) -> stoa.FeatureGroup:
    features = [stoa.Feature(feature, "Int32")]
    return stoa.FeatureGroup("g", project=project, entity=PERSON, features=features, history=True)


def stored(group: stoa.Group) -> list[int]:
    return sorted(key for batch in group.scan() for key in batch["id"].to_pylist())


def archived(location: str) -> set[int]:
    return set(pq.read_table(DeltaTable(location).file_uris(), columns=["id"], partitioning=None)["id"].to_pylist())


@pytest.mark.full
def test_rows_training_sets_and_erasure_span_clusters(home: stoa.Client) -> None:
    people, carts = group_of("crm", "age"), group_of("shop", "n")
    rank = stoa.FeatureView("rank", project="shop", entities=[PERSON], features=[carts, people])
    projects = stoa.Project("crm"), stoa.Project("shop", cluster="member")
    grant = stoa.Grant(group=people, features=["age"], to="shop")
    assert home.apply(projects, people, carts, grant, rank).unconfirmed_clusters == ()
    here, there, view = home.group(people), pickle.loads(pickle.dumps(home.group(carts))), home.view(rank)
    there.register_consumer("c")
    changes = there.changes()
    here.write({"id": [1, 2], "age": [31, 32]})
    there.write({"id": [1, 2], "n": [11, 12]})
    assert isinstance(next(changes), stoa.ChangeBatch) and stored(there) == [1, 2]
    there.acknowledge("c", changes.position)
    there.remove_consumer("c")
    eventually(lambda: view.get([1, 2], partial=True).to_arrow()["age"].to_pylist() == [31, 32])

    view.training_set({"id": [2], "at": [datetime.now(UTC)]}, time="at", name="march")
    assert home.training_set("march").to_arrow().select(["n", "age"]).to_pylist() == [{"n": 12, "age": 32}]
    assert "training set shop/march" in command(home, "lineage", "crm/g@1")
    assert not view.compare().differences

    receipt = home.forget("person", id=[2])
    assert (receipt.groups["crm/g@1"], receipt.groups["shop/g@1"]) == (1, 1)
    # The shared destination has two paths, so the same directory is listed under each.
    remaining = receipt.remaining["training_sets"]
    assert remaining[0]["name"] == "shop/march" and len({Path(one["location"]).resolve() for one in remaining}) == 1
    assert archived(here.history.location) == archived(there.history.location) == {1}
    home.drop_training_set("shop/march")
    assert home.training_sets() == []


@pytest.mark.full
def test_writers_and_history_follow_a_move(clusters) -> None:
    home, member = clusters
    definition = group_of("ads", "clicks")
    view = stoa.FeatureView("v", project="ads", entities=[PERSON], features=[definition])
    home.apply(stoa.Project("ads"), definition, view)
    writer, deleter = home.group(definition), home.group(definition)
    writer.write({"id": [11, 12], "clicks": [1, 2]})
    before = writer.history.location
    home.apply(stoa.Project("ads", cluster="home", mirrors=["member"]))

    def is_mirrored() -> bool:
        # The member's own certificate is not valid at home.
        with suppress(stoa.StoaError):
            return member.view(view).get([11, 12]).to_arrow()["clicks"].to_pylist() == [1, 2]
        return False

    eventually(is_mirrored)
    command(home, "federation", "promote", "ads", "--to=member", "--restart-history")
    writer.write({"id": [13], "clicks": [3]})
    deleter.delete([11])
    assert stored(writer) == [12, 13]
    writer.history.flush()
    assert writer.history.location.endswith("ads/g_v1.2") and archived(writer.history.location) >= {12, 13}
    assert archived(before) == {11, 12}
    home.forget("person", id=[12])
    assert archived(before) == {11}


@pytest.mark.full
def test_feast_follows_its_project_to_a_member(home: stoa.Client) -> None:
    project = feast_project.Project(home, "served")
    rows = feast_project.source("sales", {"shop_id": [1], "units": [7]})
    project.stoa.apply([feast_project.SHOP, feast_project.view("sales", rows, {"units": types.Int64})])
    feast_project.materialize(project.stoa)
    assert feast_project.read(project.stoa, ["sales:units"], shop_id=[1]) == {"units": [7]}
    home.apply(stoa.Project("served", cluster="home", mirrors=["member"]))
    command(home, "federation", "promote", "served", "--to=member")
    home.apply(stoa.Project("served", cluster="member", mirrors=[]))
    assert feast_project.read(project.stoa, ["sales:units"], shop_id=[1]) == {"units": [7]}
