"""A standalone cluster loses erasures and lifts in a volume rollback, and gets them back from its destinations."""

import re
import shlex
import shutil
from pathlib import Path
from unittest.mock import Mock, patch

import pyarrow.parquet as pq
import pytest

from documents import CUSTOMER, ago, project, table
from recovery_cluster import Cluster, Result
from stoa.errors import Unavailable
from stoa.offline._erasure.lost_erasures import reapply_lost_erasures
from stoa.offline._tables.storage import Storage
from test_revocations import json_of
from testbed import Testbed
from waiting import until

pytestmark = pytest.mark.full

SCORES, FLAGS = "shop/scores", "crm/flags"
LOST = "has lost erasure records (erased keys: 1, lifted keys: 1)"
TEAM = "--principal=team"


@pytest.fixture
def cluster(testbed: Testbed) -> Cluster:
    """Its nodes cannot use any destination, so they keep no external record and reapply nothing themselves."""
    return testbed.cluster(external_record={"key_file": "missing"})


@pytest.fixture
def shop(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Key 3 is erased. `team` owns only one of the two projects, so it may not erase."""
    projects = project("shop", access={"owners": ["admin", "team"]}), project("crm", access={"owners": ["admin"]})
    cluster.apply(*projects, CUSTOMER, *table(SCORES), *table(FLAGS, event_time="none"))
    cluster.must("certificate", "team")
    keys = {name: cluster.key("app", name, "owner") for name in ("shop", "crm")}
    http = cluster.http
    monkeypatch.setattr(cluster, "http", lambda path, body: http(path, body, keys[path.split("/")[3]]))
    cluster.write(SCORES, {1: 10, 2: 20}, 60)
    cluster.write(FLAGS, {1: 1, 2: 2}, None)
    assert cluster.forget(3).code == 0
    return cluster


def lift_and_erase(cluster: Cluster, *options: str) -> None:
    cluster.save_volumes()
    assert cluster.forget(3, "--lift").code == cluster.forget(1, *options).code == 0


def follow(cluster: Cluster, refusal: Result) -> None:
    remedy = re.search(r"`stoa (forget [^`]+)`", refusal.output)
    assert refusal.code == 1 and remedy, refusal
    command = shlex.split(remedy[1])
    assert LOST in cluster.must(*command, "--dry-run") and cluster.run(*command).code == 1
    assert cluster.read(SCORES, [1]) == [10]
    cluster.must(*command, "--yes")


def assert_reapplied(cluster: Cluster) -> None:
    cluster.reads(SCORES, {1: "not_found", 2: 20}, seconds=20)
    cluster.write(FLAGS, {1: 1, 3: 3}, None)
    assert cluster.read(FLAGS, [1, 2, 3]) == ["not_found", 2, 3]
    assert "found no lost erasures" in cluster.must("forget", "--reapply")


def test_backups_and_restores_reapply_lost_erasures(shop: Cluster, backups: str) -> None:
    own = "backup", "own", "--project=shop", TEAM
    shop.must("backup", backups)
    shop.must(*own)
    lift_and_erase(shop, "--backups=own")

    shop.revert_volumes()
    follow(shop, shop.run(*own))
    assert_reapplied(shop)
    shop.must(*own)
    assert shop.run("forget", "--reapply", "--history=misspelled").code == 3

    shop.revert_volumes()
    assert LOST in shop.must("restore", backups, f"--group={SCORES}@1", "--merge")
    assert_reapplied(shop)

    # The second time, only the newest backup has the records.
    for _ in range(2):
        shop.revert_volumes()
        output = shop.must("backup", backups, "--json")
        assert LOST in output and json_of(output)["rows"] == 2
        assert_reapplied(shop)
        shutil.rmtree(Path(backups, "_erasures"), ignore_errors=True)


def test_an_archiver_copies_no_row_whose_erasure_was_lost(shop: Cluster) -> None:
    def archived() -> set[int]:
        files = Path(shop.history).glob("shop/*/*=*/*.parquet")
        return {key for file in files for key in pq.read_table(file)["customer_id"].to_pylist()}

    shop.apply(*table(SCORES, history=True))
    assert shop.archive().code == 0 and archived() == {1, 2}
    lift_and_erase(shop)
    assert shop.archive().code == 0

    shop.revert_volumes()
    follow(shop, shop.archive(TEAM))
    assert shop.archive(TEAM).code == 0 and archived() == {2}

    shop.archiver()
    assert shop.train(SCORES, [(2, ago())], wait=True, accept_gaps=True) == [20]
    shop.revert_volumes()
    until(lambda: LOST in shop.log("archiver"))
    assert shop.train(SCORES, [(1, ago()), (2, ago())], wait=True, accept_gaps=True) == [None, 20]
    assert archived() == {2}
    assert_reapplied(shop)


def test_an_archiver_that_may_not_read_the_records_only_warns(tmp_path, caplog):
    with patch("os.scandir", side_effect=PermissionError(13, "Permission denied")):
        reapply_lost_erasures(Mock(), Storage(str(tmp_path)), "shop/scores@1")
    assert "run `stoa forget reapply`" in caplog.text
    with patch("os.scandir", side_effect=OSError(5, "Input/output error")), pytest.raises(Unavailable):
        reapply_lost_erasures(Mock(), Storage(str(tmp_path)), "shop/scores@1")
