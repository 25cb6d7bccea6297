"""Delta tables as the input of loads, backfills and labels."""

import json
import random
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import stoa
from stoa._program import PROGRAM, ProcessResult
from stoa.errors import BadRows, InvalidInput
from stoa.offline._tables.storage import Storage
from stoa.offline._training.labels import open_labels
from stoa.offline._writes.offline_table import holding
from support import eventually, variables

ROOT = Path(__file__).parents[2]
NOW = datetime.now(UTC)
FEED = {"delta.enableChangeDataFeed": "true"}
X = {"x": "Int64"}
full = pytest.mark.full
OFFLINE = {"history": True, "online": False}


def put(mode="append", feed=FEED, path="t", **columns):
    write_deltalake(path, pa.table(columns), mode=mode, schema_mode="merge", configuration=feed)
    return DeltaTable(path)


def ago(*days):
    return [NOW - timedelta(day) for day in days]


def stored(group, feature="x", key="id"):
    return {row[key]: row[feature] for batch in group.scan() for row in batch.to_pylist()}


def run(client, *arguments):
    environment = variables(client) | {"STOA_PYTHON": sys.executable}
    return subprocess.run([PROGRAM, *arguments], env=environment, text=True, capture_output=True, check=False)


def labels(path):
    view = {"name": "p/v@1", "keys": [("id", "Int64")], "columns": []}
    return pa.concat_tables(open_labels(path, view, "at", Path.cwd()).parts()).to_pydict()


def trained(view, *keys, at=None):
    frame = {"id": list(keys), "at": [at or datetime.now(UTC)] * len(keys)}
    return view.training_set(frame, time="at", accept="label-leak").to_arrow()["x"].to_pylist()


def interrupt(phase, rows, _total):
    if phase == "loading" and rows:
        raise InterruptedError


def extract_tables(name="tables"):
    with tarfile.open(ROOT / f"tests/fixtures/delta/{name}.tar.gz") as archive:
        for entry in filter(tarfile.TarInfo.isfile, archive):
            Path(entry.name).parent.mkdir(parents=True, exist_ok=True)
            Path(entry.name).write_bytes(archive.extractfile(entry).read())


@pytest.fixture
def mapped_tables():
    """The tables of tests/fixtures/delta/generate.py."""
    extract_tables()


@pytest.mark.full
def test_the_guide(client):
    guide, scope, states = (ROOT / "docs/guides/nightly-refresh.md").read_text(), {}, []
    for language, code in re.findall(r"```(\w+)\n(.*?)```", guide, re.DOTALL):
        if language == "yaml":
            Path("discounts.yaml").write_text(code)
        elif language == "python":
            exec(code, scope)
        else:
            for command, *shown in map(str.splitlines, code.split("$ stoa ")[1:]):
                ended = run(client, *shlex.split(command))
                assert ended.returncode == 0, ended.stderr
                assert all(line.rstrip("…") in ended.stdout for line in shown), ended.stdout
            states.append(stored(client.group("pricing/discounts@1"), "percent", "article_id"))
    first, good = {1: 10, 2: 20, 3: 30}, {1: 10, 3: 35}
    assert states == [{}, first, good, {1: 100, 3: 100}, good, first, good]


