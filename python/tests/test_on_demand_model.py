"""Online reads, training sets and a brute-force model agree on random expressions over random events."""

import math
import random
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pyarrow as pa
import pytest

import stoa
from expression_model import RULES, generate
from spark_support import from_spark, to_spark
from stoa._arrow import type_of

TIMES = [datetime(1969, 12, 31, 23, 59, 59, 7, UTC), datetime(2024, 2, 29, tzinfo=UTC)]
# For each type: its kind in the model, and its values.
TYPES = {
    "Bool": ("bool", [True, False]),
    "Int8": ("int", [-128, -1, 0, 3]),
    "Int64": ("int", [-(2**63), -7, 0, 3, 2**63 - 1]),
    "Float32": ("float", [-1.5, 0.0, 2.5, math.inf]),
    "Float64": ("float", [-1e308, -1.0, 0.1, 2.5, math.nan]),
    "String": ("str", ["", "it's", "é"]),
    "Date": ("time", [one.date() for one in TIMES]),
    "Timestamp": ("time", TIMES),
    "FixedArray<Float32, 5>": ("vector", [[1, -2, 0.5, 4, 8], [3, 0.25, 1, -1, 2]]),
    "Decimal128(2)": ("float", [Decimal("19.99"), Decimal("-2.50")]),
}
INPUTS = {f"i{at}": kind for at, kind in enumerate(TYPES) if not kind.startswith("Decimal")}
GROUPS = {key: {f"{key}{at}": kind for at, kind in enumerate(TYPES)} for key in "ab"}
KEYS, LABELS_PER_ROUND, ROUNDS = 12, 60, 3


def random_row(rng, columns):
    return {name: rng.choice([None, *TYPES[kind][1]]) for name, kind in columns.items()}


def table_of(rows, columns):
    return pa.Table.from_pylist(rows, pa.schema({name: type_of(kind) for name, kind in columns.items()}))


def random_features(rng, depth):
    """Each rule at most once. With depth, expressions are nested and use earlier ones."""
    names, features = {"time": ["now()"]}, {}
    for name, kind in (INPUTS | GROUPS["a"] | GROUPS["b"]).items():
        names.setdefault(TYPES[kind][0], []).append(name)
    # At depth 2, more would exceed the limit on the operations of a view.
    for at, rule in enumerate(rng.sample(RULES, len(RULES))[: 50 if depth > 1 else None]):
        features[f"e{at}"] = generate(rng, rule, names, depth)
        names[rule[0]] += [f"e{at}"] * (depth > 0 and at < 20)
    return features


def expected_row(label, events, features):
    row = label | {"now()": label["at"]}
    for key, columns in GROUPS.items():
        earlier = [event for event in events[key] if event[key] == label[key] and event["at"] <= label["at"]]
        row |= {name: earlier[-1][name] if earlier else None for name in columns}
    row |= {name: datetime.combine(value, time(), UTC) for name, value in row.items() if type(value) is date}
    for name, (_, compute) in features.items():
        row[name] = compute(row)
    return row


@pytest.mark.full
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.full) for seed in (2, 3, 4))])
def test_reads_training_sets_and_the_model_agree(client, define, joiner, monkeypatch, seed):
    rng = random.Random(seed)
    groups = {key: define(one, {key: "Int64"}, event_time="at", history=True)[0] for key, one in GROUPS.items()}
    entities = [group._open().entity() for group in groups.values()]
    features = random_features(rng, depth=min(seed, 2))
    definition = stoa.FeatureView(
        f"{entities[0]}_random",
        project="p",
        entities=entities,
        features=[stoa.ViewFeature(groups[key].name, name) for key, columns in GROUPS.items() for name in columns],
        inputs=INPUTS,
        on_demand=[stoa.OnDemandFeature(name, text) for name, (text, _) in features.items()],
    )
    client.apply(definition)
    view, events, labels, online = client.view(definition), {"a": [], "b": []}, [], []
    for number in range(ROUNDS):
        at = datetime(2025, 1, 1, tzinfo=UTC) + timedelta(hours=31 * number)
        for key, columns in GROUPS.items():
            rows = [random_row(rng, columns) | {key: one, "at": at} for one in rng.sample(range(KEYS), KEYS * 2 // 3)]
            groups[key].write(table_of(rows, columns | {key: "Int64", "at": "Timestamp"}))
            events[key] += rows
        keys = [{"a": rng.randrange(KEYS), "b": rng.randrange(KEYS), "at": at} for _ in range(LABELS_PER_ROUND)]
        rows = [one | random_row(rng, INPUTS) for one in keys]
        online += view.get(rows, inputs=rows, now=at, max_age=0, timeout=60).to_arrow().to_pylist()
        labels += rows

    table = table_of(labels, INPUTS | {"a": "Int64", "b": "Int64", "at": "Timestamp"})
    if joiner.spark:
        if hasattr(joiner.spark, "sparkContext"):
            monkeypatch.setattr(joiner.spark.sparkContext, "pythonExec", sys.executable)
        frame = to_spark(joiner.spark, pa.Table.from_pylist(labels))
        training = from_spark(view.training_set(frame, "at", accept="label-leak"))
    else:
        training = view.training_set(table, "at", accept="label-leak").to_arrow()
    assert [training[name].type for name in features] == [type_of(view.features[name]) for name in features]
    for label, served, trained in zip(labels, online, training.to_pylist(), strict=True):
        expected = expected_row(label, events, features)
        for name, (text, _) in features.items():
            assert (served[name], trained[name]) == (expected[name], expected[name]), text
    if seed == 0:
        assert view.compare().differences == []
