"""History across replacing loads, and rollbacks of loads."""

import re
import shlex
import shutil
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

import pytest

import stoa
from documents import CUSTOMER, WIDE, ago, group, project, table, view
from node_processes import stop
from recovery_cluster import Cluster
from stoa._load_job import LoadJob
from stoa.offline._repair import rollback
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from test_history import BUYS, DEFINITIONS, GROUPS, KEYS, SCORES, archive, check, observe, state, write
from testbed import Testbed
from waiting import until


def load(cluster: Cluster, values: dict[int, int], *options: str, at: str = "", groups: Any = GROUPS) -> None:
    path, at = cluster.dir / "night.csv", at or ago()
    path.write_text("customer_id,at,n\n" + "".join(f"{key},{at},{n}\n" for key, n in values.items()))
    for name in groups:
        cluster.must("load", f"{name}@1", path, *options)


def refusal(cluster: Cluster, *options: str) -> str:
    code, output = cluster.run("rollback", f"{SCORES}@1", "--yes", *options)
    assert code and "Traceback" not in output, output
    return output


def follow(cluster: Cluster, message: str) -> None:
    cluster.must(*shlex.split(re.findall(r"`stoa (rollback [^`]*)`", message)[0]), "--yes")


@pytest.mark.full
def test_replacements_before_the_first_archiver_keep_the_past(cluster: Cluster) -> None:
    cluster.apply(*DEFINITIONS)
    moments, old = [], ago(600)
    for values, at in [({1: 10, 2: 20}, old), ({1: 11}, ago(900)), ({1: 10, 2: 20}, old)]:
        load(cluster, values, "--replace", at=at)
        moments.append(observe(cluster))
    assert [rows[SCORES] for _, rows in moments] == [[10, 20, None], [11, None, None], [10, 20, None]]
    cluster.apply(*table("shop/other", history=True))
    archive(cluster)
    for as_served in (False, True):
        check(cluster, moments, as_served=as_served)
    assert cluster.train(SCORES, [(1, ago(800)), (1, old)]) == [11, 10]
    assert cluster.train(BUYS, [(2, ago(599))]) == [[1, 20]]


def test_a_rollback_undoes_the_last_load_in_serving_and_training(cluster: Cluster) -> None:
    cluster.apply(*DEFINITIONS)
    cluster.archiver()
    client = cluster.client()
    load(cluster, {1: 10}, "--replace")
    write(cluster, {3: 30})
    good = observe(cluster)
    load(cluster, {1: 666, 2: 666})
    bad = observe(cluster)
    assert cluster.train(SCORES, [(2, bad[0])], name="bad", wait=True) == [666]
    for name in GROUPS:
        report = client.group(f"{name}@1").rollback()
        assert (report.replaced_rows, report.rows) == (3, 2) and "night.csv" in report.summary
    retry = refusal(cluster)
    assert "already rolled back" in retry
    after = observe(cluster)
    assert after[1] == good[1]
    check(cluster, [good, (bad[0], good[1]), after], wait=True)
    check(cluster, [good, bad, after], as_served=True)
    assert client.training_set("bad", progress=False).to_arrow()["n"].to_pylist() == [666]
    labels = [{"customer_id": 1, "t": good[0]}]
    assert client.view(f"{SCORES}@1").training_set(labels, time="t", progress=False).report.late == {"n": 0}
    assert client.group(f"{SCORES}@1").history.refill(progress=False).rows_written == 0
    follow(cluster, retry)
    assert cluster.read(SCORES, KEYS) == [666, 666, 30]
    assert cluster.train(SCORES, [(2, bad[0]), (2, ago())], wait=True) == [666, 666]


@pytest.mark.full
def test_undoing_a_rollback_from_history_makes_its_load_the_last_again(cluster: Cluster) -> None:
    def after(*options: str) -> Any:
        cluster.must("rollback", f"{SCORES}@1", "--yes", *options)
        return cluster.read(SCORES, [1])[0]

    cluster.apply(*DEFINITIONS[:4])
    cluster.archiver()
    load(cluster, {1: 1}, groups=[SCORES])
    first = ago()
    load(cluster, {1: 2}, groups=[SCORES])
    load(cluster, {1: 3}, "--replace", groups=[SCORES])
    assert [after("--to", first), after("--to=previous"), after()] == [1, 3, 2]
    load(cluster, {1: 4}, groups=[SCORES])
    assert [after(), after("--to=previous"), after()] == [2, 4, 2]
    assert "already rolled back" in refusal(cluster)


