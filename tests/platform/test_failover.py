"""A federation loses a cluster: forced promotions, fenced copies, and joins after a restore."""

import json
import os
import pty
import re
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from consequences import ACCEPT_LOSSES
from documents import CUSTOMER, SUMS, WIDE, ago, grant, group, project, table, view
from recovery_cluster import Cluster, Result
from testbed import Testbed
from waiting import WAIT_SECONDS_MAX, until

Federation = tuple[Cluster, Cluster]
SCORES = "shop/scores"


def follow(cluster: Cluster, refusal: Result, *options: str) -> str:
    """Runs the first command that a refusal suggests."""
    remedy = re.search(r"`stoa ((?:federation (?:promote|discard)|dump) [^`]+)`", refusal.output)
    assert refusal.code == 1 and remedy, refusal
    return cluster.must(*remedy[1].split(), *options)


def wait_for_fence(cluster: Cluster) -> Result:
    return until(lambda: cluster.run("federation", "status"), lambda result: "fenced copy" in result.output)


def exported(cluster: Cluster, directory: str) -> str:
    cluster.must("export", directory)
    return "".join(path.read_text() for path in sorted((cluster.dir / directory).rglob("*.yaml")))


def sweep(home: Cluster, member: Cluster) -> None:
    """Waits for the sweep after a restart of the member, which reaches the newest feature group last."""
    home.apply(*table("shop/brief", ttl="1s", late_horizon="1s"))
    member.write("shop/brief", {1: 1}, 7200)
    member.kill()
    member.up()
    member.reads("shop/brief", {1: "not_found"})


def replace(testbed: Testbed, lost: Cluster) -> Cluster:
    lost.lose()
    new = testbed.cluster(lost.name)
    new.must("restore", testbed.backups)
    return new


@pytest.mark.full
def test_a_returning_owner_is_fenced_and_its_last_writes_can_be_merged(federation: Federation, backups: str) -> None:
    home, member = federation
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), CUSTOMER, *table(SCORES))
    member.write(SCORES, {1: 1}, 60)
    dump = "dump", f"{SCORES}@1", "mirror.parquet", "--mirror", "--overwrite"
    until(lambda: "wrote 1 rows" in home.run(*dump).output)
    home.kill()
    member.write(SCORES, {2: 2}, 60)
    member.kill()
    home.up()

    assert "may lack" in home.must(*dump)
    assert pq.read_table(home.dir / "mirror.parquet")["n"].to_pylist() == [1]
    assert "1 rows" in home.must("backup", "mirror", "--project", "shop", "--mirror")
    promote = "federation", "promote", "shop", "--to", "home", "--force"
    plan = home.run(*promote)
    assert plan.code == 1 and f"the mirror of {SCORES}@1 may lack" in plan.output
    assert home.try_write(SCORES, {3: 3}).status == 421
    home.must(*promote, "--yes")
    home.write(SCORES, {3: 3})

    member.launch()
    status = wait_for_fence(home)
    until(lambda: str(member.read(SCORES, [1])).startswith("421"))
    assert member.try_write(SCORES, {4: 4}).status == 421
    member.must("backup", backups, "--project", "shop", "--mirror")
    home.must("restore", backups, "--merge")
    assert "discard 2 rows" in follow(member, status, "--yes")
    member.reads(SCORES, {1: 1, 2: 2, 3: 3, 4: "not_found"})
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_restored_home_learns_of_moves_and_keeps_the_newest_rows(testbed: Testbed, federation: Federation) -> None:
    home, member = federation
    mirrored = [project(name, cluster="home", mirrors=["ranking"]) for name in ("shop", "ads")]
    tables = *table(SCORES), *table("ads/own"), *table("crm/people")
    home.apply(*mirrored, project("crm", cluster="ranking"), project("web"), CUSTOMER, *tables, group("web/visits"))
    for cluster, name in (home, SCORES), (home, "ads/own"), (member, "crm/people"):
        cluster.write(name, {1: 1}, 60)
    home.must("backup", testbed.backups)
    home.must("federation", "promote", "shop", "--to", "ranking")
    home.apply(grant("web/visits", "crm"), view("crm/visits", "web/visits.n"))
    member.reads("crm/visits", {1: "not_found"})
    home.write("ads/own", {1: 10, 2: 20})
    member.reads("ads/own", {1: 10, 2: 20})

    home = replace(testbed, home)
    until(lambda: str(home.read("crm/people", [1])).startswith("421"))
    assert home.try_write("crm/people", {2: 2}).status == 421
    assert "not joined" in home.run("federation", "status").output
    # Its backup is older than the move.
    home.write(SCORES, {5: 5})
    refusal = member.join(home, "--replace")
    assert "2 rows of ads/own@1 in cluster ranking" in refusal.output
    assert "cannot define view crm/visits@1" in refusal.output
    home.apply(grant("web/visits", "crm"))
    follow(member, refusal, "--yes")
    joined = member.join(home, "--replace")
    assert joined.code == 0 and "1 rows of ads/own@1 in cluster home" in joined.output, joined

    home.reads("ads/own", {1: 10, 2: 20})
    home.reads("crm/people", {1: 1})
    home.reads(SCORES, {1: 1, 5: "not_found"})
    assert "1 of them are missing" in follow(home, wait_for_fence(home), "--yes")
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_join_counts_the_rows_that_its_suggested_promotion_gives_up(testbed: Testbed, federation: Federation) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES), *table("shop/other"))
    home.must("backup", testbed.backups)
    home.write(SCORES, {1: 1})
    member.reads(SCORES, {1: 1})
    home = replace(testbed, home)
    refusal = member.join(home, "--replace")
    assert "promote shop --to-cluster ranking --force" in refusal.output and "no longer served" not in refusal.output

    home.write("shop/other", {2: 2, 3: 3})
    refusal = member.join(home, "--replace")
    assert "cluster home has 2 rows of shop/other@1 that are missing or older in the mirror" in refusal.output
    assert refusal.output.count("no longer served") == 1
    follow(member, refusal, "--yes")
    assert member.join(home, "--replace").code == 0
    home.reads(SCORES, {1: 1})
    home.reads("shop/other", {2: "not_found", 3: "not_found"})


