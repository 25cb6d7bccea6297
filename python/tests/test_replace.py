"""Replacing loads, repeated loads, and loads in several parts."""

import json
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa import _program
from stoa._load_job import LoadJob

NOW = datetime.now(UTC)
EARLIER = NOW - timedelta(hours=2)


def command(group, name, *arguments):
    return _program.run(group._link.settings, [name, group.name, *arguments])


def load(group, *arguments):
    ended = command(group, "load", "--json", *arguments)
    assert ended.status == 0, ended
    return json.loads(ended.output)


def roll_back(group):
    ended = command(group, "rollback", "--yes")
    assert ended.status == 0, ended


def csv(values, name="rows.csv"):
    Path(name).write_text("id,ts,x\n" + "".join(f"{key},{NOW.isoformat()},{x}\n" for key, x in values.items()))
    return name


def frame(values, at=NOW):
    return {"id": list(values), "ts": [at] * len(values), "x": list(values.values())}


def read(view, *keys, feature="x"):
    return view.get(list(keys), max_age=0, timeout=30).to_dict()[feature]


def interrupted(group, rows, **options):
    def interrupt(phase, done, total):
        if phase == "loading" and done:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        group.write(rows, progress=interrupt, **options)


@pytest.fixture
def sums(define):
    return define({"x": "Int64"}, event_time="ts", aggregates=[stoa.Aggregate("total", "sum", of="x", window="1d")])


def test_the_group_becomes_exactly_the_input(define):
    group, view = define({"x": "Int64", "y": "Int64"}, event_time="ts")
    group.write(frame({1: 1, 2: 2, 3: 3, 4: 4}) | {"y": [9] * 4})
    group.delete([4])
    rows, counts = {"id": [1, 4, 4], "ts": [EARLIER] * 3, "x": [10, 0, 40]}, {"rows_before": 3, "rows_after": 2}
    assert group.write(rows, replace=True, accept="clear-features", dry_run=True).replaced == counts
    assert read(view, 1, 2, 4) == [1, 2, None]
    assert group.write(rows, replace=True, accept="clear-features").replaced == counts
    assert (read(view, 1, 2, 4), read(view, 1, feature="y")) == ([10, None, 40], [None])
    files = csv({5: 5, 6: 0}, "a.csv"), csv({6: 6, 7: 7}, "b.csv"), "--replace"
    assert "would replace 2 live rows with 3" in command(group, "load", *files, "--dry-run").output
    assert load(group, *files)["replaced"] == {"rows_before": 2, "rows_after": 3}
    assert read(view, 1, 5, 6, 7) == [None, 5, 6, 7]


@pytest.mark.parametrize("as_file", [False, True])
def test_a_replacement_clears_a_feature_only_once_that_is_accepted(define, as_file):
    group, view = define({"x": "Int8", "limit": "Int8", "unwritten": "Int8"})

    def replace_with(columns, **options):
        pq.write_table(rows := pa.table({"id": [1, 2], "x": [7, 8]} | columns), "rows.parquet")
        return group.write("rows.parquet" if as_file else rows, replace=True, **options)

    replace_with({"limit": [5, None]})
    for columns, options in (({}, {"dry_run": True}), ({}, {"accept": "delete-rows"}), ({"limit": pa.nulls(2)}, {})):
        with pytest.raises(stoa.Unaccepted, match="no values for limit") as refusal:
            replace_with(columns, **options)
        assert [(one.kind, one.count) for one in refusal.value.consequences] == [("clear-features", 1)]
    assert view.get([1], max_age=0).to_dict()["limit"] == [5]
    assert not group._link.connection().generations(group.name)["staged"]
    replace_with({}, accept=refusal.value.accept)
    assert view.get([1], max_age=0).to_dict()["limit"] == [None]


