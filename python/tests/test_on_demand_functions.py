"""Functions agree with DuckDB on random values. Keys and arrays reach them in reads and training sets."""

import json
import math
import random
import sys
import unicodedata
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import duckdb
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest

import stoa
from spark_support import from_spark, to_spark
from stoa import _native
from stoa._arrow import record_batch, type_of
from stoa.offline._training.on_demand import _encode
from support import command

AT = datetime(2025, 1, 1, tzinfo=UTC)
PARTS = ["year", "quarter", "month", "week", "day", "dayofyear", "dayofweek", "isodow", "hour", "minute", "second"]
ZONES = ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Asia/Kathmandu", "Pacific/Apia", "UTC"]
ITEMS = {
    "Bool": [True, False],
    **{f"Int{bits}": [-(2 ** (bits - 1)), -1, 2 ** (bits - 1) - 2, 2 ** (bits - 1) - 1] for bits in (8, 16, 32, 64)},
    "Float32": [0.0, -0.0, 0.1, -2.5],
    "Float64": [0.0, -0.0, 0.1, 1e300],
    "String": ["", "a", "ab", "é"],
    "Date": [date(1969, 12, 31), AT.date()],
    "Timestamp": [AT, AT + timedelta(microseconds=1)],
}


@pytest.fixture(params=[0, *(pytest.param(seed, marks=pytest.mark.full) for seed in (1, 2, 3))])
def rng(request):
    return random.Random(request.param)


def sample(rng, kind, make):
    return kind, [None if rng.random() < 0.05 else make() for _ in range(1000)]


def assert_like_duckdb(expressions, tolerance=0.0, **columns):
    """An expression is a text, or a pair of ours and DuckDB's. Its errors, NaN and infinities are our nulls."""
    table = pa.table({name: pa.array(values, type_of(kind)) for name, (kind, values) in columns.items()})
    stored = [(name, kind, *_encode(table[name].combine_chunks(), kind)) for name, (kind, _) in columns.items()]
    with duckdb.connect() as engine:
        engine.execute("SET TimeZone = 'UTC'")
        engine.from_arrow(table).create("samples")
        for expression in expressions:
            text, sql = (expression, expression) if isinstance(expression, str) else expression
            definition = {"inputs": [], "features": [{"name": "result", "type": "", "expression": text, "stored": []}]}
            ours = record_batch(_native.evaluate(definition, stored, [], [0] * len(table)))["result"].to_pylist()
            theirs = engine.sql(f"SELECT try({sql}) FROM samples").fetchall()
            for row, (found, (expected,)) in enumerate(zip(ours, theirs, strict=True)):
                if isinstance(expected, float | Decimal):
                    expected = pytest.approx(float(expected), tolerance, tolerance) if math.isfinite(expected) else None
                assert found == expected, (text, {name: values[row] for name, (_, values) in columns.items()})


def test_strings(rng):
    def strings(length):
        return sample(rng, "String", lambda: "".join(rng.choices("aaaaaB ßİΣ😀\t\xa0\u0301", k=rng.randint(0, length))))

    calls = {
        "s": "len length lower upper trim ltrim rtrim",
        "s, t": "contains starts_with ends_with strpos instr trim ltrim rtrim concat",
        "s, n": "substr left right",
        "s, n, m": "substr substring concat",
        "s, t, n": "split_part",
        "s, t, upper(s)": "replace",
    }
    texts = [f"{name}({arguments})" for arguments, names in calls.items() for name in names.split()]
    texts += ["s || n + 1 || t", "coalesce(lower(left(s || t, n)), upper(t))"]
    n, m = (sample(rng, "Int64", lambda: rng.randint(-7, 7)) for _ in range(2))
    assert_like_duckdb(texts, s=strings(8), t=strings(2), n=n, m=m)


def test_case_and_spaces_of_unicode():
    # The two sides can have different versions of Unicode, which adds capitals to Latin Extended-B.
    letters = [chr(code) for code in (*range(0x180), *range(0x370, 0x3001), *range(0xFB00, 0x10500))]
    letters = [one for one in letters if unicodedata.ucd_3_2_0.category(one) != "Cn"]
    assert_like_duckdb(["lower(s)", "upper(s)", "trim(s)"], s=("String", letters))


