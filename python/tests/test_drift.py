"""Drift finds broken pipelines with their cause, and stays quiet on new samples of an unchanged population."""

import json
import re
import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import duckdb
import numpy as np
import pyarrow as pa
import pytest

import stoa
from stoa.offline._training import statistics as statistics_module
from support import command, eventually
from test_statistics import load, save, statistics, view_of, write  # noqa: F401

VECTOR = "FixedArray<Float32, 48>"
QUANTIZED = {"half": "float16", "half_vector": "float16", "byte_vector": "int8_scaled"}


def unit(vectors):
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def embeddings(random, rows, model=0):
    """Unit vectors with a mean of zero, so that two models differ only in their covariance."""
    return unit(random.normal(size=(rows, 12)) @ np.random.default_rng(model).normal(size=(12, 48)))


def populations(random, rows, first):
    """The type and a sample of each. Serial numbers start at `first`."""

    def integers(limit):
        return random.integers(0, limit, rows)

    def lists(draw):
        return [draw(size) for size in integers(6)]

    def decimals(offset, limit, scale):
        values = [Decimal(f"{offset + int(n)}e-{scale}") for n in integers(limit)]
        return f"Decimal128({scale})", pa.array(values, pa.decimal128(38, scale))

    serial, uniform = np.arange(first, first + rows), random.random(rows)
    floats = {
        "price": random.lognormal(size=rows),
        "tiny": uniform * 1e-300,
        "subnormal": uniform * 1e-310,
        "huge": (2 * uniform - 1) * 1.7e308,
        "largest": np.where(uniform < 0.5, np.finfo(float).max, 0),
        "wide": 10 ** (608 * uniform - 300),
        "narrow": 1e15 + uniform,
        "tied": (integers(4) + 1) * 1.2345678901234567e-290,
        "constant": np.full(rows, 0.1 + 0.2),
        "sparse": np.where(integers(20) == 0, uniform, 0),
    }
    texts = {
        "brand": [f"brand{n}" for n in integers(600)],
        "city": [f"Zürich {n}" for n in random.zipf(1.3, rows)],
        "country": [f"c{n}" for n in integers(45)],
        "token": [random.bytes(16).hex() for _ in serial],
        "serial": [f"user-{n}" for n in serial],
    }
    vectors = {
        "embedding": embeddings(random, rows),
        "half_vector": embeddings(random, rows),
        "byte_vector": embeddings(random, rows),
        "isotropic": random.normal(size=(rows, 48)),
        "one_hot": np.eye(48)[np.minimum(random.zipf(3, rows), 47)],
    }
    return {
        **{name: ("Float64", values) for name, values in floats.items()},
        **{name: ("String", values) for name, values in texts.items()},
        **{name: (VECTOR, values) for name, values in vectors.items()},
        "single": ("Float32", (1e7 + integers(5)).astype("float32")),
        "half": ("Float32", (integers(5) / 10).astype("float32")),
        "big": ("Int64", 2**62 + integers(5_000)),
        "dense": ("Int64", 2**53 + integers(1_500)),
        "flags": ("Int64", 2**62 + integers(4)),
        "brand_id": ("Int64", 1_000 + 2 * integers(600)),
        "order_id": ("Int64", 2**60 + serial),
        "cents": decimals(0, 7, 2),
        "precise": decimals(10**30 // 7, 10**14, 20),
        "seen": ("Timestamp", pa.array(1_700_000_000_000_000 + integers(5), pa.timestamp("us", "UTC"))),
        "tags": ("Array<String>", lists(lambda size: [f"tag{n}" for n in random.integers(0, 400, size)])),
        "units": ("Array<Int64>", lists(lambda size: random.poisson(9, size).tolist())),
        "amounts": ("Array<Float64>", lists(lambda size: (random.lognormal(size=size) * 1e200).tolist())),
    }


def faults(random):
    """Each has a population, what a pipeline does to it, and the cause that is reported."""

    def each(change):
        return lambda values: [change(value) for value in values]

    def partly(value):
        return lambda vectors: np.where(random.random((len(vectors), 1)) < 0.3, value, vectors)

    return [
        ("price", lambda x: x * 100, "rescaled"),
        ("price", lambda x: x * 0, "zeroed"),
        ("tiny", lambda x: x * 100, "rescaled"),
        ("subnormal", lambda x: x * 10, "rescaled"),
        ("huge", lambda x: np.full(len(x), 1e308), "constant"),
        ("narrow", lambda x: x + 0.5, "distribution"),
        ("flags", lambda x: x + 2, "distribution"),
        ("embedding", lambda x: x * 0, "zeroed"),
        ("embedding", partly(0), "zeroed"),
        ("embedding", partly(np.nan), "non_finite"),
        ("embedding", lambda x: x * 2, "rescaled"),
        ("embedding", lambda x: x * 0 + x[0], "constant"),
        ("embedding", lambda x: x[:, random.permutation(48)], "direction"),
        ("embedding", lambda x: embeddings(random, len(x), model=1), "direction"),
        ("brand", each(str.upper), "recased"),
        ("brand", each(lambda text: text.replace("brand", "label")), "renamed"),
        ("brand", each(lambda text: text + " "), "format"),
        ("brand", each(lambda text: text[:-1] + "0"), "collapsed"),
        ("token", each(lambda text: text[:24]), "truncated"),
        ("token", each(lambda _: "unknown"), "constant"),
        ("brand_id", lambda x: x + 1, "renamed"),
        ("order_id", lambda x: x.astype(float).astype("int64"), "collapsed"),
        ("tags", each(each(str.upper)), "recased"),
        ("tags", each(each(lambda text: text.replace("tag", "cat"))), "renamed"),
        ("units", each(each(lambda _: 0)), "zeroed"),
        ("amounts", each(each(lambda amount: amount * 100)), "rescaled"),
    ]


def table(columns):
    arrays = {
        name: pa.array(list(values.astype("float32"))) if kind == VECTOR else values
        for name, (kind, values) in columns.items()
    }
    return pa.table({"id": range(len(next(iter(arrays.values())))), **arrays})


def outcomes(client, view, against):
    features = statistics(client, view.name, "--against", against)
    return {name: (one["drift"]["level"], (one["drift_cause"] or {}).get("code")) for name, one in features.items()}


def compare(client, name, training, live, engine=None):
    entity = stoa.Entity(name, keys={"id": "Int64"})
    features = [stoa.Feature(one, kind, storage=QUANTIZED.get(one)) for one, (kind, _) in live.items()]
    group = stoa.FeatureGroup(name, project="p", entity=entity, features=features)
    view = stoa.FeatureView(f"{name}_view", project="p", entities=[entity], features=[group], drift_interval="never")
    client.apply(entity, group, view)
    write(client, client.group(group), table(live))
    opened = client.view(view)
    return outcomes(client, opened, save(client, opened, table(training), engine))


def check_false_alarms_and_detection(client, name, seed, engine=None):
    random, rows = np.random.default_rng(seed), 1_500
    training, live = populations(random, rows, 0), populations(random, rows, rows)
    wanted = dict.fromkeys(live, ("none", None))
    for number, (source, change, cause) in enumerate(faults(random)):
        broken, (kind, values) = f"fault{number}_{source}", live[source]
        training[broken], live[broken], wanted[broken] = training[source], (kind, change(values)), ("major", cause)
    assert compare(client, name, training, live, engine) == wanted


@pytest.mark.full
def test_only_broken_features_drift(client, load, request):  # noqa: F811
    check_false_alarms_and_detection(client, f"drift_{request.node.callspec.id}", 0, load)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(1, 5))
