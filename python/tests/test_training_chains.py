"""Training sets, statistics and comparisons of views with guests, chained lookups and hidden features."""

import json
import sys
from dataclasses import replace
from datetime import UTC, datetime

import pyarrow as pa
import pytest

import stoa
from spark_support import from_spark, to_spark
from stoa import Aggregate, Feature, FeatureGroup, FeatureView, Lookup, OnDemandFeature, Role
from stoa.offline._training import named
from support import command


def day(number):
    return datetime(2024, 1, number, tzinfo=UTC)


# Product 3 has the default brand, the brand of product 4 does not fit the key, and product 5 is unknown.
KEYS = {"buyer": [1, 1, 1, 1, 1, None, 2], "article": [1, 2, 3, 4, 5, 1, None]}
EXPECTED = {
    "price": [10, 20, 30, 40, None, 10, None],
    "spent": [2, 1, 4, None, None, None, None],
    "seen": [False, True, False, None, None, None, None],
}


def open_shop(client, name):
    """Article 1 changes from brand 7 to brand 8 on day 5."""
    project = stoa.Project(name, access=stoa.Access(owners=["admin"]))
    article = stoa.Entity("chained_article", keys={"article": "Int64"})
    pair = stoa.Entity("buyer_brand", keys={"buyer": "Int64", "brand": "Int8"})
    common = {"project": project, "event_time": "at", "history": True}
    features = [Feature("brand", "Int32", default=9), Feature("price", "Int32")]
    articles = FeatureGroup("articles", entity=article, features=features, **common)
    aggregates = [
        Aggregate("spent", "sum", of="amount", window="lifetime"),
        Aggregate("recent", "last", of="item", limit=2, window="lifetime"),
    ]
    features = [Feature("amount", "Int32"), Feature("item", "Int64")]
    orders = FeatureGroup("orders", entity=pair, features=features, aggregates=aggregates, event_id="none", **common)
    view = FeatureView(
        "rank",
        project=project,
        entities=[article, Role(entity=pair, keys={"brand": Lookup("brand")})],
        features=[articles["brand"].hidden(), articles["price"], orders["spent"], orders["recent"].hidden()],
        on_demand=[OnDemandFeature("seen", "list_contains(recent, article)")],
    )
    client.apply(project, article, pair, articles, orders, view)
    articles, orders = client.group(articles), client.group(orders)
    articles.write({"article": [1, 2, 3, 4], "at": [day(1)] * 4, "price": [10, 20, 30, 40]})
    articles.write({"article": [1, 2, 4, 1], "at": [*[day(1)] * 3, day(5)], "brand": [7, 7, 263, 8]})
    orders.write({"buyer": [1] * 3, "brand": [7, 8, 9], "at": [day(2)] * 3, "amount": [1, 2, 4], "item": [2] * 3})
    return articles, orders, client.view(view)


@pytest.fixture(scope="module")
def view(client):
    return open_shop(client, "trained_chains")[-1]


@pytest.mark.full
def test_training_follows_each_link_at_the_time_of_its_label(client, view, monkeypatch):
    training = view.training_set(KEYS | {"t": day(9)}, "t", name="chained")
    assert training.to_arrow().drop_columns([*KEYS, "t"]).to_pydict() == view.get(KEYS).to_dict() == EXPECTED
    assert list(training.statistics().index) == list(EXPECTED)
    profile = json.loads(client._link.connection().training_profile(training.name))["features"]
    keys = {one["name"]: one["keys"] for one in profile}
    # The on-demand feature's sample is random.
    assert keys.pop("seen") and keys == {"brand": 5, "price": 5, "spent": 4, "recent": 4}
    assert client.training_set(training.name).to_arrow() == training.to_arrow()

    labels = {"buyer": 1, "article": 1, "t": [day(2), day(4), day(5)]}
    assert view.training_set(labels, "t", wait=False).to_arrow()["spent"].to_pylist() == [None, 1, 2]
    assert view.training_set(labels, "t", strictly_before=True).to_arrow()["spent"].to_pylist() == [None, 1, 1]
    with pytest.warns(UserWarning, match="nearly all"):
        report = view.training_set({"buyer": range(30), "article": 5, "t": day(9)}, "t", wait=False).report
    assert "the link brand is null" in report.mostly_null["spent"]

    monkeypatch.setattr(named, "FORMAT", 1)
    with pytest.raises(stoa.StoaError, match="has format 2"):
        client.training_set(training.name)


