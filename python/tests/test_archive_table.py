"""History tables without a cluster: commits, compaction, retention and cleanup."""

import os
import random
import time
from dataclasses import replace
from pathlib import Path

import duckdb
import polars
import pyarrow as pa
import pytest

import stoa
from offline_support import DAY_US, all_rows, append, create_table, definition_of
from stoa.offline._archive.maintenance import Maintenance, compact, delete_unused
from stoa.offline._archive.retention import apply_retention
from stoa.offline._tables import files
from stoa.offline._tables.schema import decode_supplied, encode_supplied
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import CommitConflict, Table
from training_support import Joiner, pins_of, times, view_of

FEATURES = {"x": "Float32", "note": "String"}


@pytest.fixture
def table():
    return create_table("a table é", definition_of(FEATURES))


def row(key, day, **more):
    return {"id": key, "_event_time": day * DAY_US, **more}


def test_supplied_features_round_trip():
    generator = random.Random(0)
    for _ in range(200):
        positions = sorted(generator.sample(range(12), generator.randrange(12)))
        assert decode_supplied(encode_supplied(positions)) == positions
    assert encode_supplied([5, 0, 1, 2]) == "0-2,5"


@pytest.mark.parametrize("adds_a_column", [False, True])
def test_a_stale_writer_commits_nothing(table, adds_a_column):
    stale = Table(table.storage)
    append(table, [row(1, 1, x=1.0)])
    writer = stale.writer()
    writer.write(all_rows(table))
    group = definition_of(FEATURES | {"added": "Int8"}) if adds_a_column else stale.state.group
    with pytest.raises(CommitConflict):
        stale.commit(replace(stale.state, order=99, group=group), writer.close())
    assert (len(all_rows(stale)), stale.state.order) == (1, 1)


def test_an_update_survives_other_commits_but_not_an_erasure(table):
    append(table, [row(1, 1, x=1.0)])
    for erasures in (0, 1):
        slow = Table(table.storage)
        writer = slow.writer()
        writer.write(all_rows(table).slice(0, 1))
        table.update(lambda state, erasures=erasures: replace(state, order=7, erasures=erasures))
        try:
            slow.update(lambda state: replace(state, blocks=state.blocks + 1), writer.close())
        except CommitConflict:
            assert erasures
    table.refresh()
    assert (len(all_rows(table)), table.state.order, table.state.blocks) == (2, 7, 1)


def test_two_compactions_do_not_both_succeed(table):
    for key in range(8):
        append(table, [row(key, 1, x=1.0), row(key, 40, note="n")])
    before, other = all_rows(table), Table(table.storage)
    compact(table)
    with pytest.raises(CommitConflict):
        compact(other)
    assert sorted(file.month for file in other.files) == ["1970-01", "1970-02"]
    assert all_rows(other).equals(before)


@pytest.mark.parametrize(
    ("torn", "size", "left"),
    [("*.checkpoint.parquet", 0, 2), ("*.checkpoint.parquet", 99, 2), ("_last_checkpoint", 0, 2), ("*2.json", 99, 1)],
)
def test_a_log_that_a_power_loss_has_torn_opens(table, torn, size, left):
    append(table, [row(1, 1, x=1.0)])
    table.delta.create_checkpoint()
    append(table, [row(2, 1, x=1.0)])
    os.truncate(next(Path(table.storage.uri, "_delta_log").glob(torn)), size)
    table.refresh()
    append(table, [row(3, 1, x=1.0)])
    assert all_rows(table)["_order"].to_pylist() == list(range(1, left + 2))


def test_rows_are_split_by_month_and_size(table, monkeypatch):
    monkeypatch.setattr(files, "_BUFFER_BYTES_MAX", 20_000)
    monkeypatch.setattr(files, "_OPEN_FILES_MAX", 3)
    monkeypatch.setattr(files, "FILE_BYTES_MAX", 4_000)
    generator = random.Random(1)
    append(table, [row(key, generator.randrange(-40, 150), x=float(key)) for key in range(1500)])
    assert all_rows(table)["x"].to_pylist() == list(range(1500))
    for file in table.files:
        times = pa.concat_tables(table.read(file, ["_event_time"]))["_event_time"]
        assert {max(f"{time:%Y-%m}", "1970-01") for time in times.to_pylist()} == {file.month}
        low, high = file.bounds["_event_time"]
        assert all(low <= time <= high for time in times.cast(pa.int64()).to_pylist())


def test_other_engines_read_the_table_and_the_log_holds_no_values(table):
    append(table, [row(987654321, 1, note="confidential")])
    table.commit(replace(table.state, group=definition_of(FEATURES | {"added": "FixedArray<Float32, 2>"})))
    append(table, [row(2, 40, added=[1, 2])])
    expected = [(987654321, "confidential", None), (2, None, [1, 2])]
    assert polars.read_delta(table.storage.uri).sort("_order")["id", "note", "added"].rows() == expected
    history = table.delta.to_pyarrow_dataset()  # noqa: F841
    assert duckdb.sql("SELECT id, note, added FROM history ORDER BY _order").fetchall() == expected
    text = "".join(file.read_text() for file in Path(table.storage.uri).rglob("*.json"))
    assert "numRecords" in text and "confidential" not in text and "987654321" not in text


