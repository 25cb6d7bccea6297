"""Feature groups with `online: false`, and the transitions to and from it."""

import dataclasses
import json
import re
import shutil
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

import stoa
from documents import CUSTOMER, SUMS, N, ago, group, project, table
from node_processes import stop
from recovery_cluster import Cluster
from stoa.offline._archive.retention import apply_retention
from stoa.offline._queries.live_rows import count_live
from stoa.offline._tables.state import HistoryGap
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from testbed import Testbed
from waiting import until

NAME, BUYS = "shop/scores", "shop/buys"
FULL, KEYS = f"{NAME}@1", (1, 2, 3)
OFFLINE = {"history": True, "online": False}


def rows(values: dict[int, Any], age: float = 0) -> list[dict[str, Any]]:
    return [{"customer_id": key, "n": n, "at": ago(age)} for key, n in values.items()]


def csv(name: str, values: dict[int, Any]) -> Path:
    path = Path(name).absolute()
    path.write_text("customer_id,n,at\n" + "".join(f"{key},{n},2026-01-01T00:00:00Z\n" for key, n in values.items()))
    return path


def trained(cluster: Cluster, name: str = NAME, **options: Any) -> list[Any] | str:
    return cluster.train(name, [(key, ago()) for key in KEYS], wait=True, **options)


def states(cluster: Cluster) -> list[str]:
    return [one["state"] for one in json.loads(cluster.until_ok("status", "--json"))["unserved_groups"]]


def refused(cluster: Cluster, why: str, name: str = NAME) -> str:
    return str(until(lambda: cluster.read(name, KEYS), lambda found: f"{name}@1 {why}" in found))


def follow_remedy(cluster: Cluster, name: str = NAME) -> None:
    [command] = re.findall("`stoa (.*?)`", refused(cluster, "was offline-only", name))
    cluster.must(*command.split())


@pytest.mark.full
def test_writes_go_to_history_and_everything_online_is_refused(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    cluster.archiver()
    client = cluster.client()
    scores = client.group(FULL)
    report = scores.write(rows({1: 10, 2: 20, 3: 30}, 60))
    assert report.rows_history_only == 3 and "offline-only" in str(report) and not scores.online
    scores.delete([2])
    assert trained(cluster) == [10, None, 30]
    assert cluster.train(NAME, [(2, ago(55))]) == [20]

    refused(cluster, "is offline-only")
    for online in (lambda: client.view(FULL).get([1]), scores.scan, scores.history.refill):
        with pytest.raises(stoa.Conflict, match=f"{FULL} is offline-only"):
            online()
    assert FULL in trained(cluster, as_served=True)
    assert "offline-only" in cluster.run("dump", FULL, "rows.parquet").output
    assert json.loads(cluster.must("describe", FULL, "--json"))["unserved"] == "offline"
    source = {"kind": "source", "project": "shop", "name": "s", "group": FULL, "topic": "t", "format": "debezium"}
    assert "`format: debezium` needs online rows" in cluster.try_apply(source).output
    assert "needs `history: true`" in cluster.try_apply(group(NAME, history=False, online=False)).output

    with pytest.raises(stoa.InvalidInput, match="replaces 2 live rows with 0"):
        scores.write([], replace=True)
    assert scores.write(rows({2: 21}, 90), replace=True).replaced == {"rows_before": 2, "rows_after": 1}
    assert trained(cluster) == [None, 21, None]
    outcomes = [(load.mode, load.outcome) for load in scores.loads()]
    assert outcomes == [("replace", "finished"), ("replace", "failed"), ("merge", "finished"), ("merge", "finished")]

    cluster.apply(group("shop/static", event_time="none", **OFFLINE))
    static = client.group("shop/static@1")
    skipped = [static.write({"customer_id": [1], "n": [n]}, replace=True).loaded_before for n in (1, 1, 2)]
    assert skipped == [False, True, False]

    cluster.apply(project("shop", access={"owners": ["admin"]}), group(NAME, [N | {"personal": True}], **OFFLINE))
    reader = cluster.client(api_key=cluster.key("reader", "shop"))
    with pytest.raises(stoa.Forbidden, match="personal"):
        reader.view(FULL).training_set([{"customer_id": 2, "t": ago()}], time="t")
    with pytest.raises(stoa.Forbidden):
        reader.group(FULL).write(rows({1: 1}), name="forbidden")


@pytest.mark.full
def test_rows_are_archived_before_they_are_deleted_and_served_only_after_a_refill(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, history=True), *table(BUYS, history=True, aggregates=SUMS))
    client = cluster.client()
    handles = client.group(FULL), client.group(f"{BUYS}@1")
    for handle in handles:
        handle.write(rows({1: 10, 2: 20}, 60))
    assert "deletes 2 online rows" in cluster.apply(group(NAME, **OFFLINE), group(BUYS, aggregates=SUMS, **OFFLINE))
    refused(cluster, "is offline-only")
    assert states(cluster) == ["emptying"] * 2

    cluster.archiver()
    for handle in handles:
        handle.write(rows({2: 21, 3: 30}))
    assert states(cluster) == ["offline"] * 2
    assert json.loads(cluster.must("describe", FULL, "--json"))["rows"] == 0
    expected = {NAME: [10, 21, 30], BUYS: [[1, 10], [2, 41], [1, 30]]}
    assert {name: trained(cluster, name) for name in expected} == expected

    cluster.apply(group(NAME), group(BUYS, aggregates=SUMS))
    assert states(cluster) == ["unfilled"] * 2
    for handle, (name, values) in zip(handles, expected.items(), strict=True):
        follow_remedy(cluster, name)
        assert cluster.read(name, KEYS) == values
        handle.history.refill(progress=False)
        assert cluster.read(name, KEYS) == trained(cluster, name) == values


