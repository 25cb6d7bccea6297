"""What restores and promotions do with and without a confirmation, and what a killed restore leaves."""

import json
import shutil
import signal
from pathlib import Path

import pytest

from documents import CUSTOMER, SUMS, WIDE, N, ago, group, project, table
from node_processes import stop
from stoa.offline._tables.addresses import record_addresses, recorded_addresses
from stoa.offline._tables.state import HistoryGap, State
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._tables.takeover import Takeover
from terminal import converse
from test_generations import blocked_restore
from waiting import until

SCORES, BUYS = GROUPS = "shop/scores", "shop/buys"
TABLES = CUSTOMER, *table(SCORES, history=True), *table(BUYS, history=True, aggregates=SUMS)
DELETE, TAKE_OVER = "Accept these consequences? [y/N]", "Take over the history? [y/n]"


def write(cluster, value, **options):
    for name in GROUPS:
        cluster.write(name, {1: value}, **options)


def archive(cluster):
    code, output = cluster.archive()
    assert code == 0 and "Traceback" not in output, output
    return output


def files(cluster):
    found = (path for name in GROUPS for path in Path(cluster.history, f"{name}_v1").rglob("*") if path.is_file())
    return {path: path.read_bytes() for path in found}


def histories(cluster):
    return {one["group"][:-2]: one for one in cluster.client()._link.connection().histories()}


def finish(cluster):
    """Waits for a running archiver."""
    connection = cluster.client()._link.connection()
    until(lambda: not any(one["takeover"] for one in connection.histories()))


def problems(cluster, reason):
    """The feature groups that data health reports."""
    found = json.loads(cluster.run("health", "--json").output)["problems"]
    return sorted(one["subject"].split()[-1].removesuffix("@1") for one in found if one["reason"] == reason)


def lose_after_backup(cluster, backups, change=None):
    """The backup has the value 1, and history also has 2, or what `change` does."""
    cluster.apply(project("shop"), *TABLES)
    write(cluster, 1)
    cluster.write(SCORES, {2: 1})
    archive(cluster)
    cluster.must("backup", backups)
    change() if change else write(cluster, 2)
    archive(cluster)
    cluster.lose()


def source(name, target):
    return {"kind": "source", "project": "shop", "name": name, "group": f"{target}@1", "topic": name, "format": "json"}


def states(cluster):
    sources = json.loads(cluster.run("source", "status", "--json").output)["sources"]
    return {one["name"].removeprefix("shop/"): one["state"] for one in sources}


def test_the_addresses_file_of_format_1_is_read_and_written(tmp_path):
    assert recorded_addresses(Storage(tmp_path)) == set()
    fixture = (Path(__file__).parents[1] / "fixtures/addresses-1.json").read_bytes()
    file, addresses = tmp_path / "_addresses.json", {"10.0.0.1:7400", "stoa:7400"}
    record_addresses(Storage(tmp_path), addresses)
    assert file.read_bytes() == fixture
    assert recorded_addresses(Storage(tmp_path)) == addresses


def test_a_gap_that_lasts_long_after_the_confirmation_prevents_the_rebuild():
    minute_us = 60 * 10**6
    takeover = Takeover("cluster", 1, as_of_us=minute_us, started_us=2 * minute_us, confirmed_us=3 * minute_us)
    for minutes, is_prevented in ((4, False), (60, True)):
        gap = HistoryGap("recovered", minute_us, minutes * minute_us, repaired=True, accepted=True)
        assert takeover.prevents_rebuild(gap, state=None) == is_prevented


def test_a_late_confirmation_covers_the_gap_of_a_table_that_began_with_mirrored_writes():
    promotion = Takeover("old", None, as_of_us=0, started_us=50, confirmed_us=60)
    gaps = HistoryGap("adopted", 5, 10, repaired=True), HistoryGap("adopted", 40, 30, repaired=True)
    for merged, covered in (({}, [False, False]), ({"id": "scores_v1.2"}, [False, True])):
        state = State("new", {}, gaps=gaps, merged=merged)
        assert [promotion.covers(gap, state) for gap in gaps] == covered


