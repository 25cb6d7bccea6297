"""Event IDs and the aggregates of cluster version 17, as served."""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa import Aggregate, EventId
from stoa.errors import BadRows, Conflict, StoaError, Unaccepted
from support import command
from test_aggregates import COUNT, FIELDS, LAST, NOW, SUM, definition_of, events, read

TOTAL = Aggregate("total", "count", window="lifetime")
ALL = [
    COUNT,
    TOTAL,
    Aggregate("spread", "stddev", of="amount", window="7d"),
    Aggregate("favourites", "most_frequent", of="item", limit=2, among=9, window="lifetime"),
    replace(LAST, align="recent"),
    replace(LAST, name="amounts", of="amount", align="recent"),
]


def test_the_first_event_with_an_id_wins(define: Any) -> None:
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", event_id="item")
    group.write(events(1, 1, 2))
    group.write(events(2, 3) + events(2, key=2), name="export")
    group.write([events(1)[0] | {"at": NOW, "amount": 99.0}])
    assert (read(view), read(view, "amount"), read(view, key=2)) == (3, 0.1, 1)
    for row in ({"item": None}, {"amount": 1.0}):
        with pytest.raises(BadRows, match="item: an event ID cannot be null"):
            group.write([{"id": 1, "at": NOW, **row}])
    with pytest.raises(StoaError, match="an event ID cannot be null"):
        group._put(["amount"], [[1]], [(0, 0, [7.0])])


# The next two tests read counts from first responses, which are lost if an overloaded node makes the client resend.
@pytest.mark.full
def test_duplicates_are_not_reported_as_written(define: Any) -> None:
    group, _ = define(FIELDS, aggregates=[COUNT], event_time="at", event_id="item")
    assert group.write(events(1, 1, 2)).rows_written == 2
    assert group.write(events(2, 3) + events(2, key=2), name="export").rows_written == 2


@pytest.mark.full
def test_a_busy_key_refuses_or_reports_what_it_cannot_check(define: Any) -> None:
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", event_id=EventId("item", limit=2))
    assert not group.write(events(1, 2, 3), name="first").notes
    for days in (3, 4):
        with pytest.raises(Conflict, match=r"may be a duplicate.*new `name`.*will fail again"):
            group.write(events(days))
    with pytest.raises(Unaccepted, match="no longer remember"):
        group.write(events(3), name="retry")
    assert "1 events were counted without a duplicate check" in str(group.write(events(1, 4), name="late"))
    assert read(view) == 4


def test_a_load_of_a_period_whose_ids_are_forgotten_is_refused(define: Any, here: Path) -> None:
    group, view = define(FIELDS, aggregates=[COUNT], event_time="at", event_id=EventId("item", limit=2))

    def load(rows: list[dict[str, Any]], *, force: bool = False) -> Any:
        pq.write_table(pa.Table.from_pylist(rows), here / "export.parquet")
        group.write(here / "export.parquet", force=force)
        return read(view)

    assert [load(events(1, 2, 3, 4)) for _ in range(2)] == [4, 4]
    for days in (3, 4, 3.5, 3.5):
        with pytest.raises(StoaError, match=r"nothing was changed.*could count twice.*count-twice"):
            load(events(0, days))
    assert load(events(0, 1, 6) + events(3, key=2)) == 6
    assert load(events(0, 3.5), force=True) == 7


def test_only_a_new_definition_must_state_its_event_id_and_among(client: stoa.Client, define: Any) -> None:
    top = Aggregate("top", "most_frequent", of="item", limit=1, window="7d")
    group, _ = define(FIELDS, aggregates=[replace(top, among=50)], event_time="at")
    silent = definition_of(group, aggregates=[top], event_id=None)
    assert not client.plan(silent)
    assert client.apply(replace(silent, ttl="30d")).defined == 1

    new = replace(silent, version=2)
    for change in (client.plan, client.apply):
        with pytest.raises(stoa.InvalidInput, match=r"(?s)@2: .*`event_id: none`.*@2: top .*`among: N`"):
            change(new)
    with pytest.raises(stoa.InvalidInput, match=r"@1: other .*`among: N`"):
        client.plan(replace(silent, aggregates=[top, replace(top, name="other")]))
    new = replace(new, aggregates=[replace(top, among=195)])
    [created] = client.plan(replace(new, event_id="none"))
    client.apply(created.after)
    assert not client.plan(new)

    with_ids = definition_of(group, version=3, event_id="item")
    client.apply(with_ids)
    with pytest.raises(stoa.InvalidInput, match="`event_id: none`"):
        client.plan(replace(with_ids, event_id=None))


def test_functions(define: Any) -> None:
    group, view = define(FIELDS, aggregates=ALL, event_time="at")
    order = {"boots": 1e12 + 1, "coat": 1e12 + 2, "socks": 1e12, "tie": None}
    group.write([{"id": 1, "at": NOW, "item": item, "amount": amount} for item, amount in order.items()])
    group.write([{"id": key, "at": NOW - timedelta(5000), "item": "boots"} for key in (1, 2)])
    assert [read(view, one.name) for one in ALL] == [4, 5, 1, ["boots", "tie"], ["socks", "coat"], [1e12, 1e12 + 2]]
    assert [read(view, one.name, key=2) for one in ALL] == [0, 1, None, ["boots"], [], []]


def test_definitions_are_checked_planned_and_exported(client: stoa.Client, define: Any, here: Path) -> None:
    group, _ = define(FIELDS)
    valid = definition_of(group, version=2, aggregates=ALL, event_id=EventId(["item"], horizon="2d", limit=7))
    invalid: list[tuple[dict[str, Any], str]] = [
        ({"aggregates": None}, "needs `aggregates`"),
        ({"event_id": "amount"}, "other than a float"),
        ({"event_id": ["item", "order"]}, "one of the `features`"),
        ({"event_id": EventId("item", limit=3001)}, "1 to 3000"),
        ({"ttl": "30d"}, "would reset"),
        ({"history": "30d"}, "needs all events"),
        ({"aggregates": [replace(TOTAL, hop="1d")]}, "has no hop"),
        ({"aggregates": [replace(TOTAL, window="0s")]}, "1m to 366d"),
        ({"aggregates": [replace(SUM, align="recent")]}, "only to last"),
        ({"aggregates": [replace(ALL[2], of="item")]}, "a number for stddev"),
        ({"aggregates": [replace(ALL[3], among=1)]}, "1 to `among`"),
        ({"aggregates": [ALL[4], replace(ALL[5], window="1d")]}, "the same window"),
    ]
    for changes, message in invalid:
        with pytest.raises(StoaError, match=message):
            client.apply(replace(valid, **changes))
    (here / "ids.yaml").write_text(stoa.definitions.to_yaml(valid))
    assert "newest 7 event IDs at 16 bytes each (horizon: 2d)" in command(client, "plan", "ids.yaml")
    [created] = client.plan(valid)
    client.apply(created.after)
    assert not client.plan(valid)
    described = command(client, "describe", valid.full_name)
    assert "{function: most_frequent, of: item, limit: 2, among: 9, window: lifetime}" in described
    assert "event_id: {columns: [item], horizon: 2d, limit: 7}" in described