@pytest.mark.full
def test_a_restored_member_overwrites_no_newer_mirror(testbed: Testbed, federation: Federation) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES))
    shared = group("crm/people", WIDE), grant("crm/people", "ads"), view("ads/copy", "crm/people.n")
    home.apply(project("crm", cluster="ranking"), project("ads"), *shared)
    home.write(SCORES, {1: 1}, 60)
    member.must("backup", testbed.backups)
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.write("crm/people", {7: {"n": 7, "text": "not granted"}})
    home.reads("ads/copy", {7: 7})

    member = replace(testbed, member)
    assert "promote shop --to-cluster home --force" in member.join(home, "--replace").output
    until(lambda: "no contact" in home.run("federation", "status").output)
    follow(home, home.try_apply(project("shop", cluster="ranking", mirrors=[])), "--yes")
    follow(home, member.join(home, "--replace"))
    dumped = pq.read_table(home.dir / "mirror.parquet")
    assert dumped["n"].to_pylist() == [7] and "text" not in dumped.column_names
    member.must("load", "crm/people@1", home.dir / "mirror.parquet")
    assert member.join(home, "--replace", "--discard-rows").code == 0
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.write(SCORES, {2: 2})
    home.reads(SCORES, {1: 1, 2: 2})
    home.reads("ads/copy", {7: 7})


@pytest.mark.full
def test_a_member_takes_over_without_home_and_loses_the_project_while_away(federation: Federation) -> None:
    home, member = federation
    source = {"kind": "source", "project": "shop", "name": "feed", "group": "scores@1", "topic": "t", "format": "json"}
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES), source)
    home.write(SCORES, {1: 1})
    member.reads(SCORES, {1: 1})
    home.kill()
    assert "loses its checkpoints" in follow(member, member.run("federation", "leave", "--force", "--yes"), "--yes")
    assert "forced promotion" in member.run("source", "status", "--json").output
    member.write(SCORES, {2: 2})
    home.launch()
    wait_for_fence(home)
    home.reads(SCORES, {1: 1, 2: 2})
    assert home.try_write(SCORES, {3: 3}).status == 421

    member.kill()
    home.must("federation", "promote", "shop", "--to", "home", "--force", "--yes")
    home.apply(project("shop", cluster="home", mirrors=[]))
    member.launch()
    assert "discard 2 rows" in follow(member, wait_for_fence(member), "--yes")
    home.until_ok("federation", "status")
    home.reads(SCORES, {1: 1, 2: "not_found"})