@pytest.mark.full
def test_cleanup_keeps_what_readers_and_writers_may_need(table):
    for key in range(70):
        append(table, [row(key, 1, x=1.0)])
    compact(table)
    before, root = all_rows(table), Path(table.storage.uri)

    def leave_uncommitted():
        writer = table.writer()
        writer.write(before)
        return root / writer.close()[0].path

    abandoned = leave_uncommitted()
    for file in root.rglob("*"):
        os.utime(file, (time.time() - 8 * 86_400,) * 2)
    running = leave_uncommitted()
    delete_unused(table)
    assert (abandoned.exists(), running.exists()) == (False, True)
    # The files that were replaced just now, the compacted one and the uncommitted one.
    assert len(list(root.glob("_month=*/*"))) == 72
    assert len(list(root.glob("_stoa/*"))) == len(table.state.commits) < 70
    assert all_rows(Table(table.storage)).equals(before)


def test_retention_keeps_the_last_value_of_each_feature_before_the_cutoff(table):
    rows = {
        "overwritten": row(1, 1, x=1.0),
        "kept: other feature": row(1, 2, note="n"),
        "kept: higher sequence": row(1, 3, x=2.0, _sequence=-1),
        "lower sequence": row(1, 3, x=3.0, _sequence=5),
        "kept: backfilled and newest": row(1, 4, x=3.5, _arrival_time=None, _order=-1),
        "backfilled and overwritten": row(1, 2, x=3.6, _arrival_time=None, _order=-2),
        "kept: arrived after the cutoff": row(1, 5, x=4.0, _arrival_time=95 * DAY_US),
        "kept: recent": row(1, 95, x=5.0),
        "deleted": row(2, 1, x=6.0, note="n"),
        "kept: delete": row(2, 2, _deleted=True),
        "kept: replayed after the tombstone expired": row(2, 1, x=7.0, _arrival_time=50 * DAY_US),
    }
    append(table, list(rows.values()))
    names = {one.get("_order", order): name for order, (name, one) in enumerate(rows.items(), 1)}
    apply_retention(table, 200 * DAY_US, 100 * DAY_US)
    assert (len(all_rows(table)), table.state.retained_from_us) == (len(rows), None)
    apply_retention(table, 10 * DAY_US, 100 * DAY_US)
    left = {names[order] for order in all_rows(table)["_order"].to_pylist()}
    assert left == {name for name in rows if name.startswith("kept")}
    assert Table(table.storage).state.retained_from_us == 90 * DAY_US


def test_retention_keeps_what_was_served_after_a_tombstone_expired(table):
    def arrived(day, event):
        return event | {"_arrival_time": day * DAY_US}

    def served():
        labels = {"id": [1, 2, 3], "t": times([95 * DAY_US] * 3)}
        view = view_of((table, ["id"], ""), keys={"id": "Int64"})
        return Joiner(None)(view, pins_of(table), labels, as_served=True)["x"].to_pylist()

    deleted_again = [arrived(30, row(1, 5, x=1.0)), arrived(31, row(1, 6, _deleted=True))]
    blocked_at_first = [arrived(11, row(2, 8, x=1.0)), arrived(30, row(2, 5, x=2.0))]
    blocked_by_a_row = [row(3, 11, note="a"), arrived(30, row(3, 5, x=1.0)), row(3, 40, note="b"), row(3, 41, note="c")]
    append(table, [row(key, 10, _deleted=True) for key in (1, 2, 3)])
    append(table, deleted_again + blocked_at_first + blocked_by_a_row)
    assert served() == [None, 2.0, None]
    apply_retention(table, 10 * DAY_US, 100 * DAY_US)
    assert served() == [None, 2.0, None]
    assert "b" not in all_rows(table)["note"].to_pylist()


def test_a_damaged_file_is_reported_and_does_not_stop_retention(table):
    append(table, [row(1, 1, x=1.0), row(1, 2, x=2.0)])
    for key in range(8):
        append(table, [row(key, 95, x=3.0)])
    lost = next(file for file in table.files if file.month == "1970-04")
    table.storage.delete(lost.path)
    [failure] = Maintenance("p/g@1", 60).run(table.storage, 10 * DAY_US, 100 * DAY_US)
    assert failure.startswith("compaction failed") and lost.path in failure
    table.refresh()
    assert [file.rows for file in table.files if file.month == "1970-01"] == [1]


@pytest.mark.parametrize("location", ["s3://bucket/data[1]", "a%20b", "gs://bucket/path", "s3://"])
def test_unusable_destinations_are_refused(location):
    with pytest.raises(stoa.InvalidInput, match=r"cannot contain (\[ or \]|%20)|not a directory or s3"):
        Storage(location)


def test_s3_without_credentials_is_refused_before_any_request(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with pytest.raises(stoa.InvalidInput, match="AWS_ACCESS_KEY_ID"):
        _ = Storage("s3://bucket/path").options


def test_a_trailing_newline_is_not_part_of_an_s3_secret(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    secrets = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_SESSION_TOKEN": "token"}
    for name, value in secrets.items():
        monkeypatch.setenv(name, value + "\n")
    assert secrets.items() <= Storage("s3://bucket/path").options.items()


@pytest.mark.full
def test_s3_accepts_secrets_with_a_trailing_newline(s3, monkeypatch):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, os.environ[name] + "\n")
    storage = Storage(s3.url("newline"))
    storage.write("file", b"data")
    assert storage.read("file") == b"data"