def test_without_history_a_rollback_is_exact_or_refused(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES))
    load(cluster, {1: 1}, "--replace", groups=[SCORES])
    too_early = ago()
    cluster.write(SCORES, {1: 2})
    good = datetime.fromisoformat(ago())
    load(cluster, {1: 666}, "--replace", groups=[SCORES])
    assert "has no history" in refusal(cluster, "--to", too_early)
    group = cluster.client().group(f"{SCORES}@1")
    assert group.rollback(dry_run=True).dry_run and cluster.read(SCORES, [1]) == [666]
    for _ in range(2):
        group.rollback(to=good)
        assert cluster.read(SCORES, [1]) == [2]

    load(cluster, {1: 3}, "--replace", groups=[SCORES])
    (cluster.dir / "invalid.csv").write_text(f"customer_id,at,n\n1,{ago()},many\n")
    assert cluster.run("load", group.name, cluster.dir / "invalid.csv", "--replace").code
    assert "did not change" in refusal(cluster)
    load(cluster, {1: 777}, groups=[SCORES])
    follow(cluster, refusal(cluster))
    assert cluster.read(SCORES, [1]) == [2]

    for text in ["", " 00:00", "T00:00:00.0Z", " 01:00+01", "T05:30:00 +0530", " 00:00:00 UTC"]:
        assert "2100-03-01T00:00:00Z is in the future" in refusal(cluster, "--to", f"2100-03-01{text}")
    assert "expected `previous`" in refusal(cluster, "--to", "1798761600")
    with pytest.raises(stoa.InvalidInput, match="has no history"):
        group.rollback(to=timedelta(hours=2))


@pytest.mark.full
def test_a_dry_run_shows_schema_changes_and_views_that_do_not_fit(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, ttl="30d"))
    load(cluster, {1: 1}, "--replace", groups=[SCORES])
    cluster.apply(group(SCORES, WIDE, ttl="60d"))
    assert "from 60d to 30d" in cluster.must("rollback", f"{SCORES}@1", "--dry-run")
    cluster.apply(view("shop/texts", f"{SCORES}.text"))
    assert "shop/texts@1" in refusal(cluster, "--dry-run")


@pytest.mark.full
def test_a_staged_fill_counts_only_from_its_switch(cluster: Cluster) -> None:
    cluster.apply(*DEFINITIONS[:4])
    cluster.write(SCORES, {1: 1})
    group = cluster.client().group(f"{SCORES}@1")
    for value in (666, 2):
        with LoadJob(group, {"replace": True}, input="test") as job:
            part = job.token.write([{"customer_id": [2, 4], "at": [ago(60)] * 2, "n": [value] * 2}], 0)
            cluster.write(SCORES, {3: 3})
            archive(cluster)
            assert state(cluster).fill.rows == 3
            assert cluster.train(SCORES, [(key, ago()) for key in KEYS]) == [1, None, 3]
            if value == 2:
                cluster.archiver()
                assert cluster.forget(4).code == 0
                job.finish([part])
    switched = ago()
    cluster.write(SCORES, {2: 5})
    for as_served in (False, True):
        assert cluster.train(SCORES, [(key, switched) for key in KEYS], wait=True, as_served=as_served) == [None, 2, 3]
    stored = Table(Storage(group.history.location))
    assert sorted(n for file in stored.files for rows in stored.read(file) for n in rows["n"].to_pylist()) == [
        1,
        2,
        3,
        3,
        3,
        5,
    ]
    assert cluster.forget(3).code == 0
    group.rollback(to=switched)
    assert cluster.read(SCORES, [1, 2, 3, 4]) == ["not_found", 2, "not_found", "not_found"]
    assert "was first written" in refusal(cluster, "--to", "3 days ago")


