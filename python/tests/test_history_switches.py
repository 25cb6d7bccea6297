"""Joins and retention over synthetic tables with switches, against a model that copies lists of writes."""

import random
import tarfile
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pytest

from offline_support import DAY_US, all_rows, append, create_table, definition_of
from stoa.offline._archive.retention import apply_retention
from stoa.offline._engines.duckdb import DuckDB
from stoa.offline._repair.rollback import later_writes
from stoa.offline._tables.state import BLOCK_ROWS, Switch
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.switch import with_rollback
from stoa.offline._tables.table import Table
from training_support import Joiner, pins_of, times, view_of

KEYS, END = range(4), 70
WITH_LOADS = ["replace"] * 5 + ["history", "rollback", "restore", "recovered"]


def switch(table, cause, at_us, baseline=(), **fields):
    new = Switch(cause, at_us, table.state.order, table.state.blocks, "test", 1, **fields)
    append(table, [row | {"_arrival_time": at_us, "_source": "baseline"} for row in baseline])
    table.commit(replace(table.state, order=new.order + BLOCK_ROWS, switches=(*table.state.switches, new)))


def value(writes, key, until=END):
    own = [row for row in writes if row["id"] == key and row["_event_time"] <= until]
    return max(reversed(own), key=lambda row: row["_event_time"], default={}).get("x")


def value_by_event_time(state, key, now):
    return value(state[max(since for since in state if since <= now)][1], key, now)


def random_table(seed, causes=("restore", "restore", "rollback", "recovered"), step=10):
    """Returns it with the expected values.

    A state maps the time of each loss or replacement to that of the last replacement, and the writes for later labels.
    """
    draw, table = random.Random(seed), create_table(str(seed), definition_of({"x": "Int64"}))
    states, rows = [{0: (-END, [])}], []
    for now in range(1, END):
        state, added = states[-1], []
        if now % step:
            row = {"id": draw.choice(KEYS), "_event_time": now - draw.choice([0, 0, 15]), "_arrival_time": now}
            rows += (added := [row | draw.choice([{"x": now}] * 4 + [{"_deleted": True}])])
        elif (cause := draw.choice(causes)) == "rollback" and now > step:
            switch(table, cause, now, parent=now // step - 2, inherits=True)
            state = states[now - step - 1]
        elif cause == "restore":
            as_of = draw.randrange(1, now - 2)
            switch(table, cause, now, parent=as_of // step, as_of_us=as_of, copied_us=now - 2, inherits=True)
            state, added = states[as_of], rows[-2:]
        elif cause == "history":
            table.commit(with_rollback(table.state, as_of := draw.randrange(max(now - 20, 1), now), now))
            state = states[as_of]
        elif cause == "replace":
            times_us = [(key, now - draw.choice([0, 2, 8, now])) for key in draw.choices(KEYS, k=4)]
            added = [{"id": key, "_event_time": at, "x": draw.randrange(100, 999)} for key, at in times_us]
            state = state | {now: (now, [])}
            switch(table, cause, now, added)
        else:
            state, added = state | {now: (state[max(state)][0], [])}, [{"id": 0, "_event_time": now - 5, "x": -now}]
            switch(table, "recovered", now, added)
        newest = state[max(state)][0]
        states.append(
            {
                since: (
                    replaced,
                    writes + [row for row in added if replaced == newest or row["_event_time"] >= replaced],
                )
                for since, (replaced, writes) in state.items()
            }
        )
        if now % step == step - 1:
            append(table, rows[1 - step :])
    return table, {
        True: [value(state[max(state)][1], key) for state in states for key in KEYS],
        False: [value_by_event_time(states[-1], key, now) for now in range(END) for key in KEYS],
    }


def fixture_table(number):
    fixture = pa.input_stream(
        Path(__file__).parents[2] / f"tests/fixtures/history-{number}.tar.zst", compression="zstd"
    )
    with fixture, tarfile.open(fileobj=fixture, mode="r|") as archive:
        archive.extractall("copy", filter="data")
    return Table(Storage("copy"))


def check(joiner, table, expected, since=0):
    labels = {"id": [*KEYS] * (END - since), "t": times([now for now in range(since, END) for _ in KEYS])}
    for as_served, values in expected.items():
        assert joiner(view_of(table), pins_of(table), labels, as_served)["x"].to_pylist() == values[since * len(KEYS) :]


@pytest.mark.full
def test_labels_take_the_rows_of_their_period(joiner):
    check(joiner, *random_table(0))


@pytest.mark.full
def test_retention_changes_no_later_label():
    for seed in range(1, 6):
        table, expected = random_table(seed)
        check(Joiner(None), table, expected)
        before = len(all_rows(table))
        apply_retention(table, 15, END)
        assert len(all_rows(table)) < before - 10
        check(Joiner(None), table, expected, since=END - 15)


@pytest.mark.full
def test_labels_take_the_rows_of_their_era(joiner):
    check(joiner, *random_table(0, WITH_LOADS, 5))


@pytest.mark.full
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 20))])
def test_replacements_and_rollbacks_agree_with_the_model_before_and_after_retention(seed):
    table, expected = random_table(seed, WITH_LOADS, 5)
    check(Joiner(None), table, expected)
    before = len(all_rows(table))
    apply_retention(table, 15, END)
    assert len(all_rows(table)) < before - 10
    check(Joiner(None), table, expected, since=END - 15)


