"""A recovery says what it could not put right, and a copy of a cluster leaves the original's files alone."""

import json
import os
import signal
from pathlib import Path

import pytest

from documents import CUSTOMER, SUMS, N, ago, project, table
from stoa.offline._tables.state import HistoryGap, State, with_loss
from stoa.offline._tables.takeover import Takeover
from test_restore_confirmation import BUYS, SCORES, archive, source, states
from waiting import until


def problems(cluster, name):
    """Waits for a complete evaluation."""
    result = until(lambda: cluster.run("health", "--group", f"{name}@1", "--json"), lambda of: of.code in (0, 3))
    return {one["reason"]: one for one in json.loads(result.output)["problems"]}


@pytest.mark.parametrize("cause", ["late_start", "overflow", "unrecorded", "recovered"])
def test_a_confirmation_does_not_cover_an_earlier_gap_whose_baseline_is_unfinished(cause):
    earlier = HistoryGap(cause, None if cause == "late_start" else 10, 20)
    gaps = with_loss(State("cluster", {}, complete_us=30, gaps=(earlier,)), "recovered", 70)
    takeover = Takeover("cluster", 1, as_of_us=40, started_us=50, confirmed_us=60)
    state = State("cluster", {}, gaps=gaps)
    assert [(gap.cause, takeover.covers(gap, state)) for gap in gaps] == [(cause, False), ("recovered", True)]
    assert all(any(gap.overlaps(at, at) for gap in gaps) for at in range(10, 100))


@pytest.mark.full
def test_data_health_reports_a_skipped_rebuild_until_its_remedy_is_followed(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table(BUYS, aggregates=SUMS))
    cluster.write(BUYS, {2: 8})
    cluster.apply(*table(BUYS, aggregates=SUMS, history=True))
    archive(cluster)
    cluster.write(BUYS, {1: 1})
    archive(cluster)
    cluster.must("backup", backups)
    cluster.write(BUYS, {1: 2})
    archive(cluster)
    cluster.lose()
    cluster.up()
    cluster.must("restore", backups, "--yes", "--continue-history")
    assert "still lack the lost events" in archive(cluster)
    assert cluster.read(BUYS, [1]) == [[1, 1]]

    cluster.kill()
    cluster.up()
    assert f"`stoa rebuild {BUYS}@1`" in problems(cluster, BUYS)["rebuild"]["remedy"]
    cluster.archiver()
    assert "--allow-incomplete" in cluster.run("rebuild", f"{BUYS}@1").output
    cluster.must("rebuild", f"{BUYS}@1", "--allow-incomplete")
    cluster.reads(BUYS, {1: [2, 3]})
    assert "rebuild" not in problems(cluster, BUYS)
    cluster.must("rollback", f"{BUYS}@1", "--yes")
    assert "rebuild" in problems(cluster, BUYS)


@pytest.mark.full
def test_a_restore_fails_if_it_stalls_until_the_cluster_resumes_its_sources(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES), source("scores", SCORES))
    cluster.write(SCORES, {1: 1})
    cluster.must("backup", backups)
    # The restore reads the file to verify it, and again after it has paused the source.
    [file] = Path(backups).glob("data/00000001/*.rows")
    rows = file.read_bytes()
    file.unlink()
    os.mkfifo(file)
    restore = cluster.spawn("restore", "restore", backups, "--overwrite", "--in-place")
    file.write_bytes(rows)
    until(lambda: states(cluster) == {"scores": "paused"})
    with file.open("wb") as pipe:
        restore.send_signal(signal.SIGSTOP)
        until(lambda: states(cluster) == {"scores": "no_worker"})
        restore.send_signal(signal.SIGCONT)
        pipe.write(rows)
    assert restore.wait() == 1, cluster.log("restore")
    remedy = f"--backup 1 --group {SCORES}@1 --overwrite"
    assert f"may have resumed the sources of {SCORES}@1" in cluster.log("restore") and remedy in cluster.log("restore")

    file.unlink()
    file.write_bytes(rows)
    cluster.must("restore", backups, *remedy.split())
    assert states(cluster) == {"scores": "no_worker"} and cluster.read(SCORES, [1]) == [1]


@pytest.mark.full
def test_a_copy_with_the_same_id_neither_drops_nor_replaces_the_originals_training_set(testbed, backups):
    production, copy = testbed.cluster(), testbed.cluster(start=False)
    production.apply(project("shop"), CUSTOMER, *table(SCORES, history=True))
    production.archiver()
    production.write(SCORES, {1: 1})
    labels = [(1, ago())]
    assert production.train(SCORES, labels, name="june", wait=True) == [1]
    production.must("backup", backups)
    directory = Path(production.history, "_training_sets/shop/june")

    def files():
        return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}

    saved, copy.id = files(), production.id
    copy.up()
    copy.must("restore", backups)
    with pytest.warns(UserWarning, match="kept the files"):
        copy.client().drop_training_set("june")
    copy.archiver()
    assert "of another cluster" in copy.train(SCORES, labels, name="june", wait=True, accept_gaps=True)
    assert files() == saved

    production.client().drop_training_set("june")
    assert saved and not files()


@pytest.mark.full
def test_rows_without_a_required_feature_are_reported_after_a_restart_until_all_are_complete(cluster):
    checks = [{"name": "has_m", "expression": "m IS NOT NULL"}]
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, features=[N, N | {"name": "m"}], checks=checks))
    cluster.write(SCORES, {0: {"n": 0, "m": 0}})
    cluster.write(SCORES, dict.fromkeys(range(1, 200), 1))
    cluster.kill()
    cluster.up()
    until(lambda: problems(cluster, SCORES), lambda found: "check" in found)

    # A node remembers only a few of the rows.
    cluster.write(SCORES, {key: {"m": 1} for key in range(1, 200) if key != 100})
    until(lambda: problems(cluster, SCORES), lambda found: "at least 1 row " in found.get("check", {}).get("cause", ""))
    cluster.write(SCORES, {100: {"m": 1}})
    until(lambda: problems(cluster, SCORES), lambda found: not found)
