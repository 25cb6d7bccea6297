"""The archiver, against real nodes and storage."""

import json
import os
import random
import shutil
import tarfile
import threading
import time
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa
import pytest

import stoa
from local_nodes import Nodes
from offline_support import all_rows
from stoa._consequences import KINDS
from stoa.offline._archive import group_archiver
from stoa.offline._archive.archiver import Archiver, Options
from stoa.offline._archive.run import Run
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import CommitConflict, Table
from support import eventually

AT = datetime(2024, 1, 31, tzinfo=UTC)
# Nodes retain 8 MiB for consumers, and compact the rest at once.
SMALL_LOG = "log: {segment_mib: 1, live_mib_max: 64, replay_mib_max: 1}\n"


@pytest.fixture(scope="module")
def shared():
    with TemporaryDirectory() as directory:
        nodes = Nodes(directory, SMALL_LOG)
        yield nodes
        nodes.close()


@pytest.fixture
def nodes(shared):
    yield shared
    shared.stop_archivers()
    for name in shared.client.names("group"):
        shared.client.drop("group", name, accept=KINDS)


def rows_at(location, *columns):
    return [tuple(row.values()) for row in all_rows(Table(Storage(location))).select(columns).to_pylist()]


def write(group, rows):
    """With a name, a request that is sent again is not applied again."""
    group.write(rows, name=os.urandom(8).hex())


def archive_once(nodes, *arguments):
    done = nodes.run("archive", "--once", "--to", *arguments)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr


def test_a_local_cluster_archives_every_write_through_schema_changes(client):
    def apply(*features):
        group = stoa.FeatureGroup(
            "archived", project="p", entity=entity, features=features, event_time="at", history=True
        )
        client.apply(entity, group, accept="clear-features")
        return client.group(group)

    entity, half = stoa.Entity("archived", keys={"id": "Int64"}), stoa.Feature("half", "Float32", storage="float16")
    group = apply(stoa.Feature("x", "Float32"), stoa.Feature("old", "Int8"), half)
    write(group, [{"id": 1, "at": AT, "x": 0.1, "old": 1, "half": 0.1}])
    write(group, [{"id": 1, "at": AT, "x": None}])
    group.delete([1], at=AT)
    group.history.flush()
    group = apply(
        stoa.Feature("x", "Float64"), stoa.Feature("old", "Int8", dropped=True), half, stoa.Feature("new", "String")
    )
    write(group, [{"id": 1, "at": AT, "x": 0.1, "new": "n"}])
    group.history.flush()
    rows = rows_at(group.history.location, "x", "old", "half", "new", "_supplied", "_deleted")
    # The delete may have been sent twice.
    assert list(dict.fromkeys(rows)) == [
        (float(np.float32(0.1)), 1, float(np.float16(0.1)), None, "0-2", False),
        (None, None, None, None, "0", False),
        (None, None, None, None, "", True),
        (0.1, None, None, "n", "0,3", False),
    ]
    assert (group.history.gaps, Path(group.history.location).name) == ([], "archived_v1")


@pytest.mark.full
def test_a_local_archiver_follows_restarts_and_fresh_deletes_history():
    for fresh, expected in [(False, [1]), (False, [1, 2]), (True, [3])]:
        client = stoa.local(fresh=fresh)
        entity = stoa.Entity("e", keys={"id": "Int64"})
        group = stoa.FeatureGroup("g", project="p", entity=entity, features=[stoa.Feature("x", "Int8")], history=True)
        client.apply(stoa.Project("p"), entity, group)
        client.group(group).write({"id": [expected[-1]], "x": [0]}, name=str(expected))
        client.group(group).history.flush()
        client.stop()
        assert rows_at("stoa-data/stoa-history/p/g_v1", "id") == [(key,) for key in expected]


@pytest.mark.full
def test_history_that_starts_late_has_a_baseline_and_a_gap(nodes):
    group, empty = nodes.define("late", {"x": "Int32"}), nodes.define("empty", {"x": "Int32"})
    for x in (1, 2):
        write(group, {"id": [7], "at": [AT], "x": [x]})
    for name in ("late", "empty"):
        nodes.define(name, {"x": "Int32"}, history=True)
    archive_once(nodes, "history")
    assert rows_at("history/p/late_v1", "x", "_source")[-1] == (2, "baseline")
    assert [(gap.cause, gap.repaired, gap.accepted) for gap in group.history.gaps] == [("late_start", True, False)]
    assert (empty.history.gaps, nodes.status(group)["open_gaps"]) == ([], 1)
    [gap] = json.loads(nodes.run("history", "gaps", group.name, "--accept", "--json").stdout)
    assert gap["accepted"]