@pytest.mark.full
@pytest.mark.parametrize("table", ["by_name", pytest.param("by_id", marks=full)])
def test_deletion_vectors_and_column_mapping(define, mapped_tables, table):
    group, _ = define({"price": "Int64", "note": "String", "details": "Json", "country": "String"}, event_time="at")
    assert group.write(table, table_version=2).rows_written == 8
    assert json.loads(stored(group, "details")[1]) == [{"a": 1, "b": 1}]
    report = group.write(table, table_version=4, changes=True)
    assert (report.table_version, report.rows_read, report.rows_removed) == (4, 2, 1)
    assert stored(group, "price") == {1: 10, 3: 31, 4: 40, 5: 50, 6: 60, 7: 70, 8: 80}
    # Dropping a column and adding it again changes rows without touching their files.
    assert "all rows of the table are loaded, because its columns" in str(group.write(table, changes=True))
    assert stored(group, "note") == dict.fromkeys([1, 3, 4, 6, 7, 8]) | {9: "new"}
    assert stored(group, "country") == {1: "de", 3: "de", 4: "de", 6: "a b/%", 7: None, 8: None, 9: "a b/%"}
    assert json.loads(stored(group, "details")[1]) == [{"a": 1, "c": None}]
    scanned = labels(table)
    for name in ("price", "note", "country"):
        assert list(zip(scanned["id"], scanned[name], strict=True)) == sorted(stored(group, name).items())


@full
@pytest.mark.parametrize("feed", [FEED, pytest.param(None, marks=full)])
def test_changes_keep_the_newest_row_of_each_key(define, feed):
    group, _ = define(X, event_time="at")
    chosen, ids = random.Random(0), range(24_000)
    put(feed=feed, id=ids, x=ids, at=ago(9) * len(ids))
    for day in (8, 7):
        group.write("t", changes=True)
        late = chosen.sample(range(30_000), 500)
        table = put(feed=feed, id=late, x=[-day] * 500, at=ago(day) * 500)
        table.update({"x": "x + 1"}, predicate=f"id % {day} > 0 AND x >= 0")
        table.update({"id": f"id + {day}00000"}, predicate=f"id % 100 = {day}")
        table.delete(f"id % 50 = {day + 10} OR (id % 11 = {day} AND x >= 0)")
        table.optimize.compact()
        if day == 7:
            write_deltalake("t", pa.table(table.scan()), mode="overwrite")
    group.write("t", changes=True)
    assert stored(group) == {row["id"]: row["x"] for row in pa.table(table.scan()).sort_by("at").to_pylist()}
    report = group.write("t", changes=True)
    assert (report.rows_read, report.warning) == (0, None)
    assert [(load.mode, load.outcome) for load in group.loads()[:2]] == [
        ("changes", "skipped"),
        ("changes", "finished"),
    ]


def test_different_rows_of_a_key_without_an_event_time_are_refused_until_one_is_deleted(define):
    group, _ = define(X)
    table = put(feed=None, id=[1, 1, 2], x=[1, 2, 3])
    with pytest.raises(InvalidInput, match="key 1 has different rows.* Keep one row per key"):
        group.write("t", changes=True, on_bad="skip")
    assert not stored(group)
    table.delete("x = 2")
    group.write("t", changes=True)
    assert stored(group) == {1: 1, 2: 3}


@full
def test_deleting_a_correction_serves_the_row_that_it_tied_with(define):
    group, _ = define(X)
    for rows in ({"id": [1, 2], "x": [1, 3]}, {"id": [1], "x": [2]}):
        table = put(feed=None, **rows)
        group.write("t", changes=True)
    table.delete("x = 2")
    assert group.write("t", changes=True).rows_read == 1
    assert stored(group) == {1: 1, 2: 3}


@full
@pytest.mark.parametrize(
    "cause", ["vacuum", *(pytest.param(one, marks=full) for one in ("cleanup", "recreated", "went back", "replaced"))]
)
def test_changes_that_cannot_be_applied_are_refused_with_a_remedy(define, cause):
    group, _ = define(X, event_time="at")
    put(id=[1, 2], x=[1, 2], at=ago(5, 5))
    table = put("overwrite", id=[1, 3], x=[7, 8], at=ago(4, 4))
    group.write("t", changes=True)
    if cause == "went back":
        table.restore(0)
    else:
        if cause == "recreated":
            shutil.rmtree("t")
        table = put("overwrite", id=[1, 2], x=[1, 2], at=ago(3, 3))
    if cause == "vacuum":
        table.vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)
    elif cause == "cleanup":
        put("overwrite", id=[1, 2], x=[1, 2], at=ago(3, 3)).create_checkpoint()
        for log in sorted(Path("t/_delta_log").glob("*.json"))[:3]:
            log.unlink()
    elif cause == "replaced":
        group.write({"id": [1, 3], "x": [7, 8], "at": ago(1, 1)}, replace=True)
    with pytest.raises(InvalidInput, match=f"{cause}.* once with replace=True instead of changes=True"):
        group.write("t", changes=True)
    assert stored(group) == {1: 7, 3: 8}
    group.write("t", replace=True)
    DeltaTable("t").delete("id = 2")
    assert group.write("t", changes=True).rows_read == 1
    assert stored(group) == {1: 1}