def test_a_refused_replacement_changes_nothing(define):
    group, view = define({"x": "Int8"}, event_time="ts", ttl="1h")
    group.write(frame({1: 0}))
    group.write(frame({1: 1, 2: 2, 3: 3}), replace=True)
    duplicates = {"id": [1] * 3, "ts": [NOW] * 3, "x": [7] * 3}
    for dry_run in (True, False):
        for rows in (duplicates, frame({1: 7, 2: 7, 3: 7}) | {"ts": [NOW, EARLIER, EARLIER]}):
            with pytest.raises(stoa.InvalidInput, match=r"3 live rows with 1.*max_shrink=0\.67"):
                group.write(rows, replace=True, dry_run=dry_run)
    with pytest.raises(stoa.BadRows):
        group.write(csv({1: 7, 2: 7, 3: 700}), replace=True)
    with pytest.raises(stoa.InvalidInput, match="3 live rows with 0"):
        group.write([], replace=True)
    assert group.write([]).rows_read == 0 and read(view, 1, 2) == [1, 2]
    assert not group._link.connection().generations(group.name)["staged"]
    group.write(duplicates, replace=True, max_shrink=0.67)
    assert read(view, 1, 2) == [7, None]
    group.write([], replace=True, max_shrink=1)
    assert read(view, 1) == [None]


def test_a_retried_replacement_keeps_the_previous_generation(define):
    group, view = define({"x": "Int64"})
    group.write(frame({1: 1}))
    assert [load(group, csv({1: 666}), "--replace")["loaded_before"] for _ in range(2)] == [False, True]
    group.write(frame({2: 2}))
    assert not load(group, "rows.csv", "--replace")["loaded_before"]
    assert read(view, 1, 2) == [666, None]
    roll_back(group)
    assert read(view, 1, 2) == [1, None]


def test_a_rollback_that_was_undone_can_be_repeated(define):
    group, view = define({"x": "Int64"})
    group.write(frame({1: 1}))
    group.write(frame({1: 666}), replace=True)
    for _ in range(2):
        roll_back(group)
        with pytest.raises(stoa.InvalidInput, match="already rolled back"):
            group.rollback()
        assert read(view, 1) == [1]
        assert command(group, "rollback", "--to=previous", "--yes").status == 0
        assert read(view, 1) == [666]


def test_a_rollback_tells_its_own_records_from_loads(define):
    group, _ = define({"x": "Int64"})
    group.write(frame({1: 1}), replace=True)
    load(group, csv({1: 2}, "history at noon.csv"))
    with LoadJob(group, {"replace": True}, input="history at 1970", as_of_us=0):
        pass
    with pytest.raises(stoa.InvalidInput, match="needed to undo the load of history at noon"):
        group.rollback()


def test_an_interrupted_replacement_resumes_unless_another_load_ran(define):
    group, view = define({"x": "Int64"})
    rows, options = frame(dict.fromkeys(range(3000), 100)), {"replace": True, "rows_per_batch": 10}
    interrupted(group, rows, **options)
    group.write(frame({1: 7}))
    group.delete([2])
    assert read(view, 0, 1) == [None, 7]
    assert group.write(rows, **options).rows_before > 0
    assert read(view, 0, 1, 2, 2999) == [100, 7, None, 100]
    interrupted(group, rows, **options)
    load(group, csv({1: 50}))
    group.write(rows, **options)
    assert read(view, 1, 2) == [100, 100]


@pytest.mark.parametrize(("value", "replace"), [(50, True), (100, False)])
def test_an_overtaken_replacement_starts_over(define, value, replace):
    """It is overtaken by another replacement, or by a merge of its own input."""
    group, view = define({"x": "Int64"})

    def write(value, replace, parts):
        with LoadJob(group, {"replace": replace}, input="parts", identity=str(value)) as job:
            written = [job.token.write([frame({part: value})], part) for part in range(parts)]
            return job.finish(written) if parts == 2 else None

    write(100, True, parts=1)
    write(value, replace, parts=2)
    group.write(frame({2: 7}))
    report = write(100, True, parts=2)
    assert (report.rows_before, report.rows_written, read(view, 0, 1, 2)) == (0, 2, [100, 100, None])
    roll_back(group)
    assert read(view, 0, 1, 2) == [value, value, 7]


