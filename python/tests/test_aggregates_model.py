"""Online reads, scans, training sets and a brute-force model agree on random events."""

import math
import random
import statistics
import time
from collections import Counter
from contextlib import closing
from datetime import date
from decimal import Decimal

import pyarrow as pa
import pytest

from offline_support import all_rows, append, create_table
from stoa import Aggregate, EventId
from stoa.offline._engines.duckdb import DuckDB
from stoa.offline._queries.newest_events import newest_as_served
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from training_support import pins_of, times

SECOND_US = 10**6
TTL_US = 12 * 3600 * SECOND_US
KEYS = range(6)
FIELDS = {
    "units": ("Int32", [-(2**31), -2, 0, 1, 2, 3, 2**31 - 1]),
    "big": ("Int64", [-(2**62), 5, 2**62]),
    "ratio": ("Float32", [-1.5, -0.0, 0.0, 0.25, 8.0, math.nan, math.inf]),
    "score": ("Float64", [-0.7, 0.1, 1e3 / 3, -math.inf]),
    "price": ("Decimal128(2)", [Decimal("-0.10"), Decimal("0.10"), Decimal("19.99")]),
    "day": ("Date", [date(1960, 1, 1), date(2020, 2, 29)]),
    "kind": ("String", ["", "a", "B", "it's \\", "größer als acht Bytes"]),
    "flag": ("Bool", [False, True]),
}
NUMBERS = ["units", "big", "ratio", "score", "price"]
INPUTS = {"sum": NUMBERS, "mean": NUMBERS, "min": [*NUMBERS, "day"], "max": [*NUMBERS, "day"]}
INPUTS |= {"count": [None, *FIELDS], "distinct": [*FIELDS], "last": [name for name in FIELDS if name != "price"]}
INPUTS |= {"stddev": [*NUMBERS, "level"], "most_frequent": INPUTS["last"]}
FIELDS["level"] = ("Float64", [1e12, 1e12 + 0.5, 1e12 + 2])
ALIGNED = ["flag", "kind", "ratio"]
FILTERS = {
    None: lambda e: True,
    "flag OR units BETWEEN -2 AND 1": lambda e: e["flag"] or e["units"] in (-2, 0, 1),
    "kind NOT IN ('it''s \\', '') AND price >= 0.1": lambda e: (
        e["kind"] not in (None, "it's \\", "") and (e["price"] or 0) > 0
    ),
    "ratio IS NULL OR NOT kind < 'a'": lambda e: not is_value(e["ratio"]) or (e["kind"] or "") >= "a",
}
WINDOWS_S = [(3600, 300), (3600, 3600), (6 * 3600, 1800)]


def is_value(value):
    return value is not None and not (isinstance(value, float) and not math.isfinite(value))