def test_numbers(rng):
    x, y = (sample(rng, "Float64", lambda: rng.randint(-2000, 2000) / rng.choice([1000, 7, 1e-300])) for _ in range(2))
    texts = [f"{name}(x)" for name in ("sin", "cos", "tan", "asin", "acos", "atan", "radians", "degrees")]
    assert_like_duckdb([*texts, "atan2(y, x)", "pow(x, 2) * pi()"], 1e-14, x=x, y=y)
    assert_like_duckdb(
        ["round(x, n)", "round(i, n)", "round(x, 400)", "round(x, -400)", "round(d, 2)", "round(-d, -1)"],
        1e-15,  # DuckDB changes the last bit of floats that are too large to need rounding.
        x=x,
        n=sample(rng, "Int32", lambda: rng.randint(-4, 4)),
        i=sample(rng, "Int64", lambda: rng.randint(-2000, 2000) * rng.choice([5, 10**15 + 1])),
        d=sample(rng, "Decimal128(3)", lambda: Decimal(rng.randint(-2000, 2000)) / 200),
    )


def test_calendar_parts(rng):
    # Clock changes in the zones, and years that end in week 53 and week 1.
    edges = ["2024-03-31T01", "2024-10-27T01", "2024-03-10T07", "2024-11-03T06", "1969-10-26T06", "2024-04-06T15"]
    edges += ["2011-12-30T10", "2021-01-01T00", "2024-12-30T00"]

    def instant():
        edge = int(np.datetime64(rng.choice(edges), "us").astype(int))
        return edge + rng.randint(-(span := rng.choice([1, 10**10, 10**12, 10**15, 10**18])), span)

    operands = ["d", "timezone('Europe/Berlin', t)", *(f"t AT TIME ZONE '{zone}'" for zone in ZONES)]
    texts = [f"{part}({operand})" for part in PARTS for operand in operands]
    texts += [(f"{part}(t)", f"{part}(t AT TIME ZONE 'UTC')") for part in PARTS]
    assert_like_duckdb(
        texts, t=sample(rng, "Timestamp", instant), d=sample(rng, "Date", lambda: instant() // 86_400_000_000)
    )


@pytest.mark.parametrize("kind", ITEMS)
def test_arrays(rng, kind):
    texts = ["len(a)", "array_length(a)"]
    for prefix in ("list", "array"):
        texts += [f"{prefix}_position(a, x)", f"{prefix}_indexof(a, x)", f"{prefix}_extract(a, n) = x"]
        texts += [f"{prefix}_contains(a, x)", f"{prefix}_has(a, x)"]
    assert_like_duckdb(
        texts,
        a=sample(rng, f"Array<{kind}>", lambda: rng.choices(ITEMS[kind], k=rng.randrange(5))),
        x=sample(rng, kind, lambda: rng.choice(ITEMS[kind])),
        n=sample(rng, "Int64", lambda: rng.randint(-5, 5)),
    )


def test_vectors(rng):
    def vectors(kind, lengths, scales):
        return sample(
            rng,
            kind,
            lambda: np.multiply(rng.choices(range(-9, 9), k=rng.choice(lengths)), rng.choice(scales)).tolist(),
        )

    texts = [
        (f"{prefix}_{name}({a}, {b})", f"list_{name}({a}::DOUBLE[], {b}::DOUBLE[])")
        for prefix, a, b in [("array", "u", "v"), ("list", "u", "f"), ("list", "f", "i")]
        for name in ("cosine_similarity", "dot_product", "inner_product", "distance")
    ]
    u, v = (vectors("FixedArray<Float32, 5>", [5], [0, 0.1, 3]) for _ in range(2))
    f, i = vectors("Array<Float64>", [0, 4, *[5] * 20], [0.3]), vectors("Array<Int16>", [0, *[5] * 20], [1])
    assert_like_duckdb([*texts, "len(u)", "list_position(u, 3)"], 1e-12, u=u, v=v, f=f, i=i)


def view_over(client, group, features, inputs, expressions):
    entity = group._open().entity()
    on_demand = [stoa.OnDemandFeature(name, text) for name, text in expressions.items()]
    features = [stoa.ViewFeature(group.name, name) for name in features]
    definition = stoa.FeatureView(
        f"{entity}_computed", project="p", entities=[entity], features=features, inputs=inputs, on_demand=on_demand
    )
    client.apply(definition)
    return client.view(definition)


@pytest.mark.full
def test_keys_and_arrays_in_reads_and_training_sets(client, define, joiner, monkeypatch):
    now = datetime.now(UTC)
    keys = {"n": "Int16", "s": "String", "b": "Bool", "d": "Date", "t": "Timestamp"}
    recent = stoa.Aggregate("recent", "last", of="seen", limit=3, window="7d")
    group, _ = define({"seen": "String"}, keys, event_time="at", history=True, aggregates=[recent])
    key = {"n": -7, "s": "é", "b": True, "d": AT.date(), "t": AT}
    group.write([key | {"seen": seen, "at": now - timedelta(hours=age)} for age, seen in [(2, "é"), (1, "ab")]])
    expressions = {f"in_{name}": f"list_position(all_{name}, {name})" for name in keys}
    expressions |= {"recency": "list_position(recent, s)", "guest": "n IS NULL", "tag": "concat(upper(s), n)"}
    view = view_over(
        client, group, ["recent"], {f"all_{name}": f"Array<{kind}>" for name, kind in keys.items()}, expressions
    )

    arrays = {f"all_{name}": [ITEMS[kind][1 if kind != "Date" else 0], key[name]] for name, kind in keys.items()}
    rows = [key | arrays, dict.fromkeys(keys) | arrays, key | arrays | {"all_n": [], "all_s": None, "b": False}]
    expected = [[2, 2, 2, 2, 2, 2, False, "É-7"], [*[None] * 6, True, ""], [None, None, 1, 2, 2, None, False, "É-7"]]
    labels = pa.Table.from_pylist([row | {"at": now} for row in rows])
    if joiner.spark:
        if hasattr(joiner.spark, "sparkContext"):
            monkeypatch.setattr(joiner.spark.sparkContext, "pythonExec", sys.executable)
        training = from_spark(view.training_set(to_spark(joiner.spark, labels), "at"))
    else:
        training = view.training_set(labels.to_pandas(), "at").to_arrow()
        assert view.compare().differences == []
    for table in (view.get(rows, inputs=rows, max_age=0, timeout=60).to_arrow(), training):
        assert [list(row.values()) for row in table.select(list(expressions)).to_pylist()] == expected


def test_a_flat_list_is_one_array_for_all_rows(client, define):
    group, _ = define({"x": "Int8"})
    view = view_over(client, group, ["x"], {"basket": "Array<Int64>"}, {"has": "list_contains(basket, id)"})
    for basket, expected in [
        ([2, 1], [True, True]),
        (np.array([2, 3, 4]), [False, True]),
        (pd.Series([1], index=[9]), [True, False]),
        ([], [False, False]),
        (None, [None, None]),
        ([None, None], [None, None]),
        ([[2], (2,)], [False, True]),
        (pd.Series([np.nan, np.array([2, 3])]), [None, True]),
    ]:
        assert view.get([1, 2], inputs={"basket": basket}, timeout=60).to_dict()["has"] == expected, basket
    for basket, message in [
        ([1, None], "cannot contain null"),
        ([1.5], "not a value"),
        (range(8193), "over the limit"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=message):
            view.get([1, 2], inputs={"basket": basket}, timeout=60)


@pytest.mark.full
def test_commands_take_arrays_and_show_keys(client, define):
    group, _ = define({"x": "Int8"}, {"sku": "String"})
    view = view_over(client, group, ["x"], {"basket": "Array<String>"}, {"place": "list_position(basket, sku)"})
    for basket, expected in [('["],[", "b"]', [None, 2]), ('null,["b"]', [None, 1]), ('["a"],[]', [1, None])]:
        rows = json.loads(command(client, "get", view.name, "sku=a,b", f"--input=basket={basket}", "--json"))["rows"]
        assert [row["features"]["place"]["value"] for row in rows] == expected
    assert f"input {view.name}.sku" in command(client, "lineage", f"{view.name}.place")
