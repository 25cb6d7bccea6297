"""Serving and training give the same values, from history files that the archiver has written.

Other tests compare each side with a model. These cover every function on the values in `parity_support`.
"""

import math
import random
import re
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import batched, count
from pathlib import Path
from typing import get_args, get_type_hints

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from parity_support import (
    CALLS,
    CONDITIONS,
    DIGITS_MAX,
    ITEMS,
    NUMBERS,
    ORDERED,
    SCALARS,
    TABLES,
    TYPES,
    columns_of,
    expressions,
    random_rows,
)
from spark_support import from_spark, to_spark
from stoa import Aggregate, _native
from stoa._consequences import KINDS
from stoa.encoders import Buckets, Encoder, Hash, Impute, MinMaxScale, OneHot, Ordinal, RobustScale, StandardScale

pytestmark = pytest.mark.filterwarnings("ignore:.*(is constant|nearly all values|recently read)")
RUNS = ["duckdb-0", *(pytest.param(run, marks=pytest.mark.full) for run in ("duckdb-1", "duckdb-2", "spark-3"))]

KEYS = list(range(40))
AGGREGATES_MAX = 128
# Each aggregate function, with the columns that it takes and its options.
FUNCTIONS = {
    "count": (SCALARS, {}),
    "distinct": (SCALARS, {"limit": 4}),
    "sum": (NUMBERS, {}),
    "mean": (NUMBERS, {}),
    "stddev": (NUMBERS, {}),
    "min": (ORDERED, {}),
    "max": (ORDERED, {}),
    "last": (ITEMS, {"limit": 3}),
    "most_frequent": (ITEMS, {"limit": 2, "among": 5}),
}
# On Spark, each of these aggregates takes queries of its own, of several seconds. So they get one column for each way
# in which the SQL treats a type.
ON_SPARK = {
    "distinct": ["zeros", "fine", "text"],
    "stddev": ["int64", "narrow", "fine"],
    "last": ["int8", "narrow_or_nan", "text"],
    "most_frequent": ["zeros", "text"],
}
# The others are exact. The tolerance of these is relative only, so that it also holds for tiny values.
ROUNDED = ("sum", "mean", "stddev")
# The variance of `wide` overflows, which a fit refuses.
SCALABLE = [name for name in NUMBERS if name != "wide"]
CATEGORICAL = columns_of("Bool", "Int", "String")
ENCODERS = {
    Impute: [Impute(name, strategy) for name in SCALABLE for strategy in ("mean", "median", "most_frequent")],
    StandardScale: [StandardScale(name) for name in SCALABLE],
    MinMaxScale: [MinMaxScale(name) for name in NUMBERS],
    RobustScale: [RobustScale(Impute(name, "median")) for name in SCALABLE],
    Buckets: [Buckets(name, 4) for name in NUMBERS],
    Hash: [Hash(name, 1000) for name in CATEGORICAL],
    Ordinal: [Ordinal(name) for name in CATEGORICAL],
    OneHot: [OneHot(name) for name in CATEGORICAL],
}

_numbers = count()


@pytest.fixture(scope="module", params=RUNS)
def run(request):
    return request.param


@pytest.fixture(scope="module")
def seed(run):
    return int(run.split("-")[1])


@pytest.fixture
def engine(run, request, monkeypatch):
    """A Spark session that can start Python workers, or None for DuckDB."""
    spark = request.getfixturevalue("spark") if run.startswith("spark") else None
    if hasattr(spark, "sparkContext"):
        monkeypatch.setattr(spark.sparkContext, "pythonExec", sys.executable)
    return spark


def training_set(view, engine, now, **options):
    labels = pa.table({"id": KEYS, "t": [now] * len(KEYS)})
    return view.training_set(to_spark(engine, labels) if engine else labels, "t", progress=False, **options)


def assert_same(served, trained, meanings, rounded=()):
    """`meanings` describes the columns to compare. Their text tells the zeros apart, and makes NaN equal to itself."""
    trained, differences = trained.to_arrow() if hasattr(trained, "to_arrow") else from_spark(trained), []
    for name, meaning in meanings.items():
        for row, (one, other) in enumerate(zip(served[name].to_pylist(), trained[name].to_pylist(), strict=True)):
            is_rounded = name in rounded and type(one) is type(other) is float
            if not (math.isclose(one, other, rel_tol=1e-9) if is_rounded else repr(one) == repr(other)):
                differences.append(f"{meaning}: row {row} is served as {one!r}, and trained as {other!r}")
                break
    assert not differences, "\n".join(differences)


