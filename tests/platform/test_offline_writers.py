"""Rows that nodes accept for offline-only feature groups, and keep until they are archived."""

import json
import os
import re
import shutil
import threading
import time
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import stoa
from documents import CUSTOMER, SUMS, WIDE, ago, group, project, table, view
from node_processes import stop
from recovery_cluster import Cluster
from stoa.offline._tables.segments import Segments
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from testbed import Testbed
from waiting import until

NAME, BUYS, NOISE = "shop/scores", "shop/buys", "shop/noise"
FULL, KEYS = f"{NAME}@1", (1, 2, 3)
OFFLINE: dict[str, Any] = {"history": True, "online": False}
# Nodes then retain 2 MiB for archivers.
SMALL_LOG = {"segment_mib": 1, "live_mib_max": 16}


@pytest.fixture
def small(testbed: Testbed) -> Cluster:
    return testbed.cluster(log=SMALL_LOG)


def trained(cluster: Cluster, name: str = NAME, **options: Any) -> list[Any] | str:
    return cluster.train(name, [(key, ago()) for key in KEYS], wait=True, **options)


def stream(cluster: Cluster, values: dict[int, int], at: str, name: str = NAME) -> None:
    cluster.write(name, {key: {"n": n, "at": at} for key, n in values.items()})


def rows(values: dict[int, int], at: str) -> list[dict[str, Any]]:
    return [{"customer_id": key, "n": n, "at": at} for key, n in values.items()]


def text() -> str:
    return os.urandom(16_000).hex()


def spool(cluster: Cluster) -> list[Path]:
    return sorted(cluster.dir.glob("node-*/**/spool-*"))


def spooled(cluster: Cluster, value: str) -> set[str]:
    """The nodes that have a value in their spool."""
    found = set()
    for path in spool(cluster):
        try:
            if value.encode() in path.read_bytes():
                found.add(path.relative_to(cluster.dir).parts[0])
        except FileNotFoundError:
            continue
    return found


def flood(cluster: Cluster, megabytes: int) -> None:
    for _ in range(megabytes * 2):
        cluster.write(NOISE, {key: {"n": key, "text": text()} for key in range(100, 116)})


def flood_until_spooled(cluster: Cluster, *values: str) -> None:
    def is_spooled() -> bool:
        flood(cluster, 1)
        return all(len(spooled(cluster, value)) == 3 for value in values)

    until(is_spooled)


def go_online(cluster: Cluster, name: str, **fields: Any) -> list[str]:
    """Returns the remedy that a read prints."""
    cluster.apply(group(name, **fields))
    refusal = until(lambda: cluster.read(name, KEYS), lambda found: "was offline-only" in found)
    return str(re.findall("`stoa (.*?)`", str(refusal))[0]).split()


