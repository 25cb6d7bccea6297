"""The explicit time of a load, a backfill or a delete."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import stoa
from stoa import _program
from test_replace import NOW, csv, frame, read

SECONDS = int(NOW.timestamp())
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


def run(group, *arguments):
    return _program.run(group._link.settings, arguments)


def event_times(group):
    return group.scan().to_arrow()["_event_time"].to_pylist()


@pytest.mark.parametrize("number", [SECONDS, SECONDS * 10**3, SECONDS * 10**9])
def test_a_number_in_another_unit_is_refused(define, number):
    group, _ = define({"x": "Int64"})
    file = csv({1: 1})
    for command in (
        ["load", group.name, file],
        ["history", "backfill", group.name, file],
        ["delete", group.name, "id=1"],
    ):
        assert "not in microseconds" in run(group, *command, f"--at={number}").stderr
    assert "a time such as" in run(group, "source", "rewind", "p/source", f"--to={number}").stderr
    for source in (file, frame({1: 1})):
        with pytest.raises(stoa.InvalidInput, match="expected a datetime"):
            group.write(source, at=number)
    assert event_times(group) == []


@pytest.mark.parametrize("text", ["2026-03-01T12:00:00Z", "2026-03-01 13:00+01", f"{NOON.timestamp():.0f}000000"])
def test_the_command_line_takes_a_time_or_microseconds(define, text):
    group, _ = define({"x": "Int64"})
    assert run(group, "load", group.name, csv({1: 1}), f"--at={text}").status == 0
    assert event_times(group) == [NOON]


def test_a_file_can_be_dated_1970(define):
    group, _ = define({"x": "Int64"})
    group.write(csv({1: 1}), at=(early := datetime(1970, 1, 2, tzinfo=UTC)))
    assert event_times(group) == [early]


@pytest.mark.parametrize("options", [{}, {"name": "nightly"}, {"dry_run": True}], ids=str)
def test_a_time_for_rows_that_have_their_own_is_refused(define, options):
    group, view = define({"x": "Int64"}, event_time="ts")
    # Under the earlier time, the valid row would be in the future.
    for at in (NOW - timedelta(hours=1), NOW + timedelta(hours=1)):
        for source in (csv({1: 1}), frame({1: 1})):
            with pytest.raises(stoa.InvalidInput, match="event times from the column ts; leave out at="):
                group.write(source, at=at, on_bad="skip", **options)
    assert read(view, 1) == [None]


@pytest.mark.full
def test_an_offline_only_group_takes_times_from_the_command_line(define):
    group, _ = define({"x": "Int64"}, history=True, online=False)
    Path("rows.csv").write_text("id,x\n1,1\n")
    assert run(group, "load", group.name, "rows.csv", "--at=1970-01-02").status == 0
    assert run(group, "history", "backfill", group.name, "rows.csv", "--at=2026-03-01T12:00Z").status == 0
    times = group.history.read().to_arrow()["_event_time"].to_pylist()
    assert sorted(times) == [datetime(1970, 1, 2, tzinfo=UTC), NOON]
    timed, _ = define({"x": "Int64"}, event_time="ts", history=True, online=False)
    with pytest.raises(stoa.InvalidInput, match="leave out at="):
        timed.write(frame({1: 1}), at=NOON)