def model(aggregate, events, now_us):
    """`events` are the eligible ones of one key."""
    counted = [e for e in events if FILTERS[aggregate.filter](e)]
    if aggregate.window != "lifetime":
        window, hop = (int(text[:-1]) * SECOND_US for text in (aggregate.window, aggregate.hop))
        counted = [e for e in counted if e["at"] >= (now_us - window) // hop * hop]
    names = ["at", *(ALIGNED if aggregate.align else ()), aggregate.of or "id"]
    rows = [[e[name] for name in names] for e in counted]
    values = [row[-1] for row in sorted((row for row in rows if all(map(is_value, row))), reverse=True)]
    return {
        "count": lambda: len(values),
        "sum": lambda: sum(values) if -(2**63) <= sum(values) < 2**63 else None,
        "mean": lambda: float(sum(values)) / len(values) if values else None,
        "min": lambda: min(values, default=None),
        "max": lambda: max(values, default=None),
        "last": lambda: values[: aggregate.limit],
        "stddev": lambda: statistics.stdev(map(float, values)) if len(values) > 1 else None,
        "most_frequent": lambda: [one for one, _ in Counter(values[: aggregate.among]).most_common(aggregate.limit)],
        "distinct": lambda: min(len(set(values)), aggregate.limit),
    }[aggregate.function]()


def has_lifetime(aggregates):
    return any(one.window == "lifetime" for one in aggregates)


def check(rows, labels, aggregates, events, clock, lag_us=0):
    """`clock` names the time from which an event is eligible."""
    ttl_us = math.inf if has_lifetime(aggregates) else TTL_US
    for row, (key, now_us) in zip(rows.to_pylist(), labels, strict=True):
        eligible = [e for e in events if e["id"] == key and e[clock] <= now_us - lag_us]
        has_row = any(now_us - e["at"] < ttl_us + (clock == "at") for e in eligible)
        for one in aggregates:
            expected = model(one, eligible, now_us) if has_row else None
            expected = pytest.approx(expected, rel=1e-9, abs=1e-9) if isinstance(expected, float) else expected
            assert row[one.name] == expected, (one, key, now_us, clock)


def draw(seed, now_us):
    """Three consecutive seeds cover each function with each type. Many times are equal, or at the edge of a hop.

    From seed 3 on, most windows are lifetime windows.
    """
    rng, aggregates = random.Random(seed), []
    for function, of in [(function, of) for function, inputs in INPUTS.items() for of in inputs][seed % 3 :: 3]:
        window, hop = (f"{seconds}s" for seconds in rng.choice(WINDOWS_S))
        if seed >= 3 and rng.random() < 0.7:
            window, hop = "lifetime", None
        limit = rng.choice([1, 3, 6]) if function in ("last", "distinct", "most_frequent") else None
        options = {"of": of, "limit": limit, "filter": rng.choice([None, *FILTERS])}
        options["among"] = rng.choice([6, 20]) if function == "most_frequent" else None
        aggregates.append(Aggregate(f"a{len(aggregates)}", function, window=window, hop=hop, **options))
    options = {"window": "3600s", "hop": "300s", "limit": 5, "align": "items", "filter": rng.choice([*FILTERS])}
    aggregates += [Aggregate(f"last_{name}", "last", of=name, **options) for name in ALIGNED]

    def moment():
        step = 300 * SECOND_US
        return (now_us // step - 1 - int(rng.expovariate(1 / 30))) * step + rng.choice([-1, 0, 0, 1, step // 2])

    events = [
        {"id": rng.choices(KEYS, [40, 20, 8, 3, 1, 0])[0], "at": moment(), "arrival": 0, "event": number}
        | {name: rng.choice([None, *values]) for name, (_, values) in FIELDS.items()}
        for number in range(300)
    ]
    labels = [(rng.choice(KEYS), moment() + rng.choice([0, 0, 0, TTL_US // 4, TTL_US])) for _ in range(150)]
    return aggregates, events, labels


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 6))])
def test_serving_and_training_agree_with_the_model(define, joiner, here, seed):
    aggregates, events, labels = draw(seed, time.time_ns() // 1000)
    types = {name: kind for name, (kind, _) in FIELDS.items()}
    options = {
        "ttl": None if has_lifetime(aggregates) else "12h",
        "event_id": EventId(["event"], horizon="12h") if seed % 2 else None,
    }
    group, view = define(types | {"event": "Int32"}, aggregates=aggregates, event_time="at", history=True, **options)
    # With IDs, some events are repeated with the time and values of another.
    within_horizon = [event for event in events if event["at"] > time.time() * SECOND_US - TTL_US // 2]
    pairs = zip(within_horizon[:40], events[-40:], strict=True) if seed % 2 else ()
    copies = [other | {"id": one["id"], "event": one["event"]} for one, other in pairs]
    for part in (events[:1], events[1:100], events[100:] + copies):
        columns = {name: [event[name] for event in part] for name in ("id", "event", *FIELDS)}
        # Without a name, a write that meets a leader election is not retried.
        group.write(pa.table(columns | {"at": times([event["at"] for event in part])}), name="events")

    # The model needs to know the hop in which the store was read.
    while True:
        now = time.time()
        online, scanned = view.get({"id": KEYS}, max_age=0, timeout=60).to_arrow(), group.scan().to_arrow()
        if (now - 1) // 150 == (time.time() + 1) // 150:
            break
    for rows, keys in ((online, KEYS), (scanned, scanned["id"].to_pylist())):
        check(rows, [(key, int(now * SECOND_US)) for key in keys], aggregates, events, "arrival")
    assert len(scanned) >= 4

    group.history.flush()
    definition, table = view._open().definition(), Table(Storage(group.history.location))
    frame = {"id": [key for key, _ in labels], "t": times([at for _, at in labels])}
    trained = joiner(definition, pins_of(table), frame)
    check(trained, labels, aggregates, events, "at")
    assert [trained[one.name].type for one in aggregates] == [online[one.name].type for one in aggregates]
    assert len(all_rows(table)) == len(events + copies)

    # The same events arrive early or late, and some of them twice.
    rng, rows = random.Random(seed), []
    for event in events:
        event["arrival"] = event["at"] + rng.choice([-300, 0, 0, 10, 1000, 5000]) * SECOND_US
    for copy in copies:
        copy["arrival"] = events[copy["event"]]["arrival"] + SECOND_US
    for offset, event in enumerate(sorted(events + copies, key=lambda event: event["arrival"]), 1):
        row = event | {"_event_time": event["at"], "_aggregates": offset.to_bytes(16, "big")}
        rows += [row | {"_arrival_time": event["arrival"] + delay} for delay in rng.choice([[0], [0, 10**9]])]
    # The store skips a new record below its key's mark.
    rows += [row | {"_aggregates": bytes(16)} for row in rows[::10]]
    delayed = create_table(here / "delayed", table.spec.definition)
    append(delayed, sorted(rows, key=lambda row: row["_arrival_time"]))
    check(joiner(definition, pins_of(delayed), frame, as_served=True), labels, aggregates, events, "arrival")

    # A delay hides the newest events, and does not move the window.
    source, clock = (delayed, "arrival") if seed in (1, 4) else (table, "at")
    delay_s, is_strict = [450, 300, 0, 4200][seed % 4], seed > 0
    rows = joiner(definition, pins_of(source), frame, source is delayed, delay=f"{delay_s}s", strictly_before=is_strict)
    check(rows, labels, aggregates, events, clock, delay_s * SECOND_US + is_strict)


@pytest.mark.parametrize("count", [4, 5, 20, 21, 85])
def test_labels_take_the_newest_arrived_events_at_each_depth_of_the_prefix_scan(count):
    clocks = random.Random(count).choices(range(-1, count + 1), k=2 * count)
    events = [{"k": 1, "_clock": clock, "_position": at} for at, clock in enumerate(clocks, 1)]
    labels = [{"k": 1, "_row": row, "_time": row} for row in range(count)]
    with closing(DuckDB()) as engine:
        relations = (engine.constant(pa.Table.from_pylist(rows)) for rows in (labels, events))
        found = engine.fetch(f"SELECT _row, _position FROM {newest_as_served(engine, ['k'], *relations, 3)}")
    arrived = [[e["_position"] for e in events if e["_clock"] <= row] for row in range(count)]
    assert sorted(found) == [(row, at) for row in range(count) for at in arrived[row][-3:]]