@full
def test_changes_survive_the_loss_of_change_data_files_and_a_rollback(client, define):
    group, _ = define(X)
    table = put(id=[1, 2, 3], x=[1, 2, 3])
    group.write("t")
    table.delete("id = 2")
    shutil.rmtree("t/_change_data")
    group.write("t", replace=True)
    assert run(client, "rollback", group.name, "--yes").returncode == 0
    assert group.write("t", changes=True).rows_read == 1
    assert stored(group) == {1: 1, 3: 3}


@pytest.mark.full
def test_an_interrupted_load_is_completed_before_later_changes(define):
    group, _ = define(X)
    put(id=[-1], x=[1])
    group.write("t")
    table = put(id=range(5_000), x=range(5_000))
    with pytest.raises(InterruptedError):
        group.write("t", changes=True, rows_per_batch=1, progress=interrupt)
    assert len(stored(group)) > 1
    table.delete("id >= 0")
    report = group.write("t", changes=True, max_shrink=1)
    assert report.rows_removed == 5_000
    assert "first completed the interrupted load of version 1: 5000 rows" in str(report)
    assert stored(group) == {-1: 1}


@full
def test_an_invalid_row_blocks_changes_until_a_commit_corrects_it(client, define):
    group, _ = define({"x": "Int8"})
    table = put(id=[1, 2], x=[1, 2])
    group.write("t")
    table.update({"x": "x * 100"})
    with pytest.raises(BadRows, match="200"):
        group.write("t", changes=True)
    ended = run(client, "load", group.name, "t", "--changes", "--dry-run", "--json", "--on-bad=report")
    assert (ended.returncode, json.loads(ended.stdout)["table_version"]) == (3, 1)
    assert stored(group) == {1: 1, 2: 2}
    table.update({"x": "20"}, predicate="id = 2")
    group.write("t", changes=True)
    assert stored(group) == {1: 100, 2: 20}


@full
def test_two_tables_share_a_feature_group_whose_ttl_they_renew(define):
    group, _ = define(X | {"y": "String"}, ttl="2d")
    table = put(id=[1, 2], x=[1, 2])
    put(path="u", id=[1, 2], y=["a", "b"])
    group.write("t", changes=True)
    group.write("u", changes=True)
    table.delete("id = 2")
    report = group.write("t", changes=True)
    assert report.rows_written == 2
    assert "unchanged rows would expire" in str(report) and "get null for the others" in str(report)
    assert (stored(group), stored(group, "y")) == ({1: 1, 2: None}, {1: "a", 2: "b"})


@full
def test_aggregates_count_each_event_once(define):
    group, view = define(X, event_time="at", aggregates=[stoa.Aggregate("total", "sum", of="x", window="7d")])

    def total():
        return view.get({"id": [1]}, max_age=0, timeout=60).to_arrow()["total"][0].as_py()

    put(id=[1], x=[1], at=ago(1))
    group.write("t")
    put(id=[1, 1], x=[1, 10], at=ago(1, 2)).optimize.compact()
    with pytest.raises(InvalidInput, match="would count them twice"):
        group.write("t")
    group.write("t", changes=True, accept="count-twice")
    group.write("t")
    assert total() == 12
    DeltaTable("t").delete("x = 10")
    with pytest.raises(InvalidInput, match="aggregates cannot take it back"):
        group.write("t", changes=True)
    group.write("t", replace=True)
    assert total() == 2
    group.write(DeltaTable("t").to_pyarrow_table(), replace=True)
    with pytest.raises(InvalidInput, match="unknown version of this table"):
        group.write("t")
    assert total() == 2