def test_only_broken_features_drift_with_other_seeds(client, seed):
    check_false_alarms_and_detection(client, f"drift_{seed}", seed)


@pytest.mark.full
@pytest.mark.parametrize(("keys", "rows"), [(40, 40), (60, 3_000), (300, 300), (400, 4_000), (5_000, 150)])
def test_samples_of_any_size_raise_no_false_alarm(client, keys, rows):
    random = np.random.default_rng(keys)
    found = compare(client, f"quiet_{keys}", populations(random, keys, 0), populations(random, rows, keys))
    assert {name: of for name, of in found.items() if of[1] not in (None, "too_few_rows")} == {}


def test_a_profile_holds_no_value_of_an_individual(load):  # noqa: F811
    random = np.random.default_rng(5)
    salaries = random.permutation(np.arange(30_000, 530_000, 1_000))
    columns = {
        "salary": ("Int64", salaries),
        "score": ("Float64", random.lognormal(size=500)),
        "payments": ("Array<Float64>", [[float(salary)] for salary in salaries]),
        "debt": ("Int64", [987_654] + [0] * 499),
        "email": ("String", [f"{n}@example.com" for n in range(500)]),
    }
    view = view_of({name: kind for name, (kind, _) in columns.items()})
    text = statistics_module.profile(load(table(columns)), view)
    assert not {*salaries, *columns["score"][1]} & set(map(float, re.findall(r"\d[\d.e+-]*", text)))
    # It does not even depend on an outlier or on a unique string.
    columns["debt"][1][0], columns["email"][1][0] = 123, "7@exemple.org"
    assert statistics_module.profile(load(table(columns)), view) == text


