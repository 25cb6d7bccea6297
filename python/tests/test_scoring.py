"""Scoring sets of a cluster's views, against its reads and training sets."""

import re
import sys
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pandas as pd
import pyarrow as pa
import pytest

import stoa
from spark_support import from_spark
from stoa import Aggregate, Entity, Feature, FeatureGroup, FeatureView, Lookup, OnDemandFeature, Role, ViewFeature
from stoa.offline._archive.retention import apply_retention
from stoa.offline._training import training_set
from test_backfill import table_of
from test_forget import VALUE, ago
from test_pending_erasures import cluster as cluster
from test_pending_erasures import erase, people, reader_of
from test_served_ttls import set_ttl

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

GUIDE = Path(__file__).parents[2] / "docs/guides/batch-scoring.md"
EXAMPLES = re.findall(r"(?s)```python\n(.*?)```", GUIDE.read_text())
OFFERS = {"other_keys": {"product_id": [7, 9, None]}, "inputs": {"discount": [0.5, 0.25, None]}}


def column(view, name, *at, **options):
    return view.scoring_set(*at, **options).to_arrow()[name].to_pylist()


def assert_agrees(view, scoring):
    """With a read, and with a training set."""
    rows, at, features = scoring.to_arrow(), scoring.report.at, list(view.features)
    assert rows.column_names == [*view.keys, *view.inputs, *features]
    inputs = rows.select(list(view.inputs)) if view.inputs else None
    assert rows.select(features) == view.get(rows, inputs=inputs, now=at).to_arrow()
    labels = rows.drop_columns(features).append_column("t", [[at] * len(rows)])
    assert view.training_set(labels, "t", wait=False).to_arrow().drop_columns("t") == rows


@pytest.fixture(scope="module")
def shop(cluster):
    """Customer 1 has both rows, 2 only a profile, and 3 only orders. 4 is deleted, and 5 has only expired orders."""
    customer, product = (Entity(name, keys={f"{name}_id": "Int64"}) for name in ("customer", "product"))
    pair = Entity("customer_brand", keys={"customer_id": "Int64", "brand_id": "Int32"})
    common = {"project": "shop", "event_time": "at", "history": True}

    def group(name, entity, *features, **more):
        return FeatureGroup(name, entity=entity, features=list(features), **common, **more)

    profiles = group("profiles", customer, Feature("age", "Int8"), Feature("tier", "String", default="basic"))
    aggregates = [Aggregate("orders_30d", "count", window="30d")]
    aggregates.append(Aggregate("recent", "last", of="item", limit=2, window="30d"))
    orders = group("orders", customer, Feature("item", "Int64"), aggregates=aggregates, event_id="none", ttl="40d")
    products = group("products", product, Feature("price", "Float64"), Feature("brand_id", "Int32"))
    affinity = group("affinity", pair, Feature("liking", "Float32"))
    scores = group("churn_scores", customer, Feature("risk", "Float64"))
    of_customer = [profiles, orders["orders_30d"], orders["recent"]]
    views = [
        FeatureView("churn", project="shop", entities=[customer], features=of_customer),
        FeatureView("pairs", project="shop", entities=[customer, pair], features=[profiles["age"], affinity]),
        FeatureView("likes", project="shop", entities=[pair], features=[affinity]),
        FeatureView("named_twice", project="shop", entities=[product, pair], features=[products, affinity]),
        FeatureView(
            "offer",
            project="shop",
            entities=[customer, product, Role(entity=pair, keys={"brand_id": Lookup("brand_id")})],
            features=[*of_customer, products["price"], products["brand_id"].hidden(), affinity],
            inputs={"discount": "Float64"},
            on_demand=[
                OnDemandFeature("offered", "price * (1 - discount)"),
                OnDemandFeature("bought", "list_contains(recent, product_id)"),
                OnDemandFeature("scored_at", "now()"),
            ],
        ),
    ]
    groups = profiles, orders, products, affinity, scores
    cluster.apply(stoa.Project("shop", access=stoa.Access(owners=["admin"])), customer, product, pair, *groups, *views)
    profiles, orders, products, affinity, _ = map(cluster.group, groups)
    profiles.write({"customer_id": [4, 2, 1], "age": [44, 22, 11], "at": [ago(days=20)] * 3})
    profiles.delete([4], at=ago(days=2))
    times = [ago(days=days) for days in (35, 9, 1, 3, 45)]
    orders.write({"customer_id": [1, 1, 1, 3, 5], "item": [5, 6, 7, 9, 7], "at": times})
    products.write({"product_id": [7, 8, 9], "price": [10, 20, 40], "brand_id": [1, 1, 2], "at": [ago(days=20)] * 3})
    affinity.write({"customer_id": [1, 3, 4], "brand_id": [1, 2, 1], "liking": [1, 2, 3], "at": [ago(days=20)] * 3})
    return SimpleNamespace(**{view.name: cluster.view(view) for view in views})


