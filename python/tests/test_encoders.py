"""Fitted encoders agree with scikit-learn and between clients, and keep personal values out of definitions."""

import json
import re
import subprocess
import warnings
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import httpx
import numpy as np
import pandas as pd
import pytest
from sklearn import preprocessing as sk
from sklearn.feature_extraction import FeatureHasher
from sklearn.impute import SimpleImputer
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline

import stoa
from java_support import url_of
from stoa._consequences import KINDS
from stoa.encoders import Buckets, Hash, Impute, MinMaxScale, OneHot, Ordinal, RobustScale, StandardScale
from support import command

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*(`personal` has no effect|Bins whose width|is constant|unknown categ)"
)

ROOT = Path(__file__).parents[2]
AT = datetime(2025, 1, 1, tzinfo=UTC)
# The last keys are not fitted on, and have larger and unknown values. The very last has no row.
TRAINED, KEYS = 240, 301
BUDGET = 7.5
TYPES = {
    "price": "Float64",
    "weight": "Float32",
    "stock": "Int32",
    "cost": "Decimal128(2)",
    "flat": "Float64",
    "end": "Bool",
    "color": "String",
    "brand": "String",
    "email": "String",
    "income": "Float64",
}
ENTITY = stoa.Entity("enc_item", keys={"id": "Int64"})
FEATURES = [stoa.Feature(name, kind, personal=name in ("email", "income") or None) for name, kind in TYPES.items()]
GROUP = stoa.FeatureGroup("items", project="enc", entity=ENTITY, features=FEATURES, event_time="at", history=True)
VIEW = stoa.FeatureView(
    "rank",
    project="enc",
    entities=[ENTITY],
    features=[GROUP],
    inputs={"budget": "Float64"},
    on_demand=[
        stoa.OnDemandFeature("initial", "left(brand, 1)"),
        stoa.OnDemandFeature("domain", "split_part(email, '@', 2)"),
        stoa.OnDemandFeature("shard", "id % 3"),
        stoa.OnDemandFeature("one_income", "CASE WHEN stock = 7 THEN income ELSE 0.0 END"),
    ],
)


def make_rows():
    random, count = np.random.default_rng(7), KEYS - 1
    later = np.arange(count) >= TRAINED

    def with_nulls(values, among=True):
        return pd.Series(values, dtype=object).where((random.random(count) > 0.15) | ~np.array(among), None)

    rows = {
        "price": with_nulls(random.lognormal(0, 2, count) * np.where(later, -50, 1)),
        "weight": with_nulls(random.choice(random.random(12), count).astype(np.float32).astype(float), later),
        "stock": with_nulls((random.geometric(0.4, count) + 9 * later * random.integers(0, 2, count)).tolist()),
        "cost": [Decimal(int(cents)) / 100 for cents in random.integers(1, 30, count) * 7],
        "flat": np.where(later, 3.0, 0.1),
        "end": with_nulls((random.random(count) > 0.3).tolist()),
        "color": with_nulls(
            np.where(later, "new", random.choice(["it's", "", "É", "e", 'a,"b\n', "null", "1"], count))
        ),
        "brand": with_nulls([f"{'abc'[n % 3]}{n}" for n in random.integers(0, 90, count) + 30 * later], later),
        "email": [f"person{n}@host{n % 2}.example" for n in range(count)],
        "income": random.normal(5e4, 1e4, count),
    }
    return pd.DataFrame({"id": range(count), "at": AT} | rows)


ROWS = make_rows()
LABELS = pd.DataFrame({"id": range(KEYS), "at": AT + timedelta(days=1), "budget": np.arange(KEYS) % 11 / 2})
IS_TRAINED = LABELS.id < TRAINED


@pytest.fixture(scope="module")
def view(client):
    client.apply(stoa.Project("enc"), ENTITY, GROUP, VIEW)
    client.group(GROUP).write(ROWS)
    return client.view(VIEW)


@pytest.fixture(scope="module")
def training(view):
    return view.training_set(LABELS, time="at", name="june")


def column(name):
    """As scikit-learn takes it."""
    values = LABELS.assign(initial=ROWS.brand.str[0]).merge(ROWS, "left", on="id")[[name]]
    is_text = TYPES.get(name) == "String" or name == "initial"
    return values.astype(object).where(values.notna(), np.nan).to_numpy(object if is_text else float)