@pytest.mark.full
def test_a_reverted_home_is_fenced_and_accepted_again_by_a_join(federation: Federation) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES, ttl="1h"))
    home.save_volumes()
    home.apply(group(SCORES, ttl="1d"))
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.write(SCORES, {1: 1})
    member.write(SCORES, {2: 2}, 7200)
    home.revert_volumes()
    follow(home, wait_for_fence(home), "--yes")
    until(lambda: "went back" in member.run("federation", "status").output)
    joined = member.join(home)
    assert joined.code == 0 and f"1 rows of {SCORES}@1 in cluster ranking (the TTL" in joined.output, joined
    home.reads(SCORES, {1: 1})
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_home_that_was_reverted_to_before_its_takeover_gets_the_members_newer_rows(federation: Federation) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES))
    member.reads(SCORES, {1: "not_found"})
    home.must("federation", "promote", "shop", "--to", "ranking")
    home.until_ok("federation", "status")
    home.save_volumes()
    member.kill()
    home.must("federation", "promote", "shop", "--to", "home", "--force", "--yes")
    home.write(SCORES, {1: 1})
    member.launch()
    follow(member, wait_for_fence(member), "--yes")
    member.reads(SCORES, {1: 1})
    home.revert_volumes()
    status = until(lambda: home.run("federation", "status"), lambda result: "went back" in result.output)
    assert "--to-cluster home" not in status.output
    refused = member.join(home)
    assert refused.code and "--to-cluster ranking --force" in refused.output, refused
    home.must("federation", "promote", "shop", "--to", "ranking", "--force", "--yes")
    assert member.join(home).code == 0
    home.reads(SCORES, {1: 1})
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_member_that_was_reverted_to_before_a_move_does_not_take_the_project(federation: Federation) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES))
    member.reads(SCORES, {1: "not_found"})
    member.save_volumes()
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.write(SCORES, {1: 1})
    home.reads(SCORES, {1: 1})
    member.revert_volumes()
    status = until(lambda: home.run("federation", "status"), lambda result: "before the move" in result.output)
    assert member.try_write(SCORES, {2: 2}).status == 421
    assert "missing or older" in member.join(home).output
    follow(home, status, "--yes")
    member.reads(SCORES, {1: 1})
    home.until_ok("federation", "status")


@pytest.mark.full
def test_training_sets_and_the_history_status_follow_moves(federation: Federation) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES, history=True))
    home.write(SCORES, {1: 1}, 60)
    assert home.archive().code == 0
    for name in "kept", "dropped":
        assert home.train(SCORES, [(1, ago(30))], name=name) == [1]
    home.must("federation", "promote", "shop", "--to", "ranking")
    member.write(SCORES, {2: 2})
    assert home.history in member.run("history", "status", "--json").output
    assert "shop/kept" in member.must("list", "--kind", "training-set", "--json")

    home.must("drop", "training-set", "shop/dropped")
    home.must("federation", "promote", "shop", "--to", "home")
    listed = home.must("list", "--kind", "training-set", "--json")
    assert "shop/kept" in listed and "shop/dropped" not in listed