@pytest.mark.parametrize("as_served", [False, True])
def test_it_has_the_keys_that_reads_find(shop, as_served):
    scoring = shop.churn.scoring_set(as_served=as_served)
    assert scoring.to_arrow().to_pydict() == {
        "customer_id": [1, 2, 3],
        "age": [11, 22, None],
        "tier": ["basic", "basic", None],
        "orders_30d": [2, None, 1],
        "recent": [[7, 6], None, [9]],
    }
    assert_agrees(shop.churn, scoring)
    assert not any(value for values in shop.churn.get([4, 5]).to_dict().values() for value in values)
    assert scoring.report.keys_from == ["shop/profiles@1", "shop/orders@1"]
    assert "3 rows" in repr(scoring) and "1 (33.3%) without a feature row: age, tier, orders_30d" in repr(scoring)


def test_an_earlier_time_has_the_keys_and_windows_of_then(shop):
    rows = shop.churn.scoring_set("7d ago").to_arrow().to_pydict()
    assert (rows["customer_id"], rows["orders_30d"]) == ([1, 2, 4, 5], [2, None, None, 0])
    assert column(shop.churn, "customer_id", delay="4d", wait=False) == [1, 2, 4]
    with pytest.warns(UserWarning, match="is empty: no key has a row in shop/profiles@1 or shop/orders@1") as caught:
        empty = shop.offer.scoring_set(date(2000, 1, 1), **OFFERS)
    assert caught[0].filename == __file__ and not list(empty.batches())
    assert empty.schema == shop.offer.scoring_set(wait=False, **OFFERS).schema
    with pytest.raises(stoa.InvalidInput, match="in the future"):
        shop.churn.scoring_set(ago(days=-1), wait=False)


def test_every_key_is_combined_with_the_other_keys_and_inputs(shop):
    scoring = shop.offer.scoring_set(**OFFERS)
    rows = scoring.to_arrow().to_pydict()
    assert (rows["customer_id"], rows["product_id"]) == ([1, 1, 1, 2, 2, 2, 3, 3, 3], [7, 9, None] * 3)
    assert (rows["offered"], rows["liking"]) == ([5, 30, None] * 3, [1, *[None] * 6, 2, None])
    assert rows["scored_at"] == [scoring.report.at] * 9
    assert scoring.to_numpy(["offered", "liking"], missing=-1)[:3].tolist() == [[5, 1], [30, -1], [-1, -1]]
    assert_agrees(shop.offer, scoring)
    customers = pd.DataFrame({"Customer ID": ["1"], "note": ["ignored"]})
    assert column(shop.offer, "bought", other_keys=customers, inputs={"discount": 0}) == [True, False, False]


def test_a_wider_key_supplies_keys_only_if_named_or_alone(shop):
    brand = {"other_keys": {"brand_id": 1}, "wait": False}
    assert (column(shop.pairs, "customer_id"), column(shop.pairs, "brand_id")) == ([1, 3, 4], [1, 2, 1])
    assert column(shop.pairs, "customer_id", **brand) == [1, 2]
    assert column(shop.pairs, "customer_id", keys_from=["affinity", "profiles"], **brand) == [1, 2, 3, 4]
    assert column(shop.likes, "liking", **brand) == [1, None, 3]


def test_a_key_with_the_name_of_a_feature_is_renamed(shop):
    rows = shop.named_twice.scoring_set(other_keys={"product_id": 9}).to_arrow().to_pydict()
    assert (rows["brand_id_"], rows["brand_id"], rows["liking"]) == ([1, 2, 1], [2, 2, 2], [1, 2, 3])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"other_keys": None}, "has customer_id and product_id in one key.*other_keys={'product_id': None}"),
        ({"other_keys": {"product": 7}}, "other_keys has product, but shop/offer@1 is read by customer_id, product_id"),
        ({"other_keys": {"product_id": 7, "customer_id": 1}}, "has all keys"),
        ({"other_keys": [7, 9]}, "must name its columns"),
        ({"other_keys": {"product_id": [7, "x"]}}, "row 1 of other_keys, column product_id"),
        ({"other_keys": {"product_id": []}}, "have 0 rows"),
        ({"other_keys": {"product_id": range(10_001)}}, "expected 1 to 10,000"),
        ({"other_keys": {"product_id": [7, 9]}, "inputs": {"discount": [0, 0, 0]}}, "product_id has 2, discount has 3"),
        ({"inputs": None}, "input discount is missing"),
        ({"inputs": {"discount": "half"}}, "input discount: 'half' is not a value of type Float64"),
        ({"keys_from": "products"}, "read by customer_id; expected shop/profiles@1 or shop/orders@1 or shop/affinity"),
        ({"keys_from": []}, "keys_from must name"),
        ({"keys_from": ["nothing"]}, "is not a feature group of"),
        ({"at": "soon"}, "at is 'soon'; expected a time"),
        ({"at": "9999999d ago"}, "before the year 1"),
    ],
)
def test_mistakes_are_refused_before_history_is_read(shop, options, message, monkeypatch):
    monkeypatch.setattr("stoa.offline._scoring.build.current_tables", None)
    with pytest.raises(stoa.InvalidInput, match=message):
        shop.offer.scoring_set(**{"other_keys": {"product_id": 7}, "inputs": {"discount": 0}} | options)


