"""Restores that stage their rows, and rollbacks."""

import json
import os
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from consequences import ACCEPT_LOSSES
from documents import CUSTOMER, SUMS, WIDE, N, ago, grant, group, project, table, view
from node_processes import stop
from waiting import until


def generations(cluster):
    return {of["group"]: of for of in json.loads(cluster.run("status", "--json").output)["generations"]}


@contextmanager
def blocked_restore(cluster, backups, *options):
    """A restore that verifies the backup and then blocks on every data file. It is killed at the end."""
    files = {file: cluster.dir / file.name for file in Path(backups).glob("data/00000001/*.rows")}
    for file, moved in files.items():
        file.rename(moved)
        os.mkfifo(file)
    feeders = [subprocess.Popen(["cp", moved, file]) for file, moved in files.items()]
    restore, writers = cluster.spawn("restore", "restore", backups, "--backup=1", "--overwrite", *options), []

    def is_reading_again():
        assert restore.poll() is None, cluster.log("restore")
        if any(feeder.poll() is None for feeder in feeders) or not generations(cluster):
            return False
        for file in files:
            try:
                writers.append(os.open(file, os.O_WRONLY | os.O_NONBLOCK))
            except OSError:
                continue
        return writers

    try:
        until(is_reading_again)
        yield
    finally:
        stop(restore)
        for writer in writers:
            os.close(writer)
        for feeder, (file, moved) in zip(feeders, files.items(), strict=True):
            feeder.kill()
            feeder.wait()
            moved.replace(file)


@pytest.mark.full
def test_writes_during_a_restore_are_carried_over_and_a_rollback_undoes_it(cluster, backups):
    scores = table("shop/scores", late_horizon="0s")
    cluster.apply(project("shop"), CUSTOMER, *scores, *table("shop/buys", aggregates=SUMS))
    cluster.write("shop/scores", {1: 1, 2: 2, 3: 3, 4: 4}, 600)
    cluster.write("shop/buys", {1: 1, 2: 2}, 7200)
    cluster.must("backup", backups)
    cluster.apply(group("shop/scores", [N, {"name": "later", "type": "Int64"}], late_horizon="0s"))
    cluster.write("shop/scores", {1: 666, 5: 666}, 300)
    cluster.write("shop/buys", {1: 600})
    cluster.must("backup", backups, "--full")
    writer, keys = cluster.client().group("shop/buys@1"), range(1, 6)

    with blocked_restore(cluster, backups):
        cluster.write("shop/scores", {2: {"n": 20, "later": 7}})
        cluster.must("delete", "shop/scores@1", "customer_id=3")
        cluster.write("shop/buys", {1: 10, 3: 30})
        assert cluster.read("shop/scores", keys) == [666, 20, "not_found", 4, 666]
        assert "is running" in cluster.run("rollback", "shop/scores@1", "--discard=staged", "--yes").output
        assert "keeping backup 1" in cluster.must("backup", "prune", backups, "--keep=1")
    # Also while no command runs, and across a restart and a split.
    cluster.kill()
    cluster.up()
    cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
    cluster.write("shop/buys", {1: 100})
    output = cluster.must("restore", backups, "--backup=1", "--overwrite")
    assert "replaces 4 current rows" in output and "keeps the writes since" in output
    assert cluster.read("shop/scores", keys) == [1, 20, "not_found", 4, "not_found"]
    writer.write([{"customer_id": 2, "at": ago(), "n": 5}])
    assert cluster.read("shop/buys", [1, 2, 3]) == [[3, 111], [2, 7], [1, 30]]
    assert "keeping" not in cluster.must("backup", "prune", backups, "--keep=1")

    assert cluster.forget(5).code == 0
    unconfirmed = cluster.run("rollback", "shop/scores@1")
    assert unconfirmed.code == 1 and "3 current rows with 3 earlier rows" in unconfirmed.output
    for expected in (666, 1):
        cluster.must("rollback", "shop/scores@1", "--yes")
        assert cluster.read("shop/scores", keys) == [expected, 20, "not_found", 4, "not_found"]
    cluster.must("rollback", "shop/buys@1", "--yes")
    assert cluster.read("shop/buys", [1, 2, 3]) == [[4, 711], [1, 2], [1, 30]]
    cluster.must("rollback", "shop/buys@1", "--discard=previous", "--yes")
    assert "no previous generation" in cluster.run("rollback", "shop/buys@1", "--yes").output


