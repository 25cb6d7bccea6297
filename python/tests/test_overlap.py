"""Without event IDs, what would count a period twice is refused, and each remedy gives the right counts."""

import pickle
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from stoa._load_job import LoadJob
from stoa.definitions import to_yaml
from stoa.errors import Conflict, InvalidInput, NotFound, Unaccepted
from support import command
from test_aggregates import COUNT, FIELDS, NOW, SUM, definition_of, events, read
from test_backfill import stray_files
from test_delta import run


@pytest.fixture
def counter(define):
    return lambda: define(FIELDS, aggregates=[COUNT], event_time="at", history=True)


def trained(view, **options):
    return view.training_set({"id": [1], "t": [NOW]}, time="t", **options).to_arrow()["events"][0].as_py()


def counts(view):
    """Online and in training."""
    return read(view), trained(view)


def export(name, rows):
    pq.write_table(pa.Table.from_pylist(rows), name)
    return name


def refused(write, *arguments, **options):
    with pytest.raises(Unaccepted, match="would count twice") as refusal:
        write(*arguments, **options)
    assert refusal.value.accept == ["count-twice"]


def outside(refusal, rows):
    first, last = re.search(r"from (\S+)Z to (\S+)Z", str(refusal.value)).groups()
    return [row for row in rows if not first <= row["at"].replace(tzinfo=None).isoformat() <= last]


@pytest.mark.full
def test_a_file_that_overlaps_counted_events_is_refused(client, define, here):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at")
    group.write(export("monday.parquet", events(5, 4)))
    refused(group.write, export("grown.parquet", events(5, 4, 3)))
    refused(group.write, export("interleaved.parquet", events(4.5, 3)), dry_run=True)
    refused(group.write, "interleaved.parquet", name="other")
    files = export("tuesday.parquet", events(3)), export("two days.parquet", events(3, 2))
    assert "--accept count-twice" in run(client, "load", group.name, *files).stderr
    assert read(view) == 2

    # Later events, earlier ones and those of other keys
    for rows in (events(3), events(6), events(2) + events(5, 4, 3, key=2)):
        group.write(export("new.parquet", rows))
    assert group.write("monday.parquet").loaded_before
    refused(group.write, export("monday (1).parquet", events(5, 4)))
    refused(group.write, "monday.parquet", name="again")
    refused(group.write, export("part of monday.parquet", events(5)))
    # A new schema version changes the sessions.
    client.apply(definition_of(group, ttl="30d"))
    files = "monday.parquet", "new.parquet", export("more.parquet", events(1, key=3))
    run(client, "load", group.name, *files).check_returncode()
    assert read(view) == 5
    run(client, "load", group.name, export("late.parquet", events(2.5, 1)), "--accept=count-twice").check_returncode()
    assert read(view) == 7
    group.write("grown.parquet", replace=True, accept="delete-rows")
    assert read(view) == 3


@pytest.mark.full
def test_a_renamed_file_without_event_times_is_refused(client, define, here):
    group, view = define(FIELDS, aggregates=[COUNT])
    rows = [{"id": 1, "amount": 1.0, "item": "a"}]
    group.write(export("orders.parquet", rows))
    refused(group.write, export("orders (1).parquet", rows))
    other = [export(name, [rows[0] | {"item": "b"}]) for name in ("other.parquet", "other (1).parquet")]
    for files in (other, [other[0], "orders (1).parquet"]):
        assert "would count twice" in run(client, "load", group.name, *files).stderr
    group.write("orders (1).parquet", name="a second order")
    group.write(rows)
    assert read(view) == 3


@pytest.mark.parametrize(
    "more", [{}, pytest.param({"history": True, "online": False}, marks=pytest.mark.full)], ids=["online", "offline"]
)
def test_a_frame_is_refused_for_a_copy_but_not_for_late_events(define, here, more):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", **more)
    group.write(events(4, 3))
    for options in ({}, {"name": "again"}, {"rows_per_batch": 1}):
        refused(group.write, events(4, 3, 2), **options)
    refused(group.write, export("interleaved.parquet", events(4.5, 3.5, 2)))
    group.write([*events(3.5), events(3)[0] | {"item": "another one at the same time"}])
    group.write(events(3.25, 2), rows_per_batch=1)
    group.write(events(2), force=True)
    assert (trained if more else read)(view) == 7


def test_of_copies_that_are_loaded_at_once_only_one_counts(define, here):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at")
    copies = [export(f"monday ({number}).parquet", events(5, 4)) for number in range(3)]
    with ThreadPoolExecutor(4) as threads:
        loads = [threads.submit(group.write, name) for name in (*copies, export("other.parquet", events(5, key=2)))]
    assert sorted(type(load.exception()).__name__ for load in loads) == ["NoneType"] * 2 + ["Unaccepted"] * 2
    assert read(view) == 2