@pytest.mark.full
@pytest.mark.parametrize("end", ["refill", pytest.param("replace", marks=pytest.mark.full)])
def test_nothing_counts_as_served_until_reads_resume(cluster: Cluster, end: str) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, history=True))
    cluster.archiver()
    scores = cluster.client().group(FULL)
    scores.write(rows({1: 10}, 60))
    moments = [ago()]
    scores.history.flush()
    cluster.apply(group(NAME, **OFFLINE))
    scores.write(rows({1: 11}, 50))
    moments.append(ago())
    scores.rollback(to=moments[0])
    moments.append(ago())
    cluster.apply(group(NAME))
    cluster.write(NAME, {2: 20})
    moments.append(ago())
    if end == "refill":
        scores.history.refill(progress=False)
    else:
        cluster.must("load", FULL, csv("a.csv", {1: 10, 2: 20}), "--replace")
    labels = [(key, at) for at in [*moments, ago()] for key in (1, 2)]
    assert cluster.train(NAME, labels, wait=True, as_served=True) == [10, *[None] * 7, 10, 20]
    assert cluster.train(NAME, labels[2:4], as_served=True) == [None, None]
    assert not re.search("WARNING.*(dropped or restored|was replaced|was recreated)", cluster.log("archiver"))


@pytest.mark.full
@pytest.mark.parametrize("rows_are", ["deleted", "kept"])
def test_nothing_counts_as_served_while_the_rows_await_deletion(cluster: Cluster, rows_are: str) -> None:
    def served(*times: str, **options: Any) -> list[Any] | str:
        return cluster.train(BUYS, [(1, at) for at in times], wait=True, as_served=True, **options)

    cluster.apply(project("shop"), CUSTOMER, *table(BUYS, history=True, aggregates=SUMS))
    archiver, buys = cluster.archiver(), cluster.client().group(f"{BUYS}@1")
    buys.write(rows({1: 10}, 60))
    before = ago()
    buys.history.flush()
    stop(archiver)
    # An open gap makes the cluster keep the rows of aggregates.
    gaps = (HistoryGap("overflow", 1, 2, repaired=True),)
    Table(Storage(buys.history.location)).update(lambda state: dataclasses.replace(state, gaps=gaps))
    cluster.apply(group(BUYS, aggregates=SUMS, **OFFLINE))
    unobserved = ago()
    cluster.archiver()
    buys.history.flush()
    emptying = ago()
    assert states(cluster) == ["emptying"]
    if rows_are == "deleted":
        buys.history.accept_gaps()
        until(lambda: states(cluster) == ["offline"])
    cluster.apply(group(BUYS, aggregates=SUMS))
    buys.history.accept_gaps()
    unfilled = ago()
    follow_remedy(cluster, BUYS)

    [nothing] = served(ago(3600))
    assert served(before, emptying, unfilled, ago()) == [[1, 10], nothing, nothing, [1, 10]]
    assert "went offline at an unknown time" in served(before, unobserved)
    assert served(unobserved, emptying, accept_gaps=True) == [[1, 10], nothing]