@pytest.mark.full
def test_short_of_memory_a_terminal_asks_before_the_rows_are_deleted(testbed, backups):
    cluster, keys = testbed.cluster(memory={"max_mib": 160}), 0
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, features=WIDE))
    restore = "restore", backups, "--overwrite"
    while not keys or "deleted first" not in cluster.must(*restore, "--dry-run"):
        assert cluster.load(SCORES, range(keys, keys + 3000), 4000).code == 0
        keys += 3000
        cluster.must("backup", backups)
    cluster.write(SCORES, {1: 666})

    refused = cluster.run(*restore, "--no-in-place", "--yes")
    assert refused.code == 1 and "of 160 MiB" in refused.output and "--in-place" in refused.output
    for declined in (converse(cluster, restore, (DELETE, "")), cluster.run(*restore), cluster.run(*restore, "--yes")):
        assert declined.code == 1 and f"deletes {keys} current rows" in declined.output.replace(",", "")
    assert cluster.read(SCORES, [1]) == [666]
    assert converse(cluster, restore, (DELETE, "y")).code == 0
    assert cluster.read(SCORES, [1]) == [1]
    for run in (lambda: cluster.accepting(*restore), lambda: converse(cluster, (*restore, "--in-place"))):
        cluster.write(SCORES, {1: 666})
        until(lambda: cluster.run(*restore, "--dry-run").code == 0)
        assert run().code == 0 and cluster.read(SCORES, [1]) == [1]


@pytest.mark.full
@pytest.mark.parametrize("cluster_id", ["same", "other"])
def test_a_copy_takes_over_the_tables_only_when_confirmed_and_only_once(testbed, backups, cluster_id):
    production, copy = testbed.cluster(), testbed.cluster(start=False)
    production.apply(project("shop"), *TABLES)
    write(production, 1)
    archive(production)
    production.must("backup", backups)
    before = ago()
    write(production, 2)
    archive(production)
    production.kill()
    untouched = files(production)
    if cluster_id == "same":
        copy.id = production.id
    copy.up()
    archiver = copy.archiver()

    assert converse(copy, ("restore", backups), (TAKE_OVER, "")).code == 0
    assert problems(copy, "takeover") == [BUYS, SCORES]
    declined = converse(copy, ("restore", backups, "--merge"), (TAKE_OVER, "n"))
    assert declined.code == 0 and "--merge --continue-history" in declined.output
    until(lambda: not problems(copy, "takeover"))
    copy.must("restore", backups, "--merge", "--yes")
    write(copy, 4)
    assert "has a gap" in copy.train(SCORES, [(1, ago())], wait=True)
    assert copy.train(BUYS, [(1, ago())], wait=True, accept_gaps=True) == [[1, 4]]
    assert files(production) == untouched

    assert converse(copy, ("restore", backups, "--merge"), (TAKE_OVER, "y")).code == 0
    assert copy.train(SCORES, [(1, before), (1, ago())], wait=True) == [1, 4]
    finish(copy)
    assert copy.read(BUYS, [1]) == copy.train(BUYS, [(1, ago())], wait=True) == [[3, 7]]

    stop(archiver, signal.SIGTERM)
    production.up()
    assert production.archive(*(f"--adopt={name}@1" for name in GROUPS)).code == 0
    taken_back = files(production)
    copy.archive()
    assert files(production) == taken_back


@pytest.mark.full
def test_a_confirmation_covers_neither_an_older_gap_nor_a_later_one(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES), *TABLES[3:])
    write(cluster, 1)
    cluster.apply(*TABLES)
    archive(cluster)
    cluster.must("backup", backups)
    write(cluster, 2)
    archive(cluster)
    cluster.lose()
    cluster.up()
    plan = json.loads(cluster.must("restore", backups, "--dry-run", "--json").splitlines()[-1])
    assert [(one["group"], one["aggregates"]) for one in plan["histories"]] == [
        (f"{BUYS}@1", True),
        (f"{SCORES}@1", False),
    ]
    cluster.must("restore", backups, "--yes", "--continue-history")
    cluster.save_volumes()
    archive(cluster)

    def gaps(name):
        return [(gap.cause, gap.accepted) for gap in Table(Storage(cluster.history).child(f"{name}_v1")).state.gaps]

    assert gaps(SCORES) == [("late_start", False), ("recovered", True)] and gaps(BUYS) == [("recovered", True)]
    assert cluster.read(BUYS, [1]) == [[2, 3]] and not any(one["takeover"] for one in histories(cluster).values())
    write(cluster, 4)
    archive(cluster)
    # The snapshot still has the confirmation.
    cluster.revert_volumes()
    archive(cluster)
    assert gaps(SCORES)[-1] == gaps(BUYS)[-1] == ("recovered", False)
    assert cluster.read(BUYS, [1]) == [[1, 1]]