@pytest.mark.full
def test_a_load_in_parts_is_refused_for_a_copy_unless_it_is_resumed(define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at")

    def load(identity, parts, written):
        """In the order of a Spark job, whose tasks send their findings to the driver."""
        with LoadJob(group, {"dry_run": True}, input="") as check:
            overlap = pickle.loads(pickle.dumps(next(filter(None, map(check.token.find_overlap, parts)), None)))
        with LoadJob(group, {}, input="parts", identity=identity) as job:
            job.accept([job.token.check([rows]) for rows in parts], overlap)
            results = [job.token.write([rows], part) for part, rows in enumerate(parts[:written])]
            if written == len(parts):
                job.finish(results)

    for written in (1, 2):
        load("first", [events(4), events(3)], written)
    for _ in range(2):
        refused(load, "grown", [events(2), events(4, 3)], 2)
    assert read(view) == 2


@pytest.mark.full
def test_a_backfill_of_a_period_with_live_events_is_refused(counter):
    (group, view), rows = counter(), events(5, 4, 3, 2, 1)
    group.write(events(3, 2), name="live")
    with pytest.raises(Conflict, match="could count twice"):
        group.history.backfill([row | {"at": row["at"] - timedelta(seconds=1)} for row in rows])
    with pytest.raises(Conflict, match="Leave out that period") as refusal:
        group.history.backfill(rows)
    assert not stray_files(group)
    group.history.backfill(outside(refusal, rows))
    with pytest.raises(Conflict, match="could count twice"):
        group.history.backfill(events(6, 5))
    assert "stoa history refill" in repr(view.compare())
    group.history.refill()
    assert counts(view) == (5, 5)
    assert group.history.backfill(events(3, 2, key=2)).rows_added == 2


@pytest.mark.full
def test_a_backfill_that_live_events_have_since_repeated_is_not_refilled(client, counter, tmp_path):
    (group, view), rows = counter(), events(4, 3, 2)
    group.history.backfill(rows)
    group.write(events(3, 2, 1), name="live")
    for build in (lambda: trained(view), view.scoring_set, group.history.read):
        with pytest.raises(Unaccepted, match=r"2 backfilled events .* probably count twice.*count-twice"):
            build()
    assert (read(view), trained(view, accept="count-twice")) == (3, 6)
    assert group.history.read(accept="count-twice").report.rows == 6
    export = "history", "read", group.name, f"--output={tmp_path / 'events.parquet'}"
    assert "--accept count-twice" in run(client, *export).stderr
    command(client, *export, "--accept=count-twice")
    for target, location in ((counter()[0], group.history.location), (group, None)):
        with pytest.raises(Conflict, match="could count twice") as refusal:
            target.history.refill(location)
    command(client, *re.search(r"`stoa (.*?)`", str(refusal.value))[1].split())
    group.history.backfill(outside(refusal, rows))
    group.history.refill()
    assert counts(view) == (4, 4)
    with pytest.raises(NotFound, match=r"oldest first: 1 \("):
        group.history.undo_backfill(0)
    with pytest.raises(Conflict, match="written to the online store"):
        group.history.undo_backfill(1)


@pytest.mark.full
@pytest.mark.parametrize(
    "way", ["inherit", *(pytest.param(one, marks=pytest.mark.full) for one in ("refill", "again"))]
)
def test_events_that_were_written_to_two_versions_count_once(counter, way):
    (old, _), (new, view) = counter(), counter()
    old.write(events(4, 3, 2), name="live")
    if way == "again":
        new.history.backfill(old.name)
    new.write(events(3, 2, 1), name="live")
    copy = new.history.refill if way == "refill" else new.history.backfill
    with pytest.raises(Conflict, match="could count twice") as refusal:
        new.history.refill() if way == "again" else copy(old.history.location)
    copy(old.history.location, before=re.search(r'before="(.*?)"', str(refusal.value))[1])
    new.history.refill()
    assert counts(view) == (4, 4)


@pytest.mark.full
def test_a_refill_into_a_version_without_history_is_checked_against_its_rows(counter, define):
    (old, _), (new, view) = counter(), define(FIELDS, aggregates=[COUNT], event_time="at")
    old.write(events(4, 3, 2), name="live")
    new.write(events(3, 2), name="live")
    with pytest.raises(Conflict, match="1 keys .* could count twice"):
        new.history.refill(old.history.location)
    for _ in range(2):
        new.history.refill(old.history.location, before=events(3.5)[0]["at"])
    assert read(view) == 3


@pytest.mark.full
def test_a_history_without_the_input_of_an_aggregate_is_refused(define):
    old, _ = define({"item": "String"}, aggregates=[COUNT], event_time="at", history=True)
    new, view = define(FIELDS, aggregates=[COUNT, SUM], event_time="at", history=True)
    old.write([{"id": 1, "at": NOW, "item": "a"}], name="live")
    for copy in (new.history.refill, new.history.backfill):
        with pytest.raises(InvalidInput, match="lacks the Float64 field amount, which spend"):
            copy(old.history.location)
    new.history.refill(old.history.location, force=True)
    assert (read(view), read(view, "spend")) == (1, 0)


@pytest.mark.full
def test_a_backfill_of_events_that_history_missed_is_not_refilled(client, define):
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at")
    group.write(events(2, 1), name="live")
    client.apply(definition_of(group, history=True))
    group.history.backfill(events(3, 2, 1))
    group.history.accept_gaps()
    with pytest.raises(Conflict, match="in its gap") as refusal:
        group.history.refill()
    assert counts(view) == (2, 3)
    command(client, *re.search(r"`stoa (.*?)`", str(refusal.value))[1].split())
    assert counts(view) == (3, 3)


@pytest.mark.full
def test_a_rebuild_counts_an_overlap_twice_only_if_forced_and_an_event_id_repairs_it(client, counter, here):
    group, view = counter()
    group.history.backfill(events(3, 2))
    group.write(events(2, 1), name="live")
    refusal = run(client, "rebuild", group.name).stderr
    command(client, *re.search(r"first run `stoa (.*?)`", refusal)[1].split())
    command(client, "rebuild", group.name)
    assert counts(view) == (4, 4)
    (here / "ids.yaml").write_text(to_yaml(definition_of(group, history=True, event_id="item")))
    command(client, "rebuild", group.name, "-f", "ids.yaml")
    assert counts(view) == (3, 3)
