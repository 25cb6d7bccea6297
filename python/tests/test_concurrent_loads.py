"""Runs of one load that overlap, and loads that overlap a replacement."""

import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Barrier
from time import monotonic

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import all_rows
from stoa._load_job import LoadJob
from stoa.offline._writes import offline_write
from support import command
from test_backfill import table_of
from test_delta import run
from test_replace import NOW, frame, load, read

KEYS = range(1_500)
TOTAL = stoa.Aggregate("total", "sum", of="x", window="1d")
OFFLINE = {"history": True, "online": False}


@pytest.fixture
def sums(define):
    return define({"x": "Int64"}, event_time="ts", aggregates=[TOTAL])


def at_once(*runs):
    with ThreadPoolExecutor(len(runs)) as pool:
        return [result.result() for result in [pool.submit(run) for run in runs]]


def job_of(group, **options):
    return LoadJob(group, options, input="parts", identity="same")


def pausing(pause):
    """A progress callback that calls `pause` once, when rows are being written."""
    pending = [pause]
    return lambda phase, *_: pending.pop()() if phase == "loading" and pending else None


@pytest.mark.parametrize("options", [{}, {"name": "nightly"}, {"at": NOW}], ids=["unnamed", "named", "at"])
def test_runs_that_both_begin_before_either_writes_count_once(define, options):
    times = {} if "at" in options else {"event_time": "ts"}
    group, view = define({"x": "Int64"}, aggregates=[TOTAL], **times)
    with job_of(group, **options) as first, job_of(group, **options) as second:
        for job in (second, first):
            job.finish([job.token.write([frame({1: 1, 2: 2})], 0)])
    assert read(view, 1, 2, feature="total") == [1, 2]


def test_a_run_completes_the_load_of_one_that_died(sums):
    group, view = sums
    parts = [[frame({1: 1})], [frame({2: 2})]]
    with job_of(group) as dying, job_of(group) as surviving:
        dying.token.write(parts[0], 0)
        surviving.finish([surviving.token.write(rows, part) for part, rows in enumerate(parts)])
    assert read(view, 1, 2, feature="total") == [1, 2]


@pytest.mark.parametrize("source", ["frame", "file"])
@pytest.mark.parametrize("options", [{}, {"name": "nightly"}], ids=str)
def test_four_runs_at_once_count_once(sums, source, options):
    group, view = sums
    rows = pa.table(frame(dict.fromkeys(KEYS, 1)))
    pq.write_table(rows, "rows.parquet")
    at_once(*[partial(group.write, rows if source == "frame" else "rows.parquet", **options)] * 4)
    assert Counter(read(view, *KEYS, feature="total")) == {1: len(KEYS)}


@pytest.mark.parametrize("options", [(), ("--name=nightly",)], ids=str)
def test_runs_at_once_give_rows_without_event_times_one_time(define, options):
    group, _ = define({"x": "Int64"})
    pq.write_table(pa.table({"id": KEYS, "x": KEYS}), "rows.parquet")
    reports = at_once(*[partial(load, group, "rows.parquet", *options)] * 4)
    assert len({report["began"] for report in reports if report["rows_written"]}) == 1


def test_a_run_under_another_schema_version_does_not_count_the_events_again(sums):
    group, view = sums
    with job_of(group) as first:
        # Staging a generation raises the version.
        with LoadJob(group, {"replace": True}, input="an abandoned rollback", as_of_us=0):
            pass
        with pytest.raises(stoa.InvalidInput, match="another run of this load is starting"):
            job_of(group)
        first.finish([first.token.write([frame({1: 1})], 0)])
    with job_of(group) as again:
        assert again.skipped
    assert read(view, 1, feature="total") == [1]


@pytest.mark.full
def test_runs_that_overlap_a_split_count_once():
    with stoa.local() as client:
        entity = stoa.Entity("e", keys={"id": "Int64"})
        columns = {"entity": entity, "features": [stoa.Feature("x", "Int64")], "event_time": "ts", "event_id": "none"}
        client.apply(stoa.Project("p"), entity, stoa.FeatureGroup("g", project="p", aggregates=[TOTAL], **columns))
        group = client.group("p/g@1")
        partition = re.search(r"(\d+)\W+[\d.]+ %", command(client, "partition", "list"))[1]
        split = Barrier(2, lambda: command(client, "partition", "split", partition, "--wait=120"), timeout=180)

        def rows():
            yield frame(dict.fromkeys(KEYS[:500], 1))
            split.wait()
            yield frame(dict.fromkeys(KEYS[500:], 1))

        def attempt(token):
            try:
                return token.write(rows(), 0)
            except stoa.Conflict:
                return None

        with job_of(group, rows_per_batch=50) as job:
            assert any(at_once(*[partial(attempt, job.token)] * 2))
        assert Counter(group.scan().to_arrow()["total"].to_pylist()) == {1: len(KEYS)}