@pytest.mark.full
def test_changes_need_a_starting_point_if_there_are_rows(define):
    group, _ = define(X)
    group.write(put(id=[1, 2], x=[1, 2]).to_pyarrow_table())
    DeltaTable("t").delete("id = 2")
    with pytest.raises(InvalidInput, match="unknown version of this table"):
        group.write("t", changes=True)
    group.write("t", replace=True)
    put(id=[3], x=[3])
    group.write("t", changes=True)
    assert stored(group) == {1: 1, 3: 3}


@full
@pytest.mark.parametrize("online", [True, pytest.param(False, marks=full)])
def test_changes_remove_most_rows_only_once_that_is_accepted(define, online):
    group, view = define(X, history=True, online=online)
    table = put(id=[1, 2, 3], x=[1, 2, 3])
    group.write("t", changes=True)
    table.delete("id > 1")
    for dry_run in (True, False):
        with pytest.raises(stoa.Unaccepted, match="remove 2 of the table's 3 rows") as refused:
            group.write("t", changes=True, dry_run=dry_run)
    assert stored(group) == {1: 1, 2: 2, 3: 3} if online else trained(view, 1, 2) == [1, 2]
    assert group.write("t", changes=True, accept=refused.value.accept).rows_removed == 2


@full
def test_typed_partitions_added_columns_and_an_empty_table(define):
    group, _ = define({"day": "Date", "on": "Bool", "tags": "Json"}, event_time="at")
    rows = {"id": [1], "at": ago(1), "day": [NOW.date()], "on": [True], "unused": [0]}
    write_deltalake("a b", pa.table(rows), partition_by=["id", "at", "day", "on"])
    tags = pa.array([[("k", {"a": 1})]], pa.map_(pa.string(), pa.struct({"a": pa.int64()})))
    table = put(path="a b", feed=None, **rows | {"id": [2], "tags": tags})
    group.write("a b")
    assert all(stored(group, name)[1] == rows[name][0] for name in ("at", "day", "on"))
    assert stored(group, "tags") == {1: None, 2: '{"k": {"a": 1}}'}
    table.delete()
    assert group.write("a b", changes=True, accept="delete-rows").rows_removed == 2
    assert (stored(group), labels("a b")["id"]) == ({}, [])


@full
def test_unusable_tables_and_options_are_named(define):
    group, _ = define(X)
    Path(put(id=[1], x=[1], at=ago(1)).file_uris()[0]).unlink()
    for source, options, message in [
        ("t", {"table_version": 5}, "no version 5; the newest is 0"),
        ("t", {}, "which is missing"),
        (".", {"changes": True}, "is not a Delta table"),
        ({"id": [1], "x": [1]}, {"table_version": 0}, "path of a Delta table"),
    ]:
        with pytest.raises(InvalidInput, match=message):
            group.write(source, **options)
    with pytest.raises(stoa.StoaError, match="not found"):
        labels("t")


@full
def test_a_backfill_reads_one_version(client, define):
    group, view = define(X, event_time="at", history=True)
    table = put(id=[1, 2, 3], x=[1, 2, 3], at=ago(1, 1, 1))
    table.delete("id = 2")
    table.delete("id = 3")
    ended = run(client, "history", "backfill", group.name, "t", "--table-version=1")
    assert ended.returncode == 0, ended.stderr
    assert trained(view, 1, 2, 3) == [1, None, 3]