def assert_aggregates_agree(define, engine, rng, aggregates):
    for part in batched(aggregates, AGGREGATES_MAX, strict=False):
        named = [replace(one, name=f"a{at}") for at, one in enumerate(part)]
        group, view = define(TYPES, aggregates=named, event_time="at", history=True)
        # Up to six events per key. Many have the same time, and all are far from the start of the window.
        keys, start = [key for key in KEYS for _ in range(key % 7)], datetime.now(UTC)
        times = [start - timedelta(hours=rng.choice([1, 1, 1, 2, 5, 40])) for _ in keys]
        group.write(random_rows(rng, keys, times), name="events")
        served = view.get(KEYS, max_age=0, timeout=60).to_arrow()
        meanings = {one.name: f"{one.function} of {one.of} where {one.filter}" for one in named}
        rounded = [one.name for one in named if one.function in ROUNDED]
        assert_same(served, training_set(view, engine, datetime.now(UTC)), meanings, rounded)


@pytest.mark.parametrize("functions", list(batched(FUNCTIONS, 3, strict=False)), ids="-".join)
def test_aggregates_agree(define, engine, functions, seed):
    columns = {function: names for function, (names, _) in FUNCTIONS.items()} | (ON_SPARK if engine else {})
    aggregates = [
        Aggregate("", function, of=name, window="lifetime" if seed == 1 else "1d", **FUNCTIONS[function][1])
        for function in functions
        for name in columns[function]
    ]
    assert_aggregates_agree(define, engine, random.Random(seed), aggregates)


def test_aligned_lists_agree(define, engine, seed):
    rng, names = random.Random(seed), ["narrow_or_nan", "zeros", "text"]
    aggregates = [Aggregate("", "last", of=name, window="1d", limit=3, align="all") for name in rng.sample(names, 3)]
    assert_aggregates_agree(define, engine, rng, aggregates)


def test_filters_agree(define, engine, seed):
    rng = random.Random(seed)
    filters = expressions(rng, CONDITIONS, None if seed and not engine else 3)
    assert_aggregates_agree(define, engine, rng, [Aggregate("", "count", window="1d", filter=one) for one in filters])


@pytest.fixture(scope="module")
def stored(define, seed):
    """A feature group with one row for all keys but the first, and its view."""
    group, view = define(TYPES, event_time="at", history=True)
    times = [datetime(2025, 1, 1, tzinfo=UTC)] * len(KEYS[1:])
    group.write(random_rows(random.Random(seed), KEYS[1:], times))
    group.history.flush()
    return group, view


def test_stored_features_agree(stored, engine):
    group, view = stored
    served = view.get(KEYS, max_age=0, timeout=60).to_arrow()
    assert_same(served, training_set(view, engine, datetime.now(UTC)), TYPES)
    assert_same(served[1:], view.scoring_set(spark=engine, progress=False), TYPES)
    assert view.compare(progress=False).differences == []
    # The comparison is only a test of NaN if the statistics leave it out.
    [file] = Path(group.history.location).glob("*=*/*.parquet")
    bounds = {
        one["path_in_schema"]: one["statistics"] for one in pq.read_metadata(file).row_group(0).to_dict()["columns"]
    }
    assert (bounds["two_or_nan"]["min"], bounds["two_or_nan"]["max"]) == (2, 2)


@pytest.mark.parametrize("half", [0, 1])
def test_expressions_agree(client, stored, engine, seed, half):
    group, now = stored[0], datetime.now(UTC)
    texts = expressions(random.Random(seed), CALLS[half::2], 2 if seed else 1)
    # An operation on strings or arrays counts as 32 of the 1,024 that a view can have.
    for part in batched(texts, 40, strict=False):
        meanings = {f"e{at}": text for at, text in enumerate(part)}
        definition = stoa.FeatureView(
            f"parity_{next(_numbers)}",
            project="p",
            entities=[group._open().entity()],
            features=[stoa.ViewFeature(group.name, name) for name in TYPES],
            on_demand=[stoa.OnDemandFeature(*feature) for feature in meanings.items()],
            tables={name: values for name, values in TABLES.items() if f", {name}" in " ".join(part)} or None,
        )
        client.apply(definition)
        view = client.view(definition)
        served = view.get(KEYS, now=now, max_age=0, timeout=60).to_arrow()
        assert_same(served, training_set(view, engine, now), meanings)
        client.drop("view", view.name, accept=KINDS)


def test_encoders_agree(client, stored, engine, seed):
    view, now = stored[1], datetime.now(UTC)
    rng = random.Random(seed)
    chosen = [one for encoders in ENCODERS.values() for one in rng.sample(encoders, min(len(encoders), 14))]
    encoders = [replace(one, name=f"e{at}") for at, one in enumerate(chosen)]
    version = 2 + next(_numbers)
    fitted = view.fit(training_set(view, engine, now, name=f"parity_{version}"), encoders, version=version)
    if engine:
        on_duckdb = view.fit(training_set(view, None, now, name=f"parity_duckdb_{version}"), encoders)
        assert (fitted.on_demand, fitted.tables) == (on_duckdb.on_demand, on_duckdb.tables)
    client.apply(fitted)
    encoded = client.view(fitted)
    served = encoded.get(KEYS, max_age=0, timeout=60).to_arrow()
    assert_same(served, training_set(encoded, engine, now), {one.name: one for one in encoders})