@pytest.mark.full
def test_rows_of_every_writer_survive_a_crash_and_take_no_memory(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    cluster.write(NAME, {1: 10, 3: 30}, 60)
    assert cluster.http(f"/v1/groups/{FULL}/delete", {"rows": [{"customer_id": 3}]}).status == 200
    with cluster.client().group(FULL).buffered_writer() as writer:
        writer.write_row({"customer_id": 2, "n": 20, "at": ago(60)})
    assert json.loads(cluster.must("describe", FULL, "--json"))["rows"] == 0

    cluster.kill()
    cluster.up()
    cluster.archiver()
    assert trained(cluster) == [10, 20, None]
    assert cluster.train(NAME, [(3, ago(55))]) == [30]


@pytest.mark.full
def test_rows_survive_the_compaction_of_the_log_and_a_crash(small: Cluster) -> None:
    small.apply(project("shop"), CUSTOMER, group(NAME, WIDE, **OFFLINE), view(NAME), group(NOISE, WIDE))
    small.write(NAME, {1: {"n": 10, "text": "first row"}, 2: {"n": 20, "text": "second row"}})
    flood_until_spooled(small, "first row", "second row")
    flood(small, SMALL_LOG["live_mib_max"])
    small.kill()
    small.up()
    small.write(NAME, {3: {"n": 30, "text": "third row"}})
    flood_until_spooled(small, "third row")
    flood(small, SMALL_LOG["live_mib_max"])

    small.archiver()
    assert trained(small) == [10, 20, 30]
    assert len(small.client().group(FULL).history.read().to_arrow()) == 3
    until(lambda: not spool(small))


@pytest.mark.full
def test_spooled_rows_survive_a_restore_and_a_split(small: Cluster, backups: str) -> None:
    small.apply(project("shop"), CUSTOMER, group(NAME, WIDE, **OFFLINE), view(NAME), group(NOISE, WIDE))
    assert small.archive().code == 0
    small.write(NAME, {key: {"n": key, "text": f"row {key}"} for key in range(50)}, 60)
    small.must("backup", backups)
    small.must("restore", backups, "--group", FULL, "--overwrite", "--yes", "--continue-history")
    flood_until_spooled(small, "row 1")
    small.must("partition", "split", small.first_partition(), "--wait", 120)
    # The source of a split is kept for 90 s in any case.
    end = time.monotonic() + 100
    while time.monotonic() < end:
        flood(small, 1)
        time.sleep(5)

    small.archiver()
    labels = [(key, ago()) for key in range(50)]
    # The archiver can take longer to start than a training set waits for it.
    rows = until(lambda: small.train(NAME, labels, wait=True), lambda rows: "is not running" not in rows)
    assert rows == list(range(50))


@pytest.mark.full
def test_a_write_past_the_budget_is_refused_until_the_archiver_runs(small: Cluster) -> None:
    small.apply(project("shop"), CUSTOMER, group(NAME, WIDE, **OFFLINE), view(NAME))
    small.write(NAME, {0: 0})
    for key in count(1):
        assert key < 200, "6 MB are far beyond the budget"
        response = small.try_write(NAME, {key: {"n": key, "text": text()}}, deadline_ms=3000)
        if response.status != 200:
            break
    assert response.status == 503 and "run `stoa archive`" in response.body and key > 30

    small.archiver()
    small.write(NAME, {key: key})
    keys = range(key + 1)
    assert small.train(NAME, [(key, ago()) for key in keys], wait=True) == list(keys)


@pytest.mark.full
def test_a_purge_removes_erased_rows_from_the_spool(testbed: Testbed) -> None:
    small = testbed.cluster(log=SMALL_LOG, erasure={"purge_within_s": 10})
    small.apply(project("shop"), CUSTOMER, group(NAME, WIDE, **OFFLINE), view(NAME), group(NOISE, WIDE))
    assert small.archive().code == 0
    small.write(NAME, {1: {"n": 10, "text": "erased row"}, 2: {"n": 20, "text": "kept row"}})
    flood_until_spooled(small, "erased row", "kept row")
    small.forget(1)
    until(lambda: not spooled(small, "erased row"))
    assert len(spooled(small, "kept row")) == 3

    small.archiver()
    assert trained(small) == [None, 20, None]


@pytest.mark.full
def test_a_full_log_fails_no_read_and_causes_no_gap(small: Cluster) -> None:
    logged = view(NAME) | {"logging": {"predictions": [{"name": "label", "type": "String"}]}}
    small.apply(project("shop"), CUSTOMER, group(NAME, history=True), logged)
    assert small.archive().code == 0
    small.write(NAME, {1: 10}, 60)
    small.write(NAME, {1: 11, 2: 20})

    def log(request: int) -> Any:
        row = {"request_id": str(request), "log_position": 0, "log_time": ago(), "label": text()}
        return small.http(f"/v1/groups/{NAME}_log@1/write", {"rows": [row]}, deadline_ms=3000)

    requests = count()
    refusal = until(lambda: log(next(requests)), lambda response: response.status != 200)
    assert refusal.status == 503 and "run `stoa archive`" in refusal.body
    accepted = next(requests) - 1
    assert 10 < accepted < 100
    small.write(NAME, {3: 30})
    assert small.read(NAME, KEYS) == [11, 20, 30]

    small.archiver()
    assert trained(small) == [11, 20, 30] and small.train(NAME, [(1, ago(55))]) == [10]
    assert len(small.client().group(f"{NAME}_log@1").history.read().to_arrow()) == accepted


@pytest.mark.full
def test_a_training_set_is_audited_among_the_reads(cluster: Cluster) -> None:
    cluster.apply(project("shop", access={"owners": ["admin"], "audit_reads": 1}), CUSTOMER, *table(NAME, **OFFLINE))
    cluster.archiver()
    assert trained(cluster) == [None] * 3
    records = (json.loads(line) for line in cluster.must("audit", "export").splitlines() if line.startswith("{"))
    assert {record["chain"] for record in records if record["what"] == "read" and record["view"] == FULL} == {"reads"}


@pytest.mark.full
def test_a_change_stream_cannot_start_with_a_snapshot(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    with pytest.raises(stoa.Conflict, match=f"{FULL} is offline-only"):
        cluster.client().group(FULL).changes("snapshot")


@pytest.mark.full
def test_an_idle_log_is_no_problem(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, group(NAME), view(NAME) | {"logging": True})
    cluster.write(NAME, {1: 10})
    cluster.archiver()
    report = json.loads(cluster.until_ok("health", "--json"))
    assert not report["problems"] and not report["unknown"]
    assert "_log" not in cluster.must("status")


@pytest.mark.full
def test_streamed_rows_count_for_freshness(cluster: Cluster) -> None:
    def problems() -> list[str]:
        report = json.loads(cluster.run("health", "--group", FULL, "--json").output)
        return sorted(one["kind"] for one in report["problems"] + report["unknown"])

    cluster.apply(project("shop"), CUSTOMER, *table(NAME, freshness="1h", **OFFLINE))
    cluster.archiver()
    until(lambda: problems() == ["empty", "stale"])
    cluster.write(NAME, {1: 10}, 7_200)
    until(lambda: problems() == ["stale"])
    cluster.write(NAME, {1: 11})
    until(lambda: problems() == [])


@pytest.mark.full
def test_the_later_write_wins_a_tie_whether_streamed_or_direct(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    cluster.archiver()
    scores, at = cluster.client().group(FULL), ago(60)
    scores.history.flush()
    stream(cluster, {1: 10, 2: 20, 3: 30}, at)
    scores.write(rows({1: 11, 2: 21}, at))
    stream(cluster, {2: 22}, at)
    assert trained(cluster) == [11, 22, 30]
    stream(cluster, {1: 12}, at)
    assert not scores.write(rows({1: 11, 2: 21}, at), name="again").loaded_before
    stream(cluster, {2: 23}, at)
    assert trained(cluster) == [11, 23, 30]

    served_before = ago()
    stream(cluster, {3: 31}, at)
    cluster.must(*go_online(cluster, NAME))
    assert cluster.read(NAME, KEYS) == trained(cluster, as_served=True) == [11, 23, 31]
    assert cluster.train(NAME, [(1, served_before)], as_served=True) == [None]


@pytest.mark.full
def test_a_replacement_and_a_rollback_cover_unarchived_rows(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    assert cluster.archive().code == 0
    scores, at = cluster.client().group(FULL), ago(60)
    replacement = rows({1: 10}, at)
    scores.write(replacement, replace=True)
    stream(cluster, {2: 20}, at)
    assert "not archived yet" in str(scores.write(rows({1: 11}, at)))
    with pytest.raises(stoa.Unavailable, match="has rows that are not archived yet.*run `stoa archive"):
        scores.write(replacement, replace=True)

    cluster.archiver("--interval", "60")
    scores.write(replacement, replace=True)
    assert trained(cluster) == [10, None, None]
    stream(cluster, {3: 30}, at)
    assert not scores.write(replacement, replace=True).loaded_before
    assert trained(cluster) == [10, None, None]

    stream(cluster, {2: 21}, at)
    moment = ago()
    stream(cluster, {2: 22, 3: 31}, at)
    scores.rollback(to=moment)
    assert trained(cluster) == [10, 21, None]

    def stream_once(phase: str, *_: object) -> None:
        if phase != "archiving" and not streamed:
            streamed.append(phase)
            stream(cluster, {3: 32}, at)
            scores.history.flush()

    streamed: list[str] = []
    with pytest.raises(stoa.Conflict, match="was written meanwhile"):
        scores.write(rows({1: 12, 2: 23}, at), replace=True, progress=stream_once)
    assert trained(cluster) == [10, 21, 32]


@pytest.mark.full
def test_nothing_counts_as_served_before_a_replacement_ends_the_offline_period(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    cluster.archiver()
    scores = cluster.client().group(FULL)
    cluster.write(NAME, {1: 10}, 60)
    scores.history.flush()
    offline = ago()
    go_online(cluster, NAME)
    scores.write(rows({1: 11}, ago(50)), replace=True)
    assert cluster.train(NAME, [(1, offline), (1, ago())], wait=True, as_served=True) == [None, 11]


@pytest.mark.full
@pytest.mark.parametrize("has_ids", [False, True])
def test_a_refill_counts_each_event_once(cluster: Cluster, has_ids: bool) -> None:
    fields: dict[str, Any] = {"aggregates": SUMS} | ({"event_id": ["n"]} if has_ids else {})
    cluster.apply(project("shop"), CUSTOMER, *table(BUYS, history=True, **fields))
    cluster.archiver()
    buys = cluster.client().group(f"{BUYS}@1")
    cluster.write(BUYS, {1: 1}, 60)
    cluster.apply(group(BUYS, **fields, **OFFLINE))
    buys.write(rows({1: 2}, ago(50)))
    cluster.write(BUYS, {1: 4, 2: 8}, 40)
    if has_ids:
        cluster.write(BUYS, {1: 2, 2: 8}, 40)
    assert trained(cluster, BUYS)[:2] == [[3, 7], [1, 8]]

    remedy, written, done = go_online(cluster, BUYS, **fields), [], threading.Event()
    cluster.write(BUYS, {2: 16}, 30)

    def keep_writing() -> None:
        for n in count(1):
            assert cluster.try_write(BUYS, {3: n}, 20).status == 200
            written.append(n)
            if done.wait(0.05):
                return

    writer = threading.Thread(target=keep_writing)
    writer.start()
    try:
        cluster.must(*remedy)
    finally:
        done.set()
        writer.join()
    expected = [[3, 7], [2, 24], [len(written), sum(written)]]
    assert cluster.read(BUYS, KEYS) == trained(cluster, BUYS) == trained(cluster, BUYS, as_served=True) == expected
    cluster.must(*remedy)
    assert cluster.read(BUYS, KEYS) == trained(cluster, BUYS) == expected


@pytest.mark.full
def test_a_restore_undoes_only_the_unarchived_rows_since_its_backup(cluster: Cluster, backups: str) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, **OFFLINE))
    assert cluster.archive().code == 0
    cluster.write(NAME, {1: 10})
    cluster.must("backup", backups)
    cluster.write(NAME, {2: 20})
    cluster.must("restore", backups, "--overwrite")
    cluster.write(NAME, {3: 30})
    cluster.archiver()
    assert trained(cluster) == [10, None, 30]


@pytest.mark.full
@pytest.mark.parametrize("archiver_is", ["running", "stopped"])
def test_a_mirror_stores_nothing_and_a_move_loses_no_row_silently(
    federation: tuple[Cluster, Cluster], archiver_is: str
) -> None:
    home, member = federation
    shop = project("shop", cluster="home", mirrors=["ranking"])
    home.apply(shop, CUSTOMER, *table(NAME, **OFFLINE), *table(NOISE))
    archiver = home.archiver()
    home.write(NAME, {1: 10})
    home.client().group(FULL).history.flush()
    if archiver_is == "stopped":
        stop(archiver)
    home.write(NAME, {2: 20})
    home.write(NOISE, {1: 1})
    member.reads(NOISE, {1: 1})

    move = "federation", "promote", "shop", "--to", "ranking"
    if archiver_is == "stopped":
        assert "loses the offline-only rows" in home.run(*move, "--yes").output
    home.must(*move, *["--accept=delete-rows"] * (archiver_is == "stopped"))
    assert json.loads(member.must("describe", FULL, "--json"))["rows"] == 0
    member.archiver()
    member.write(NAME, {3: 30})
    if archiver_is == "running":
        assert trained(member) == [10, 20, 30]
    else:
        until(lambda: trained(member), lambda found: "its rows are lost" in found)
        until(lambda: Table(Storage(member.client().group(FULL).history.location)).state.gaps[-1].repaired)
        assert "its rows are lost" in member.must("history", "gaps", FULL)
        assert trained(member, accept_gaps=True) == [10, None, 30]


@pytest.mark.full
def test_kafka_records_count_once_while_a_group_goes_offline_and_online(cluster: Cluster, testbed: Testbed) -> None:
    def produce(n: int) -> None:
        kafka.produce("buys", rows(dict.fromkeys(KEYS, n), ago()))

    def wait_for_sources() -> None:
        cluster.must("source", "status", "--wait", "120")

    program, kafka = shutil.which("stoa-ingest"), testbed.kafka()
    assert program, "this test needs stoa-ingest on the PATH"
    produce(1)
    source = {"kind": "source", "project": "shop", "topic": "buys", "format": "json"}
    sources = [source | {"name": name.partition("/")[2], "group": f"{name}@1"} for name in (NAME, BUYS)]
    groups = *table(NAME, history=True), *table(BUYS, history=True, aggregates=SUMS)
    cluster.apply(project("shop"), CUSTOMER, *groups, *sources)
    cluster.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    wait_for_sources()

    cluster.apply(group(NAME, **OFFLINE), group(BUYS, aggregates=SUMS, **OFFLINE))
    produce(2)
    cluster.archiver()
    wait_for_sources()
    assert (trained(cluster), trained(cluster, BUYS)) == ([2] * 3, [[2, 3]] * 3)
    stored = Table(Storage(cluster.client().group(FULL).history.location))
    later = (part.filter(Segments(stored.state).streamed(1).expression()) for part in stored.read_all(stored.files))
    assert {n for part in later for n in part["n"].to_pylist()} == {2}, "the source has kept its checkpoints"
    assert "drop its sources first" in cluster.run("rollback", FULL, "--to", ago(1), "--yes").output

    remedies = go_online(cluster, NAME), go_online(cluster, BUYS, aggregates=SUMS)
    produce(4)
    wait_for_sources()
    for remedy in remedies:
        cluster.must(*remedy)
    produce(8)
    wait_for_sources()
    assert cluster.read(NAME, KEYS) == trained(cluster) == [8] * 3
    assert cluster.read(BUYS, KEYS) == trained(cluster, BUYS) == [[4, 15]] * 3
