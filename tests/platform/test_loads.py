"""Replacing and repeated loads together with permissions, schema changes, restores, erasure and mirrors."""

import shutil

import pytest

import stoa
from documents import CUSTOMER, SUMS, WIDE, ago, group, project, table
from node_processes import stop
from stoa._load_job import LoadJob
from test_mirrors import each, steady_reads
from waiting import until

AT = ago(60)


def rows(values):
    return [{"customer_id": key, "at": AT, "n": n} for key, n in values.items()]


def load(cluster, name, values, *options):
    (cluster.dir / "rows.csv").write_text("customer_id,at,n\n" + "".join(f"{k},{AT},{n}\n" for k, n in values.items()))
    return cluster.must("load", f"{name}@1", "rows.csv", *options)


@pytest.mark.full
def test_a_writer_replaces_rows_and_nothing_else(cluster):
    cluster.apply(project("shop", access={"owners": ["admin"]}), CUSTOMER, *table("shop/scores", event_time="none"))
    reader, writer = (cluster.key(role, "shop", role) for role in ("reader", "writer"))
    cluster.write("shop/scores", {1: 1, 2: 2}, None, key=writer)
    assert cluster.forget(2).code == 0
    load(cluster, "shop/scores", {2: 20, 3: 30}, "--replace", "--api-key", writer)
    assert cluster.read("shop/scores", [1, 2, 3], key=reader) == ["not_found", "not_found", 30]
    assert "Forbidden" in cluster.run("load", "shop/scores@1", "rows.csv", "--replace", "--api-key", reader).output
    code, denied = cluster.run("load", "shop/scores@1", "rows.csv", "--api-key", reader)
    assert code == 1 and "Forbidden" in denied and "nconfirmed" not in denied and "resume" not in denied, denied
    with pytest.raises(stoa.Forbidden) as refusal:
        cluster.client(api_key=reader).group("shop/scores@1").write(rows({3: 31}), ignore_unknown=True)
    assert "may have been written" not in str(refusal.value)
    for options in ([], ["--discard=previous"]):
        assert "Forbidden" in cluster.run("rollback", "shop/scores@1", "--yes", "--api-key", writer, *options).output

    scores = cluster.client(api_key=writer).group("shop/scores@1")
    with pytest.raises(stoa.Forbidden):
        LoadJob(scores, {"replace": True}, input="history", as_of_us=0)
    with LoadJob(scores, {"replace": True}, input="parts") as job:
        written = job.token.write([rows({3: 31})], 0)
        assert "is running" in cluster.run("load", "shop/scores@1", "rows.csv", "--replace").output
        assert "a replacing load has been staging" in cluster.run("status").output
        cluster.apply(group("shop/scores", WIDE, event_time="none"))
        with pytest.raises(stoa.Conflict, match="run it again"):
            job.finish([written])
    assert cluster.read("shop/scores", [3], key=reader) == [30]
    scores.write(rows({3: 31}), replace=True, ignore_unknown=True)
    assert cluster.read("shop/scores", [3], key=reader) == [31] and "text" in scores.features