@pytest.mark.full
@pytest.mark.parametrize("cluster_id", ["same", pytest.param("other", marks=pytest.mark.full)])
def test_health_fails_until_a_takeover_is_decided_and_has_refilled(cluster, backups, cluster_id):
    def change():
        write(cluster, 2)
        scores = cluster.client().group(f"{SCORES}@1")
        scores.delete({"customer_id": [2]})
        scores.history.backfill([{"customer_id": 3, "at": ago(), "n": 3}], progress=False)

    lose_after_backup(cluster, backups, change)
    cluster.id = cluster.id if cluster_id == "same" else cluster.id[::-1]
    cluster.up()
    assert "stoa history takeover --confirm" in cluster.must("restore", backups, "--yes")
    archive(cluster)
    for name in GROUPS:
        cluster.must("history", "gaps", f"{name}@1", "--accept")
    assert problems(cluster, "takeover") == [BUYS, SCORES] and cluster.read(SCORES, [1, 2]) == [1, 1]

    cluster.must("history", "takeover", f"{BUYS}@1", "--decline")
    assert f"refill {SCORES}@1" in cluster.must("history", "takeover", "--confirm")
    until(lambda: problems(cluster, "takeover"), lambda found: found == [SCORES])
    cluster.archiver()
    until(lambda: cluster.run("health"), lambda health: health.code == 0)
    assert cluster.read(SCORES, [1, 2, 3]) == [2, "not_found", "not_found"] and cluster.read(BUYS, [1]) == [[1, 1]]
    assert cluster.run("history", "takeover", "--confirm").code == 1


@pytest.mark.full
def test_a_refill_does_not_undo_a_deliberate_restore(cluster, backups):
    lose_after_backup(cluster, backups)
    cluster.up()
    cluster.must("restore", backups, "--yes", "--continue-history")
    back = "restore", backups, "--group", f"{SCORES}@1", "--continue-history"
    cluster.must(*back, "--overwrite")
    assert "was not refilled" in archive(cluster) and cluster.read(SCORES, [1]) == [1]

    cluster.must("backup", backups)
    cluster.write(SCORES, {1: 666})
    cluster.must(*back, "--overwrite")
    cluster.must(*back, "--merge")
    archive(cluster)
    assert cluster.read(SCORES, [1]) == [1] and not problems(cluster, "takeover")


@pytest.mark.full
def test_a_merge_into_an_intact_cluster_needs_no_decision(cluster, backups):
    cluster.apply(project("shop"), *TABLES)
    write(cluster, 1)
    cluster.archiver()
    cluster.until_ok("history", "status")
    cluster.must("backup", backups)
    assert "takeover" not in cluster.must("restore", backups, "--merge")
    assert not problems(cluster, "takeover")


@pytest.mark.full
def test_health_reports_a_lost_replacement_until_it_is_repeated(cluster, backups):
    times = []

    def replace():
        rows = [{"customer_id": 1, "at": ago(), "n": 2}]
        cluster.client().group(f"{SCORES}@1").write(rows, replace=True, progress=False)
        times.append(ago())

    lose_after_backup(cluster, backups, replace)
    cluster.up()
    cluster.must("restore", backups, "--yes", "--continue-history")
    cluster.archiver()
    until(lambda: problems(cluster, "refill"), lambda found: found == [SCORES])
    assert cluster.read(SCORES, [1, 2]) == [2, 1]
    cluster.must("rollback", f"{SCORES}@1", "--to", times[0], "--yes")
    assert cluster.read(SCORES, [1, 2]) == [2, "not_found"]
    until(lambda: not problems(cluster, "refill"))