@pytest.mark.parametrize("more", [{}, {"event_time": "ts"}])
def test_a_load_is_skipped_only_if_it_would_change_nothing(define, more):
    group, view = define({"x": "Int64"}, **more)
    for price, is_skipped in [(100, False), (100, True), (50, False), (100, False), (100, True)]:
        assert (load(group, csv({1: price}))["loaded_before"], read(view, 1)) == (is_skipped, [price])
    files = [csv({1: 1}, "a.csv"), csv({1: 2}, "b.csv")]
    assert [load(group, *files)["rows_written"] for _ in range(2)] == [2, 0]
    load(group, *files[::-1])
    assert read(view, 1) == [1]
    rows = frame(dict.fromkeys(range(3000), 100))
    interrupted(group, rows, rows_per_batch=10)
    group.write(frame(dict.fromkeys(range(0, 3000, 3), 50)))
    group.write(rows, rows_per_batch=10)
    assert set(read(view, *range(3000))) == {100}


@pytest.mark.parametrize("options", [(), ("--replace",)])
def test_a_repeat_renews_the_ttl(define, options):
    group, _ = define({"x": "Int64"}, ttl="1h")
    times = []
    for _ in range(2):
        load(group, csv({1: 1}), *options)
        times += group.scan().to_arrow()["_event_time"].to_pylist()
    assert times[0] < times[1]


def test_a_repeat_restores_a_row_once_its_delete_is_forgotten(define):
    group, view = define({"x": "Int64"}, event_time="ts", late_horizon="0s")
    load(group, csv({1: 1}))
    group.delete([1])
    load(group, "rows.csv")
    assert read(view, 1) == [1]


def test_retried_and_concurrent_parts_count_once(sums):
    group, view = sums
    parts = [[frame(dict.fromkeys(range(part, 40, 2), 1))] * 5 for part in range(2)]

    def failing():
        yield from parts[0][:3]
        raise OSError("the executor was lost")

    for is_repeat in (False, True):
        with LoadJob(group, {"rows_per_batch": 7}, input="parts", identity="same") as job, ThreadPoolExecutor() as pool:
            token = pickle.loads(pickle.dumps(job.token))
            job.accept(map(token.check, parts))
            with pytest.raises(OSError, match="was lost"):
                token.write(failing(), 0)
            report = job.finish(list(pool.map(token.write, parts * 2, [0, 1] * 2))[:2])
        token.write(parts[1], 1)
        token.link.close()
        assert (report.rows_written, report.loaded_before) == (0 if is_repeat else 200, is_repeat)
        assert set(read(view, *range(40), feature="total")) == {5}


def test_a_replacement_in_parts_keeps_concurrent_events_and_rejects_late_tasks(sums):
    group, view = sums
    group.write(frame({1: 1, 2: 2}))
    with pytest.raises(stoa.BadRows, match="row 2"), LoadJob(group, {"replace": True}, input="parts") as job:
        job.finish([job.token.write([frame({1: 5})], 0), job.token.write([frame({2: 5}), frame({3: 0.5})], 1)])
    with LoadJob(group, {"replace": True}, input="parts") as job:
        group.write(frame({1: 10}))
        written = job.token.write([frame({1: 100, 3: 300})], 0)
        assert read(view, 1, 2, 3, feature="total") == [11, 2, None]
        job.finish([written])
    with pytest.raises(stoa.Conflict, match="has finished"):
        job.token.write([frame({1: 1000})], 1)
    assert read(view, 1, 2, 3, feature="total") == [110, None, 300]


def test_a_retry_adds_no_events_to_a_later_replacement(sums):
    group, view = sums
    group.write(frame({1: 1}), name="finished")
    with LoadJob(group, {}, input="parts", identity="interrupted") as job:
        job.token.write([frame({1: 10})], 0)
    group.write(frame({1: 100}), replace=True)
    with pytest.raises(stoa.InvalidInput, match="replaced before it finished"):
        LoadJob(group, {}, input="parts", identity="interrupted")
    report = group.write(frame({1: 1}), name="finished")
    assert report.loaded_before and "has since removed its rows" in report.notes[-1]
    assert read(view, 1, feature="total") == [100]