@pytest.mark.full
def test_an_unfinished_restore_hides_no_rows_and_can_be_cancelled(cluster, backups):
    both = view("shop/both", "shop/scores.n", "shop/other.n:m")
    cluster.apply(project("shop"), CUSTOMER, group("shop/scores"), group("shop/other"))
    cluster.write("shop/scores", {1: 1}, 60)
    cluster.must("backup", backups)
    cluster.write("shop/other", {1: 2})
    with blocked_restore(cluster, backups, "--group=shop/scores@1"):
        assert "is running" in cluster.run("drop", "group", "shop/scores@1", "--yes").output
    assert "only partly restored" in cluster.run("backup", backups).output
    remedy = cluster.until_ok("status").split("cancel it with `stoa ")[1].split("`")[0]
    cluster.must(*remedy.split(), "--yes")
    assert generations(cluster) == {}

    cluster.apply(both)
    with blocked_restore(cluster, backups, "--group=shop/scores@1", "--in-place"):
        path = "/v1/views/shop/both@1/row?customer_id=1"
        expected = {"n": "unavailable", "m": "present"}
        until(lambda: json.loads(cluster.http(path).body)["rows"][0]["status"], expected.__eq__)
    assert "a restore has not finished" in cluster.run("status").output
    cluster.must("restore", backups, "--group=shop/scores@1", "--overwrite")
    with blocked_restore(cluster, backups, "--group=shop/scores@1", "--as=copy"):
        pass
    assert "already exists" in cluster.run("restore", backups, "--group=shop/other@1", "--as=copy").output
    assert cluster.read("shop/both", [1]) == [[1, 2]]

    cluster.apply(view("shop/copy"))
    cluster.write("shop/copy", {5: 5})
    assert cluster.read("shop/copy", [5]) != [5]
    cluster.must(*cluster.run("status").output.split("missing rows with `stoa ")[1].split("`")[0].split())
    cluster.reads("shop/copy", {5: 5, 1: "not_found"})
    assert "no unfinished restore" in cluster.run("restore", "--abandon=shop/copy@1").output


def test_a_merge_adds_the_missing_keys_of_aggregates(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table("shop/buys", aggregates=SUMS))
    cluster.write("shop/buys", {1: 1, 2: 2, 3: 3}, 60)
    cluster.must("backup", backups)
    cluster.must("apply", cluster.definitions(project("shop")), "--delete-all", ACCEPT_LOSSES)
    cluster.apply(*table("shop/buys", aggregates=SUMS))
    cluster.write("shop/buys", {2: 20}, 90)
    cluster.write("shop/buys", {3: 30})
    for _ in range(2):
        merged = cluster.must("restore", backups, "--merge")
        assert "Restored 1 of 3 rows" in merged and "2 rows skipped for keys that have other aggregates" in merged
        assert cluster.read("shop/buys", [1, 2, 3]) == [[1, 1], [1, 20], [1, 30]]

    cluster.must("apply", cluster.definitions(project("shop")), "--delete-all", ACCEPT_LOSSES)
    cluster.apply(*table("shop/buys", aggregates=[one | {"window": "2d"} for one in SUMS]))
    refused = cluster.run("restore", backups, "--merge", "--group=shop/buys@1")
    assert refused.code == 1 and "cannot be merged" in refused.output


def test_a_rollback_brings_back_the_grants_that_were_not_revoked(cluster, backups):
    features = {"ads": ["n", "text"], "lab": ["text"], "crm": ["n", "text"], "web": ["text"]}
    cluster.apply(*map(project, ["shop", *features]), CUSTOMER, group("shop/scores"))
    cluster.must("backup", backups)
    cluster.apply(group("shop/scores", WIDE), *(grant("shop/scores", to, *names) for to, names in features.items()))
    cluster.must("restore", backups, "--overwrite")
    for to in "crm", "web":
        cluster.must("drop", "grant", "shop/scores@1", "--to", to)
    for _ in range(3):
        cluster.must("rollback", "shop/scores@1", "--yes")
    granted = [to for to in features if cluster.try_apply(view(f"{to}/text", "shop/scores.text")).code == 0]
    assert granted == ["ads", "lab"]