@full
def test_an_offline_feature_group_follows_a_table(client, define):
    group, view = define(X, event_time="at", history=True, online=False)
    table = put(id=[1, 2, 3], x=[1, 2, 3], at=ago(1, 1, 1))
    group.write("t", replace=True)
    table.delete("id = 2")
    table.update({"x": "30"}, predicate="id = 3")
    assert group.write("t", changes=True, dry_run=True).rows_read == 2
    ended = run(client, "load", group.name, "t", "--changes", "--json")
    assert ended.returncode == 0, ended.stderr
    assert json.loads(ended.stdout).items() >= {"rows_read": 2, "rows_removed": 1, "table_version": 2}.items()
    assert group.write("t", changes=True).rows_read == 0
    assert trained(view, 1, 2, 3) == [1, None, 30]
    assert [load.mode for load in group.loads()] == ["changes", "changes", "replace"]


@full
def test_offline_changes_need_a_starting_point_if_there_are_rows(define):
    group, view = define(X, **OFFLINE)
    group.write(put(id=[1, 2], x=[1, 2]).to_pyarrow_table())
    DeltaTable("t").delete("id = 2")
    with pytest.raises(InvalidInput, match="unknown version of this table"):
        group.write("t", changes=True)
    group.write("t", replace=True)
    put(id=[3], x=[3])
    group.write("t", changes=True)
    assert trained(view, 1, 2, 3) == [1, None, 3]


@pytest.mark.full
def test_a_key_that_returns_older_than_its_delete_is_refused_until_a_replacement(define):
    group, _ = define(X, event_time="at")
    table = put(id=[1, 2], x=[1, 2], at=ago(2, 2))
    group.write("t")
    table.delete("id = 2")
    group.write("t", changes=True)
    put(id=[2, 3], x=[20, 3], at=ago(3, 3))
    for dry_run in (False, True):
        with pytest.raises(InvalidInput, match=r"older event time.* once with replace=True"):
            group.write("t", changes=True, dry_run=dry_run)
    assert stored(group) == {1: 1}
    group.write("t", replace=True)
    assert stored(group) == {1: 1, 2: 20, 3: 3}


@full
@pytest.mark.parametrize("online", [True, False])
@pytest.mark.parametrize("features", [X, X | {"y": "Int64"}], ids=["whole", "partial"])
def test_a_removal_counts_from_its_commit(define, features, online):
    group, view = define(features, event_time="at", history=True, online=online)
    table = put(id=[1, 2, 3], x=[1, 2, 3], at=ago(2, 2, 2))
    group.write("t", changes=True)
    table.delete("id > 1")
    deleted = datetime.now(UTC)
    group.write("t", changes=True, max_shrink=1)
    assert (trained(view, 1, 2, at=NOW), trained(view, 1, 2, at=deleted)) == ([1, 2], [1, None])
    put(id=[1, 2], x=[0, 20], at=ago(3, 1))
    for _ in range(2):
        with pytest.raises(InvalidInput, match=r"key 2 was removed.*Give such rows a current event time"):
            group.write("t", changes=True)
    put(id=[2], x=[21], at=[datetime.now(UTC)])
    group.write("t", changes=True)
    assert trained(view, 1, 2, 3) == [1, 21, None]
    put(id=[3], x=[30], at=ago(1))
    group.write("t", replace=True)
    assert trained(view, 1, 2, 3) == [1, 21, 30]


@full
@pytest.mark.parametrize("feed", [FEED, {}], ids=["feed", "files"])
def test_a_removal_does_not_take_the_time_of_a_later_commit(define, feed):
    group, view = define(X, event_time="at", history=True)
    table = put(feed=feed, id=[1, 2, 3], x=[1, 2, 3], at=ago(2, 2, 2))
    group.write("t")
    table.update(new_values={"x": 30}, predicate="id = 3")
    updated = datetime.now(UTC)
    assert stored(group)[3] == 3
    table.delete("id > 1")
    deleted = datetime.now(UTC)
    group.write([{"id": 2, "x": 20, "at": deleted}])
    put(feed=feed, id=[4], x=[4], at=ago(1)).optimize.compact()
    group.write("t", changes=True)
    assert stored(group) == {1: 1, 2: 20, 4: 4}
    assert (trained(view, 3, at=updated if feed else NOW), trained(view, 3, at=deleted)) == ([3], [None])


