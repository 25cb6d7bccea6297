"""Live statistics, training set profiles and drift, against numpy."""

import itertools
import json
import subprocess
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import duckdb
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import stoa
from stoa.offline._training import named
from stoa.offline._training import statistics as statistics_module
from support import command, eventually

PERCENTILES = [1, 5, 25, 50, 75, 95, 99]
MARCH = datetime(2024, 3, 1, tzinfo=UTC)
TYPES = {
    "amount": "Float64",
    "ratio": "Float32",
    "units": "Int32",
    "price": "Decimal128(2)",
    "day": "Date",
    "seen": "Timestamp",
    "tier": "String",
    "email": "String",
    "active": "Bool",
    "items": "Array<Int64>",
    "details": "Json",
    "blob": "Binary",
    "never": "Float64",
}
_numbers = itertools.count()


def every_type(rows):
    """A table of TYPES, and the numbers that its statistics should describe."""
    random = np.random.default_rng(1)
    ids = np.arange(rows)
    numbers = {
        "amount": random.lognormal(3, 1, rows),
        "ratio": random.normal(size=rows).astype("float32").astype(float),
        "units": random.poisson(2, rows),
        "price": random.integers(1, 10_000, rows) / 100,
        "day": random.integers(19_000, 19_400, rows),
        "seen": int(MARCH.timestamp() * 1e6) + random.integers(0, 10**12, rows),
        "items": ids % 4,
        "details": 4 + ids % 3,
        "blob": ids % 5,
    }
    ratio = np.select([ids % 100 == 0, ids % 100 == 1], [np.nan, -np.inf], numbers["ratio"])
    columns = {
        "id": ids,
        "amount": pa.array(numbers["amount"], mask=ids % 5 == 0),
        "ratio": pa.array(ratio, pa.float32()),
        "units": pa.array(numbers["units"], pa.int32()),
        "price": pa.array([Decimal(f"{price:.2f}") for price in numbers["price"]], pa.decimal128(38, 2)),
        "day": pa.array(numbers["day"].astype("int32"), pa.date32()),
        "seen": pa.array(numbers["seen"], pa.timestamp("us", "UTC")),
        "tier": ["rare" if n < 9 else "ten" if n < 19 else "é" * 64 + str(n) if n % 2 else "gold" for n in ids],
        "email": [f"{n}@example.com" for n in ids],
        "active": ids % 4 == 0,
        "items": pa.array([[7] * n for n in numbers["items"]], pa.list_(pa.int64())),
        "details": ['"é' + "x" * (n - 4) + '"' for n in numbers["details"]],
        "blob": [b"\xff" * n for n in numbers["blob"]],
        "never": pa.nulls(rows, pa.float64()),
    }
    numbers["amount"], numbers["ratio"] = numbers["amount"][ids % 5 != 0], numbers["ratio"][ids % 100 > 1]
    return pa.table(columns), numbers


def expected(numbers):
    return [numbers.min(), numbers.max(), numbers.mean(), *np.percentile(numbers, PERCENTILES, method="inverted_cdf")]


def found(summary):
    return pytest.approx([summary["min"], summary["max"], summary["mean"], *summary["quantiles"]], rel=1e-12)


def view_of(types):
    return {
        "groups": [{"id": 1, "features": [{"type": kind} for kind in types.values()]}],
        "columns": [{"name": name, "group": 1, "feature": n, "keys": ["id"]} for n, name in enumerate(types)],
    }


def statistics(client, name, *options):
    report = json.loads(command(client, "statistics", name, "--json", *options))
    assert report["complete"]
    return {feature["name"]: feature for feature in report["features"]}


def write(client, group, table):
    """Any replica may be sampled, so this waits until the sampled one has all rows."""
    group.write(table)
    eventually(lambda: next(iter(statistics(client, group.name).values()))["stored"] == len(table))


def save(client, view, table, load=None, profile=None):
    """Saves a table as a training set of the view, and returns its name."""
    name = f"p/statistics_{next(_numbers)}"
    definition, data = view._open().definition(), (load or duckdb.connect().from_arrow)(table)
    profile = profile or statistics_module.profile(data, definition, named.online_rows(client._link, definition))
    record = {"name": name, "view": view.name, "location": "/none", "rows": len(table), "as_served": False}
    client._link.connection().save_training_set(record | {"profile": profile})
    return name


