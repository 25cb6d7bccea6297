"""An event with an ID counts once over the whole history, and lifetime aggregates keep all of it."""

import json
from dataclasses import replace
from datetime import timedelta

import pytest

import stoa
from offline_support import DAY_US, all_rows
from stoa import Aggregate
from stoa.errors import BadRows, Conflict, InvalidInput
from stoa.offline._archive.maintenance import compact
from stoa.offline._archive.retention import apply_retention
from support import command
from test_aggregates import NOW, read
from test_backfill import table_of
from test_history_switches import fixture_table
from training_support import pins_of, times, view_of

TOTAL = Aggregate("total", "sum", of="x", window="7d")
NOW_US = int(NOW.timestamp()) * 10**6


@pytest.fixture
def orders(define):
    def orders(**options):
        defaults = {"aggregates": [TOTAL], "event_id": stoa.EventId(["order"], limit=2), "history": True}
        return define({"order": "Int64", "x": "Int64"}, event_time="at", **defaults | options)

    return orders


def events(*numbers, days=None):
    """Each is a digit of the total, and by default is as many days old as its number."""
    return [{"id": 1, "order": n, "x": 10**n, "at": NOW - timedelta(n if days is None else days)} for n in numbers]


def train(view, days=0, name="total", **options):
    """For a label just after the events of that day."""
    labels = {"id": [1], "t": [NOW - timedelta(days, milliseconds=-1)]}
    return view.training_set(labels, time="t", **options).to_arrow()[name][0].as_py()


@pytest.mark.full
def test_overlapping_backfills_are_exact_beyond_the_online_limit(client, orders):
    group, view = orders()
    group.history.backfill(events(3, 4, 5, 5))
    view.training_set({"id": [1], "t": [NOW]}, time="t", name="ids")
    group.write(events(0, 1, 2, 3), name="live")
    group.history.backfill(events(0, 2, 4, 6, days=6))
    with pytest.raises(BadRows):
        group.history.backfill([events(0)[0] | {"order": None}])
    assert (train(view), train(view, 5)) == (1111111, 1100000)
    assert [group.history.refill().rows_written for _ in range(2)] == [3, 0]
    assert read(view, "total") == 1111111 and not view.compare().differences
    assert client.training_set("ids").to_arrow()["total"].to_pylist() == [111000]
    client.drop_training_set("ids")
    assert json.loads(table_of(group).state.to_json())["format"] == 4


@pytest.mark.full
@pytest.mark.parametrize("way", ["backfill", "refill"])
@pytest.mark.parametrize("without", ["old", "new", "neither"])
def test_another_version_gets_each_event_once(orders, way, without):
    (old, _), (new, view) = (orders(**{"event_id": None} if without == one else {}) for one in ("old", "new"))
    old.write(events(1, 2, 3, 4, 5) + events(5, days=0.5), name="live")
    new.write(events(0) if without == "new" else events(0, 1, 2, 3, 4), name="live")
    getattr(new.history, way)(old.history.location)
    new.history.refill()
    assert read(view, "total") == train(view) == 111111


@pytest.mark.full
@pytest.mark.parametrize("repair", ["rebuild", "rollback"])
def test_duplicates_that_the_store_counted_are_reported_and_not_replayed(client, orders, repair):
    group, view = orders()
    for name in ("first", "again"):
        group.write(events(0, 1, 2, 3), name=name)
    assert read(view, "total") > train(view) == 1111
    assert {one.cause for one in view.compare().differences} == {"unchecked_events"}
    with pytest.warns(UserWarning, match="duplicates arrived beyond"):
        assert train(view, -1, as_served=True) == 1111
    if repair == "rebuild":
        command(client, "rebuild", group.name)
    else:
        group.write(events(4), name="undone")
        group.rollback()
    assert read(view, "total") == train(view) == 1111
    group.write(events(4, days=0), name="corrected")
    assert (train(view), train(view, 3)) == (11111, 1000)


@pytest.mark.full
def test_an_offline_group_counts_each_id_once_after_compaction(orders):
    group, view = orders(online=False)
    for number in range(8):
        group.write(events(0, number, days=0))
    compact(table_of(group))
    assert (len(table_of(group).files), train(view)) == (1, 11111111)


def test_a_table_of_format_4_is_read(joiner):
    table = fixture_table(4)
    labels = {"id": [1, 1], "t": times([DAY_US, 900 * DAY_US])}
    view = view_of(table) | {"columns": [{"name": "total", "group": 1, "feature": 2, "keys": ["id"]}]}
    assert joiner(view, pins_of(table), labels)["total"].to_pylist() == [1, 11]


@pytest.mark.full
def test_retention_does_not_make_a_duplicate_count(orders):
    group, view = orders()
    group.history.backfill(events(0, 0, 1, days=100) + events(2, days=90) + events(3) + events(1))
    apply_retention(table_of(group), 10 * DAY_US, NOW_US)
    assert all_rows(table_of(group))["order"].to_pylist() == [1, 2, 3, 1]
    assert (train(view), train(view, name="order")) == (1000, 3)


@pytest.mark.full
def test_lifetime_totals_never_silently_lack_events(orders):
    (old, _), (new, view) = orders(), orders(aggregates=[replace(TOTAL, window="lifetime")])
    for group in (old, new):
        group.history.backfill(events(0, 1, days=1000) + events(2, days=900))
        apply_retention(table_of(group), 10 * DAY_US, NOW_US)
    new.history.refill()
    assert read(view, "total") == train(view) == 111
    for copy in (new.history.refill, new.history.backfill):
        for force in (False, True):
            with pytest.raises(InvalidInput, match="retention has removed"):
                copy(old.history.location, force=force)
    assert train(view) == 111

    # A table of an earlier release can have inherited such a cutoff.
    table_of(new).update(lambda state: replace(state, retained_from_us=table_of(old).state.retained_from_us))
    with pytest.raises(Conflict, match="lifetime aggregates would lack"):
        train(view)
    assert train(view, accept_gaps=True) == 111