@pytest.mark.full
def test_the_later_write_wins_a_tie_whether_online_or_offline(cluster: Cluster) -> None:
    def write(values: dict[int, int]) -> None:
        scores.write([row | {"at": at} for row in rows(values)])

    cluster.apply(project("shop"), CUSTOMER, *table(NAME, history=True), *table("shop/heir", history=True))
    cluster.archiver()
    client, at = cluster.client(), datetime.fromisoformat(ago(60))
    scores = client.group(FULL)
    write({1: 10, 2: 20, 3: 30})
    cluster.apply(group(NAME, **OFFLINE))
    write({1: 11, 2: 21})
    scores.delete([3], at=at)
    assert trained(cluster) == [11, 21, None]
    stored = Table(Storage(scores.history.location))
    assert count_live(stored) == 2
    apply_retention(stored, 0, scores._open().now_us())
    client.group("shop/heir@1").history.backfill(FULL, progress=False)
    assert trained(cluster) == trained(cluster, "shop/heir") == [11, 21, None]

    cluster.apply(group(NAME))
    scores.history.refill(progress=False)
    write({2: 22})
    assert cluster.read(NAME, KEYS) == [11, 22, "not_found"]
    assert trained(cluster) == [11, 22, None]


@pytest.mark.full
def test_a_rollback_undoes_every_attempt_at_a_load_without_event_times(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, event_time="none", ttl="1d", **OFFLINE))
    cluster.archiver()
    scores = cluster.client().group(FULL)
    for good, replace in ((1, False), (2, True)):
        for n in (good, 666, 666, 666):
            assert not scores.write({"customer_id": [1], "n": [n]}, replace=replace).loaded_before
        scores.rollback()
        assert trained(cluster) == [good, None, None]


@pytest.mark.full
def test_the_json_of_a_load_has_the_fields_of_an_online_one(cluster: Cluster) -> None:
    def report(name: str, files: list[Path]) -> Any:
        lines = cluster.run("load", name, *files, "--json").output.splitlines()
        return json.loads(next(line for line in lines if line.startswith("{")))

    cluster.apply(project("shop"), CUSTOMER, group(NAME, **OFFLINE), group("shop/online"))
    cluster.archiver()
    a, b, c, bad = csv("a.csv", {1: 1}), csv("b.csv", {2: 2, 3: 3}), csv("c.csv", {4: 4}), csv("bad.csv", {5: "x"})
    for files in ([a], [b, c], [bad]):
        online, offline = report("shop/online@1", files), report(FULL, files)
        for theirs, ours in zip(*([one, *one.get("files", [])] for one in (online, offline)), strict=True):
            assert theirs.keys() <= ours.keys() and bool(theirs["error"]) == bool(ours["error"])
            for field in theirs.keys() & {"file", "rows_read", "rows_written", "rows_acknowledged", "rows_bad", "bad"}:
                assert ours[field] == theirs[field], field
    failed = report(FULL, [b, bad])
    assert (failed["rows_read"], [one["rows_written"] for one in failed["files"]]) == (3, [0, 0])