@full
def test_a_rollback_does_not_mistake_refused_changes_for_the_last_load(client, define):
    group, _ = define(X, event_time="at", history=True)
    table = put(id=[1, 2], x=[1, 2], at=ago(2, 2))
    group.write("t")
    table.delete("id = 2")
    group.write("t", changes=True)
    table.restore(0)
    with pytest.raises(InvalidInput, match="older event time"):
        group.write("t", changes=True)
    refused = run(client, "rollback", group.name, "--yes")
    assert refused.returncode == 1 and "did not change the served rows" in refused.stderr, refused
    (remedy,) = re.findall("`stoa ([^`]+)`", refused.stderr)
    assert run(client, *shlex.split(remedy), "--yes").returncode == 0
    assert stored(group) == {1: 1, 2: 2}


@full
def test_erased_keys_do_not_block_changes_and_forgotten_deletes_are_noted(client, define):
    group, _ = define(X, {"angler": "Int64"}, event_time="at", history=True)
    put(angler=[1], x=[1], at=ago(2))
    group.write("t")
    client.forget(re.split("[/@]", group.name)[1], [1])
    put(angler=[1, 2], x=[10, 2], at=ago(1, 30))
    assert "before the late horizon" in str(group.write("t", changes=True))
    assert stored(group, key="angler") == {2: 2}


@full
@pytest.mark.parametrize("online", [True, False])
def test_changes_wait_for_a_running_load_of_changes(client, define, online):
    group, view = define(X, history=True, online=online)
    table = put(id=[1, 2], x=[1, 2])
    with ThreadPoolExecutor() as pool:
        with holding(group, ProcessResult):
            runs = [pool.submit(run, client, "load", group.name, "t", "--changes", "--json") for _ in range(2)]
            # It prints this note after several seconds, in which the others have started.
            other = [PROGRAM, "load", group.name, "t", "--changes", "--hold"]
            with subprocess.Popen(other, env=variables(client), stderr=subprocess.PIPE, text=True) as waiting:
                try:
                    assert "waiting for another load" in waiting.stderr.readline()
                finally:
                    waiting.kill()
            assert not group.loads()
            table.delete("id = 2")
        assert not [one.result().stderr for one in runs if one.result().returncode]
        assert sorted(json.loads(one.result().stdout)["rows_read"] for one in runs) == [0, 1]
    assert trained(view, 1, 2) == [1, None]


