"""Without an event time, nothing orders the rows of a key, so an input must not have different ones."""

from datetime import UTC, datetime
from pathlib import Path

import pandas as pd
import pytest

import stoa

DAYS = [datetime(2024, 1, day, tzinfo=UTC) for day in (9, 1, 1)]
BALANCES = pd.DataFrame({"id": [1, 1, 2], "at": DAYS, "n": [300, 100, 5]})


def served(view):
    return view.get([1, 2], max_age=0).to_dict()["n"]


def test_every_kind_of_load_refuses_them_and_both_remedies_work(define):
    group, view = define({"n": "Int64"}, history=True)
    BALANCES.to_csv("balances.csv", index=False)
    loads = [(BALANCES, one) for one in ({}, {"name": "n"}, {"dry_run": True}, {"replace": True})]
    for rows, options in [*loads, ("balances.csv", {"on_bad": "skip"})]:
        with pytest.raises(stoa.InvalidInput, match="key 1 has different rows.* one row per key, or .*`event_time`"):
            group.write(rows, **options)
    with pytest.raises(stoa.InvalidInput, match="key 1 has different rows"):
        group.history.backfill(BALANCES, at=DAYS[0])
    assert served(view) == [None, None] and not group.history.read().report.rows

    newest = BALANCES.drop_duplicates("id")
    group.write(pd.concat([newest, newest]))
    dated, dated_view = define({"n": "Int64"}, event_time="at")
    dated.write(BALANCES)
    assert served(view) == served(dated_view) == [300, 5]


def test_an_event_time_column_is_ignored_only_on_request(define):
    group, view = define({"n": "Int64", "event_date": "Date"})
    group.write({"id": [1], "n": [1], "event_date": ["2024-01-01"], "_event_time": DAYS[:1]})
    Path("a.csv").write_text("id,n,event_date,event_time\n2,2,2024-01-01,2024-01-01\n")
    with pytest.raises(stoa.InvalidInput, match="event_time would be ignored.* ignore_unknown=True"):
        group.write("a.csv")
    assert served(view) == [1, None]
    group.write("a.csv", ignore_unknown=True)
    assert served(view) == [1, 2]


def test_a_buffered_writer_keeps_the_order_of_its_rows(define):
    group, view = define({"n": "Int64"})
    with group.buffered_writer() as writer:
        writer.write(BALANCES[["id", "n"]])
    assert served(view) == [100, 5]