@pytest.mark.full
def test_lost_and_expired_rows_are_drift_but_growth_and_few_labels_are_not(client, define):
    group, view = define({"x": "Int64"}, event_time="at", ttl="1d")

    def rows(ids, hours):
        at = datetime.now(UTC) - timedelta(hours=hours)
        return pa.table({"id": ids, "at": [at] * len(ids), "x": [n % 5 for n in ids]})

    write(client, group, rows(range(1_200), 2))
    name = save(client, view, rows(range(100), 2))
    write(client, group, rows(range(2_000), 1))
    assert outcomes(client, view, name) == {"x": ("none", None)}
    group.delete({"id": range(200, 2_000)})
    eventually(lambda: "x: 83% of the rows are gone" in command(client, "statistics", view.name, "--against", name))
    assert outcomes(client, view, name) == {"x": ("major", "rows_lost")}
    with pytest.warns(UserWarning, match="1,000 expired"):
        group.write(rows(range(2_000, 3_000), 25))
    eventually(lambda: outcomes(client, view, name) == {"x": ("major", "rows_expired")})


@pytest.mark.full
def test_an_older_profile_marks_what_it_cannot_judge(client, define):
    group, view = define({"x": "Int64", "brand": "String", "vector": "FixedArray<Float32, 2>"})
    rows = pa.table(
        {"id": range(200), "x": [2] * 200, "brand": list(map(str, range(200))), "vector": [[1.0, 2.0]] * 200}
    )
    write(client, group, rows)
    twos = {"keys": 200, "min": 2, "max": 2, "mean": 2, "quantiles": [2] * 7, "points": [[2, 0, 1]]}
    entries = [{"name": "x", **twos}, {"name": "brand", "keys": 200}, {"name": "vector", **twos}]
    name = save(client, view, rows, profile=json.dumps({"version": 1, "features": entries}))
    marked = ("inconclusive", "older_profile")
    assert outcomes(client, view, name) == {"x": ("none", None), "brand": marked, "vector": marked}
    assert "Lost rows may go unnoticed" in command(client, "statistics", view.name, "--against", name)
    assert set(outcomes(client, view, save(client, view, rows)).values()) == {("none", None)}
    group.delete({"id": range(50, 200)})
    eventually(lambda: outcomes(client, view, name)["x"] == marked)


