"""Scoring sets over synthetic tables, against the models of training sets."""

import random
from dataclasses import replace

import pyarrow as pa
import pytest

import test_history_switches as switches
from spark_support import from_spark
from stoa.offline._engines import duckdb as duckdb_module
from stoa.offline._engines.duckdb import DuckDB
from stoa.offline._scoring.compute import compute
from stoa.offline._scoring.key_query import KeyQuery
from stoa.offline._training import join as join_module
from stoa.offline._training.build import Options
from test_training_model import DEFAULTS, FEATURES, KEYS, as_served, by_event_time, random_history
from training_support import pins_of, view_of


def score(view, pins, at_us, given=None, *, now_us=0, **options):
    options = Options(**options)
    query = KeyQuery(view, {name: pa.array(values, "int64") for name, values in (given or {}).items()}, None)
    result = compute(query, view, pins, at_us, replace(options.visibility(view), now_us=now_us), options)
    return (from_spark(result) if options.spark else result.to_arrow()).to_pylist()


def columns_of(row, prefix):
    return {
        prefix + name: None if row is None else row[name]["values"][name] if name in row else DEFAULTS.get(name)
        for name in FEATURES
    }


def check(seed, model, here, times, spark=None):
    """Two tables supply the keys `x`. The first is also read by the given keys `y`."""
    rng, others = random.Random(seed), [3, None, KEYS, 3, 1]
    (g, g_pins, *of_g), (h, h_pins, *of_h) = (
        random_history(rng, seed, here / "g"),
        random_history(rng, seed + 1, here / "h", id=2, name="p/h@1"),
    )
    view = view_of((g, ["x"], "g_"), (h, ["x"], "h_"), (g, ["y"], "y_"), keys={"x": "Int64", "y": "Int64"})
    sizes = []
    for at in times:
        in_g, in_h = (
            {key: model(events[key], rules, at, lag) for key in range(KEYS)}
            for (events, rules), lag in ((of_g, 0), (of_h, 3))
        )
        expected = [
            {"x": x, "y": y} | columns_of(in_g[x], "g_") | columns_of(in_h[x], "h_") | columns_of(in_g.get(y), "y_")
            for x in range(KEYS)
            if in_g[x] is not None or in_h[x] is not None
            for y in others
        ]
        options = {"as_served": model is as_served, "delay": {"h": "3us"}, "spark": spark}
        assert score(view, g_pins | h_pins, at, {"y": others}, **options) == expected, at
        sizes.append(len(expected) // len(others))
    assert any(0 < size < KEYS for size in sizes), "some keys must lack a row"


@pytest.mark.parametrize("model", [by_event_time, as_served])
@pytest.mark.parametrize("seed", [7, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(7))])
def test_duckdb_agrees_with_the_model(seed, model, here):
    check(seed, model, here, [-30, 4, 38, 70])


def test_buckets_and_ranges_of_rows_change_no_result(here, monkeypatch):
    monkeypatch.setattr(join_module, "_CHOSEN_ROW_BYTES", 1 << 40)
    monkeypatch.setattr(duckdb_module, "_ROW_BYTES", 1 << 40)
    monkeypatch.setattr(duckdb_module, "_BUCKETS_MAX", 3)
    check(10, by_event_time, here, [62])


@pytest.mark.full
def test_spark_agrees_with_the_model(here, spark):
    check(10, as_served, here, [62], spark)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(4))
def test_keys_follow_replacements_rollbacks_and_restores(seed):
    table, expected = switches.random_table(seed, switches.WITH_LOADS, 5)
    for at in range(seed, switches.END, 7):
        for is_served, values in expected.items():
            rows = [{"id": key, "x": values[at * len(switches.KEYS) + key]} for key in switches.KEYS]
            found = score(view_of(table), pins_of(table), at, as_served=is_served)
            assert found == [row for row in rows if row["x"] is not None], (at, is_served)


def test_current_values_also_decide_the_keys(here):
    table, pins, events, rules = random_history(random.Random(4), 4, here)
    keys = [key for key in range(KEYS) if by_event_time(events[key], rules, 66) is not None]
    assert [row["id"] for row in score(view_of(table), pins, -30, now_us=66, current_values=["g"])] == keys != []


def test_a_given_key_is_looked_up_once(here, monkeypatch):
    def as_of(engine, labels, *rest, original=DuckDB.as_of):
        sizes.append(engine.fetch(f"SELECT count(*) FROM {labels}")[0][0])
        return original(engine, labels, *rest)

    sizes, (table, pins, _, _) = [], random_history(random.Random(0), 0, here)
    monkeypatch.setattr(DuckDB, "as_of", as_of)
    view = view_of((table, ["x"], "x_"), (table, ["y"], "y_"), keys={"x": "Int64", "y": "Int64"})
    assert len(score(view, pins, 70, {"y": [1, 2, 3]})) == 3 * KEYS
    assert sizes == [KEYS, KEYS, 3]
