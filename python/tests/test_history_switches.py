"""Joins and retention over synthetic tables with switches, against a model that copies lists of writes."""

import random
import tarfile
from dataclasses import replace
from pathlib import Path

import pyarrow as pa

from offline_support import DAY_US, all_rows, append, create_table, definition_of
from stoa.offline._retention import apply_retention
from stoa.offline._state import BLOCK_ROWS, Switch
from stoa.offline._storage import Storage
from stoa.offline._table import Table
from training_support import Joiner, pins_of, times, view_of

KEYS, END = range(4), 70


def switch(table, cause, at_us, baseline=(), **fields):
    new = Switch(cause, at_us, table.state.order, table.state.blocks, "test", 1, **fields)
    append(table, [row | {"_arrival_time": at_us, "_source": "baseline"} for row in baseline])
    table.commit(replace(table.state, order=new.order + BLOCK_ROWS, switches=(*table.state.switches, new)))


def value(writes, key, until=END):
    own = [row for row in writes if row["id"] == key and row["_event_time"] <= until]
    return max(reversed(own), key=lambda row: row["_event_time"], default={}).get("x")


def random_table(seed):
    """Returns it with the expected values. A state maps each time of a loss to the writes for the labels after it."""
    draw, table = random.Random(seed), create_table(str(seed), definition_of({"x": "Int64"}))
    states, rows = [{0: []}], []
    for now in range(1, END):
        state, added = states[-1], []
        if now % 10:
            row = {"id": draw.choice(KEYS), "_event_time": now - draw.choice([0, 0, 15]), "_arrival_time": now}
            rows += (added := [row | draw.choice([{"x": now}] * 4 + [{"_deleted": True}])])
        elif (cause := draw.choice(["restore", "restore", "rollback", "recovered"])) == "rollback" and now > 10:
            switch(table, cause, now, parent=now // 10 - 2, inherits=True)
            state = states[now - 11]
        elif cause == "restore":
            as_of = draw.randrange(1, now - 2)
            switch(table, cause, now, parent=as_of // 10, as_of_us=as_of, copied_us=now - 2, inherits=True)
            state, added = states[as_of], rows[-2:]
        else:
            state, added = state | {now: []}, [{"id": 0, "_event_time": now - 5, "x": -now}]
            switch(table, "recovered", now, added)
        states.append({since: writes + added for since, writes in state.items()})
        if now % 10 == 9:
            append(table, rows[-9:])
    last = states[-1]
    return table, {
        True: [value(state[max(state)], key) for state in states for key in KEYS],
        False: [value(last[max(t for t in last if t <= now)], key, now) for now in range(END) for key in KEYS],
    }


def check(joiner, table, expected, since=0):
    labels = {"id": [*KEYS] * (END - since), "t": times([now for now in range(since, END) for _ in KEYS])}
    for as_served, values in expected.items():
        assert joiner(view_of(table), pins_of(table), labels, as_served)["x"].to_pylist() == values[since * len(KEYS) :]


def test_labels_take_the_rows_of_their_period(joiner):
    check(joiner, *random_table(0))


def test_retention_changes_no_later_label():
    for seed in range(1, 6):
        table, expected = random_table(seed)
        check(Joiner(None), table, expected)
        before = len(all_rows(table))
        apply_retention(table, 15, END)
        assert len(all_rows(table)) < before - 10
        check(Joiner(None), table, expected, since=END - 15)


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


def test_the_second_history_format_opens():
    fixture = pa.input_stream(Path(__file__).parents[2] / "tests/fixtures/history-2.tar.zst", compression="zstd")
    with fixture, tarfile.open(fileobj=fixture, mode="r|") as archive:
        archive.extractall("copy", filter="data")
    table = Table(Storage("copy"))
    [restore] = table.state.switches
    labels = {"customer_id": [1, 1], "t": times([restore.at_us - 1, restore.at_us + DAY_US])}
    for as_served, salary in [(True, 90_000), (False, None)]:
        rows = Joiner(None)(view_of(table), pins_of(table), labels, as_served).select(["visits", "tier", "salary"])
        assert rows.to_pydict() == {"visits": [None, 3], "tier": [None, "gold"], "salary": [salary, None]}