def test_a_restore_in_a_member_keeps_the_definitions_of_home(federation: Federation, backups: str) -> None:
    home, member = federation
    home.apply(project("shop", cluster="ranking"), CUSTOMER, *table(SCORES))
    member.write(SCORES, {1: 1}, 60)
    member.must("backup", backups)
    home.apply(group(SCORES, WIDE), view("shop/wide", f"{SCORES}.n", f"{SCORES}.text"))
    member.write(SCORES, {1: {"n": 2, "text": "new"}})
    member.reads("shop/wide", {1: [2, "new"]})

    member.must("restore", backups, "--overwrite")
    home.apply(view("shop/restored", f"{SCORES}.n"))
    member.reads("shop/restored", {1: 1})
    member.reads("shop/wide", {1: [1, "null"]})
    home.until_ok("federation", "status")
    assert "only cluster home" in member.run("restore", backups, f"--group={SCORES}@1", "--as=copy").output

    home.apply(group(SCORES, [*WIDE, {"name": "later", "type": "Int64"}]))
    home.apply(view("shop/later", f"{SCORES}.n", f"{SCORES}.later"))
    member.reads("shop/later", {1: [1, "null"]})
    member.must("rollback", f"{SCORES}@1", "--yes")
    member.reads("shop/later", {1: [2, "null"]})
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_rollback_in_a_member_keeps_the_definition_while_home_is_down(federation: Federation, backups: str) -> None:
    home, member = federation
    home.apply(project("shop", cluster="ranking"), CUSTOMER, *table(SCORES, ttl="30d", late_horizon="1s"))
    member.write(SCORES, {1: 1}, 7200)
    member.must("backup", backups)
    member.write(SCORES, {2: 2})
    member.must("restore", backups, "--overwrite")
    personal = {"name": "salary", "type": "Int64", "personal": True}
    scores = partial(group, SCORES, [*WIDE, personal], late_horizon="1s")
    home.must(
        "apply",
        home.definitions(scores(ttl="1h", documentation="https://example.com/scores")),
        "--delete-all",
        ACCEPT_LOSSES,
    )
    member.reads(SCORES, {1: "expired", 2: "not_found"})
    definitions = exported(member, "before")
    home.kill()

    member.must("rollback", f"{SCORES}@1", "--yes")
    assert member.read(SCORES, [1, 2]) == ["expired", 2]
    assert exported(member, "after") == definitions and "personal: true" in definitions

    home.up()
    sweep(home, member)
    home.apply(scores(ttl="30d"))
    member.reads(SCORES, {1: 1, 2: 2})


@pytest.mark.full
def test_a_shortened_ttl_can_be_undone_in_a_mirror_that_was_copied_again(federation: Federation, backups: str) -> None:
    home, member = federation
    scores = partial(group, SCORES, late_horizon="1s")
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, scores(ttl="30d"), view(SCORES))
    home.write(SCORES, {1: 1}, 7200)
    home.must("backup", backups)
    home.write(SCORES, {2: 2})
    home.must("apply", home.definitions(scores(ttl="1h")), "--delete-all", ACCEPT_LOSSES)
    member.reads(SCORES, {1: "expired", 2: 2})
    home.must("restore", backups, "--overwrite")
    member.reads(SCORES, {1: 1, 2: "not_found"})
    home.must("rollback", f"{SCORES}@1", "--yes")
    member.reads(SCORES, {1: "expired", 2: 2})

    home.must("federation", "promote", "shop", "--to", "ranking", "--accept=delete-rows,expire-rows")
    sweep(home, member)
    home.apply(scores(ttl="30d"))
    member.reads(SCORES, {1: 1, 2: 2})


@pytest.mark.full
def test_a_member_refuses_a_rollback_to_a_schema_from_before_its_join(testbed: Testbed, backups: str) -> None:
    home, member = testbed.cluster("home"), testbed.cluster("ranking")
    member.apply(project("shop"), CUSTOMER, *table(SCORES))
    member.write(SCORES, {1: 1}, 60)
    member.must("backup", backups)
    member.apply(group(SCORES, WIDE))
    member.write(SCORES, {1: 2})
    member.must("restore", backups, "--overwrite")
    assert member.join(home).code == 0

    for option in "--dry-run", "--yes":
        refusal = member.run("rollback", f"{SCORES}@1", option)
        assert refusal.code == 1 and "does not fit the current schema" in refusal.output
    assert member.read(SCORES, [1]) == [1]
    pq.write_table(pa.table({"customer_id": [1], "n": [3], "at": [ago()]}), member.dir / "right.parquet")
    member.must("load", f"{SCORES}@1", member.dir / "right.parquet", "--replace")
    member.reads(SCORES, {1: 3})
    home.until_ok("federation", "status")