@pytest.mark.full
def test_changes_that_were_lost_are_reported_and_repaired(nodes):
    group = nodes.define("lost", {"x": "Int32", "blob": "Binary"}, history=True)
    archive_once(nodes, "history")
    before = group.changes().position
    group.write({"id": [-1, -2], "at": [AT] * 2, "x": [1, 2]})
    group.delete([-2], at=AT)

    def has_lost_changes():
        blobs = {"id": range(128), "at": [AT] * 128, "blob": [os.urandom(1 << 14) for _ in range(128)]}
        group.write(blobs, wait_for_history=False)
        changes = group.changes(before)
        return any(isinstance(changes.poll(0.2), stoa.Gap) for _ in range(40))

    eventually(has_lost_changes)
    archive_once(nodes, "history")
    assert [(gap.cause, gap.repaired, gap.accepted) for gap in group.history.gaps] == [("overflow", True, False)]
    rows = rows_at("history/p/lost_v1", "id", "x", "_deleted", "_source")
    assert {(-1, 1, False, "baseline"), (-2, None, True, "baseline")} <= set(rows)
    assert "gap" in nodes.run("status").stdout


@pytest.mark.full
def test_a_destination_changes_only_with_its_table_or_on_request(nodes):
    group = nodes.define("moved", {"x": "Int32"}, history=True)
    write(group, {"id": [1], "at": [AT], "x": [1]})
    archive_once(nodes, "first")
    refused = nodes.run("archive", "--once", "--to", "second")
    assert refused.returncode == 1 and "first/p/moved_v1" in refused.stderr
    assert not Path("second/p").exists()

    for x, adopt in [(2, []), (3, ["--adopt", group.name])]:
        nodes.client.drop("group", group.name, accept=KINDS)
        group = nodes.define("moved", {"x": "Int32"}, history=True)
        write(group, {"id": [x], "at": [AT], "x": [x]})
        archive_once(nodes, "first", *adopt)
    assert rows_at("first/p/moved_v1", "x") == [(1,)]
    shutil.rmtree("first/p/moved_v1")
    archive_once(nodes, "first")
    assert rows_at("first/p/moved_v1.2", "x", "_source") == [(2, "stream"), (3, "stream")]
    assert [gap.cause for gap in group.history.gaps] == ["adopted"]


@pytest.mark.full
def test_the_log_follows_the_filter_and_the_format(nodes, monkeypatch):
    def logged(log_filter, *arguments):
        monkeypatch.setenv("STOA_LOG", log_filter)
        lines = nodes.run("archive", "--once", "--to", "history", *arguments).stderr.splitlines()
        return [(line["level"], line["target"], line["message"][:20]) for line in map(json.loads, lines)]

    monkeypatch.setenv("STOA_LOG_FORMAT", "json")
    assert logged("warn,stoa=info,stoa_node=off") == [("INFO", "stoa_archive", "no feature group has")]
    assert logged("debug,stoa_archive=warn") == []
    assert logged("off", "--group", "p/none@1") == [("ERROR", "stoa_archive", "stoa: p/none@1 has n")]


@pytest.mark.full
def test_a_storage_failure_is_reported_and_loses_nothing(nodes):
    group = nodes.define("failing", {"x": "Int32"}, history=True)
    nodes.archiver("--to", "history", "--interval", "0.2")
    eventually(lambda: nodes.status(group)["location"])
    blocker = Path("history/p/failing_v1/_month=2024-01")
    blocker.touch()
    write(group, {"id": [1], "at": [AT], "x": [1]})
    eventually(lambda: "cannot access" in nodes.status(group)["problem"])
    blocker.unlink()
    group.history.flush()
    assert (rows_at(group.history.location, "x"), nodes.status(group)["problem"]) == ([(1,)], "")


def test_an_archiver_that_keeps_getting_commit_conflicts_reports_them(nodes, monkeypatch):
    group = nodes.define("conflicting", {"x": "Int32"}, history=True)
    conflicts = threading.Event()
    read = Run.read

    def read_or_conflict(run):
        if conflicts.is_set():
            raise CommitConflict("injected conflict")
        read(run)

    monkeypatch.setattr(Run, "read", read_or_conflict)
    monkeypatch.setattr(group_archiver, "REPORT_EVERY_S", 0.2)
    archiver = Archiver(nodes.client._link, Options(str(Path("history").resolve())))
    thread = threading.Thread(target=archiver.run)
    thread.start()
    try:
        group.history.flush()
        conflicts.set()
        eventually(lambda: nodes.status(group)["problem"] == "injected conflict")
        conflicts.clear()
        eventually(lambda: not nodes.status(group)["problem"])
    finally:
        archiver.stopping.set()
        thread.join()