def by_sklearn(name, *steps):
    values = column(name)
    return make_pipeline(*steps).fit(values[:TRAINED]).transform(values)


def buckets_by_sklearn(name, count):
    """It refuses nulls."""
    values = column(name)
    present, result = ~np.isnan(values[:, 0]), np.full(values.shape, np.nan)
    fitted = sk.KBinsDiscretizer(count, encode="ordinal", subsample=None).fit(values[present & IS_TRAINED])
    result[present] = fitted.transform(values[present])
    return result


def hashes_by_sklearn(name, buckets):
    values = column(name)[:, 0]
    tokens = [[] if value != value else [value if isinstance(value, str) else str(int(value))] for value in values]
    return FeatureHasher(buckets, input_type="string", alternate_sign=False).transform(tokens).toarray()


def comparisons():
    def ordinal():
        return sk.OrdinalEncoder(handle_unknown="use_encoded_value", unknown_value=-1)

    def one_hot():
        return sk.OneHotEncoder(handle_unknown="ignore", sparse_output=False)

    for name in ("price", "weight", "stock", "cost", "flat", "end", "budget"):
        yield StandardScale(name), by_sklearn(name, sk.StandardScaler())
        yield MinMaxScale(name), by_sklearn(name, sk.MinMaxScaler())
        yield RobustScale(name), by_sklearn(name, sk.RobustScaler())
        for count in (4, 10):
            yield Buckets(name, count), buckets_by_sklearn(name, count)
    for name in ("price", "stock"):
        for strategy in ("mean", "median", "most_frequent"):
            yield Impute(name, strategy), by_sklearn(name, SimpleImputer(strategy=strategy))
            imputed = Impute(name, strategy)
            yield StandardScale(imputed), by_sklearn(name, SimpleImputer(strategy=strategy), sk.StandardScaler())
            yield RobustScale(imputed), by_sklearn(name, SimpleImputer(strategy=strategy), sk.RobustScaler())
        constant = SimpleImputer(strategy="constant", fill_value=-2.5)
        yield MinMaxScale(Impute(name, value=-2.5)), by_sklearn(name, constant, sk.MinMaxScaler())
    for name in ("color", "brand", "stock", "end", "initial"):
        yield Ordinal(name), by_sklearn(name, ordinal())
        yield OneHot(name), by_sklearn(name, one_hot())
        frequent = SimpleImputer(strategy="most_frequent")
        yield OneHot(Impute(name, "most_frequent")), by_sklearn(name, frequent, one_hot())
    constant = SimpleImputer(strategy="constant", fill_value="it's none")
    yield Ordinal(Impute("color", value="it's none")), by_sklearn("color", constant, ordinal())
    yield OneHot(Buckets("cost", 3)), np.nan_to_num(buckets_by_sklearn("cost", 3) == np.arange(3))
    yield StandardScale(Impute("income")), by_sklearn("income", SimpleImputer(), sk.StandardScaler())
    for name in ("color", "email", "stock", "id"):
        yield OneHot(Hash(name, 61)), hashes_by_sklearn(name, 61)
        columns = hashes_by_sklearn(name, 1000)
        yield Hash(name, 1000), np.where(columns.any(1), columns.argmax(1), np.nan)[:, None]


def test_each_encoder_agrees_with_scikit_learn(client, view, training):
    pairs = {f"e{at}": pair for at, pair in enumerate(comparisons())}
    encoders = [replace(encoder, name=name) for name, (encoder, _) in pairs.items()]
    client.apply(fitted := view.fit(training, encoders, rows=IS_TRAINED, version=10))
    answer = client.view(fitted).get(LABELS, inputs=LABELS, timeout=60)
    for name, (encoder, expected) in pairs.items():
        found = answer.to_numpy(name)
        assert (found.dtype, found.shape) == (np.float32, expected.shape), encoder
        np.testing.assert_allclose(found, expected, rtol=2e-7, atol=1e-12, err_msg=str(encoder))


ALL = [
    StandardScale(Impute("price", "median")),
    MinMaxScale("weight"),
    RobustScale("stock"),
    Buckets("cost"),
    OneHot("color"),
    Ordinal("brand"),
    OneHot("initial"),
    Hash("email", 50),
    OneHot("domain", categories=["host1.example"]),
    Buckets("income", edges=[4e4, 6e4]),
    StandardScale("budget"),
]