@pytest.mark.full
def test_a_time_before_a_drop_needs_the_earlier_history(cluster: Cluster) -> None:
    cluster.apply(*DEFINITIONS[:4])
    load(cluster, {1: 10}, groups=[SCORES])
    before = ago()
    archive(cluster)
    cluster.must("drop", "view", f"{SCORES}@1", "--yes")
    cluster.must("drop", "group", f"{SCORES}@1", "--yes")
    cluster.apply(*DEFINITIONS[:4])
    load(cluster, {2: 20}, groups=[SCORES])
    archiver = cluster.archiver()
    message = refusal(cluster, "--to", before)
    assert "belong to a previous feature group" in message
    assert cluster.read(SCORES, [1, 2]) == ["not_found", 20]
    # The first load is older than the new table.
    cluster.must("rollback", f"{SCORES}@1", "--yes")
    assert cluster.read(SCORES, [1, 2]) == ["not_found", "not_found"]

    stop(archiver)
    cluster.must(*shlex.split(re.findall(r"`stoa (archive [^`]*)`", message)[0]), "--once", "--name", "archiver")
    cluster.archiver()
    cluster.must("rollback", f"{SCORES}@1", "--yes", "--to", before)
    assert cluster.read(SCORES, [1, 2]) == [10, "not_found"]


@pytest.mark.full
def test_too_many_replacements_without_an_archiver_leave_a_gap(cluster: Cluster) -> None:
    cluster.apply(*DEFINITIONS[:4])
    cluster.write(SCORES, {2: 2})
    before = ago()
    archive(cluster)
    for night in range(7):
        during = ago()
        load(cluster, {1: night}, "--replace", groups=[SCORES])
    cluster.archiver()
    labels = [(2, before), (2, ago()), (1, ago())]
    assert "has a gap" in cluster.train(SCORES, labels, wait=True)
    assert cluster.train(SCORES, labels, accept_gaps=True) == [2, None, 6]
    group = cluster.client().group(f"{SCORES}@1")
    assert group.history.refill(progress=False).rows_written == 0
    cluster.must("rollback", group.name, "--discard=previous", "--yes")
    with pytest.raises(stoa.Conflict, match="has a gap"):
        group.rollback(to=during)
    group.rollback(to=before)
    assert cluster.read(SCORES, [1, 2]) == ["not_found", 2]


@pytest.mark.full
def test_a_rollback_keeps_each_kafka_record_once(cluster: Cluster, testbed: Testbed) -> None:
    def produce() -> None:
        sent.append({"customer_id": 1, "at": ago(), "n": len(sent) + 1})
        kafka.produce("rollback", sent[-1:])

    def expect() -> None:
        cluster.reads(SCORES, {1: len(sent), 2: "not_found", 3: 7})
        cluster.reads(BUYS, {1: [len(sent), sum(row["n"] for row in sent)], 3: [1, 7]})

    program, kafka = shutil.which("stoa-ingest"), testbed.kafka()
    assert program, "this test needs stoa-ingest on the PATH"
    sent: list[dict[str, Any]] = []
    produce()
    source = {"kind": "source", "project": "shop", "topic": "rollback", "format": "json"}
    cluster.apply(*DEFINITIONS, *(source | {"name": name[5:], "group": f"{name}@1"} for name in GROUPS))
    cluster.archiver()
    cluster.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    cluster.reads(BUYS, {1: [1, 1]})
    load(cluster, {1: 666, 2: 666})
    kafka.produce("rollback", [{"customer_id": 3, "at": ago(), "n": 7}])
    cluster.reads(SCORES, {3: 7})
    for name in GROUPS:
        process = cluster.spawn("rollback", "rollback", f"{name}@1", "--yes")
        until(lambda process=process: produce() or process.poll(), lambda code: code is not None)
        assert process.returncode == 0, cluster.log("rollback")
    expect()
    for as_served in (False, True):
        check(cluster, [observe(cluster)], wait=True, as_served=as_served)


@pytest.mark.full
def test_a_refill_is_not_taken_for_kafka_records(cluster: Cluster) -> None:
    source = {"kind": "source", "project": "shop", "name": "s", "group": f"{SCORES}@1", "topic": "t", "format": "json"}
    cluster.apply(*DEFINITIONS[:4], *table("shop/other", history=True), source)
    cluster.archiver()
    client = cluster.client()
    scores, other = client.group(f"{SCORES}@1"), client.group("shop/other@1")
    cluster.write(SCORES, {1: 1})
    before = ago()
    other._open().put(["n"], [[1]], [(other._open().now_us(), 1 << 16, [666])])
    other.history.flush()
    scores.history.refill(location=other.history.location, progress=False)
    assert cluster.read(SCORES, [1]) == [666]
    assert "drop its sources" in refusal(cluster, "--to", before)
    cluster.must("drop", "source", "shop/s", "--yes")
    scores.rollback(to=before)
    assert cluster.read(SCORES, [1]) == [1]