@pytest.mark.full
def test_a_second_archiver_stands_by_until_the_first_is_gone(nodes):
    group = nodes.define("standby", {"x": "Int32"}, history=True)
    first = nodes.archiver("--to", "history", "--name", "first")
    eventually(lambda: nodes.status(group)["archiver"] == "first")
    nodes.archiver("--to", "history", "--name", "second")
    eventually(lambda: "standing by while first" in (nodes.dir / "archivers.log").read_text())
    write(group, {"id": [1], "at": [AT], "x": [1]})
    first.kill()
    group.history.flush()
    assert (rows_at(group.history.location, "x"), nodes.status(group)["archiver"]) == ([(1,)], "second")


@pytest.mark.full
def test_an_archiver_that_keeps_failing_lets_another_take_over(nodes):
    group = nodes.define("handover", {"x": "Int32"}, history=True)
    nodes.archiver("--to", "first", "--name", "first", "--interval", "0.2")
    eventually(lambda: nodes.status(group)["archiver"] == "first")
    group.history.flush()
    Path("first").rename("second")
    nodes.archiver("--to", "second", "--name", "second")
    write(group, {"id": [1], "at": [AT], "x": [1]})
    eventually(lambda: nodes.status(group)["archiver"] == "second")
    group.history.flush()
    assert (rows_at("second/p/handover_v1", "x"), group.history.gaps) == ([(1,)], [])


def test_the_first_history_format_opens():
    fixture = pa.input_stream(Path(__file__).parents[2] / "tests/fixtures/history-1.tar.zst", compression="zstd")
    with fixture, tarfile.open(fileobj=fixture, mode="r|") as archive:
        archive.extractall("copy", filter="data")
    table = Table(Storage("copy"))
    assert rows_at("copy", "id", "x", "name", "_source", "_deleted") == [
        (1, 0.5, "backfilled", "backfill", False),
        (1, 1.5, "before history", "baseline", False),
        (1, 2.5, None, "stream", False),
        (1, None, None, "stream", True),
    ]
    assert ([gap.cause for gap in table.state.gaps], len(table.state.backfills)) == (["late_start"], 1)


@pytest.mark.full
def test_a_few_kills_lose_and_repeat_nothing():
    survive(kills=4, to="history", victims=["archiver"] * 3 + ["node"])


@pytest.mark.full
@pytest.mark.timeout(1500)
def test_fifty_kills_of_archivers_nodes_and_storage_lose_and_repeat_nothing(s3):
    survive(kills=50, to=s3.url("history"), victims=["archiver", "archiver", "node", "storage"], s3=s3)


def survive(kills, to, victims, s3=None):
    """Two archivers compete and compact, while each batch is written exactly once under its own name."""
    generator, nodes = random.Random(kills), Nodes("cluster")
    group, batches, stopping = nodes.define("g", {"x": "Int64"}, history=True), [], threading.Event()

    def write():
        while not stopping.is_set():
            values = range(len(batches) * 50, (len(batches) + 1) * 50)
            times = [AT.replace(month=1 + 2 * (value % 2)) for value in values]
            try:
                group.write({"id": [value % 70 for value in values], "at": times, "x": values}, name=str(values))
                batches.append(values)
            except stoa.Unavailable:
                continue
            time.sleep(0.02)
        batches.append(None)

    def start_archiver():
        # With one name, neither stands by.
        return nodes.archiver("--to", to, "--interval", "0.05", "--name", "same")

    def archived():
        return Table(Storage(to).child("p/g_v1")).state.order

    writer = threading.Thread(target=write)
    try:
        archivers = [start_archiver(), start_archiver()]
        writer.start()
        eventually(lambda: nodes.status(group)["location"])
        for number in range(kills):
            before = archived()
            eventually(lambda before=before: archived() > before)
            time.sleep(generator.random() * 0.3)
            victim = victims[number % len(victims)]
            if victim == "archiver":
                for at in generator.choice([[0], [1], [0, 1]]):
                    archivers[at].kill()
                    archivers[at] = start_archiver()
            elif victim == "node":
                nodes.kill(node := generator.randint(1, 3))
                time.sleep(generator.random() * 2)
                nodes.start(node)
                nodes.wait_until_healthy()
            else:
                s3.kill()
                time.sleep(generator.random() * 3)
                s3.restart()
        stopping.set()
        writer.join()
        assert batches.pop() is None
        group.history.flush()
        rows = rows_at(group.history.location, "id", "x", "_order")
        assert group.history.gaps == []
    finally:
        stopping.set()
        print((nodes.dir / "archivers.log").read_text()[-3000:])
        nodes.close()
    print(f"{len(rows)} rows through {kills} kills")
    counts = Counter(x for _, x, _ in rows)
    # The last batch may have been written in part.
    assert {x: count for x, count in counts.items() if count > 1} == {}
    assert set(range(len(batches) * 50)) <= set(counts) <= set(range((len(batches) + 1) * 50))
    assert [order for _, _, order in rows] == list(range(1, len(rows) + 1))
    for key in range(70):
        values = [x for id, x, _ in rows if id == key]
        assert values == sorted(values)