@pytest.mark.full
@pytest.mark.parametrize("restarts_member", [False, True])
def test_a_member_reports_that_home_has_lost_an_erasure(federation: Federation, restarts_member: bool) -> None:
    home, member = federation
    home.apply(project("shop"), CUSTOMER, *table(SCORES))
    home.write(SCORES, {1: 1, 2: 2}, 60)
    home.save_volumes()
    home.until_ok("federation", "status")
    assert home.forget(1).code == 0
    if restarts_member:
        home.kill()
        # The member stores the revision when its pending request to home has ended.
        until(lambda: json.loads(member.run("status", "--json").output)["federation"]["catalog"]["problems"])
        member.kill()
        member.launch()
    home.revert_volumes()

    status = until(lambda: home.run("federation", "status"), lambda result: "stoa federation join" in result.output)
    assert status.code != 0 and member.join(home).code == 0
    assert home.read(SCORES, [1, 2]) == ["not_found", 2]
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_join_recreates_a_feature_group_that_does_not_fit_home(testbed: Testbed, federation: Federation) -> None:
    home, member = federation
    shop, shared = project("shop", cluster="ranking"), (grant(SCORES, "ads"), view("ads/copy", f"{SCORES}.n"))
    home.apply(shop, project("ads"), CUSTOMER, *table(SCORES, features=WIDE), shared[0])
    member.write(SCORES, {1: 1, 2: 2})
    member.must("backup", testbed.backups)
    member.save_volumes()
    home.must("apply", home.definitions(shop), "--delete-all", ACCEPT_LOSSES)
    home.apply(*table(SCORES, features=[WIDE[0], {"name": "salary", "type": "Int64"}]), *shared)
    home.reads("ads/copy", {1: "not_found"})

    member.revert_volumes()
    until(lambda: "at home; run `stoa federation join` again" in home.run("federation", "status").output)
    for is_restored in False, True:
        member = replace(testbed, member) if is_restored else member
        refusal = member.join(home, "--replace")
        assert f"2 rows of {SCORES}@1 in cluster ranking (they do not fit" in refusal.output
        assert "wrote 2 rows" in follow(member, refusal)
        assert member.join(home, "--replace", "--discard-rows").code == 0
        member.write(SCORES, {3 + is_restored: {"n": 3, "salary": 3}})
        home.reads("ads/copy", {1: "not_found", 3 + is_restored: 3, 4 - is_restored: "not_found"})
        home.until_ok("federation", "status")


@pytest.mark.full
def test_a_mirror_keeps_the_rows_that_its_reverted_owner_has_lost(federation: Federation, backups: str) -> None:
    home, member = federation
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), CUSTOMER, *table(SCORES), *table("shop/idle"))
    home.apply(project("crm", cluster="ranking"), project("ads"), group("crm/people", WIDE))
    home.apply(grant("crm/people", "ads"), view("ads/copy", "crm/people.n"), grant(SCORES, "ads"))
    home.apply(view("ads/scores", f"{SCORES}.n"), grant("shop/idle", "ads"), view("ads/idle", "shop/idle.n"))
    member.write("shop/idle", {1: 1})
    member.save_volumes()
    for name, copy in (SCORES, "ads/scores"), ("crm/people", "ads/copy"):
        member.write(name, {1: 1, 2: 2})
        home.reads(copy, {1: 1, 2: 2})
    member.revert_volumes()
    for name in SCORES, "shop/idle":
        member.write(name, {3: 3})
    home.reads("ads/idle", {1: 1, 3: 3})
    until(lambda: home.run("federation", "status").output, lambda text: text.count("the last copy of 2 rows") == 2)
    assert home.read("ads/scores", [1, 2]) == [1, 2]

    home.must("backup", backups, "--project", "shop", "--mirror")
    member.must("restore", backups, "--merge")
    assert "wrote 2 rows" in home.must("dump", "crm/people@1", "mirror.parquet", "--mirror")
    assert "2 of them are missing" in home.must("federation", "discard", "crm", "--yes")
    home.reads("ads/copy", {1: "not_found"})
    assert "0 of them are missing" in follow(home, home.run("federation", "status"), "--yes")
    home.reads("ads/scores", {1: 1, 2: 2, 3: 3})
    home.until_ok("federation", "status")