def test_every_format_has_the_same_rows(cluster, shop, monkeypatch):
    monkeypatch.setattr(training_set, "_BATCH_ROWS_MAX", 2)
    scoring = shop.churn.scoring_set()
    frame, batches = scoring.to_pandas(), list(scoring.batches())
    assert [len(batch) for batch in batches] == [2, 1] and pa.table(scoring) == scoring.to_arrow()
    pd.testing.assert_frame_equal(pd.concat((batch.to_pandas() for batch in batches), ignore_index=True), frame)
    scoring.to_parquet("scoring.parquet")
    pd.testing.assert_frame_equal(pd.read_parquet("scoring.parquet"), frame)
    [export] = [one for one in cluster._link.connection().training_exports() if "scoring.parquet" in one["path"]]
    assert export["entities"] == ["customer"]


def test_the_examples_of_the_guide_run(cluster, shop):
    names = {"client": cluster, "model": SimpleNamespace(predict=lambda frame: frame.orders_30d.fillna(0) / 4)}
    for example in EXAMPLES[:-1]:
        exec(example, names)
    scores = cluster.group("shop/churn_scores@1").scan().to_arrow().sort_by("customer_id")
    assert scores["risk"].to_pylist() == [0.5, 0, 0.25]
    assert (names["active"].to_arrow()["customer_id"].to_pylist(), len(names["offers"])) == ([1, 3], 6)


@pytest.mark.full
def test_spark_gives_the_same_rows(cluster, shop, spark, monkeypatch):
    if hasattr(spark, "sparkContext"):
        monkeypatch.setattr(spark.sparkContext, "pythonExec", sys.executable)
    names = {"client": cluster, "spark": spark}
    exec(EXAMPLES[-1], names)
    report = names["frame"].scoring_report
    expected = shop.churn.scoring_set(report.at)
    assert (from_spark(names["frame"]).to_pylist(), report) == (expected.to_arrow().to_pylist(), expected.report)
    frame = shop.offer.scoring_set(report.at, spark=spark, **OFFERS)
    assert from_spark(frame).to_pylist() == shop.offer.scoring_set(report.at, **OFFERS).to_arrow().to_pylist()
    assert not spark.catalog.listTables()


def test_keys_and_inputs_of_all_types_are_those_of_a_read(cluster):
    moment = datetime(2024, 3, 1, 2, 3, 4, 5, UTC)
    keys = {"String": "it's", "Date": moment.date(), "Timestamp": moment, "Binary": b"\xff", "Int8": -3, "Bool": True}
    inputs = {"Date": "2024-03-01", "Timestamp": moment, "Float32": "0.1", "Int16": 2.0, "String": "a", "Bool": None}
    inputs |= {"Array<String>": '["a"]', "Array<Int64>": [], "FixedArray<Float32, 2>": [1, 2]}
    entity = Entity("typed", keys={f"k{at}": kind for at, kind in enumerate(keys)})
    group = FeatureGroup("typed", project="p", entity=entity, features=[Feature("x", "Int8")], history=True)
    kinds = {f"i{at}": kind for at, kind in enumerate(inputs)}
    expressions = [*list(kinds)[:6], "list_contains(i6, 'a')", "list_contains(i7, 1)", "dot(i8, i8)"]
    copies = [OnDemandFeature(f"from_{name}", one) for name, one in zip(kinds, expressions, strict=True)]
    view = FeatureView("typed", project="p", entities=[entity], features=[group], inputs=kinds, on_demand=copies)
    cluster.apply(entity, group, view)
    key, given = dict(zip(entity.keys, keys.values(), strict=True)), dict(zip(kinds, inputs.values(), strict=True))
    cluster.group(group).write([key | {"x": 1}])
    view = cluster.view(view)
    expected = [key | view.get([key], inputs=given).to_arrow().to_pylist()[0]]
    for other_keys in (None, [{name: value for name, value in key.items() if name != "k0"}]):
        rows = view.scoring_set(other_keys=other_keys, inputs=given).to_arrow()
        assert rows.drop_columns(list(kinds)).to_pylist() == expected


