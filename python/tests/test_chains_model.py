"""Online reads and training sets agree with a brute-force model on chained lookups, guests and time boundaries.

Events happen on the hour, so that labels fall exactly on events, window starts and expiry times.
"""

import itertools
import random
import time
from collections import Counter
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import stoa
from spark_support import from_spark, to_spark
from stoa import Aggregate, Feature, Lookup, Role, ViewFeature
from training_support import times

HOUR = 3600 * 10**6
TTL, WINDOW = 4 * HOUR, 3 * HOUR
KEYS = {"customer_id": [0, 1, 2], "product_id": [0, 1, 2, 3], "brand_id": [0, 1, 2], "maker_id": ["a", "A", "ü'"]}
GROUPS = {
    "product": ["product_id"],
    "brand": ["brand_id"],
    "maker": ["maker_id"],
    "affinity": ["customer_id", "brand_id"],
    "clicks": ["customer_id"],
}
# Some links are null, unknown, or beyond the key's type.
VALUES = {
    "product": {"brand": [0, 1, 2, 0, 1, 2, None, 7, 2**32 + 1], "price": range(100)},
    "brand": {"maker": [*KEYS["maker_id"] * 2, None, ""]},
    "maker": {"size": range(100)},
    "affinity": {"amount": range(100)},
    "clicks": {"item": KEYS["product_id"]},
}
DEFAULTS = {"brand": 1, "size": -1}
AGGREGATES = {
    "affinity": [Aggregate("spent", "sum", of="amount", window="3h", hop="1h")],
    "clicks": [
        Aggregate("recent", "last", of="item", limit=2, window="3h", hop="1h"),
        Aggregate("top", "max", of="item", window="3h", hop="1h"),
    ],
}
REQUESTS = list(itertools.product([None, 9, *KEYS["customer_id"]], [None, *KEYS["product_id"]]))


def define(client, project, has_expression):
    types = {"brand_id": "Int32", "maker_id": "String", "maker": "String"}
    entities, groups = {}, {}
    for name, keys in GROUPS.items():
        entities[name] = stoa.Entity(f"{project}_{name}", keys={key: types.get(key, "Int64") for key in keys})
        features = [Feature(one, types.get(one, "Int64"), default=DEFAULTS.get(one)) for one in VALUES[name]]
        options = {
            "event_time": "at",
            "ttl": "4h",
            "history": True,
            "event_id": "none",
            "aggregates": AGGREGATES.get(name),
        }
        groups[name] = stoa.FeatureGroup(name, project=project, entity=entities[name], features=features, **options)
    view = stoa.FeatureView(
        "rank",
        project=project,
        entities=[
            entities["clicks"],
            Role(entity=entities["product"], as_="candidate"),
            Role(entity=entities["product"], as_="favorite", keys={"product_id": Lookup("top")}),
            Role(entity=entities["brand"], keys={"brand_id": Lookup("brand")}),
            Role(entity=entities["maker"], keys={"maker_id": Lookup("maker")}),
            Role(entity=entities["affinity"], keys={"brand_id": Lookup("brand")}),
        ],
        features=[
            groups["maker"]["size"],
            ViewFeature(groups["product"], "brand", of="candidate").hidden(),
            ViewFeature(groups["product"], "price", of="candidate"),
            ViewFeature(groups["product"], "price", of="favorite", as_="top_price"),
            groups["brand"]["maker"],
            groups["affinity"]["spent"],
            groups["clicks"]["top"].hidden(),
            groups["clicks"]["recent"],
        ],
        on_demand=[stoa.OnDemandFeature("seen", "list_position(recent, product_id)")] if has_expression else None,
    )
    client.apply(stoa.Project(project), *entities.values(), *groups.values(), view)
    return {name: client.group(group) for name, group in groups.items()}, client.view(view)