def test_selections_and_counts(cluster, backups):
    others = *table("shop/buys", aggregates=SUMS), project("ads"), *table("ads/own")
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"), *others)
    for name in ("shop/scores", "shop/buys", "ads/own"):
        cluster.write(name, {1: 1, 2: 2, 3: 3, 4: 4}, 60)
    cluster.must("backup", backups)
    cluster.must("delete", "shop/scores@1", "customer_id=1,2")
    cluster.write("ads/own", {1: 10})
    assert cluster.forget(3).code == 0

    merged = cluster.must("restore", backups, "--merge", "--exclude=ads")
    assert "Restored 4 of 8 rows" in merged and "shop/buys@1: 3 rows already there; 1 row erased" in merged
    assert "1 row already there; 2 rows superseded by newer writes or deletes; 1 row erased" in merged

    cluster.must("restore", backups, "--group=shop/scores@1", "--as=before")
    cluster.apply(view("shop/before"))
    cluster.reads("shop/before", {1: 1, 3: "not_found"})
    assert "same project" in cluster.run("restore", backups, "--group=shop/scores@1", "--as=ads/copy").output
    assert "no project adds" in cluster.run("restore", backups, "--overwrite", "--exclude=adds").output
    cluster.must("restore", backups, "--overwrite", "--exclude=ads,shop/scores@1")
    assert list(generations(cluster)) == ["shop/buys@1"]
    assert (cluster.read("shop/scores", [1]), cluster.read("ads/own", [1])) == (["not_found"], [10])


@pytest.mark.full
def test_a_full_cluster_evicts_previous_generations_and_refuses_a_restore(testbed, backups):
    cluster = testbed.cluster(memory={"max_mib": 128})
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"), group("shop/big", WIDE))
    cluster.write("shop/scores", {1: 1}, 60)
    cluster.must("backup", backups)
    restore, keys = ("restore", backups, "--group=shop/scores@1", "--overwrite"), iter(range(10**9))
    cluster.must(*restore)
    assert generations(cluster)
    cluster.write("shop/scores", {1: 2})

    def fill():
        while (
            cluster.try_write("shop/big", {next(keys): {"text": os.urandom(2000).hex()} for _ in range(100)})[0] == 200
        ):
            pass
        return not generations(cluster) and cluster.run(*restore, "--dry-run").code == 1

    until(fill)
    refused = cluster.run(*restore)
    assert refused.code == 1 and "of 128 MiB" in refused.output
    assert cluster.read("shop/scores", [1]) == [2]


@pytest.mark.full
@pytest.mark.parametrize("rounds", [2, pytest.param(12, marks=pytest.mark.full)])
def test_switches_fail_no_read_and_mix_no_generations_through_kills(testbed, backups, rounds):
    cluster, keys, rng = testbed.cluster(partitions=4), list(range(200)), random.Random(rounds)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    cluster.write("shop/scores", dict.fromkeys(keys, 1), 600)
    cluster.must("backup", backups)
    cluster.write("shop/scores", dict.fromkeys(keys, 2), 60)
    for node in cluster.nodes:
        cluster.reads("shop/scores", dict.fromkeys(keys, 2), node=node)
    opened, done = cluster.client().view("shop/scores@1"), threading.Event()

    def native():
        return opened.get(keys, timeout=15).to_dict()["n"]

    def http(kind):
        response = cluster.http(f"/v1/{kind}/shop/scores@1/read", {"keys": {"customer_id": keys}}, node=1)
        assert response.status == 200, response
        return [row["values"]["n"] for row in json.loads(response.body)["rows"]]

    def keep_reading(read, *arguments):
        seen = set()
        while not done.wait(0.005):
            seen.add(frozenset(read(*arguments)))
        return seen

    def disturbed(*command):
        """Kills a node and then the command, each at a random time."""
        process = cluster.spawn("disturbed", *command)
        time.sleep(rng.uniform(0, usual))
        cluster.kill(rng.choice([2, 3]))
        time.sleep(rng.uniform(0, usual))
        stop(process)
        cluster.up()

    restore, rollback = ("restore", backups, "--overwrite"), ("rollback", "shop/scores@1", "--yes")
    with ThreadPoolExecutor(3) as pool:
        readers = [pool.submit(keep_reading, *how) for how in [(native,), (http, "views"), (http, "groups")]]
        try:
            started = time.monotonic()
            cluster.must(*restore)
            cluster.must(*rollback)
            usual = (time.monotonic() - started) / 2
            for _ in range(rounds):
                disturbed(*restore)
                if cluster.read("shop/scores", [0]) == [2] or generations(cluster)["shop/scores@1"]["unfinished"]:
                    cluster.must(*restore)
                assert cluster.read("shop/scores", keys) == [1] * len(keys)
                disturbed(*rollback)
                if cluster.read("shop/scores", [0]) == [1]:
                    cluster.must(*rollback)
                assert cluster.read("shop/scores", keys) == [2] * len(keys)
        finally:
            done.set()
    assert [reader.result() for reader in readers] == [{frozenset([1]), frozenset([2])}] * 3