@pytest.mark.full
@pytest.mark.parametrize("cluster_id", ["same", "other"])
@pytest.mark.parametrize("confirmation", ["early", "late"])
def test_a_takeover_does_not_start_a_table_in_another_destination(cluster, backups, cluster_id, confirmation):
    lose_after_backup(cluster, backups)
    cluster.id = cluster.id if cluster_id == "same" else cluster.id[::-1]
    old = Path(cluster.history).rename(f"{cluster.history}-old")
    table = Path(cluster.history, f"{SCORES}_v1")
    cluster.up()
    cluster.must("restore", backups, "--yes", *["--continue-history"] * (confirmation == "early"))
    if confirmation == "late":
        archive(cluster)
        cluster.must("history", "takeover", "--confirm")
    code, output = cluster.archive()
    assert code == 1 and f"stoa history takeover {SCORES}@1 --decline" in output
    assert table.exists() == (confirmation == "late") and problems(cluster, "takeover") == [BUYS, SCORES]

    cluster.must("history", "takeover", f"{BUYS}@1", "--decline")
    if confirmation == "late":
        table.rename(f"{table}.2")
    shutil.copytree(old / f"{SCORES}_v1", table)
    archive(cluster)
    assert cluster.read(SCORES, [1]) == [2] and cluster.read(BUYS, [1]) == [[1, 1]]


@pytest.mark.full
def test_aggregates_that_are_newer_than_their_history_are_kept(cluster, backups):
    cluster.apply(project("shop"), *TABLES)
    write(cluster, 1)
    archive(cluster)
    write(cluster, 2)
    cluster.must("backup", backups)
    cluster.lose()
    cluster.up()
    cluster.must("restore", backups, "--yes", "--continue-history")
    assert "were not rebuilt" in archive(cluster)
    assert cluster.read(BUYS, [1]) == [[2, 3]]


@pytest.mark.full
def test_duplicates_from_before_a_rebuild_do_not_hide_a_lost_event(cluster, backups):
    fields = [N, {"name": "order_id", "type": "String"}]
    buys = table(BUYS, features=fields, history=True, aggregates=SUMS, event_id="order_id")
    cluster.apply(project("shop"), CUSTOMER, *buys)
    cluster.archiver()
    first, second = ({"customer_id": 1, "at": ago(), "n": n, "order_id": str(n)} for n in (1, 2))
    for _ in range(3):
        cluster.client().group(f"{BUYS}@1").write([first], progress=False)
    cluster.must("backup", backups)
    cluster.save_volumes()
    cluster.client().group(f"{BUYS}@1").write([second], progress=False)
    cluster.must("rebuild", f"{BUYS}@1")
    assert cluster.train(BUYS, [(1, ago())], wait=True) == [[2, 3]]
    cluster.revert_volumes()
    cluster.must("restore", backups, "--merge", "--yes", "--continue-history")
    finish(cluster)
    assert cluster.read(BUYS, [1]) == [[2, 3]]


@pytest.mark.full
def test_an_archiver_with_the_writer_role_rebuilds_only_what_was_confirmed(cluster, backups):
    cluster.apply(project("shop", access={"owners": ["admin"]}), *TABLES)
    key = cluster.key("archiver", "shop", "writer")
    writer = {"STOA_API_KEY": key}
    cluster.spawn("archiver", "archive", "--to", cluster.history, env=writer)
    write(cluster, 1, key=key)
    cluster.must("backup", backups)
    write(cluster, 2, key=key)
    assert cluster.train(BUYS, [(1, ago())], wait=True) == [[2, 3]]
    cluster.lose()
    cluster.up()
    cluster.must("restore", backups, "--yes", "--continue-history")
    finish(cluster)
    assert cluster.read(BUYS, [1], key=key) == [[2, 3]]
    assert cluster.spawn("rebuild", "rebuild", f"{BUYS}@1", "--allow-incomplete", env=writer).wait() == 1
    assert "owner" in cluster.log("rebuild")


