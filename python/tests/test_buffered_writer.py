"""Buffered writes: conversion, failures, definition changes, and the ways in which a process can end."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta, timezone

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import stoa
from stoa._consequences import KINDS
from support import another, eventually, frozen, variables

AT = datetime(2026, 1, 2, 3, 4, 5, 6, timezone(timedelta(hours=2)))


def read(view, keys, name="x"):
    return view.get({"id": list(keys)}, max_age=0, timeout=60).to_dict()[name]


def redefine(client, group, features, **more):
    features = [stoa.Feature(*one) for one in features.items()]
    with another(client) as other:
        other.apply(stoa.FeatureGroup(group.entity, project="p", entity=group.entity, features=features, **more))


def test_rows_frames_and_deletes_with_equal_times_apply_in_order(define):
    group, view = define({"x": "Int64", "y": "Int64"}, event_time="at")
    with group.buffered_writer(linger=60) as writer:
        for key in range(4):
            writer.write_row({"id": key, "at": AT, "x": 1})
            writer.write_row({"y": 2, "x": 2, "at": AT, "id": key})
            writer.write_row({"id": key, "at": AT, "x": 3})
        writer.write(pd.DataFrame({"id": [1, 2], "at": AT, "x": 4}))
        writer.write_row({"id": 2, "at": AT, "x": 5})
        writer.delete(iter([3]), at=AT)
    assert (read(view, range(4)), read(view, range(4), "y")) == ([3, 4, 5, None], [2, 2, 2, None])
    with pytest.raises(stoa.StoaError, match="closed"):
        writer.write_row({"id": 1, "at": AT, "x": 1})


def test_the_fast_conversion_agrees_with_the_loader(define):
    kinds = "Bool Int8 Int64 Float32 Float64 String Binary Timestamp Json Array<Int8> Array<Float32> Array<String>"
    features = {f"f{at}": kind for at, kind in enumerate([*kinds.split(), "FixedArray<Float32, 2>"])}
    values = [None, True, 1, 300, 2**24 + 1, 2**63, 0.1, -0.0, 1e39, 1e-46, float("nan"), np.float64(2), "", " a", "NA"]
    values += [b"", b"\xff", AT, AT.replace(tzinfo=None), [], [1, 2], [1, 0.5], [300], [None], ["a", ""], "x" * 70_000]
    (group, view), rows = define(features, event_time="at"), []
    with group.buffered_writer(linger=60) as writer:
        native = writer._latest.native
        for row in ({name: value, "at": AT} for name in features for value in values):
            native.take_catalog_change()
            rows += [row] if native.try_write(row | {"id": len(rows)}) else []
        for key, row in enumerate(rows):
            writer.write([row | {"id": ~key}])
    assert len(rows) > 40
    ours, theirs = (view.get(keys, timeout=60).to_arrow() for keys in (np.arange(len(rows)), ~np.arange(len(rows))))
    assert list(map(repr, ours.to_pylist())) == list(map(repr, theirs.to_pylist()))


def test_plain_rows_skip_the_loader_and_are_sent_without_a_flush(client, define, monkeypatch):
    group, view = define({"x": "Float32"}, event_time="at")
    with another(client) as idle, idle.group(group.name).buffered_writer() as writer:
        loaded, write = [], writer.write
        monkeypatch.setattr(writer, "write", lambda rows: (loaded.append(rows), write(rows)))
        for key in range(1000):
            writer.write_row({"id": key, "at": AT, "x": 0.5})
        assert len(loaded) < 10
        eventually(lambda: read(view, range(1000)) == [0.5] * 1000)


def test_invalid_input_raises_at_once_and_adds_nothing(define):
    group, _ = define({"x": "Int64"}, event_time="at", checks=[stoa.Check("positive", "x > 0")])
    good = {"id": 1, "at": AT, "x": 1}
    with group.buffered_writer(linger=60) as writer:
        for change in {"x": 0}, {"id": None}, {"at": None}, {"at": AT.replace(year=2999)}, {"typo": 1}:
            with pytest.raises(stoa.InvalidInput):
                writer.write_row(good | change)
            with pytest.raises(stoa.InvalidInput):
                writer.write([good, good | change])
        assert writer.buffered_bytes == 0
    with pytest.raises(stoa.InvalidInput, match="timeout=61"):
        group.buffered_writer(timeout=61)


def test_a_new_check_fails_only_its_rows_and_a_new_feature_can_be_written(client, define):
    group, view = define({"x": "Int64"}, event_time="at")
    with group.buffered_writer(linger=60) as writer:
        for key in reversed(range(100)):
            writer.write_row({"id": key, "at": AT, "x": key})
        redefine(client, group, {"x": "Int64"}, event_time="at", checks=[stoa.Check("positive", "x > 0")])
        for call in writer.flush, writer.flush, lambda: writer.write_row({"id": 1, "at": AT, "x": 7}):
            with pytest.raises(stoa.BufferedWriteError, match="positive"):
                call()
        [failed] = writer.take_failed()
        assert failed.rows.to_pylist() == [{"id": 0, "at": AT, "x": 0}]
        assert (failed.error.code, failed.is_delete) == ("BadValue", False)
        assert read(view, range(100)) == [None, *range(1, 100)]
        redefine(client, group, {"x": "Int64", "y": "Int64"}, event_time="at")
        writer.retry([failed])
        writer.write_row({"id": 1, "at": AT, "x": 8, "y": 1})
    assert read(view, [0, 1]) == [0, 8]


def test_retried_rows_and_deletes_keep_their_times(define):
    (group, view), error = define({"x": "Int64"}), stoa.Unavailable("no leader")
    group.write([{"id": 3, "x": 9}])
    at = group._open().now_us() - 60_000_000
    rows = stoa.FailedRows(pa.record_batch({"id": [1, 2, 3], "x": [1, 2, 3]}), False, error, False, [at + 2, at, at])
    deletes = stoa.FailedRows(pa.record_batch({"id": [1, 2, 3]}), True, error, False, [at + 1] * 3)
    with group.buffered_writer() as writer:
        writer.retry([rows, deletes])
    assert read(view, [1, 2, 3]) == [1, None, 9]


def test_a_delete_as_of_now_fails_if_its_row_stays(define):
    group, view = define({"x": "Int64"}, event_time="at")
    ahead = datetime.now(UTC) + timedelta(minutes=4)
    with group.buffered_writer(linger=60) as writer:
        writer.write([{"id": 1, "at": AT, "x": 1}, {"id": 2, "at": ahead, "x": 2}])
        writer.delete([2], at=AT)
        writer.flush()
        writer.delete([1, 2, 3])
        writer.write_row({"id": 3, "at": ahead, "x": 3})
        with pytest.raises(stoa.BufferedWriteError, match="1 of the rows are newer"):
            writer.flush()
        [kept] = writer.take_failed()
        assert isinstance(kept.error, stoa.Conflict) and kept.is_delete and kept.rows["id"].to_pylist() == [2]
        writer.delete([2], at=datetime.fromisoformat(str(kept.error).split("set to ")[1].split()[0]))
    assert read(view, [1, 2, 3]) == [None, None, 3]


def test_buffered_events_go_to_the_new_generation(define):
    group, view = define({"n": "Int64"}, event_time="at", aggregates=[stoa.Aggregate("x", "sum", of="n", window="1d")])
    event = {"id": 1, "at": datetime.now(UTC)}
    with group.buffered_writer(linger=60) as writer:
        writer.write_row(event | {"id": 2, "n": 0})
        writer.write_row(event | {"n": 1})
        group.write([event | {"n": 10}], replace=True, force=True)
        writer.write_row(event | {"n": 100})
    assert read(view, [1]) == [111]


def test_an_event_that_may_be_a_duplicate_fails_alone(define):
    aggregates, now = [stoa.Aggregate("x", "count", window="1d")], datetime.now(UTC)
    group, view = define({"n": "Int64"}, event_time="at", aggregates=aggregates, event_id=stoa.EventId("n", limit=2))
    events = [{"id": 1, "at": now - timedelta(minutes=n), "n": n} for n in range(4)]
    group.write(events[1:], name="first")
    with pytest.raises(stoa.BufferedWriteError), group.buffered_writer() as writer:
        writer.write([events[3], events[0]])
    assert ([failed.rows.to_pylist() for failed in writer.take_failed()], read(view, [1])) == ([events[3:]], [4])


def test_threads_and_tasks_share_a_small_buffer(define):
    group, view = define({"x": "Int64"})
    writer = group.buffered_writer(max_bytes=10_000)

    def count(key):
        for x in range(300):
            writer.write_row({"id": key, "x": x})
            assert writer.buffered_bytes < 20_000

    async def count_async():
        async with writer:
            for x in range(600):
                await writer.write_row_async({"id": 4, "x": x})
            await writer.delete_async([0])

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count, range(4)))
    asyncio.run(count_async())
    assert read(view, range(5)) == [None, 299, 299, 299, 599]


def test_a_timeout_or_ctrl_c_keeps_the_buffered_rows(client, define):
    group, view = define({"x": "Int64"})
    with group.buffered_writer(max_bytes=1, timeout=60) as writer, frozen(client):
        writer.write_row({"id": 1, "x": 1})
        with pytest.raises(stoa.Unavailable, match="timed out"):
            writer.flush(0.05)
        for call in writer.flush, lambda: writer.write_row({"id": 2, "x": 2}):
            with pytest.raises(KeyboardInterrupt):
                threading.Timer(0.1, os.kill, (os.getpid(), signal.SIGINT)).start()
                call()
    assert read(view, [1, 2]) == [1, None]


def test_an_unclosed_writer_reports_lost_rows(client, define, caplog):
    (group, view), other = define({"x": "Int64"}), another(client)
    kept, dropped = (other.group(group.name).buffered_writer(linger=60) for _ in range(2))
    client.drop("view", view.name, accept=KINDS)
    client.drop("group", group.name, accept=KINDS)
    kept.delete([1])
    dropped.write_row({"id": 1, "x": 1})
    del dropped
    assert "an unclosed writer may have lost rows" in caplog.text
    with pytest.raises(stoa.BufferedWriteError):
        other.close()
    assert [(one.is_delete, type(one.error)) for one in kept.take_failed()] == [(True, stoa.NotFound)]


@pytest.mark.full
def test_each_process_writes_its_own_rows_at_exit(client, define):
    group, view = define({"n": "Int64"}, event_time="at", aggregates=[stoa.Aggregate("x", "sum", of="n", window="1d")])
    script = f"""
import datetime, multiprocessing, os, stoa
writer = stoa.connect().group("{group.name}").buffered_writer(linger=60)
def add(n):
    for _ in range(2):
        writer.write_row(dict(id=1, at=datetime.datetime.now(datetime.timezone.utc), n=n))
add(1)
worker = multiprocessing.get_context("fork").Process(target=add, args=[10])
worker.start()
worker.join()
os.wait() if os.fork() else add(100)
"""
    subprocess.run([sys.executable, "-c", script], env=variables(client), check=True, timeout=200)
    assert read(view, [1]) == [222]


def test_errors_suggest_no_options_of_other_methods(define):
    group, _ = define({"x": "Int64", "y": "Int64"})
    with group.buffered_writer() as writer:
        for row, cause in ({"x": 1.5}, "1.5"), ({"x": 1, "typo": 2}, "typo"):
            with pytest.raises(stoa.InvalidInput, match=cause) as raised:
                writer.write_row({"id": 1} | row)
            assert "on_bad" not in str(raised.value) and "ignore_unknown" not in str(raised.value)
