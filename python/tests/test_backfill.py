"""Backfills: rows that go straight into a history table."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from threading import Barrier, get_ident

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import all_rows
from stoa._program import PROGRAM
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from support import command, variables
from test_writes import COLUMNS

NOON = datetime(2024, 3, 2, 12, tzinfo=UTC)


@pytest.fixture
def group(define):
    return define({"x": "Int8"}, event_time="at", history=True)[0]


def table_of(group):
    return Table(Storage(group.history.location))


def frame_of(values):
    return pa.table({"id": range(len(values)), "at": pa.repeat(NOON, len(values)), "x": values})


def as_file(frame):
    pq.write_table(frame, "rows.parquet")
    return "rows.parquet"


def stray_files(group):
    table = table_of(group)
    return {one.path for one in table.storage.list() if one.path.startswith("_month")} - {f.path for f in table.files}


def assert_backfill_equals_write(group, source, **options):
    # Without a name, a small write has no session, and a retry would be archived twice.
    report, written = group.history.backfill(source, **options), group.write(source, name="once", **options)
    group.history.flush()
    rows = all_rows(table_of(group))
    backfilled, streamed = rows.slice(0, report.rows_added), rows.slice(report.rows_added).sort_by("id")
    assert (report.rows_added, report.bad, report.notes) == (written.rows_written, written.bad, written.notes)
    details = ["_arrival_time", "_order", "_source"]
    assert backfilled.drop(details).to_pylist() == streamed.drop(details).to_pylist()
    assert set(backfilled["_source"].to_pylist()) == {"backfill"}
    assert backfilled["_arrival_time"].null_count == len(backfilled)
    return backfilled


@pytest.mark.parametrize("given", [lambda frame: frame, as_file], ids=["frame", "file"])
def test_rows_of_every_type_equal_those_that_are_written_and_archived(client, given, request):
    name = f"backfill_{request.node.callspec.id}"
    features = [stoa.Feature(f"f{at}", kind) for at, (kind, _) in enumerate(COLUMNS)]
    columns = {one.name: column for one, (_, column) in zip(features, COLUMNS, strict=True)}
    features += [stoa.Feature("half", "Float32", storage="float16"), stoa.Feature("absent", "Int32", default=3)]
    entity = stoa.Entity(name, keys={"id": "Int64", "region": "String"})
    group = stoa.FeatureGroup(name, project="p", entity=entity, features=features, event_time="at", history=True)
    client.apply(entity, group)
    frame = pa.table({"id": [1, 2, 3], "region": list("abc"), "at": [NOON] * 3, "half": [0.1] * 3} | columns)

    rows = assert_backfill_equals_write(client.group(group), given(frame), on_bad="skip")
    assert rows["half"].to_pylist() == [0.0999755859375] * 2


def test_csv_is_read_with_the_options_of_a_load(define):
    group, _ = define({"city": "String", "price": "Float64"}, event_time="at", history=True)
    Path("rows.csv").write_bytes("Kunde;at;city;price\n1;03.04.2021;Łódź;1.234,5\n2;05.06.2021;;2\n".encode("cp1250"))
    options = {"encoding": "windows-1250", "dates": "day-first", "map": {"Kunde": "id"}}
    first = assert_backfill_equals_write(group, "rows.csv", **options).to_pylist()[0]
    assert (first["city"], first["price"], first["_event_time"].month) == ("Łódź", 1234.5, 4)


def test_rows_are_numbered_in_file_order_and_do_not_reach_the_online_store(define):
    group, view = define({"x": "Int64"}, event_time="at", history=True)
    Path("parts").mkdir()
    for at in range(2):
        frame = frame_of(range(at * 20_000, (at + 1) * 20_000))
        pq.write_table(frame, f"parts/{at}.parquet")
    report = group.history.backfill("parts")
    group.history.backfill(frame_of([40_000]))

    rows = all_rows(table_of(group))
    assert rows["x"].to_pylist() == list(range(40_001)) and max(rows["_order"].to_pylist()) < 0
    assert "40,000 added" in repr(report) and "online store was not changed" in repr(report)
    assert view.get([0], max_age=0).status("x") == ["not_found"]


def test_a_backfill_is_identified_by_its_content_and_options_or_by_its_name(group):
    backfill, file = group.history.backfill, as_file(frame_of([1, 2]))
    assert backfill(file, dry_run=True).rows_added == 2 and not table_of(group).files
    assert backfill(file).rows_added == 2
    assert backfill(Path(file).rename("renamed.parquet")).backfilled_before
    assert backfill("renamed.parquet", map={"id": "x", "x": "id"}).rows_added == 2
    assert backfill(frame_of([3])).rows_added == 1
    assert "nothing was added" in repr(backfill(frame_of([3])))
    assert backfill(frame_of([3]), name="again").rows_added == 1
    assert backfill(frame_of([4]), name="again").backfilled_before
    assert len(all_rows(table_of(group))) == 6


def test_two_equal_backfills_at_once_add_the_rows_once_beside_the_archiver(group):
    both_started = Barrier(2, timeout=60)

    def meanwhile(phase, *_):
        if phase == "loading":
            both_started.wait()
            group.write(frame_of([9]), name=str(get_ident()))
            group.history.flush()

    with ThreadPoolExecutor(2) as pool:
        reports = list(pool.map(lambda _: group.history.backfill(frame_of([1, 2]), progress=meanwhile), range(2)))
    assert sorted(report.backfilled_before for report in reports) == [False, True]
    assert all_rows(table_of(group))["x"].to_pylist() == [1, 2, 9, 9]
    assert not stray_files(group)


@pytest.mark.parametrize("given", [lambda frame: frame, as_file], ids=["frame", "file"])
def test_a_failed_backfill_leaves_nothing_behind(group, given, monkeypatch):
    monkeypatch.setattr("stoa.offline._tables.files._BUFFER_BYTES_MAX", 1 << 19)
    monkeypatch.setattr("stoa.offline._tables.files.FILE_BYTES_MAX", 1)
    source = given(frame_of([1] * 40_000 + [300]))

    def interrupt(phase, *_):
        if phase == "loading":
            assert stray_files(group)
            raise KeyboardInterrupt

    with pytest.raises(stoa.BadRows, match="1 of 40001 rows are invalid"):
        group.history.backfill(source)
    with pytest.raises(KeyboardInterrupt):
        group.history.backfill(source, on_bad="skip", progress=interrupt)
    assert not table_of(group).files and not stray_files(group)
    report = group.history.backfill(source, on_bad="skip")
    assert (report.rows_added, report.rows_bad) == (40_000, 1)


@pytest.mark.full
def test_a_key_that_is_erased_during_a_backfill_is_left_out(client, define):
    group, _ = define({"x": "Int8"}, {"backfilled_id": "Int64"}, event_time="at", history=True)
    rows, receipts = frame_of([1, 2]).rename_columns({"id": "backfilled_id"}), []

    def erase_once(phase, *_):
        if phase == "loading" and not receipts:
            receipts.append(client.forget(group.entity, backfilled_id=[0]))

    report = group.history.backfill(rows, progress=erase_once)
    assert (report.rows_added, report.rows_erased) == (1, 1)
    assert all_rows(table_of(group))["x"].to_pylist() == [2]
    assert not stray_files(group)


def test_backfill_and_refill_need_the_permission_to_write(client, group):
    group.history.backfill(frame_of([1]))
    key = max(command(client, "key", "create", "backfiller", "--project=p", "--role=reader").split(), key=len)
    with stoa.connect(client.seeds, certs=client.certs, api_key=key) as reader:
        history = reader.group(group.name).history
        for call in (lambda: history.backfill(frame_of([2])), lambda: history.refill(wait=False)):
            with pytest.raises(stoa.Forbidden):
                call()


@pytest.mark.full
def test_event_times_are_required_and_cannot_be_in_the_future(define, group):
    untimed, _ = define({"x": "Int8"}, history=True)
    rows, tomorrow = {"id": [1], "x": [1]}, datetime.now(UTC) + timedelta(days=1)
    with pytest.raises(stoa.InvalidInput, match="pass at="):
        untimed.history.backfill(rows)
    with pytest.raises(stoa.InvalidInput, match="in the past"):
        untimed.history.backfill(rows, at=tomorrow)
    with pytest.raises(stoa.BadRows, match="more than 5 minutes after"):
        group.history.backfill(rows | {"at": [tomorrow]})
    times = [NOON, NOON + timedelta(days=40)]
    for at in times:
        untimed.history.backfill(rows, at=at)
    assert all_rows(table_of(untimed))["_event_time"].to_pylist() == times


def test_mistakes_are_named(define, group):
    with pytest.raises(stoa.InvalidInput, match="history: true"):
        define({"x": "Int8"}, event_time="at")[0].history.backfill(frame_of([1]))
    with pytest.raises(stoa.InvalidInput, match="missing.csv"):
        group.history.backfill("missing.csv")
    with pytest.raises(stoa.InvalidInput, match="event time column"):
        group.history.backfill({"id": [1], "x": [1]})


@pytest.mark.full
def test_the_commands_backfill_a_file_and_refill_the_store(client, define):
    group, view = define({"x": "Int8"}, event_time="at", history=True)
    Path("rows.csv").write_text("key|at|x\n1|03/04/2021|5\n1|04/03/2021|6\n2|01/01/2021|300\n")
    backfill = ["history", "backfill", group.name, "rows.csv", "--map", "key=id", "--dates", "day-first"]
    refused = subprocess.run(
        [PROGRAM, *backfill], env=variables(client) | {"STOA_PYTHON": sys.executable}, capture_output=True, text=True
    )
    assert refused.returncode == 1 and "use --on-bad skip" in refused.stderr
    report = json.loads(command(client, *backfill, "--on-bad", "skip", "--json"))
    assert (report["rows_added"], report["bad"][0]["row"]) == (2, 4)
    assert "1 written" in command(client, "history", "refill", group.name)
    assert view.get([1], max_age=0).to_dict() == {"x": [5]}


@pytest.mark.full
def test_the_file_can_be_in_object_storage(group, s3):
    Storage(s3.url("exports")).write("day/rows.parquet", Path(as_file(frame_of([1, 2]))).read_bytes())
    assert group.history.backfill(s3.url("exports/day/")).rows_added == 2


MEASURED = """
import resource, sys, stoa
stoa.connect().group(sys.argv[1]).history.backfill("rows.parquet")
# ru_maxrss of this process would include its parent's.
own = next(int(line.split()[1]) for line in open("/proc/self/status") if line.startswith("VmHWM"))
print((own + resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss) * 1024)
"""


@pytest.mark.full
def test_a_file_does_not_pass_through_memory_at_once(client, define):
    group, _ = define({"x": "String"}, event_time="at", history=True)
    part, parts = frame_of([f"{at:020000}" for at in range(1000)]), 100
    with pq.ParquetWriter("rows.parquet", part.schema, use_dictionary=False) as writer:
        for _ in range(parts):
            writer.write_table(part)
    peak = int(subprocess.check_output([sys.executable, "-c", MEASURED, group.name], env=variables(client)))
    assert sum(file.rows for file in table_of(group).files) == parts * len(part)
    assert peak < parts * part.nbytes / 2