@pytest.mark.full
@pytest.mark.parametrize("neighbor", [None, "before", "during"])
def test_rows_dated_before_the_start_of_their_load_are_undone(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, neighbor: str | None
) -> None:
    cluster.apply(*DEFINITIONS[:4])
    cluster.archiver()
    client = cluster.client()
    scores = client.group(f"{SCORES}@1")
    load(cluster, {1: 1}, *["--replace"] * (neighbor != "before"), groups=[SCORES])
    load(cluster, {1: 666, 2: 666}, groups=[SCORES])
    # As if the metadata leader's clock were ahead by the duration of the load.
    last = scores.loads()[0]
    if neighbor == "during":
        # These make up for the load's rows in the count after its start.
        cluster.write(SCORES, {3: 3, 4: 4})
    monkeypatch.setattr(stoa.Group, "loads", lambda _: [replace(last, started_us=last.ended_us)])
    monkeypatch.setattr(rollback, "SKEW_US_MAX", 600 * 10**6)
    job = dict.fromkeys(("offline", "previous", "dry_run", "json"), False)
    job |= {"group": scores.name, "to_us": last.ended_us, "undoes": "the load", "yes": True, "accept": []}
    if neighbor:
        with pytest.raises(stoa.Conflict, match="clocks may differ") as refused:
            rollback.run_command(client, job)
        follow(cluster, str(refused.value))
    else:
        rollback.run_command(client, job)
    assert cluster.read(SCORES, [1, 2]) == ["not_found" if neighbor == "before" else 1, "not_found"]


@pytest.mark.full
def test_a_load_between_other_writes_is_rolled_back_to_its_start(cluster: Cluster) -> None:
    cluster.apply(*DEFINITIONS[:4])
    cluster.archiver()
    scores = cluster.client().group(f"{SCORES}@1")
    scores.history.flush()
    for key, name in zip(KEYS, [None, "bad", None], strict=True):
        scores.write([{"customer_id": key, "at": ago(), "n": key}], name=name)
    scores.rollback()
    assert cluster.read(SCORES, KEYS) == [1, "not_found", "not_found"]


@pytest.mark.full
def test_an_offline_only_feature_group_is_replaced_and_rolled_back(cluster: Cluster) -> None:
    def now() -> Any:
        return cluster.train(SCORES, [(key, ago()) for key in KEYS])

    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, history=True, online=False))
    archive(cluster)
    group = cluster.client().group(f"{SCORES}@1")
    group.write({"customer_id": [1, 2], "at": [ago(60)] * 2, "n": [1, 2]})
    first = ago()
    group.write({"customer_id": [1], "at": [ago(600)], "n": [5]}, replace=True)
    group.write({"customer_id": [3], "at": [ago()], "n": [666]})
    group.rollback()
    retry = refusal(cluster)
    assert "already rolled back" in retry and now() == [5, None, None]
    follow(cluster, retry)
    assert now() == [5, None, 666]
    group.rollback()
    assert "already rolled back" in refusal(cluster) and now() == [5, None, None]
    group.rollback(to=first)
    assert now() == [1, 2, None]
    assert [one.outcome for one in group.loads()] == ["rolled_back", "rolled_back", "finished"]


@pytest.mark.full
def test_an_offline_replacement_is_rolled_back_after_going_online(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, history=True, online=False))
    cluster.archiver()
    load(cluster, {1: 10, 2: 20}, groups=[SCORES])
    for value in 11, 666:
        load(cluster, {1: value}, "--replace", groups=[SCORES])
    cluster.apply(*table(SCORES, history=True))
    cluster.must("history", "refill", f"{SCORES}@1")
    cluster.must("rollback", f"{SCORES}@1", "--yes")
    assert cluster.read(SCORES, [1, 2]) == [11, "not_found"]


@pytest.mark.full
def test_a_replacement_can_be_larger_than_the_retained_logs(testbed: Testbed) -> None:
    cluster = testbed.cluster(memory={"max_mib": 128})
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, features=WIDE, history=True))
    cluster.archiver()
    history = cluster.client().group(f"{SCORES}@1").history
    history.flush()
    code, output = cluster.load(SCORES, [*range(1_000)] * 60, 1_000, "--replace")
    assert code == 0, output
    history.flush()
    assert (history.gaps, sum(file.rows for file in Table(Storage(history.location)).files)) == ([], 60_000)