@full
def test_changes_keep_their_lease_while_the_log_is_read_slowly(client, define, here):
    group, _ = define(X)
    put(id=[1, 2], x=[1, 2])
    python = here / "slow-python"
    python.write_text(f'#!/bin/sh\ntouch started\nuntil [ -e go ]; do sleep 0.1; done\nexec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    load, env = [PROGRAM, "load", group.name, "t", "--changes"], variables(client)
    with subprocess.Popen(load, env=env | {"STOA_PYTHON": str(python)}) as slow:
        eventually((here / "started").exists)
        with subprocess.Popen(load, env=env | {"STOA_PYTHON": sys.executable}, stderr=subprocess.PIPE) as second:
            # It prints this only after it has waited for longer than a lease lasts.
            note = second.stderr.readline()
            (here / "go").touch()
            second.communicate()
    assert b"waiting for another load" in note
    assert (slow.returncode, second.returncode, stored(group)) == (0, 0, {1: 1, 2: 2})


@full
def test_changes_are_refused_beside_staged_rows(client, define):
    group, _ = define(X)
    table = put(id=[1, 2], x=[1, 2])
    group.write("t")
    table.delete("id = 2")
    with pytest.raises(InterruptedError):
        group.write({"id": range(5_000), "x": range(5_000)}, replace=True, rows_per_batch=1, progress=interrupt)
    with pytest.raises(InvalidInput, match="has not finished") as refusal:
        group.write("t", changes=True)
    ended = run(client, *re.search("`stoa (.*)`", str(refusal.value))[1].split(), "--yes")
    assert ended.returncode == 0, ended.stderr
    group.write("t", changes=True)
    assert stored(group) == {1: 1}


@full
@pytest.mark.parametrize("more", [{}, OFFLINE], ids=["online", "offline"])
def test_only_tied_rows_with_different_values_are_refused(client, define, more):
    group, _ = define(X, event_time="at", **more)
    put(id=[1, 1, 1], x=[1, 1, 2], at=ago(1, 1, 2))
    assert group.write("t").warning is None
    put(id=[2, 1], x=[3, 3], at=ago(1, 2))
    ended = run(client, "load", group.name, "t")
    assert ended.returncode == 1 and "key 1 has different rows with the same event time" in ended.stderr
    DeltaTable("t").delete("x = 2")
    report = json.loads(run(client, "load", group.name, "t", "--json").stdout)
    assert "keys deleted from the table since version 0 stay" in str(report["notes"])


def test_the_files_of_a_table_are_never_read_as_plain_parquet(define):
    group, _ = define(X, event_time="at", history=True)
    rows = pa.table({"id": [1], "x": [1], "at": ago(1), "country": ["de"]})
    write_deltalake("lake/t", rows, partition_by=["country"])
    for directory in ("house/i/data", "house/i/metadata", "links"):
        Path(directory).mkdir(parents=True)
    Path("house/i/metadata/v1.metadata.json").write_text("{}")
    pq.write_table(rows, "house/i/data/0.parquet")
    Path("links/de").symlink_to("../lake/t/country=de")
    delta = ["lake", "lake/t/country=de", *DeltaTable("lake/t").file_uris(), "links"]
    for path in [*delta, "house", "house/i", "house/i/data", "house/i/data/0.parquet"]:
        for read in (group.write, group.history.backfill, labels):
            with pytest.raises(InvalidInput, match="Delta" if path in delta else "Iceberg"):
                read(path)


@full
def test_tables_on_s3(define, mapped_tables, s3):
    group, _ = define({"price": "Int64", "country": "String"}, event_time="at", history=True)
    bucket, url = Storage(s3.url("lake")), s3.url("lake/by_name")
    for file in filter(Path.is_file, Path("by_name").rglob("*")):
        bucket.write(str(file), file.read_bytes())
    group.write(url + "/", table_version=2)
    assert group.write(url, table_version=4, changes=True).rows_read == 2
    assert stored(group, "price") == {1: 10, 3: 31, 4: 40, 5: 50, 6: 60, 7: 70, 8: 80}
    assert labels(url) == labels("by_name")
    assert group.history.backfill(url).rows_added == 7
    for read in (group.write, labels):
        with pytest.raises(InvalidInput, match="Delta"):
            read(bucket.uri_of(str(next(Path("by_name").rglob("*.parquet")))))
    url, rows = s3.url("escaped"), pa.table({"id": [20], "at": ago(1), "price": [1], "country": ["a b/%ü"]})
    write_deltalake(url, rows, partition_by=["country"], storage_options=bucket.options)
    group.write(url, changes=True)
    assert stored(group, "country")[20] == "a b/%ü"
    table = DeltaTable(url, storage_options=bucket.options)
    table.delete()
    table.vacuum(0, dry_run=False, enforce_retention_duration=False)
    with pytest.raises(InvalidInput, match="vacuum"):
        group.write(url, changes=True)