@pytest.mark.full
def test_the_rebuild_counts_kafka_records_and_direct_writes_once(cluster, testbed, backups):
    def produce(value):
        kafka.produce("buys", [{"customer_id": 1, "at": ago(), "n": value}])

    program, kafka = shutil.which("stoa-ingest"), testbed.kafka()
    assert program, "this test needs stoa-ingest on the PATH"
    produce(1)
    cluster.apply(project("shop"), *TABLES, source("buys", BUYS))
    cluster.archiver()
    cluster.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    cluster.reads(BUYS, {1: [1, 1]})
    cluster.must("backup", backups)
    produce(2)
    cluster.write(BUYS, {1: 4})
    cluster.reads(BUYS, {1: [3, 7]})
    assert cluster.train(BUYS, [(1, ago())], wait=True) == [[3, 7]]
    cluster.lose()
    produce(8)
    cluster.up()
    cluster.must("restore", backups, "--yes", "--continue-history")
    finish(cluster)
    produce(16)
    cluster.reads(BUYS, {1: [5, 31]})
    assert cluster.train(BUYS, [(1, ago())], wait=True) == [[5, 31]]


@pytest.mark.full
@pytest.mark.parametrize("confirmation", ["prompt", "--continue-history", "none"])
def test_a_forced_promotion_continues_the_history_if_that_is_confirmed(federation, confirmation):
    home, member = federation
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), *TABLES)
    write(member, 1)
    for name in GROUPS:
        until(
            lambda name=name: home.run("dump", f"{name}@1", "m.parquet", "--mirror", "--overwrite").output,
            lambda said: "wrote 1" in said,
        )
    before = ago()
    home.kill()
    write(member, 2)
    archive(member)
    member.kill()
    untouched = files(member)
    home.launch()
    home.archiver()
    promote = "federation", "promote", "shop", "--to", "home", "--force"
    until(lambda: home.run(*promote).output, lambda plan: "with --yes" in plan)
    if confirmation == "none":
        home.must(*promote, "--yes")
        assert "has a gap" in home.train(SCORES, [(1, ago())], wait=True)
        assert files(member) == untouched and home.read(BUYS, [1]) == [[1, 1]]
        assert problems(home, "takeover") == [BUYS, SCORES]
        code, plan = home.run("history", "takeover", "--confirm")
    elif confirmation == "prompt":
        code, plan = converse(home, promote, ("to continue", "home"))
    else:
        code, plan = home.run(*promote, "--yes", confirmation)
    assert code == 0 and "take over the history tables of cluster" in plan
    finish(home)
    assert home.train(SCORES, [(1, before)], wait=True) == [1]
    assert home.read(SCORES, [1]) == [2] and not problems(home, "refill")
    assert home.read(BUYS, [1]) == home.train(BUYS, [(1, ago())], wait=True) == [[2, 3]]


@pytest.mark.full
@pytest.mark.parametrize("replacement", ["mirrored", "lost"])
def test_health_reports_a_replacement_that_a_promoted_mirror_has_missed(federation, replacement):
    def replace():
        rows = [{"customer_id": 1, "at": ago(), "n": 2}]
        member.client().group(f"{SCORES}@1").write(rows, replace=True, progress=False)

    home, member = federation
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), *TABLES[:3])
    member.write(SCORES, {1: 1, 2: 1})
    archive(member)
    dump = "dump", f"{SCORES}@1", "m.parquet", "--mirror", "--overwrite"
    until(lambda: home.run(*dump).output, lambda said: "wrote 2" in said)
    if replacement == "lost":
        home.kill()
        replace()
        archive(member)
        member.kill()
        home.launch()
    else:
        replace()
        until(lambda: home.run(*dump).output, lambda said: "wrote 1" in said)
        archive(member)
        member.kill()
    home.until_ok("federation", "promote", "shop", "--to", "home", "--force", "--yes", "--continue-history")
    archive(home)
    assert home.read(SCORES, [1, 2]) == [2, 1 if replacement == "lost" else "not_found"]
    assert problems(home, "refill") == [SCORES] * (replacement == "lost")


@pytest.mark.full
def test_a_move_is_refused_while_it_would_prevent_a_rollback(federation, backups):
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(SCORES), group(BUYS))
    write(home, 1)
    home.must("backup", backups)
    home.must("restore", backups, "--group", f"{SCORES}@1", "--overwrite")
    home.must("drop", "group", f"{BUYS}@1", "--yes")
    move = "federation", "promote", "shop", "--to", "ranking"
    code, output = home.run(*move)
    assert code == 1 and "previous generation of 1 row" in output and f"group {BUYS}@1: deletes the rows" in output
    assert converse(home, move, (DELETE, "")).code == 1
    for name in GROUPS:
        home.must("rollback", f"{name}@1", "--dry-run")
    assert home.accepting(*move).code == 0
    member.reads(SCORES, {1: 1})