def test_a_sum_of_decimals_is_exact_up_to_38_digits_and_null_beyond(define, joiner):
    terms = [
        [DIGITS_MAX],
        [DIGITS_MAX - 1, 1],
        [DIGITS_MAX, 1],
        [DIGITS_MAX, 10**25, -(10**25)],
        [5 * 10**37, 5 * 10**37, -1],
        [10**25, 1 - 10**25],
        [DIGITS_MAX] * 4,
        [DIGITS_MAX] * 4 + [-DIGITS_MAX] * 4 + [7],
    ]
    terms += [[-term for term in one] for one in terms]
    aggregates = [Aggregate(function, function, of="x", window="1d") for function in ("sum", "mean")]
    group, view = define({"x": "Decimal128(9)"}, aggregates=aggregates, event_time="at", history=True)
    at = datetime.now(UTC) - timedelta(hours=1)
    rows = [{"id": key, "at": at, "x": Decimal(f"{term}e-9")} for key, one in enumerate(terms) for term in one]
    group.write(pa.Table.from_pylist(rows), name="events")
    served = view.get(KEYS, max_age=0, timeout=60).to_arrow()
    expected = [Decimal(f"{sum(one)}e-9") if abs(sum(one)) <= DIGITS_MAX else None for one in terms]
    assert served["sum"].to_pylist()[: len(terms)] == expected
    trained = training_set(view, joiner.spark, datetime.now(UTC))
    assert_same(served, trained, {"sum": "sum", "mean": "mean"}, ["mean"])


def test_decimals_are_compared_exactly_and_floats_return_from_an_overflow(define, joiner):
    filters = {
        "x > 100": lambda x, y, n: x > 100,
        "x IN (100.000000000000000001, -1e2)": lambda x, y, n: x in (Decimal("100.000000000000000001"), -100),
        "x >= -99.9999999999999999995": lambda x, y, n: x >= Decimal("-99.9999999999999999995"),
        "NOT x <= y": lambda x, y, n: x > y,
        "n = x": lambda x, y, n: n == x,
    }
    aggregates = [Aggregate(f"a{at}", "count", window="1d", filter=text) for at, text in enumerate(filters)]
    aggregates.append(Aggregate("sum", "sum", of="f", window="1d"))
    types = {"x": "Decimal128(18)", "y": "Decimal128(2)", "n": "Int64", "f": "Float64"}
    group, view = define(types, aggregates=aggregates, event_time="at", history=True)
    events = [(Decimal(f"{n * 10**18 + off}e-18"), Decimal(n), n) for n in (-100, 0, 100) for off in (-1, 0, 1)]
    at, terms = datetime.now(UTC) - timedelta(hours=1), [2.0**1023] * 3 + [-(2.0**1023)] * 2
    rows = [
        {"id": key, "at": at, "x": x, "y": y, "n": n, "f": f} for key, (x, y, n) in enumerate(events) for f in terms
    ]
    group.write(pa.Table.from_pylist(rows), name="events")
    served = view.get(KEYS, max_age=0, timeout=60).to_arrow()
    for aggregate, (text, holds) in zip(aggregates, filters.items(), strict=False):
        assert served[aggregate.name].to_pylist()[: len(events)] == [len(terms) * holds(*one) for one in events], text
    assert served["sum"][0].as_py() == 2.0**1023
    trained = training_set(view, joiner.spark, datetime.now(UTC))
    assert_same(served, trained, {one.name: one.filter for one in aggregates})


def test_every_type_aggregate_and_encoder_is_covered():
    assert set(TYPES.values()) >= set(get_args(get_args(stoa.types.FeatureType)[0]))
    assert set(FUNCTIONS) == set(get_args(get_type_hints(Aggregate)["function"]))
    assert set(ENCODERS) == set(get_args(Encoder))


def test_every_function_is_covered():
    def listed(*entries):
        """The functions that the compiler suggests for a mistake."""
        with pytest.raises(stoa.InvalidInput) as refusal:
            _native.evaluate({"inputs": [], "features": [], "entries": entries}, [], [], [])
        return re.search(r"(\w+, )+\w+$", str(refusal.value))[0].split(", ")

    functions = {*listed(["x", "unknown()"]), *listed(["x", "t"], ["table:t", "1"]), "hash_bucket"}
    assert functions == {name for template, _ in CALLS for name in re.findall(r"([a-z]\w*)\(", template)}


def test_every_call_that_a_filter_can_have_is_covered(client):
    entity = stoa.Entity("parity_filters", keys={"id": "Int64"})
    features = [stoa.Feature(*feature) for feature in TYPES.items()]
    group = stoa.FeatureGroup("filters", project="p", entity=entity, features=features, event_time="at")
    for text in expressions(random.Random(0), [call for call in CALLS if call not in CONDITIONS], 1):
        aggregate = Aggregate("n", "count", window="1d", filter=f"({text}) IS NULL")
        with pytest.raises(stoa.InvalidInput, match="filter"):
            client.plan(entity, replace(group, aggregates=[aggregate]))