def model(events, customer, product, now, is_visible):
    """`events` are (group, key, time, values) in time order. A delete has no values."""

    def live(group, *key):
        found = []
        for name, of, at, values in events:
            if (name, of) == (group, key) and is_visible(group, at) and now - at <= TTL:
                found = [*found, (at, values)] if values else []
        return found

    def newest(feature, *row):
        values = [DEFAULTS.get(feature), *(values[feature] for _, values in live(*row) if feature in values)]
        return values[-1] if live(*row) else None

    def window(feature, *row):
        start = (now - WINDOW) // HOUR * HOUR
        return [values[feature] for at, values in live(*row)[::-1] if at >= start] if live(*row) else None

    brand = newest("brand", "product", product)
    maker = newest("maker", "brand", brand)
    amounts, items = window("amount", "affinity", customer, brand), window("item", "clicks", customer)
    return {
        "size": newest("size", "maker", maker),
        "price": newest("price", "product", product),
        "top_price": newest("price", "product", max(items or [None])),
        "maker": maker,
        "spent": None if amounts is None else sum(amounts),
        "recent": items and items[:2],
        "seen": items.index(product) + 1 if product in (items or [])[:2] else None,
    }


def write_hour(rng, groups, at):
    when = datetime.fromtimestamp(at // 10**6, UTC)
    for name, key_names in GROUPS.items():
        keys = [key for key in itertools.product(*map(KEYS.get, key_names)) if rng.random() < 0.7]
        if keys and name not in AGGREGATES and rng.random() < 0.3:
            groups[name].delete([keys[-1][0]], at=when)
            yield name, keys.pop(), at, None
        features = ["price"] if name == "product" and rng.random() < 0.4 else VALUES[name]
        rows = {key: {feature: rng.choice(VALUES[name][feature]) for feature in features} for key in keys}
        if rows:
            frame = [dict(zip(key_names, key, strict=True), at=when, **values) for key, values in rows.items()]
            groups[name].write(frame, name=f"hour-{at}", progress=False)
        yield from ((name, key, at, values) for key, values in rows.items())


def labels_at(moments):
    customers, products, at = zip(*((*request, at) for at in moments for request in REQUESTS), strict=True)
    return pa.table({"customer_id": customers, "product_id": products, "t": times(at)})


@pytest.mark.full
@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in (1, 2))])
def test_reads_and_training_sets_agree_with_the_model(client, joiner, pytestconfig, seed):
    spark, rng, events = joiner.spark, random.Random(seed), []
    has_expression = not spark or pytestconfig.getoption("--spark") != "local"
    groups, view = define(client, f"chains_{'spark' if spark else 'duckdb'}_{seed}", has_expression)
    assert list(view.features) == ["size", "price", "top_price", "maker", "spent", "recent", *["seen"] * has_expression]

    def expected(now, is_visible):
        rows = (model(events, *request, now, is_visible) for request in REQUESTS)
        return [{name: row[name] for name in view.features} for row in rows]

    def train(moments, **options):
        labels = labels_at(moments)
        result = view.training_set(
            to_spark(spark, labels) if spark else labels, time="t", accept="label-leak", progress=False, **options
        )
        return (from_spark(result) if spark else result.to_arrow()).drop_columns(labels.column_names).to_pylist()

    hours, reads = [(time.time_ns() // 1000 // HOUR - back) * HOUR for back in range(6, -1, -1)], {}
    for hour in hours:
        events += write_hour(rng, groups, hour)
        # The model needs to know the hour in which the store was read.
        while True:
            now = time.time_ns() // 1000
            served = view.get(labels_at([0]), max_age=0, timeout=60).to_arrow().to_pylist()
            if (now - 10**6) // HOUR == (time.time() + 1) // 3600:
                break
        assert served == expected(now, lambda *_: True)
        reads[now] = served
    assert train(reads, as_served=True) == [row for rows in reads.values() for row in rows]

    moments = [hour + offset for hour in hours for offset in (-1, 0, 1)]
    results, per_group = [], {name: rng.choice([0, HOUR, 2 * HOUR]) for name in GROUPS} | {"product": HOUR}
    for strictly_before, delays in itertools.product((False, True), (Counter(), per_group)):
        delay = {name: timedelta(microseconds=us) for name, us in delays.items()}
        lags = {name: max(delays[name] + strictly_before, name in AGGREGATES) for name in GROUPS}
        rows = []
        for now in moments:
            rows += expected(now, lambda group, at: at + lags[group] <= now)  # noqa: B023
        assert train(moments, strictly_before=strictly_before, delay=delay or None) == rows
        assert rows not in results, "these events do not tell the options apart"
        assert [name for name in view.features if not any(row[name] for row in rows)] == []
        results.append(rows)