@pytest.mark.full
def test_the_work_of_a_join_is_linear_in_the_number_of_replacements(monkeypatch):
    def work(nights):
        table = create_table(str(nights), definition_of({"x": "Int64"}))
        days = range(1, nights + 1)
        switches = tuple(Switch("replace", 10 * day, day * BLOCK_ROWS, 0, "test", day) for day in days)
        append(table, [{"id": 1, "_event_time": 0, "x": day, "_order": day * BLOCK_ROWS + 1} for day in days])
        table.commit(replace(table.state, order=(nights + 1) * BLOCK_ROWS, switches=switches))
        joins.clear()
        labels = {"id": [1] * nights, "t": times([10 * day for day in days])}
        for as_served in (False, True):
            assert Joiner(None)(view_of(table), pins_of(table), labels, as_served)["x"].to_pylist() == list(days)
        return joins

    def as_of(engine, labels, events, *rest, original=DuckDB.as_of):
        joins.append(engine.fetch(f"SELECT count(*) FROM {events}")[0][0])
        return original(engine, labels, events, *rest)

    joins = []
    monkeypatch.setattr(DuckDB, "as_of", as_of)
    for nights in (30, 300):
        assert work(nights) == [nights, nights]


def test_events_that_a_source_replays_count_once(joiner):
    def event(offset, arrival_us):
        return {"id": 1, "_event_time": offset, "_arrival_time": arrival_us, "_aggregates": offset.to_bytes(16, "big")}

    count = {"position": 1, "function": "count", "of": None, "limit": None, "filter_sql": None, "inputs": []}
    aggregates = [count | {"window_us": DAY_US, "hop_us": DAY_US}]
    table = create_table(
        "t", definition_of({"x": "Int64", "n": "Int64", "_aggregates": "Binary"}, aggregates=aggregates)
    )
    undone, copied = ({"id": 1, "_event_time": at, "x": 0} for at in (21, 31))
    append(table, [event(1, 10), event(2, 20), undone, event(3, 30), copied])
    switch(table, "restore", 40, parent=0, as_of_us=15, copied_us=25, inherits=True, has_events=True)
    append(table, [event(1, 50), event(2, 60), event(3, 70)])
    view, labels = view_of(table), {"id": [1] * 5, "t": times([35, 45, 55, 65, 75])}
    view["columns"] = view["columns"][1:2]
    assert joiner(view, pins_of(table), labels, True)["n"].to_pylist() == [5, 2, 2, 3, 4]
    assert joiner(view, pins_of(table), labels, False)["n"].to_pylist() == [4] * 5


def test_a_plain_rollback_does_not_reach_past_much_later_writes():
    table = create_table("t", definition_of({"x": "Int64"}))
    append(table, [{"id": 1, "_event_time": DAY_US, "x": 1}])
    assert later_writes(table, DAY_US, "a load") == []
    assert [one.kind for one in later_writes(table, 1, "a load")] == ["undo-writes"]


def test_the_fifth_history_format_opens():
    table = fixture_table(5)
    labels = {"customer_id": [1, 2, 3], "t": times([table.state.complete_us] * 3)}
    assert Joiner(None)(view_of(table), pins_of(table), labels)["n"].to_pylist() == [11, 22, 30]


def test_the_third_history_format_opens():
    table = fixture_table(3)
    replacement, rollback = table.state.switches
    labels = {
        "customer_id": [1, 2, 1, 1],
        "t": times([replacement.at_us] * 2 + [rollback.at_us - 1, rollback.at_us + DAY_US]),
    }
    assert table.state.fill.base > table.state.order
    for as_served, values in [(True, [10, None, 666, 10]), (False, [10, None, 10, 10])]:
        assert Joiner(None)(view_of(table), pins_of(table), labels, as_served)["n"].to_pylist() == values


def test_the_second_history_format_opens():
    table = fixture_table(2)
    [restore] = table.state.switches
    labels = {"customer_id": [1, 1], "t": times([restore.at_us - 1, restore.at_us + DAY_US])}
    for as_served, salary in [(True, 90_000), (False, None)]:
        rows = Joiner(None)(view_of(table), pins_of(table), labels, as_served).select(["visits", "tier", "salary"])
        assert rows.to_pydict() == {"visits": [None, 3], "tier": [None, "gold"], "salary": [salary, None]}