@pytest.fixture(scope="module", params=["duckdb", pytest.param("spark", marks=pytest.mark.full)])
def load(request):
    if request.param == "duckdb":
        yield duckdb.connect().from_arrow
        return
    builder = pytest.importorskip("pyspark.sql").SparkSession.builder.master("local[1]")
    settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "2", "spark.driver.host": "127.0.0.1"}
    yield builder.config(map=settings | {"spark.driver.bindAddress": "127.0.0.1"}).getOrCreate().createDataFrame


def test_live_statistics_of_a_small_group_equal_numpy(client, define):
    table, numbers = every_type(2_000)
    group, view = define(TYPES)
    write(client, group, table)
    features = statistics(client, view.name)
    for name, values in numbers.items():
        assert expected(values) == found(features[name]["live"]), name
        bins = features[name]["histogram"]
        limits = [-np.inf, *(one["from"] for one in bins[1:]), np.inf]
        assert [one["count"] for one in bins] == list(np.histogram(values, limits)[0]), name
    counts = {name: (one["live"]["nulls"], one["live"]["non_finite"]) for name, one in features.items()}
    assert counts == dict.fromkeys(TYPES, (0, 0)) | {"amount": (400, 0), "ratio": (0, 40), "never": (2_000, 0)}
    values = {name: {one["value"]: one["count"] for one in features[name]["values"]} for name in TYPES}
    assert values["tier"] == {"é" * 64: 991, "gold": 990, "ten": 10, None: 9}
    assert (values["email"], values["active"]) == ({None: 2_000}, {"false": 1_500, "true": 500})
    text = command(client, "statistics", group.name, "--feature", "amount", "--feature", "tier")
    assert "2000 of 2000" in text
    assert "20.0 %" in text
    assert '"gold" 49.5 %' in text
    assert "email" not in text


@pytest.mark.full
def test_a_large_group_is_sampled_evenly(client, define):
    group, _ = define({"position": "Int64"})
    write(client, group, pa.table({"id": range(30_000), "position": range(30_000)}))
    live = statistics(client, group.name)["position"]["live"]
    assert live["sampled"] == 4_096
    assert live["quantiles"] == pytest.approx([300 * percent for percent in PERCENTILES], abs=1_500)


@pytest.mark.full
def test_the_sample_has_defaults_but_no_deleted_or_expired_rows(client, define):
    group, _ = define({"x": "Int64"}, event_time="at", ttl="1d")
    assert statistics(client, group.name)["x"]["live"]["sampled"] == 0
    now = datetime.now(UTC)
    times = [now - timedelta(days=2 if n < 30 else 0, minutes=1) for n in range(100)]
    write(client, group, pa.table({"id": range(100), "at": times, "x": range(100)}))
    group.delete({"id": [99]})
    name = group.name.split("/")[1].split("@")[0]
    features = [stoa.Feature("x", "Int64"), stoa.Feature("added", "Int64", default=7)]
    entity = stoa.Entity(name, keys={"id": "Int64"})
    client.apply(stoa.FeatureGroup(name, project="p", entity=entity, features=features, event_time="at", ttl="1d"))
    eventually(lambda: statistics(client, group.name).get("added", {}).get("stored") == 99)
    x, added = statistics(client, group.name).values()
    assert (x["expired"], x["live"]["sampled"], x["live"]["min"], x["live"]["max"]) == (30, 69, 30, 98)
    assert (added["live"]["nulls"], added["live"]["mean"]) == (0, 7)