def test_an_older_profile_cannot_judge_serial_ids(client, define):
    serial = list(range(1_000, 1_200))
    live = {"order_id": serial, "paid": serial, "status_code": serial, "zero_id": [0] * 200}
    live["null_id"] = serial[:100] + [None] * 100
    group, view = define(dict.fromkeys(live, "Int64"))
    write(client, group, rows := pa.table({"id": range(200), **live}))
    unique = [[n, (n - 1) / 200, n / 200] for n in range(10, 201, 10)]
    points = dict.fromkeys(live, unique) | {"status_code": [[1, 0, 0.5], [2, 0.5, 1]]}
    entries = [{"name": name, "keys": 200, "points": of} for name, of in points.items()]
    name = save(client, view, rows, profile=json.dumps({"version": 1, "features": entries}))
    assert outcomes(client, view, name) == {
        "order_id": ("inconclusive", "older_profile"),
        "paid": ("major", "distribution"),
        "status_code": ("major", "distribution"),
        "zero_id": ("major", "zeroed"),
        "null_id": ("major", "nulls"),
    }


def test_frequent_strings_in_another_letter_case(client):
    live = {"upper": ["ACME", "BOLT", "CORE"], "one": ["acme", "Bolt", "Core"], "other": ["Apex", "Bolt", "Core"]}
    training = dict.fromkeys(live, ("String", ["Acme", "Bolt", "Core"] * 100))
    found = compare(client, "recased", training, {name: ("String", texts * 100) for name, texts in live.items()})
    assert found == {"upper": ("major", "recased"), "one": ("major", "recased"), "other": ("major", "distribution")}


def test_listed_features_and_advancing_times_are_ignored(client, define):
    types = {"listed": "Int64", "other": "Int64", "later": "Date", "earlier": "Date", "later_or_null": "Date"}
    group, view = define(types, ignore_drift=["listed"])

    def rows(shift):
        ids = np.arange(300, dtype="int32")
        later, earlier = (pa.array(ids + 10_000 + days, pa.date32()) for days in (shift, -shift))
        some = pa.array(ids + 10_000 + shift, pa.date32(), mask=ids < shift / 10)
        return pa.table([ids, ids + shift, ids + shift, later, earlier, some], ["id", *types])

    write(client, group, rows(1_000))
    features = statistics(client, view.name, "--against", save(client, view, rows(0)))
    assert [name for name, one in features.items() if one["drift_cause"]["ignored"]] == ["listed", "later"]
    assert json.loads(command(client, "describe", group.name, "--json"))["ignore_drift"] == ["listed"]
    with pytest.raises(stoa.StoaError, match=r"ignore_drift.*typo"):
        define(types, ignore_drift=["typo"])


def test_many_strings_are_collected_a_few_at_a_time(define, load, monkeypatch):  # noqa: F811
    texts = {f"s{n}": ["a", None, None] for n in range(statistics_module.TEXTS_PER_QUERY + 2)}
    _, view = define({"x": "Int64"} | dict.fromkeys(texts, "String"))
    sample, collected = statistics_module._sample, []

    def count_texts(*arguments):
        rows = sample(*arguments)
        collected.append(sum(value == "a" for row in rows for value in row))
        return rows

    monkeypatch.setattr(statistics_module, "_sample", count_texts)
    data = load(pa.table({"id": range(3), "x": [1, 1, None], **texts}))
    entries = json.loads(statistics_module.profile(data, view._open().definition()))["features"]
    assert collected == [statistics_module.TEXTS_PER_QUERY, 2]
    assert [(entry["nulls"], entry["missing"]) for entry in entries] == [(1, 1)] + [(2, 1)] * len(texts)


@pytest.fixture
def own_cluster(tmp_path):
    """In a shared cluster, a comparison would wait for those of all other tests' views."""
    client = stoa.local(tmp_path / "cluster")
    yield client
    client.stop()