@pytest.mark.full
@pytest.mark.parametrize("online", [True, False])
def test_a_replacing_load_and_its_rollback_change_the_keys(define, online):
    group, view = define({"x": "Int8"}, history=True, online=online)
    group.write({"id": [1, 2], "x": [1, 2]}, name="first")
    before = view.scoring_set()
    group.write({"id": [2, 3], "x": [20, 30]}, replace=True)
    assert view.scoring_set().to_arrow().to_pydict() == {"id": [2, 3], "x": [20, 30]}
    assert view.scoring_set(before.report.at).to_arrow() == before.to_arrow()
    group.rollback()
    assert view.scoring_set().to_arrow().to_pydict() == before.to_arrow().to_pydict() == {"id": [1, 2], "x": [1, 2]}


def test_as_served_has_the_ttl_and_the_rows_of_its_time(client, define):
    group, view = define({"x": "Int64"}, event_time="at", ttl="1d", history=True)
    group.write({"id": [1, 2, 3], "at": [ago(hours=2), ago(seconds=0), ago(minutes=-4)], "x": [1, 2, 3]})
    group.history.backfill({"id": [4], "at": [ago(minutes=1)], "x": [4]})
    before = view.scoring_set(as_served=True)
    assert before.to_arrow()["x"].to_pylist() == [1, 2, 3] and view.get([1, 2, 3, 4]).to_dict()["x"] == [1, 2, 3, None]
    set_ttl(client, group, ttl="1h")
    assert view.scoring_set(before.report.at, as_served=True).to_arrow() == before.to_arrow()
    assert (column(view, "id", as_served=True), column(view, "id")) == ([2, 3], [2, 4])


def test_gaps_and_retention_are_refused(client):
    entity = Entity("scored_late", keys={"id": "Int64"})
    late = FeatureGroup("scored_late", project="p", entity=entity, features=[Feature("x", "Int8")], event_time="at")
    client.apply(entity, late, FeatureView("scored_late", project="p", entities=[entity], features=[late]))
    group, view = client.group(late), client.view("p/scored_late@1")
    group.write({"id": [1], "at": [ago(hours=1)], "x": [3]})
    with pytest.raises(stoa.InvalidInput, match="has no history"):
        view.scoring_set()
    client.apply(replace(late, history=True))
    with pytest.raises(stoa.Conflict, match="has a gap"):
        view.scoring_set()
    scoring = view.scoring_set(accept_gaps=True)
    assert len(scoring) == 1 and "gap in p/scored_late@1 until" in repr(scoring)
    group.history.accept_gaps()
    group.history.backfill({"id": [2, 2], "at": [ago(days=9), ago(days=8)], "x": [1, 2]})
    apply_retention(table_of(group), timedelta(1) // timedelta(microseconds=1), client._link.connection().now_us())
    with pytest.raises(stoa.InvalidInput, match="retention has removed") as refused:
        view.scoring_set("2d ago")
    assert column(view, "x", str(refused.value).split()[-3]) == [2]


@pytest.mark.full
def test_erased_keys_are_not_listed_at_any_time(cluster):
    _, group = people(cluster, "member")
    view = cluster.view("p/member@1")
    assert column(view, "x") == [VALUE, VALUE, "v"]
    erase(cluster, group, "member")
    with reader_of(cluster, "p", "member") as reader:
        for caller in (view, reader.view(view.name)):
            assert column(caller, "member") == column(caller, "member", "1h ago") == [3]


def test_listing_keys_needs_a_role_and_features_need_their_permissions(cluster, shop):
    features = [Feature("clicks", "Int8"), Feature("address", "String", personal=True)]
    own = FeatureGroup("clicks", project="ads", entity="customer", features=features, history=True)
    granted = ViewFeature("shop/profiles@1", "age")
    cluster.apply(stoa.Project("ads", access=stoa.Access(owners=["admin"])), own)
    cluster.apply(stoa.Grant(group="shop/profiles@1", features=["age"], to="ads"))
    for name, columns in {"both": [own["clicks"], granted], "granted": [granted], "personal": [own]}.items():
        cluster.apply(FeatureView(name, project="ads", entities=["customer"], features=columns))
    cluster.group(own).write({"customer_id": [2], "clicks": [1]})
    with reader_of(cluster, "ads", "scoring") as reader:
        with pytest.raises(stoa.Forbidden, match="keys of shop/profiles@1, which needs a role .* reader role$"):
            reader.view("ads/granted@1").scoring_set()
        with pytest.raises(stoa.Forbidden, match=re.escape("or pass keys_from=['ads/clicks@1']")):
            reader.view("ads/both@1").scoring_set()
        assert column(reader.view("ads/both@1"), "age", keys_from=["ads/clicks@1"]) == [22]
        with pytest.raises(stoa.Forbidden, match="personal feature address"):
            reader.view("ads/personal@1").scoring_set()