@pytest.mark.full
def test_named_loads_and_aggregates_apply_once_until_they_are_undone(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"), *table("shop/buys", aggregates=SUMS[1:]))

    def total_after(*amounts):
        for amount in amounts:
            load(cluster, "shop/buys", {1: amount}, "--force")
        return cluster.read("shop/buys", [1])[0]

    assert total_after(1, 1) == 1
    with LoadJob(cluster.client().group("shop/buys@1"), {"replace": True}, input="abandoned"):
        assert total_after(1) == 1
    cluster.must("backup", backups)
    assert total_after(10) == 11
    cluster.must("restore", backups, "--overwrite")
    assert (total_after(1), total_after(10, 10)) == (1, 11)
    load(cluster, "shop/buys", {1: 100}, "--replace")
    assert total_after(1, 10, 100) == 100
    cluster.must("rollback", "shop/buys@1", "--yes")
    assert (total_after(1, 10), total_after(100, 100)) == (11, 111)

    load(cluster, "shop/scores", {1: 1}, "--name=monday")
    load(cluster, "shop/scores", {1: 2}, "--name=tuesday", "--replace")
    cluster.write("shop/scores", {2: 2})
    cluster.apply(group("shop/scores", WIDE))
    load(cluster, "shop/scores", {1: 2}, "--name=tuesday", "--replace")
    load(cluster, "shop/scores", {1: 1}, "--name=monday")
    assert cluster.read("shop/scores", [1, 2]) == [2, 2]
    cluster.must("rollback", "shop/scores@1", "--yes")
    load(cluster, "shop/scores", {1: 2}, "--name=tuesday", "--replace")
    assert cluster.read("shop/scores", [1, 2]) == [2, "not_found"]


@pytest.mark.full
def test_a_load_into_aggregates_that_was_partly_undone_is_refused(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table("shop/buys", aggregates=SUMS[1:]))
    buys = cluster.client().group("shop/buys@1")
    with LoadJob(buys, {}, input="parts", identity="same") as job:
        first = job.token.write([rows({1: 1})], 0)
        cluster.must("backup", backups)
        job.finish([first, job.token.write([rows({2: 2})], 1)])
    cluster.must("restore", backups, "--overwrite")
    with pytest.raises(stoa.InvalidInput, match=r"only part of it.*replace=True"):
        LoadJob(buys, {}, input="parts", identity="same")
    buys.write(rows({1: 1, 2: 2}), replace=True)
    assert cluster.read("shop/buys", [1, 2]) == [1, 2]


@pytest.mark.full
def test_a_report_counts_the_rows_that_went_to_history_only(cluster):
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores", history=True), *table("shop/plain"))
    for name, expected in [("shop/scores", 1), ("shop/plain", 0)]:
        cluster.write(name, {1: 9})
        assert load(cluster, name, {1: 1, 2: 2}).count("1 row is not served") == expected
        assert cluster.client().group(f"{name}@1").write(rows({1: 1})).rows_history_only == expected
    assert cluster.archive().code == 0
    assert cluster.train("shop/scores", [(1, AT)]) == [1]


@pytest.mark.full
def test_no_read_fails_or_mixes_generations_at_the_source_or_a_mirror(federation):
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table("shop/scores"))
    home.write("shop/scores", each(1) | {99: 1})
    member.reads("shop/scores", each(1))
    with steady_reads(home, "shop/scores", {1, 2}), steady_reads(member, "shop/scores", {1, 2}):
        for _ in range(2):
            load(home, "shop/scores", each(2), "--replace")
            member.reads("shop/scores", each(2) | {99: "not_found"})
            home.write("shop/scores", {99: 1})
            member.reads("shop/scores", {99: 1})


@pytest.mark.full
def test_a_replacement_without_room_for_both_copies_is_refused(testbed):
    cluster = testbed.cluster(memory={"max_mib": 128})
    cluster.apply(project("shop"), CUSTOMER, *table("shop/big", features=WIDE))
    assert cluster.load("shop/big", range(100), 30_000).code == 0
    code, output = cluster.load("shop/big", range(1, 4_500), 30_000, "--replace")
    assert code == 1 and "no room for both copies" in output and "of 128 MiB" in output
    assert cluster.read("shop/big", [0]) == [0] and "staging" not in cluster.run("status").output


@pytest.mark.full
def test_a_source_continues_across_a_replacement(testbed, cluster):
    program = shutil.which("stoa-ingest")
    assert program, "this test needs stoa-ingest on the PATH"
    kafka = testbed.kafka()
    source = {"kind": "source", "project": "shop", "name": "buys", "topic": "buys", "format": "json"}
    cluster.apply(project("shop"), CUSTOMER, *table("shop/buys", aggregates=SUMS), source | {"group": "shop/buys@1"})
    kafka.produce("buys", rows({1: 1, 2: 1}))
    worker = cluster.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    cluster.reads("shop/buys", {1: [1, 1], 2: [1, 1]})
    with LoadJob(cluster.client().group("shop/buys@1"), {"replace": True}, input="parts") as job:
        kafka.produce("buys", rows({1: 10}))
        cluster.reads("shop/buys", {1: [2, 11]})
        job.finish([job.token.write([rows({1: 100, 2: 100})], 0)])
    assert cluster.read("shop/buys", [1, 2]) == [[2, 110], [1, 100]]
    kafka.produce("buys", rows({1: 1000, 2: 1000}))
    totals = until(lambda: cluster.read("shop/buys", [1, 2]), lambda seen: all(total > 1000 for _, total in seen))
    assert totals == [[3, 1110], [2, 1100]]

    # The worker dies with an event behind its checkpoint, which the next input includes.
    stop(worker)
    kafka.produce("buys", rows({1: 5}))
    buys = cluster.client().group("shop/buys@1")
    for dry_run in (False, True):
        with pytest.raises(stoa.InvalidInput, match=r"shop/buys has no worker.*Start `stoa ingest`"):
            buys.write(rows({1: 5, 2: 5}), replace=True, dry_run=dry_run)
    cluster.must("source", "pause", "shop/buys")
    cluster.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    with pytest.raises(stoa.InvalidInput, match="`stoa source resume shop/buys`"):
        buys.write(rows({1: 5, 2: 5}), replace=True)
    assert cluster.read("shop/buys", [1, 2]) == totals
    cluster.must("source", "resume", "shop/buys")
    buys.write(rows({1: 5, 2: 5}), replace=True)
    kafka.produce("buys", rows({1: 9000, 2: 9000}))
    totals = until(lambda: cluster.read("shop/buys", [1, 2]), lambda seen: all(total > 9000 for _, total in seen))
    assert totals == [[2, 9005], [2, 9005]]