@pytest.mark.full
def test_spark_gives_the_same_rows(view, spark, monkeypatch):
    if hasattr(spark, "sparkContext"):
        monkeypatch.setattr(spark.sparkContext, "pythonExec", sys.executable)
    labels = to_spark(spark, pa.table(KEYS | {"t": [day(9)] * 7}))
    frame = view.training_set(labels, "t", delay="1d", current_values=["articles"], name="chained_on_spark")
    assert from_spark(frame).drop_columns([*KEYS, "t"]).to_pydict() == EXPECTED


@pytest.mark.full
def test_compare_covers_hidden_features_and_both_ends_of_a_chain(client):
    articles, orders, view = open_shop(client, "compared_chains")
    comparison = view.compare()
    assert (comparison.differences, comparison.values) == ([], 4 * 2 + 3 * 2 + 4 * 2)
    articles.history.backfill({"article": [1], "at": [day(6)], "brand": [7]})
    orders.history.backfill({"buyer": [1], "brand": [9], "at": [day(1)], "amount": [1]})
    assert {
        (*one.key.values(), one.feature, one.online, one.history, one.cause) for one in view.compare().differences
    } == {
        (1, "brand", 8, 7, "backfill"),
        (1, 9, "spent", 4, 5, "backfill"),
        (1, 1, "spent", 2, 1, "stored_feature"),
        (3, 1, "spent", 4, 5, "stored_feature"),
    }


@pytest.mark.parametrize("online", [True, pytest.param(False, marks=pytest.mark.full)])
def test_the_feature_group_behind_an_aggregate_link_is_authorized(client, online):
    project = stoa.Project(f"linked_{online:d}", access=stoa.Access(owners=["admin"]))
    dialer, dialed = (stoa.Entity(name, keys={name: "Int64"}) for name in ("dialer", "dialed"))
    common = {"project": project, "event_time": "at", "history": True}
    highest = Aggregate("highest", "max", of="called", window="lifetime")
    calls = FeatureGroup(
        "calls", entity=dialer, features=[Feature("called", "Int32")], aggregates=[highest], event_id="none", **common
    )
    ages = FeatureGroup("ages", entity=dialed, features=[Feature("age", "Int8", personal=True)], **common)
    entities = [dialer, Role(entity=dialed, keys={"dialed": Lookup("highest")})]
    view = FeatureView("v", project=project, entities=entities, features=[calls["highest"], ages["age"]])
    client.apply(project, dialer, dialed, calls, replace(ages, online=online), view)
    client.group(calls).write({"dialer": [1] * 3, "at": [day(1), day(3), day(5)], "called": [5, 6, 4]})
    client.group(ages).write({"dialed": [5, 6], "at": [day(1)] * 2, "age": [50, 60]})
    labels = {"dialer": 1, "t": [day(2), day(6)]}
    assert client.view(view).training_set(labels, "t").to_arrow()["age"].to_pylist() == [50, 60]

    created = command(client, "key", "create", project.name, f"--project={project.name}", "--role=reader")
    key = max(created.split(), key=len)
    with stoa.connect(client.seeds, certs=client.certs, api_key=key) as reader, pytest.raises(stoa.Forbidden):
        reader.view(view).training_set(labels, "t")
    if not online:
        with pytest.raises(stoa.Conflict, match="needs served features"):
            client.view(view).training_set(labels, "t", as_served=True)