@pytest.mark.full
def test_a_mirror_cannot_depose_an_owner_that_it_reaches(testbed: Testbed, federation: Federation) -> None:
    (home, member), owner = federation, testbed.cluster("people")
    until(lambda: owner.join(home), lambda result: result.code == 0)
    home.apply(project("shop", cluster="people", mirrors=["ranking"]), CUSTOMER, *table(SCORES))
    owner.write(SCORES, {1: 1})
    member.reads(SCORES, {1: 1})
    promote = "federation", "promote", "shop", "--to", "ranking", "--force", "--yes"
    assert "cluster home is reachable" in member.run(*promote).output
    assert member.try_write(SCORES, {2: 2}).status == 421
    home.kill()
    assert "cluster people still serves project shop" in member.run(*promote).output
    owner.kill()
    member.until_ok(*promote)
    member.write(SCORES, {2: 2})


@pytest.mark.full
def test_a_project_with_aggregates_returns_to_its_restored_member(testbed: Testbed, federation: Federation) -> None:
    home, member = federation
    buys = *table("shop/buys", aggregates=SUMS), grant("shop/buys", "ads", "total"), view("ads/sum", "shop/buys.total")
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), project("ads"), CUSTOMER, group(SCORES), *buys)
    member.write("shop/buys", {1: 5}, 60)
    member.must("backup", testbed.backups)
    member.write("shop/buys", {1: 100})
    home.reads("ads/sum", {1: 105})
    member = replace(testbed, member)
    home.must("federation", "promote", "shop", "--to", "home", "--force", "--yes", "--accept-incomplete")
    joined = member.join(home, "--replace")
    assert joined.code == 0 and "fenced copy" not in joined.output, joined

    home.apply(group(SCORES, WIDE, ttl="30d"))
    restore = "restore", testbed.backups, f"--group={SCORES}@1", "--overwrite"
    assert "removes feature text; changes the TTL from 30d to none" in home.must(*restore, "--dry-run")
    home.must(*restore)
    moved = home.until_ok("federation", "promote", "shop", "--to", "ranking", "--yes")
    assert f"{SCORES}@1: deletes the previous generation" in moved
    member.reads("shop/buys", {1: [2, 105]})


@pytest.mark.full
def test_a_join_keeps_what_a_restored_member_has_accepted(testbed: Testbed, federation: Federation) -> None:
    home, member = federation
    crm, buys = project("crm", cluster="ranking"), ("shop/buys", "web/buys")
    home.apply(crm, CUSTOMER, group("crm/people", WIDE))
    for name in buys:
        home.apply(project(name.split("/")[0], cluster="ranking", mirrors=["home"]), *table(name, aggregates=SUMS))
        member.write(name, {1: 5}, 60)
        dump = "dump", f"{name}@1", "mirror.parquet", "--mirror", "--overwrite"
        until(partial(home.run, *dump), lambda result: "wrote 1 rows" in result.output)
    member.must("backup", testbed.backups)
    home.must("apply", home.definitions(crm), "--delete-all", ACCEPT_LOSSES)
    home.apply(group("crm/people", [WIDE[0], {"name": "salary", "type": "Int64"}]))
    member = replace(testbed, member)
    for name in buys:
        home.must("federation", "promote", name.split("/")[0], "--to", "home", "--force", "--yes")
        home.write(name, {1: 100})
    member.write("shop/buys", {1: 20}, 30)

    ours, theirs = pty.openpty()
    command = "federation", "join", "ranking", "--replace", "--home", home.seeds, "--home-certs", home.certs
    join, plan = member.spawn("join", *command, stdin=theirs, stdout=theirs), ""
    os.close(theirs)
    with open(ours, "r+b", buffering=0) as terminal:
        while "to continue" not in plan:
            plan += terminal.readline().decode()
        assert "it has accepted events since its restore" in plan and "fenced copy of project web" not in plan
        assert "0 rows of crm/people@1 in cluster ranking" in plan
        # These arrive while the operator reads the plan.
        member.write("web/buys", {1: 20}, 30)
        member.write("crm/people", {1: 1})
        terminal.write(b"ranking\n")
        assert join.wait(WAIT_SECONDS_MAX) == 1
    assert "wrote 1 rows" in follow(member, member.join(home, "--replace"))
    assert member.join(home, "--replace", "--discard-rows").code == 0
    for name in buys:
        home.write(name, {1: 20}, 30)
        assert "discard 1 rows" in member.must("federation", "discard", name.split("/")[0], "--yes")
        member.reads(name, {1: [3, 125]})
    home.until_ok("federation", "status")