def test_describe_and_profile_equal_numpy(load):
    table, numbers = every_type(2_000)
    data, view = load(table), view_of(TYPES)
    frame = statistics_module.describe(data, view)
    entries = {entry["name"]: entry for entry in json.loads(statistics_module.profile(data, view))["features"]}
    for name, values in numbers.items():
        entry, ordered = entries[name], np.sort(values)
        # A limit is the value at its rank if that is frequent, or else in an adjacent gap.
        for limit, exact in zip(
            [entry["min"], entry["max"], *entry["quantiles"]],
            [ordered[9], ordered[-10], *expected(values)[3:]],
            strict=True,
        ):
            between = values[(values >= min(limit, exact)) & (values <= max(limit, exact))]
            assert (set(between), limit == exact) == ({exact}, len(between) >= 10), name
        mean = np.clip(values, entry["min"], entry["max"]).mean()
        assert entry["mean"] == pytest.approx(mean, abs=(entry["max"] - entry["min"]) / 2_000), name
        for value, below, at_most in entries[name]["points"]:
            assert [below, at_most] == pytest.approx([np.mean(values < value), np.mean(values <= value)], abs=0.002)
        if name not in ("day", "seen"):
            assert list(frame.loc[name, "min":"p99"]) == pytest.approx(expected(values)), name
    assert frame.loc["day", "min"].date() == date(1970, 1, 1) + timedelta(int(numbers["day"].min()))
    assert frame.loc["seen", "max"] == pd.Timestamp(numbers["seen"].max(), unit="us", tz="UTC")
    assert list(frame.loc[["amount", "ratio", "never"], "nulls"]) == [400, 0, 2_000]
    assert frame.loc["ratio", "non_finite"] == entries["ratio"]["non_finite"] == 40
    assert frame.loc["tier", "values"] == {"é" * 64: 991, "gold": 990, "ten": 10}
    assert entries["active"]["values"] == [["false", 0.75], ["true", 0.25]]
    assert entries["never"] == {"name": "never", "keys": 2_000, "nulls": 2_000}

    assert list(statistics_module.describe(data.limit(0), view)["rows"]) == [0] * len(TYPES)
    assert json.loads(statistics_module.profile(data.limit(0), view))["features"][0] == {"name": "amount", "keys": 0}


def test_a_profile_counts_each_key_once(load):
    ids = [0] * 500 + list(range(1, 40))
    data = load(pa.table({"id": ids, "email": [f"{n}@example.com" for n in ids], "x": ids}))
    text = statistics_module.profile(data, view_of({"email": "String", "x": "Int64"}))
    assert "example.com" not in text
    x = json.loads(text)["features"][1]
    assert (x["keys"], x["mean"], len(x["points"])) == (40, 19.5, 4)


def test_a_profile_samples_many_keys():
    data = duckdb.connect().sql("SELECT range AS id, range AS x FROM range(200000)")
    (x,) = json.loads(statistics_module.profile(data, view_of({"x": "Int64"})))["features"]
    assert 10_000 < x["keys"] < 50_000
    assert x["quantiles"] == pytest.approx([2_000 * percent for percent in PERCENTILES], abs=4_000)


@pytest.mark.full
def test_a_wide_profile_loses_detail_and_then_features(monkeypatch):
    types = {f"f{n}": "Float64" for n in range(70)}
    random = np.random.default_rng(2)
    data = duckdb.connect().from_arrow(pa.table({"id": range(1_000), **{name: random.random(1_000) for name in types}}))
    shapes = []
    for limit in (256 << 10, 64 << 10, 8 << 10):
        monkeypatch.setattr(statistics_module, "PROFILE_BYTES_MAX", limit)
        text = statistics_module.profile(data, view_of(types))
        assert len(text) <= limit
        features = json.loads(text)["features"]
        shapes.append((len(features) == 70, len(features[-1]["points"])))
    assert shapes == [(True, 100), (True, 20), (False, 4)]


