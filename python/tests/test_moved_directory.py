"""The directory of a local cluster works at once after a rename, and a copy of it is independent of the original."""

import os
import shutil
import subprocess
from contextlib import chdir
from pathlib import Path

import pytest

import stoa
from stoa._program import PROGRAM
from support import command, local_cluster, variables

pytestmark = pytest.mark.full

ENTITY = stoa.Entity("item", keys={"id": "Int64"})
GROUP = stoa.FeatureGroup(
    "items", project="lab", entity=ENTITY, event_time="at", features=[stoa.Feature("price", "Float64")], history=True
)
VIEW = stoa.FeatureView("prices", project="lab", entities=[ENTITY], features=[GROUP], logging=True)
LABELS = {"id": [1, 2], "at": "2026-06-01"}
PRICES = [1.0, 2.0]

with_each_marker = pytest.mark.parametrize("marker", ["current", "empty"])


def fill(client, folder):
    """Stores history, a log, a named training set, an export and a backup in the folder, and a backup beside it."""
    client.apply(stoa.Project("lab"), ENTITY, GROUP, VIEW)
    client.group(GROUP).write({"id": [1, 2], "at": ["2026-03-01"] * 2, "price": PRICES})
    view = client.view(VIEW)
    with view.logger() as logger:
        logger.log(view.get([1, 2], max_age=0, timeout=60), "request", 0.5)
    view.training_set(LABELS, "at", name="first").to_parquet(folder / "export.parquet")
    view.log.read()
    for destination in folder / "backups", folder.parent / "shared":
        command(client, "backup", str(destination))


def create(folder, marker="current"):
    with local_cluster(folder / "stoa-data") as client:
        fill(client, folder)
    if marker == "empty":
        # As earlier releases leave it.
        (folder / "stoa-data/made-by-stoa-dev").write_bytes(b"")
    return folder


def copy(source, target):
    # Nearly all of a node's files is the log's reserve of zeros.
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)
    return target


def prices(client):
    """Those of the named set, a new training set, the log, and an online read."""
    view = client.view(VIEW)
    saved, online = client.training_set("lab/first"), view.get([1, 2], max_age=0, timeout=60)
    found = saved, view.training_set(LABELS, "at"), view.log.read(), online
    return [rows.to_arrow()["price"].to_pylist() for rows in found]


def files(*folders):
    return {path: path.read_bytes() for folder in folders for path in folder.rglob("*") if path.is_file()}


def exports(receipt):
    return [one["path"] for one in receipt.remaining["exports"]]


def run(*arguments, env=None):
    return subprocess.run(
        [PROGRAM, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, env=env
    )


@with_each_marker
def test_a_renamed_folder_works_at_once(here, marker):
    old = create(here / "old", marker)
    authority = (old / "stoa-data/certs/ca.pem").read_bytes()
    new = old.rename(here / "new")
    with local_cluster(new / "stoa-data") as client:
        assert prices(client) == [PRICES] * 4
        receipt = client.forget("item", [2], purge=True, purge_timeout=120)
        assert (receipt.status.state, receipt.warnings) == ("complete", [])
        destinations = new / "backups", new / "stoa-data/stoa-history", here / "shared"
        assert sorted(receipt.recorded_in) == list(map(str, destinations))
        assert exports(receipt) == [str(new / "export.parquet")]
    assert (new / "stoa-data/certs/ca.pem").read_bytes() == authority
    assert not old.exists()


@with_each_marker
def test_a_copy_changes_nothing_of_its_original(here, marker):
    original = create(here / "original", marker)
    second = copy(original, here / "copy")
    before = files(original / "stoa-data/stoa-history", original / "backups", here / "shared")
    with local_cluster(second / "stoa-data") as client:
        client.group(GROUP).history.backfill({"id": [1], "at": ["2026-04-01"], "price": [10.0]})
        assert prices(client) == [PRICES, [10.0, 2.0], PRICES, PRICES]
        receipt = client.forget("item", [2], purge=True, purge_timeout=120)
        assert (receipt.status.state, receipt.warnings) == ("complete", [])
        assert sorted(receipt.recorded_in) == [str(second / "backups"), str(second / "stoa-data/stoa-history")]
        client.drop_training_set("lab/first")
        assert f"It does not use {here / 'shared'}" in (second / "stoa-data/dev.log").read_text()

        assert files(original / "stoa-data/stoa-history", original / "backups", here / "shared") == before
        with local_cluster(original / "stoa-data") as first:
            assert prices(first) == [PRICES] * 4
            first.forget("item", [1])
            command(client, "backup", str(here / "later"))
            for own, other in (client, "shared"), (first, "later"):
                refusal = run("backup", here / other, env=variables(own))
                assert "another copy of this cluster's directory" in refusal.stderr, refusal

        # This backup names the original's history, which now has the erasure of item 1.
        command(client, "restore", str(second / "backups"), "--overwrite")
        assert client.view(VIEW).get([1, 2], max_age=0, timeout=60).to_dict()["price"] == [1.0, None]
        assert [one.location.startswith(str(second)) for one in client.training_sets()] == [True]
        command(client, "backup", str(second / "backups"))

    # A full restart applies the erasures in the external record.
    with local_cluster(second / "stoa-data") as client:
        assert client.view(VIEW).get([1, 2], max_age=0, timeout=60).to_dict()["price"] == [1.0, None]


def test_a_copy_shares_neither_a_linked_history_nor_backups(here):
    with local_cluster("stoa-data") as client:
        fill(client, here / "work")
    shutil.move("stoa-data/stoa-history", "history")
    os.symlink(here / "history", "stoa-data/stoa-history")
    copy("stoa-data", "second")
    with pytest.raises(stoa.StoaError, match=f"it would share {here / 'history'} with the original; copy those files"):
        stoa.local("second")

    os.unlink("second/stoa-history")
    shutil.copytree("history", "second/stoa-history")
    before = files(here / "history", here / "work", here / "shared")
    with local_cluster("second") as client:
        assert prices(client) == [PRICES] * 4
        # Reading the original's backups does not make them a destination again.
        command(client, "restore", "shared", "--overwrite")
        receipt = client.forget("item", [2])
        assert receipt.recorded_in == [str(here / "second/stoa-history")]
        assert exports(receipt) == [str(here / "work/export.parquet")]
    assert files(here / "history", here / "work", here / "shared") == before


@with_each_marker
def test_a_copy_never_reaches_its_running_original(here, marker, monkeypatch):
    monkeypatch.setattr("stoa._local._has_offline_extra", lambda: False)
    with local_cluster("original/stoa-data") as client:
        client.apply(stoa.Project("both"))
        command(client, "certificate", "reporter")
    if marker == "empty":
        Path("original/stoa-data/made-by-stoa-dev").write_bytes(b"")
    copy("original", "copy")

    with local_cluster("original/stoa-data") as original, chdir("copy"):
        with pytest.raises(stoa.Unavailable, match="is not running"):
            stoa.connect()
        assert "is not running" in run("list").stderr
        if marker == "current":
            node = run("node", "--end-with-stdin", "--config", "stoa-data/node-1.yaml")
            assert node.returncode == 1 and "run `stoa dev --dir " in node.stderr, node

        with local_cluster("stoa-data") as second:
            with stoa.connect() as found:
                found.apply(stoa.Project("copy"))
            assert (original.names("project"), second.names("project")) == (["both"], ["both", "copy"])
            assert not {*second.seeds} & {*original.seeds}
            stoa.connect(principal="reporter").close()
            assert run("list", "--seeds", original.seeds[0]).returncode != 0