@pytest.mark.full
def test_a_restore_is_refused_while_it_would_delete_training_sets(cluster, backups, tmp_path):
    scores = group(SCORES, features=WIDE, history=True)
    narrow = table(SCORES)[1]
    cluster.apply(project("shop"), CUSTOMER, scores, narrow)
    cluster.archiver()
    cluster.must("backup", backups)
    cluster.must("drop", "view", f"{SCORES}@1", "--yes")
    cluster.apply(narrow | {"features": [*narrow["features"], {"group": f"{SCORES}@1", "feature": "text"}]})
    cluster.write(SCORES, {1: 1})
    cluster.train(SCORES, [(1, ago())], name="march", wait=True)
    restore, file = ("restore", backups, "--overwrite", "--yes", "--json"), tmp_path / "error.json"
    assert cluster.spawn("restore", *restore, env={"STOA_ERROR_FILE": str(file)}).wait() == 1
    refusal = json.loads(file.read_text())["refusal"]
    assert refusal["accept"] == ["delete-training-sets"] and [one["count"] for one in refusal["consequences"]] == [1]
    assert cluster.client().training_set("shop/march", progress=False).to_arrow()["n"].to_pylist() == [1]
    assert cluster.accepting(*restore).code == 0 and not cluster.client().training_sets()


@pytest.mark.full
@pytest.mark.parametrize("confirmation", ["early", "late"])
def test_a_standby_with_tables_of_its_own_gets_the_writes_that_its_backup_lacks(testbed, backups, confirmation):
    production, standby = testbed.cluster(), testbed.cluster()
    production.apply(project("shop"), *TABLES)
    write(production, 1)
    archive(production)
    production.must("backup", backups)
    standby.must("restore", backups, "--no-continue-history")
    standby.write(SCORES, {9: 9})
    archive(standby)
    write(production, 2)
    before = ago()
    production.must("backup", backups)
    write(production, 4)
    archive(production)
    production.kill()
    standby.must("restore", backups, "--overwrite", *["--continue-history"] * (confirmation == "early"))
    for name in GROUPS:
        standby.write(name, {2: 8})
    if confirmation == "late":
        archive(standby)
        standby.must("history", "takeover", "--confirm")
    standby.archiver()
    until(lambda: standby.run("health"), lambda health: health.code == 0)
    assert standby.read(SCORES, [1, 2, 9]) == [4, 8, "not_found"] and standby.read(BUYS, [1, 2]) == [[3, 7], [1, 8]]
    labels = [(1, before), (1, ago()), (2, ago())]
    assert standby.train(SCORES, [*labels, (9, ago())], wait=True) == [2, 4, 8, None]
    assert standby.train(BUYS, labels, wait=True) == [[2, 3], [3, 7], [1, 8]]


@pytest.mark.full
def test_the_cluster_resumes_the_sources_that_a_killed_restore_has_paused(cluster, backups):
    names = "running", "dropped", "paused_before", "paused_meanwhile"
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES), *(source(name, SCORES) for name in names))
    cluster.write(SCORES, {1: 1})
    cluster.must("backup", backups)
    cluster.must("drop", "source", "shop/dropped", "--yes")
    cluster.must("source", "pause", "shop/paused_before")
    with blocked_restore(cluster, backups, "--in-place"):
        assert states(cluster) == dict.fromkeys(names, "paused")
        cluster.must("source", "pause", "shop/paused_meanwhile")
    expected = {name: "paused" if "paused" in name else "no_worker" for name in names}
    until(lambda: states(cluster), lambda found: found == expected)
    cluster.must("source", "resume", "shop/paused_meanwhile")
    cluster.must("restore", backups, "--overwrite")
    assert states(cluster) == expected | {"paused_meanwhile": "no_worker"} and cluster.read(SCORES, [1]) == [1]