@pytest.fixture(scope="module")
def encoded(client, view, training):
    client.apply(fitted := view.fit(training, ALL, rows=IS_TRAINED))
    return client.view(fitted)


@pytest.fixture(scope="module")
def matrix(encoded):
    return encoded.training_set(LABELS.assign(budget=BUDGET), time="at").to_numpy(dtype=np.float32)


def flattened(rows):
    return np.array([np.hstack([np.nan if value is None else value for value in row]) for row in rows], np.float32)


def test_a_float32_on_an_edge_is_in_the_bucket_that_starts_there(client, view, training):
    weights = ROWS.weight[:TRAINED].to_numpy(np.float32)
    edges = np.unique(weights)
    fitted = view.fit(training, [Buckets("weight", edges=[float(str(edge)) for edge in edges])], version=70)
    client.apply(fitted)
    found = client.view(fitted).get(LABELS[:TRAINED], inputs={"budget": 0}).to_numpy(["weight_bucket"])
    np.testing.assert_array_equal(found[:, 0], np.searchsorted(edges, weights, "right"))


def test_rust_python_http_and_training_sets_give_the_same_matrix(client, encoded, matrix):
    assert list(encoded.features)[:5] == ["flat", "end", "shard", "one_income", "price_scaled"]
    assert matrix.shape == (KEYS, 24) and np.isnan(matrix).any()
    answer = encoded.get(LABELS, inputs={"budget": BUDGET}, timeout=60)
    np.testing.assert_array_equal(answer.to_numpy(dtype=np.float32), matrix)

    request = {"keys": {"id": list(range(KEYS))}, "inputs": {"budget": BUDGET}}
    response = httpx.post(
        httpx.URL(client.console).join(f"/v1/views/{encoded.name}/read"),
        json=request,
        headers={"Stoa-Deadline-Ms": "30000"},
        timeout=60,
    )
    rows = response.raise_for_status().json()["rows"]
    np.testing.assert_array_equal(flattened([row["values"][name] for name in encoded.features] for row in rows), matrix)

    keys = "id=" + ",".join(map(str, range(KEYS)))
    printed = command(client, "get", encoded.name, keys, "--input", f"budget={BUDGET}", "--json", "--deadline-ms=30000")
    rows = json.loads(printed)["rows"]
    np.testing.assert_array_equal(
        flattened([row["features"][name]["value"] for name in encoded.features] for row in rows), matrix
    )


@pytest.mark.full
def test_java_gives_the_same_matrix(client, encoded, matrix, java):
    arguments = url_of(client), encoded.name, str(KEYS), str(BUDGET)
    printed = subprocess.check_output([*java, "stoa.client.MatrixReader", *arguments])
    np.testing.assert_array_equal(np.array(json.loads(printed), np.float32).reshape(matrix.shape), matrix)


@pytest.mark.full
def test_spark_fits_the_same_constants_and_gives_the_same_matrix(view, training, encoded, matrix, spark_cluster):
    spark = spark_cluster
    frame = view.training_set(spark.createDataFrame(LABELS), time="at", name="june_on_spark")
    encoders = [*ALL, StandardScale("income")]
    fitted, expected = view.fit(frame, encoders, rows=frame.id < TRAINED), view.fit(training, encoders, rows=IS_TRAINED)
    assert replace(fitted, fitted_on=replace(fitted.fitted_on, training_set="enc/june")) == expected
    with pytest.raises(stoa.InvalidInput, match="unchanged result"):
        view.fit(frame.where(frame.id < TRAINED), ALL)
    rows = encoded.training_set(spark.createDataFrame(LABELS.assign(budget=BUDGET)), time="at")
    np.testing.assert_array_equal(flattened(rows.select(*encoded.features).collect()), matrix)


@pytest.mark.full
def test_a_fitted_view_works_with_named_sets_statistics_and_comparisons(client, encoded, matrix):
    encoded.training_set(LABELS.assign(budget=BUDGET), time="at", name="encoded")
    saved = client.training_set("enc/encoded")
    np.testing.assert_array_equal(saved.to_numpy(dtype=np.float32), matrix)
    assert list(saved.statistics().index) == list(encoded.features)
    assert saved.to_numpy(["color_one_hot", "brand_code"]).dtype == np.float32
    comparison = encoded.compare(keys=50)
    assert comparison.values and not comparison.differences
    with pytest.raises(stoa.InvalidInput, match="already fitted"):
        encoded.fit(saved, [StandardScale("flat")])


