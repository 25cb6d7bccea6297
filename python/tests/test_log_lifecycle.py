"""A log has the rows of one view, and commands say what it holds."""

import json
import re
import shlex
import subprocess
import tarfile
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pytest

import stoa
from log_support import ago, logged, readable, stored
from stoa._consequences import KINDS
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._training.labels import SavedLabels
from stoa.offline._training.log_training_set import LogJob
from stoa.offline._training.named import Recipe, SavedTrainingSet
from support import command, eventually, variables

pytestmark = pytest.mark.filterwarnings("ignore:.*(recently read|named training sets)")

DOUBLED = [stoa.OnDemandFeature("left", "budget - 2 * price")]
REQUEST = "a", [1], {"budget": 5.0}


def output(client, *arguments, status):
    done = subprocess.run([stoa._program.PROGRAM, *arguments], env=variables(client), capture_output=True, text=True)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def follow(client, message):
    command(client, *shlex.split(re.search("`stoa (.*?)`", str(message))[1]))


@pytest.mark.full
def test_a_changed_view_does_not_continue_the_log_of_a_dropped_one(new_shop, client):
    shop = new_shop()
    shop.serve([REQUEST])
    assert shop.rows("left") == [(4,)]
    table, changed = client.group(shop.log).history.location, replace(shop.definition, on_demand=DOUBLED)
    client.drop("view", shop.view.name, accept=KINDS)
    for call, view in [(client.plan, changed), (client.apply, replace(changed, logging=None)), (client.apply, changed)]:
        with pytest.raises(stoa.Conflict, match="has the rows of a different definition") as refusal:
            call(view)

    client.apply(replace(changed, version=2))
    follow(client, refusal.value)
    client.apply(changed)
    shop.view = client.view(changed)
    shop.serve([("b", *REQUEST[1:])])
    assert shop.view.log.read().to_arrow().select(["request_id", "left"]).to_pylist() == [
        {"request_id": "b", "left": 3}
    ]
    assert stored(table) == ["a"]


@pytest.mark.full
def test_an_identical_view_continues_the_log_while_the_node_remembers_the_dropped_one(new_shop, client):
    shop = new_shop()
    shop.serve([REQUEST])
    client.apply(replace(shop.definition, logging=False))
    client.apply(shop.definition)
    client.drop("view", shop.view.name, accept=KINDS)
    with pytest.raises(stoa.Conflict, match="the same one with `logging`"):
        client.apply(replace(shop.definition, logging=False))
    client.apply(shop.definition)
    shop.view = client.view(shop.definition)
    shop.serve([("b", *REQUEST[1:])])
    assert readable(client, shop.log) == ["a", "b"]

    client.drop("view", shop.view.name, accept=KINDS)
    for change in range(64):
        client.apply(stoa.Project(shop.project, description=str(change)))
    with pytest.raises(stoa.Conflict, match="an earlier, unknown definition"):
        client.apply(shop.definition)


@pytest.mark.full
def test_a_restore_does_not_put_another_view_over_a_log(new_shop, client):
    shop = new_shop(logging=None)
    command(client, "backup", "backups", "--project", shop.project)
    client.drop("view", shop.view.name, accept=KINDS)
    client.apply(replace(shop.definition, on_demand=DOUBLED, logging=True))
    restore = "restore", "backups", "--project", shop.project, "--overwrite", "--yes", "--continue-history"
    refusal = output(client, *restore, status=1)
    assert "its log has the rows of the current definition" in refusal
    client.drop("view", shop.view.name, accept=KINDS)
    refusal = output(client, *restore, status=1)
    assert "has a log with the rows of another definition" in refusal
    follow(client, refusal)
    command(client, *restore)
    assert "2 * price" not in command(client, "describe", shop.view.name)


@pytest.mark.full
def test_commands_name_a_log_and_say_what_a_drop_does_to_it(new_shop, client):
    shop, dry_run = new_shop(), ["drop", "group", "--dry-run"]
    shop.serve([REQUEST])
    table = client.group(shop.log).history.location
    described = json.loads(command(client, "describe", shop.view.name, "--json"))
    assert described["log"] == {"group": shop.log, "logging": True}
    assert "remove `logging` from the view first" in output(client, *dry_run, shop.log, status=0)
    assert "no logged row" in command(client, "statistics", shop.view.name, "--log", "--model", "mistyped")

    client.apply(replace(shop.definition, logging=False))
    assert f"{shop.log} (logging is off)" in command(client, "describe", shop.view.name)
    eventually(lambda: f"leaves 1 stored row in {table}" in command(client, *dry_run, shop.log))
    assert readable(client, shop.log) == ["a"]


@pytest.mark.full
def test_counts_that_include_resent_rows_say_so(new_shop, client):
    shop, at = new_shop(), ago(minutes=1)
    for _ in range(2):
        logged(client, shop.log, at, resent={"shopper": "resender"})
    assert readable(client, shop.log) == ["resent"]
    table = client.group(shop.log).history.location
    eventually(lambda: re.search(r"(?s)stored rows.*archiving\W+2\W", command(client, "history", "status", shop.log)))
    assert f"{table}: 2 stored rows" in command(client, "forget", "shopper", "shopper=resender", "--yes")


def test_a_recipe_in_format_3_joins_the_rows_that_it_was_saved_with(here):
    fixture = pa.input_stream(Path(__file__).parents[2] / "tests/fixtures/recipe-3.tar.zst", compression="zstd")
    with fixture, tarfile.open(fileobj=fixture, mode="r|") as archive:
        archive.extractall(here, filter="data")
    saved = SavedTrainingSet("shop/served", "shop/rank@1", 3, False, "_training_sets/shop/served", ago(), "")
    assert json.loads(saved.storage.read("recipe.json"))["format"] == 3
    recipe, tables = Recipe.read(saved), {"shop/rank_log@1": Table(Storage("shop/rank_log_v1"))}
    job = LogJob(recipe.view, SavedLabels(saved.storage, recipe.labels), recipe.time, None, None)
    joined = job.join(recipe.view, recipe.pins(saved.name, tables), recipe.visibility)
    training = job.result(saved.name, None)
    assert (joined.checksum, recipe.source.outcomes.group, training.outcomes) == (
        recipe.checksum,
        "shop/orders@1",
        None,
    )
    assert training.to_arrow()["quantity"].to_pylist() == [None, 7, None]
    assert training.to_numpy(missing=-1).tolist() == [[1.5, 3.5], [2.5, 2.5], [-1, -1]]