@pytest.mark.full
def test_the_cluster_reports_drift_until_a_remedy_is_followed(own_cluster):
    client = own_cluster
    entity = stoa.Entity("watched", keys={"id": "Int64"})
    features = [stoa.Feature("price", "Float64"), stoa.Feature("age", "Int64"), stoa.Feature("day", "Date")]
    stored = stoa.FeatureGroup("watched", project="p", entity=entity, features=features)
    served = stoa.FeatureView("watching", project="p", entities=[entity], features=[stored], drift_interval="1s")
    client.apply(stoa.Project("p"), entity, stored, served)
    group, view = client.group(stored), client.view(served)

    def rows(factor, days):
        ids = np.arange(300, dtype="int32")
        return pa.table({"id": ids, "price": ids * factor, "age": ids + days, "day": pa.array(ids + days, pa.date32())})

    def health():
        try:
            return json.loads(command(client, "health", "--view", view.name, "--json"))
        except subprocess.CalledProcessError as unhealthy:
            return json.loads(unhealthy.output)

    def reports(*wanted, views=1):
        report = health()
        found = [(one["reason"], one.get("feature")) for one in report["problems"] if one["kind"] == "drifting"]
        return (report["evaluated"]["drifting"], report["unknown"], found) == (views, [], list(wanted))

    group.write(rows(1.0, 0))
    # Counting the rows would make this client a reader.
    profile = statistics_module.profile(duckdb.connect().from_arrow(rows(1.0, 0)), view._open().definition())
    save(client, view, rows(1.0, 0), profile=profile)
    eventually(reports)
    group.write(rows(100.0, 1_000))
    eventually(lambda: reports(("rescaled", "price"), ("distribution", "age")))
    assert json.loads(command(client, "describe", group.name, "--json"))["readers"] == []
    client.apply(replace(served, ignore_drift=["age"]))
    eventually(lambda: reports(("rescaled", "price")))
    save(client, view, rows(100.0, 1_000))
    eventually(reports)
    group.delete({"id": range(50, 300)})
    eventually(lambda: reports(("rows_lost", None)))

    # This profile has no row count, and lacks two features.
    [price, *_] = json.loads(profile)["features"]
    group.write(rows(6.0, 0).slice(0, 50))
    save(client, view, rows(1.0, 0), profile=json.dumps({"version": 1, "features": [price]}))
    eventually(lambda: re.search("price, day: .*current Python package.*`ignore_drift`", str(health()["unknown"])))
    client.apply(replace(served, ignore_drift=["age", "price"]))
    eventually(lambda: "day: Not in the training set's profile" in str(health()["unknown"]))
    client.apply(replace(served, ignore_drift=["age", "price", "day"]))
    eventually(reports)
    client.apply(replace(served, drift_interval="never"))
    eventually(lambda: reports(views=0))


@pytest.mark.full
def test_a_hidden_feature_is_monitored_and_compared_in_its_feature_group(own_cluster):
    client, entity = own_cluster, stoa.Entity("item", keys={"id": "Int64"})
    features = [stoa.Feature("parent", "Int64"), stoa.Feature("price", "Float64")]
    stored = stoa.FeatureGroup("items", project="p", entity=entity, features=features)
    served = stoa.FeatureView(
        "taxed",
        project="p",
        entities=[entity],
        features=[stored["parent"], stored["price"].hidden()],
        on_demand=[stoa.OnDemandFeature("gross", "price * 1.2")],
        drift_interval="1s",
    )
    client.apply(stoa.Project("p"), entity, stored, served)
    group, view, ids = client.group(stored), client.view(served), np.arange(300)
    write(client, group, pa.table({"id": ids, "parent": ids % 3, "price": ids * 100.0}))
    name = save(client, view, pa.table({"id": ids, "parent": ids % 3, "price": ids * 1.0}))
    assert outcomes(client, view, name) == {"parent": ("none", None)}
    assert outcomes(client, group, name)["price"] == ("major", "rescaled")

    def problems():
        try:
            return json.loads(command(client, "health", "--view", view.name, "--json"))["problems"]
        except subprocess.CalledProcessError as unhealthy:
            return json.loads(unhealthy.output)["problems"]

    eventually(lambda: [(one["reason"], one.get("feature")) for one in problems()] == [("rescaled", "price")])