def test_the_definition_round_trips_and_lineage_names_the_training_set(client, view, training, encoded):
    assert not client.plan(stoa.to_yaml(view.fit(training, ALL, rows=IS_TRAINED)))
    command(client, "export", "--project", "enc", "exported")
    documents = [one for path in Path("exported").rglob("*.yaml") for one in path.read_text().split("---\n")]
    [exported] = [one for one in documents if "\nname: rank\nversion: 2\n" in one]
    assert not client.plan(exported)
    assert "fitted_on: {training_set: enc/june, rows: 240, values_of: [brand, color, cost, price, stock, " in exported
    assert "fitted on training set enc/june" in command(client, "lineage", encoded.name)
    described = json.loads(command(client, "describe", encoded.name, "--json"))
    assert described["tables"]["initial_columns"] == ["a", "b", "c"]
    assert [one["name"] for one in described["on_demand"]] == list(encoded.features)[2:]


def test_personal_values_and_keys_do_not_become_constants(view, training):
    for encoder, cause in [
        (Ordinal("email"), "email is personal.*categories="),
        (OneHot("domain"), "depends on the personal feature email"),
        (Impute("email", "most_frequent"), "is personal.*value="),
        (StandardScale(Impute("income", "median")), "is personal"),
        (MinMaxScale("income"), "is personal.*StandardScale"),
        (RobustScale(Impute("income")), "is personal"),
        (OneHot(Buckets("income")), "is personal.*edges="),
        (Ordinal("id"), "id is a key"),
        (StandardScale("id"), "id is a key"),
        (OneHot("shard"), "depends on the key id"),
        (StandardScale("one_income"), "depends on the personal feature income"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=cause) as refusal:
            view.fit(training, [encoder])
        assert "example" not in str(refusal.value)
    assert view.fit(training, [StandardScale("income")], rows=LABELS.id < 20).fitted_on.values_of is None
    # Many rows of few people, and a key without a value.
    few = pd.concat([LABELS[:19]] * 3 + [LABELS[-1:]])
    with pytest.raises(stoa.InvalidInput, match="at least 20 keys; the rows have 19"):
        view.fit(view.training_set(few, time="at", name="few"), [Impute("income")])


def test_the_mean_of_one_value_is_recorded_as_that_value(view, training):
    fitted = view.fit(training, [StandardScale("flat"), StandardScale("price")], rows=LABELS.id < TRAINED)
    assert fitted.fitted_on.values_of == ["flat"]


@pytest.fixture(scope="module")
def skewed(define):
    """A view, and a training set of its 100 keys."""
    columns = {
        "refunds": ("Int64", [0] * 85 + list(range(1, 16))),
        "fraud": ("Bool", [False] * 99 + [True]),
        "tiny": ("Float64", [n * 1e-12 for n in range(100)]),
        "noise": ("Float64", [0.3] * 90 + [0.1 + 0.2] * 10),
        "marked": ("Int64", [1, None] * 50),
        "serial": ("Int64", [2**40 + n for n in range(100)]),
        "country": ("String", ["CH"] * 100),
    }
    group, view = define({name: kind for name, (kind, _) in columns.items()}, event_time="at", history=True)
    group.write({"id": range(100), "at": [AT] * 100} | {name: values for name, (_, values) in columns.items()})
    return view, view.training_set(LABELS[["id", "at"]][:100], time="at", name="skewed")


def test_buckets_separate_values_that_the_quantiles_would_merge(client, skewed):
    view, training = skewed
    with warnings.catch_warnings(action="error"):
        fitted = view.fit(training, [Buckets("refunds", 4), Buckets("fraud", 2), Buckets("tiny", 4)])
    client.apply(fitted)
    found = client.view(fitted).get(range(100), timeout=60).to_dict()
    assert found["refunds_bucket"] == [0] * 85 + [1] * 5 + [2] * 5 + [3] * 5
    assert found["fraud_bucket"] == [0] * 99 + [1]
    assert found["tiny_bucket"] == [n // 25 for n in range(100)]


def test_a_fit_names_each_encoder_that_is_constant(skewed):
    constant = [
        *(kind("marked") for kind in (Impute, StandardScale, MinMaxScale, RobustScale, Buckets, Ordinal)),
        *(Impute("country", "most_frequent"), Ordinal("country"), OneHot("country"), Hash("country", 8)),
        Impute("serial"),
        Buckets("noise"),
        Buckets("refunds", edges=[100]),
        OneHot(Buckets("refunds", edges=[-1])),
        Ordinal("refunds", categories=[-1]),
        OneHot("refunds", categories=[-1]),
        Hash("refunds", 1),
    ]
    varying = [
        *(OneHot("marked"), Impute("marked", value=0), Ordinal("marked", categories=[1])),
        *(RobustScale("refunds"), MinMaxScale("tiny"), Hash("serial", 2), Hash("id", 2)),
        OneHot("serial", categories=[2**40 + 51]),
    ]
    view, training = skewed
    encoders = [replace(one, name=f"e{at}") for at, one in enumerate(constant + varying)]
    with pytest.warns(UserWarning, match="is constant") as caught:
        view.fit(training, encoders)
    assert [str(one.message).split()[0] for one in caught] == [one.name for one in encoders[: len(constant)]]
    assert {one.filename for one in caught} == {__file__}


def test_a_null_category_must_come_last(view, training):
    with pytest.raises(stoa.InvalidInput, match="None must be the last"):
        view.fit(training, [Ordinal("stock", categories=[3, None, 1])])


def test_a_category_may_be_a_noncharacter(client, view, training):
    client.apply(view.fit(training, [Ordinal("color", categories=["\ufffe", "\uffff"])], version=77))


def test_a_later_personal_mark_names_the_view_that_has_the_values(client):
    project = stoa.Project("enc_closed", access=stoa.Access(owners=["admin"]))
    group = replace(GROUP, project=project, features=[stoa.Feature("city", "String")])
    plain = stoa.FeatureView("homes", project=project, entities=[ENTITY], features=[group])
    client.apply(project, ENTITY, group, plain)
    client.group(group).write({"id": [1], "at": [AT], "city": ["Bern"]})
    view = client.view(plain)
    training = view.training_set(LABELS[:2], time="at", name="homes")
    client.apply(view.fit(training, [OneHot("city")]))
    marked = replace(group, features=[stoa.Feature("city", "String", personal=True)])
    with pytest.warns(UserWarning, match="view enc_closed/homes@2 has values of it in its constants"):
        client.apply(marked)
    client.apply(view.fit(training, [Hash("city", 8)], version=3))
    client.drop("view", "enc_closed/homes@2", accept=KINDS)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", ".*in its constants")
        client.apply(replace(marked, owner="crm"))


def test_roles_links_and_aliases_are_kept(client, view):
    linked = stoa.Role(entity=ENTITY, as_="other", keys={"id": stoa.Lookup("link")})
    own = stoa.Role(entity=ENTITY, as_="own", keys={"id": "own_id"})
    features = [
        stoa.ViewFeature(GROUP, "stock", of="own", as_="link"),
        stoa.ViewFeature(GROUP, "cost", of="other", as_="other_cost"),
    ]
    client.apply(chained := stoa.FeatureView("chain", project="enc", entities=[own, linked], features=features))
    labels, view = LABELS.rename(columns={"id": "own_id"}), client.view(chained)
    training = view.training_set(labels, time="at", name="chain")
    with pytest.raises(stoa.InvalidInput, match="link is a key"):
        view.fit(training, [Ordinal("link")])
    client.apply(fitted := view.fit(training, [Hash("link", 4), StandardScale("other_cost")]))
    expected = sk.StandardScaler().fit_transform(training.to_pandas()[["other_cost"]].astype(float))
    np.testing.assert_allclose(client.view(fitted).get(labels).to_numpy("other_cost_scaled"), expected, rtol=2e-7)


@pytest.mark.full
def test_vocabularies_are_served_up_to_their_limits(client, define):
    group, view = define({"word": "String"}, event_time="at", history=True)
    labels = pd.DataFrame({"id": range(10_001), "at": AT + timedelta(days=1)})
    group.write({"id": labels.id, "at": [AT] * len(labels), "word": [f"word {n:05}" for n in labels.id]})
    training = view.training_set(labels, time="at", name="words")
    for version, encoder, limit in (2, Ordinal("word"), 10_000), (3, OneHot("word"), 256):
        with pytest.raises(stoa.InvalidInput, match=f"has {limit + 1:,} categories.*chained lookup"):
            view.fit(training, [encoder], rows=labels.id <= limit)
        client.apply(fitted := view.fit(training, [encoder], rows=labels.id < limit, version=version))
        found = client.view(fitted).get([limit - 1, limit], timeout=60).to_numpy().tolist()
        assert found == ([[9_999], [-1]] if version == 2 else [[0] * 255 + [1], [0] * 256])
    with pytest.raises(stoa.InvalidInput, match="chained lookup"):
        client.apply(replace(fitted, version=4, tables={"word_columns": list(map(str, range(10_001)))}))


def test_a_fit_names_the_limits_of_a_view_on_all_its_tables(view, training):
    many = [Ordinal("stock", categories=range(10_000), name=f"e{at}") for at in range(10)]
    assert sum(map(len, view.fit(training, many).tables.values())) == 100_000
    with pytest.raises(stoa.InvalidInput, match="with cost, .* 100,001 values .* can have 100,000 values"):
        view.fit(training, [*many, Buckets("cost", edges=[1])])
    with pytest.raises(stoa.InvalidInput, match="with color, .* in 1 MiB"):
        view.fit(training, [Ordinal("color", categories=[f"{n:1000}" for n in range(1100)])])


def test_mistakes_are_refused_with_their_cause(client, view, training):
    for encoders, rows, cause in [
        ([], None, "no encoders"),
        (["price"], None, "expected an encoder"),
        ([Ordinal("colour")], None, "has no column 'colour'; it has id, budget, price"),
        ([StandardScale("color")], None, "takes a number"),
        ([OneHot("price")], None, "use Buckets"),
        ([Impute("color")], None, "has no mean"),
        ([Impute("price", "mode")], None, "strategy is 'mode'"),
        ([Impute("price", value="0")], None, "expected a finite number"),
        ([Ordinal("stock", categories=["1"])], None, "must be one or more integers"),
        ([Ordinal("color", categories="red")], None, "expected a list"),
        ([Buckets("price", 1)], None, "from 2 to 10,000"),
        ([OneHot(Hash("color", 257))], None, "from 1 to 256"),
        ([Ordinal(Buckets("price"))], None, "only Impute"),
        ([StandardScale("price"), MinMaxScale("price")], None, "two columns named price_scaled"),
        ([StandardScale("price")], LABELS.id == KEYS - 1, "null in all selected rows"),
        (ALL, LABELS.id < 0, "no rows"),
        (ALL, list(range(KEYS)), "True or False for each of the 301 labels"),
        (ALL, IS_TRAINED[::-1], "different indexes"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=re.escape(cause)):
            view.fit(training, encoders, rows=rows)
    with pytest.raises(stoa.InvalidInput, match="pass name="):
        view.fit(view.training_set(LABELS, time="at"), ALL)


def test_the_guide_trains_and_serves_a_model(client):
    entity = stoa.Entity("enc_product", keys={"product_id": "Int64"})
    kinds = {"price": "Float32", "stock": "Int64", "color": "String", "brand": "String", "shop": "String"}
    features = [stoa.Feature(*feature) for feature in kinds.items()]
    group = replace(GROUP, project="guide", entity=entity, features=features)
    view = stoa.FeatureView("rank", project="guide", entities=[entity], features=[group])
    client.apply(stoa.Project("guide"), entity, group, view)
    ids = np.arange(40)
    values = {"price": ids / 2, "stock": ids % 7, "color": np.where(ids % 2, "red", "blue"), "brand": "b", "shop": "s"}
    client.group(group).write(pd.DataFrame({"product_id": ids, "at": AT} | values))
    labels = pd.DataFrame({"product_id": ids, "at": AT + pd.to_timedelta(ids + 1, "h"), "bought": ids % 2})
    scope = {"client": client, "labels": labels, "cutoff": labels["at"][30], "model": Ridge(1e-3)}
    guide = (ROOT / "docs/guides/encoders.md").read_text().replace("shop/rank", "guide/rank")
    exec(guide.split("```python\n")[1].split("```")[0], scope)
    assert scope["scores"].round(1).tolist() == [1, 0, 1]

    client.apply(stoa.to_yaml(replace(view, version=3)) + guide.split("```yaml\n")[1].split("```")[0])
    assert client.view("guide/rank@3").get([99]).to_numpy(["price_scaled", "color_one_hot"]).tolist() == [
        [-0.5, 0, 0, 1]
    ]