@pytest.mark.full
def test_drift_is_found_where_it_is(client, define):
    random, rows = np.random.default_rng(3), 3_000

    def normal(mean=0.0, nulls=0.0):
        return pa.array(random.normal(mean, 1, rows), mask=random.random(rows) < nulls)

    def choice(values, shares):
        return pa.array(random.choice(values, rows, p=shares))

    def names(prefix, share):
        return pa.array(["new" if random.random() < share else f"{prefix}{n}" for n in range(rows)])

    cases = {
        "same": (normal(), normal(), "none"),
        "shifted": (normal(), normal(0.42), "moderate"),
        "moved": (normal(), normal(1), "major"),
        "same_nulls": (normal(nulls=0.3), normal(nulls=0.3), "none"),
        "more_nulls": (normal(), normal(nulls=0.2), "major"),
        "fewer_nulls": (normal(nulls=0.5), normal(), "major"),
        "all_null": (normal(), normal(nulls=1), "major"),
        "was_null": (normal(nulls=1), normal(), "major"),
        "not_finite": (normal(), pa.array(np.where(np.arange(rows) % 5, normal(), np.nan)), "major"),
        "constant": (pa.array([0.1 + 0.2] * rows), pa.array([0.1 + 0.2] * rows), "none"),
        "lower_constant": (pa.array([5] * rows), pa.array([4] * rows), "major"),
        "few": (choice([0, 1, 9], [0.9, 0.08, 0.02]), choice([0, 1, 9], [0.9, 0.08, 0.02]), "none"),
        "between": (choice([0, 10], [0.5, 0.5]), choice([0, 5], [0.5, 0.5]), "major"),
        "categories": (choice(["a", "b"], [0.7, 0.3]), choice(["a", "b"], [0.7, 0.3]), "none"),
        "swapped": (choice(["a", "b"], [0.7, 0.3]), choice(["a", "b"], [0.3, 0.7]), "major"),
        "new_category": (choice(["a", "b"], [0.7, 0.3]), choice(["a", "b", "c"], [0.6, 0.3, 0.1]), "major"),
        "unique": (names("x", 0), names("y", 0), "none"),
        "placeholder": (names("x", 0), names("x", 0.3), "major"),
    }
    types = {"double": "Float64", "int64": "Int64", "string": "String"}
    group, view = define({name: types[str(case[0].type)] for name, case in cases.items()})
    training, live = (pa.table({"id": range(rows), **{n: case[at] for n, case in cases.items()}}) for at in (0, 1))
    write(client, group, live)
    name = save(client, view, training)
    features = statistics(client, view.name, "--against", name)
    assert {name: one["drift"]["level"] for name, one in features.items()} == {n: c[2] for n, c in cases.items()}

    limits = [-np.inf, *np.percentile(training["shifted"], range(10, 100, 10)), np.inf]
    p, q = (np.histogram(table["shifted"], limits)[0] / rows for table in (live, training))
    assert features["shifted"]["drift"]["psi"] == pytest.approx(np.sum((p - q) * np.log(p / q)), abs=0.003)
    bins = features["moved"]["histogram"]
    shares = np.histogram(training["moved"], [-np.inf, *(one["from"] for one in bins[1:]), np.inf])[0] / rows
    assert [one["training_share"] for one in bins] == pytest.approx(shares, abs=0.01)
    assert "major (" in command(client, "statistics", group.name, "--against", name, "--feature", "moved")

    other, _ = define({"x": "Int64"})
    for arguments in (
        [other.name, "--against", name],
        [view.name, "--against", "p/none"],
        [view.name, "--feature", "x"],
    ):
        with pytest.raises(subprocess.CalledProcessError):
            command(client, "statistics", *arguments)


def test_missing_rows_and_popular_keys_are_not_drift(client, define):
    group, view = define({"sales": "Int64", "tier": "String"})
    stored = pa.table({"id": range(1_000), "sales": range(1_000), "tier": ["low"] * 900 + ["top"] * 100})
    write(client, group, stored)
    missing = pa.table({"id": range(1_000, 2_000)})
    labels = pa.concat_tables([stored, *[stored.slice(900)] * 50, missing], promote_options="default")
    features = statistics(client, view.name, "--against", save(client, view, labels))
    assert [one["drift"] for one in features.values()] == [{"level": "none", "psi": pytest.approx(0, abs=0.001)}] * 2


@pytest.mark.full
def test_small_samples_are_inconclusive_unless_the_drift_is_obvious(client, define):
    random = np.random.default_rng(4)
    group, view = define({f"f{n}": "Float64" for n in range(70)})

    def table(rows, first):
        return pa.table({"id": range(rows), **{f"f{n}": random.normal(first * (n == 0), 1, rows) for n in range(70)}})

    name = save(client, view, table(40, 0))
    assert statistics(client, view.name, "--against", name)["f0"]["drift"] == {"level": "inconclusive", "psi": None}
    write(client, group, table(40, 5))
    first, *rest = (one["drift"]["level"] for one in statistics(client, view.name, "--against", name).values())
    assert (first, set(rest)) == ("major", {"none", "inconclusive"})


def test_a_named_training_set_has_statistics_and_a_profile(client, define):
    group, view = define({"x": "Float64"}, event_time="at", history=True)
    group.write({"id": range(200), "at": [MARCH] * 200, "x": range(200)})
    labels = pd.DataFrame({"id": range(250), "at": MARCH + timedelta(1)})
    training = view.training_set(labels, time="at", name="p/statistics")
    assert list(training.statistics().loc["x", ["rows", "nulls", "mean", "p50"]]) == [250, 50, 99.5, 99]

    def level():
        return statistics(client, view.name, "--against", "p/statistics")["x"]["drift"]["level"]

    eventually(lambda: level() == "none")
    group.write({"id": range(200), "at": [MARCH + timedelta(2)] * 200, "x": range(100, 300)})
    eventually(lambda: level() == "major")
    group.delete({"id": range(40, 200)})
    eventually(
        lambda: "80% of the rows are gone" in command(client, "statistics", view.name, "--against", "p/statistics")
    )