@pytest.mark.full
def test_commands_load_delete_roll_back_and_erase(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    cluster.archiver()
    for price, is_skipped in ((100, False), (50, False), (100, False), (100, True)):
        report = json.loads(cluster.must("load", FULL, csv("a.csv", {1: price}), "--json"))
        assert (report["loaded_before"], trained(cluster)[0]) == (is_skipped, price)
    files = csv("a.csv", {2: 2}), csv("b.csv", {3: 3, 4: "bad"})
    assert cluster.run("load", FULL, *files, "--replace").code == 1
    assert trained(cluster) == [100, None, None]
    assert cluster.run("load", FULL, *files, "--replace", "--on-bad", "report").code == 3
    cluster.must("delete", FULL, "customer_id=2")
    assert trained(cluster) == [None, None, 3]
    replacement = json.loads(cluster.must("loads", FULL, "--json"))["loads"][1]
    cluster.must("rollback", FULL, "--to", replacement["started"], "--yes")
    assert trained(cluster) == [100, None, None]
    assert cluster.must("loads", FULL).count("rolled back") == 2
    assert cluster.forget(1).code == 0
    cluster.must("load", FULL, csv("a.csv", {1: 1, 2: 2}))
    assert trained(cluster) == [None, 2, None]


@pytest.mark.full
def test_history_outlives_a_restore_and_the_loss_of_the_cluster(testbed: Testbed, backups: str) -> None:
    old = testbed.cluster()
    old.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    archiver, scores = old.archiver(), old.client().group(FULL)
    scores.write(rows({1: 10}))
    old.apply(group(NAME))
    old.must("backup", backups)
    old.must("restore", backups, "--overwrite")
    assert states(old) == ["offline"], "an unfilled feature group is backed up as offline-only"
    scores.write(rows({2: 20}))
    assert trained(old) == [10, 20, None]
    stop(archiver)
    old.kill()

    new = testbed.cluster("new")
    new.history = old.history
    new.until_ok("restore", backups)
    new.archiver("--adopt", FULL)
    assert trained(new, accept_gaps=True) == [10, 20, None]
    new.apply(group(NAME))
    follow_remedy(new)
    assert new.read(NAME, KEYS) == [10, 20, "not_found"]


@pytest.mark.full
def test_a_mirror_serves_no_gap_and_can_be_promoted(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(NAME, history=True))
    home.archiver()
    home.write(NAME, {1: 10})
    member.reads(NAME, {1: 10})
    home.apply(group(NAME, **OFFLINE))
    home.client().group(FULL).write(rows({2: 20, 3: 30}))
    until(lambda: states(member) == ["offline"])
    refused(member, "is offline-only")
    home.apply(group(NAME))
    refused(member, "was offline-only")
    follow_remedy(home)
    assert until(lambda: member.read(NAME, KEYS), lambda found: isinstance(found, list)) == [10, 20, 30]

    home.apply(group(NAME, **OFFLINE))
    home.client().group(FULL).write(rows({1: 11}))
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.archiver()
    assert trained(member, accept_gaps=True) == [11, 20, 30]


@pytest.mark.full
def test_reads_resume_only_with_every_row_whichever_table_a_refill_names(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    archiver, scores = cluster.archiver(), cluster.client().group(FULL)
    scores.write(rows({1: 10}))
    scores.history.flush()
    stop(archiver)
    shutil.copytree(scores.history.location, "copy")
    Path("link").symlink_to(scores.history.location)
    cluster.write(NAME, {2: 20})
    cluster.apply(group(NAME))

    assert "was offline-only" in repr(scores.history.refill("copy", wait=False, progress=False))
    with pytest.raises(stoa.Unavailable, match="not archived yet"):
        scores.history.refill("link", wait=False, progress=False)
    assert states(cluster) == ["unfilled"]
    cluster.archiver()
    scores.history.refill("link", progress=False)
    cluster.reads(NAME, {1: 10, 2: 20})


@pytest.mark.full
def test_a_replacement_that_lacks_a_feature_with_values_is_refused(cluster: Cluster) -> None:
    features = [{"name": name, "type": "Int64"} for name in ("n", "visits", "unused")]
    cluster.apply(project("shop"), CUSTOMER, *table("shop/wide", features=features, history=True, online=False))
    cluster.archiver()
    wide, old = cluster.client().group("shop/wide@1"), {"customer_id": [1, 2, 3], "at": [ago(60)] * 3, "n": [1, 2, 3]}
    wide.write(old | {"visits": [4, 5, None]}, progress=False)
    wide.write(old | {"visits": [7, 8, None]}, replace=True, progress=False)
    wide.delete({"customer_id": [2]})
    for rows, options in ((old, {"dry_run": True}), (old | {"visits": [None] * 3}, {"accept": "delete-rows"})):
        with pytest.raises(stoa.Unaccepted, match="no values for visits, unused, which clears them in 1 rows"):
            wide.write(rows, replace=True, progress=False, **options)
    (path := cluster.dir / "one.csv").write_text(f"customer_id,at,n\n1,{ago()},1\n")
    refused = cluster.run("load", "shop/wide@1", path, "--replace", "--max-shrink", "0.1")
    assert refused.code == 1 and "--accept delete-rows,clear-features" in refused.output
    wide.write(old, replace=True, accept="clear-features", progress=False)
    wide.write(old | {"n": [2, 3, 4]}, replace=True, progress=False)