@pytest.mark.parametrize("more", [{}, {"ttl": "7d"}, {"aggregates": [TOTAL]}], ids=["plain", "ttl", "aggregates"])
def test_runs_into_an_offline_only_group_add_rows_without_event_times_once(define, more):
    group, _ = define({"x": "Int64"}, **OFFLINE, **more)
    both, rows = Barrier(2, timeout=120), {"id": KEYS, "x": KEYS}
    reports = at_once(*[partial(group.write, rows, progress=pausing(both.wait)) for _ in range(2)])
    assert sorted(report.loaded_before for report in reports) == [False, True]
    assert len(all_rows(table_of(group))) == len(KEYS)


@pytest.mark.full
def test_a_repeat_into_offline_only_aggregates_without_event_times_counts_once(client, define):
    group, _ = define({"x": "Int64"}, aggregates=[TOTAL], **OFFLINE)
    rows = {"id": KEYS, "x": KEYS}
    for name in "ab":
        pq.write_table(pa.table({"id": [1], "x": [ord(name)]}), f"{name}.parquet")
    assert [group.write(source).loaded_before for source in (rows, "a.parquet", rows)] == [False, False, True]
    assert run(client, "load", group.name, "a.parquet", "b.parquet").returncode == 0
    assert len(all_rows(table_of(group))) == len(KEYS) + 2


def test_a_replacement_is_refused_while_another_load_is_writing(define):
    group, view = define({"x": "Int64"}, event_time="ts")
    with job_of(group) as job:
        written = [job.token.write([frame({1: 1})], 0)]
        with pytest.raises(stoa.InvalidInput, match="nothing was replaced: .* was loading parts at the same time"):
            group.write(frame({3: 3}), replace=True)
        job.finish([*written, job.token.write([frame({2: 2})], 1)])
    assert read(view, 1, 2, 3) == [1, 2, None]
    group.write(frame({3: 3}), replace=True)
    assert read(view, 1, 2, 3) == [None, None, 3]


@pytest.mark.parametrize("replace", [False, True])
def test_a_replacement_is_refused_if_a_load_ended_while_it_read_its_input(define, replace):
    group, view = define({"x": "Int64"}, event_time="ts")
    started = monotonic()
    group.write(frame(dict.fromkeys(KEYS, 1)), replace=replace)
    with pytest.raises(stoa.InvalidInput, match="at the same time"):
        LoadJob(group, {"replace": True}, input="parts", started=started)
    assert read(view, 0) == [1] and not group._link.connection().generations(group.name)["staged"]


def test_a_replacement_keeps_a_load_that_began_after_it(sums):
    group, view = sums
    with job_of(group, replace=True) as job:
        group.write(frame(dict.fromkeys(KEYS, 1)))
        job.finish([job.token.write([frame({0: 10})], 0)])
    assert read(view, 0, 1, feature="total") == [11, 1]


def test_a_frame_that_is_written_again_during_a_replacement_is_kept(client, define):
    group, view = define({"x": "Int64"}, event_time="ts")
    group.write(rows := frame(dict.fromkeys(KEYS, 1)))
    replacing = client.group(group.name)
    with job_of(replacing, replace=True, max_shrink=1) as job:
        group.write(rows)
        job.finish([job.token.write([frame({-1: 2})], 0)])
    assert read(view, -1, 0) == [2, 1]


def test_a_load_that_resumes_during_a_replacement_does_not_report_success(sums):
    group, _ = sums
    with job_of(group) as interrupted:
        interrupted.token.write([frame({1: 1})], 0)
    with LoadJob(group, {"replace": True}, input="all"), job_of(group) as resumed:
        written = [resumed.token.write([frame({key: key})], key - 1) for key in (1, 2)]
        with pytest.raises(stoa.InvalidInput, match="a replacement began during this load"):
            resumed.finish(written)


def test_an_offline_only_replacement_is_refused_if_a_load_ended_while_it_waited(define, monkeypatch):
    group, _ = define({"x": "Int64"}, event_time="ts", **OFFLINE)
    wait = offline_write._await_streamed_rows

    def load_meanwhile(*arguments):
        monkeypatch.setattr(offline_write, "_await_streamed_rows", wait)
        group.write(frame({1: 1}))
        return wait(*arguments)

    monkeypatch.setattr(offline_write, "_await_streamed_rows", load_meanwhile)
    with pytest.raises(stoa.Conflict, match="written meanwhile"):
        group.write(frame({2: 2}), replace=True)
    assert group.history.read().to_arrow()["id"].to_pylist() == [1]
