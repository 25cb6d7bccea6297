"""Training sets, skew and drift from the log of a view."""

import json
import random
import re
import shlex
import subprocess
import sys
import time
import warnings
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from sklearn.linear_model import LogisticRegression

import stoa
from log_support import PRODUCTS, ago
from stoa._consequences import KINDS
from stoa.encoders import Impute, OneHot, StandardScale
from stoa.offline._logs import skew
from stoa.offline._training import named, statistics
from support import command
from training_support import to_spark

ROOT = Path(__file__).parents[2]


@pytest.mark.full
def test_logged_rows_have_their_types_and_statuses_also_after_the_view_is_dropped(new_shop, client):
    shop = new_shop()
    shop.items.write({"item": [2], "stock": [None]})
    shop.serve([("a", [1, 2, -1], {"budget": 5.0})])
    shop.serve([("b", [3], {"budget": 5.0})], model="m2")
    rows = shop.view.log.read(model="m1", columns=["item", "stock"], statuses=True)
    assert (len(rows), rows.report.rows, rows.schema.field("stock").type) == (3, 3, pa.int8())
    assert rows.to_arrow().drop_columns("log_time").to_pydict() == {
        "request_id": ["a"] * 3,
        "log_position": [0, 1, 2],
        "item": [1, 2, -1],
        "stock": [2, None, None],
        "stock.status": ["present", "null", "not_found"],
    }
    assert len(shop.view.log.read(end="1h ago", statuses=True)) == len(shop.view.log.read(model="m3")) == 0

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        client.drop("view", shop.view.name, accept=KINDS)
    log, outcomes = client.log(shop.view.name), {"request_id": ["a"], "item": [2], "at": [ago()]}
    training = log.training_set(outcomes, "at")
    assert training.to_pandas()["at"].notna().tolist() == [False, True, False, False]
    assert training.to_numpy(["left"], missing=0).ravel().tolist() == [4, 3, 0, 2]
    for call in (training.to_numpy, log.compare, lambda: log.training_set(outcomes, "at", name="late")):
        with pytest.raises(stoa.StoaError, match="was dropped"):
            call()
    with pytest.raises(stoa.NotFound, match="has no log"):
        client.log(f"{shop.project}/other@1").read()


@pytest.mark.parametrize("keys", [["item", "shopper"], pytest.param([], marks=pytest.mark.full), ["log_position"]])
def test_each_row_takes_its_first_outcome_in_the_window(new_shop, keys):
    shop, chance, now = new_shop(), random.Random(7), ago()

    def row():
        # No window closes while the test runs.
        at = now - timedelta(minutes=chance.randrange(12) * 20 + 10)
        shopper = chance.choice(["x", None])
        ids = {"request_id": str(chance.randrange(25)), "log_position": chance.randrange(2)}
        return ids | {"item": chance.randrange(2), "shopper": shopper, "log_time": at}

    logged = {(one["log_time"], one["request_id"], one["log_position"]): one for one in (row() for _ in range(200))}
    logged = [one | {"price": at} for at, (_, one) in enumerate(sorted(logged.items()))]
    shop.forge(**pd.DataFrame(logged))
    outcomes = [row() | {"paid": None if at % 9 == 0 else at} for at in range(600)]
    frame = pd.DataFrame(outcomes).rename(columns={"log_time": "at"})[["request_id", *keys, "at", "paid"]]
    frame = frame.astype({"request_id": int, "paid": "Int32"})

    def paid(one):
        same = [of for of in outcomes if all(of[key] == one[key] for key in ("request_id", *keys))]
        timely = [of for of in same if timedelta(0) <= of["log_time"] - one["log_time"] <= timedelta(hours=1)]
        return min(timely, key=lambda of: of["log_time"])["paid"] if timely else -1

    closed = [one for one in logged if one["log_time"] < ago(hours=1)]
    training = shop.view.log.training_set(frame, "at", window="1h", defaults={"paid": -1})
    found, report = training.to_arrow(), training.outcomes
    assert found["price"].to_pylist() == [one["price"] for one in closed]
    assert found["paid"].to_pylist() == list(map(paid, closed)) and found["paid"].type == pa.int32()
    assert (report.open, report.with_outcome) == (len(logged) - len(closed), sum(paid(one) != -1 for one in closed))


@pytest.mark.full
def test_outcomes_come_from_files_and_history_and_mistakes_are_named(new_shop, client, tmp_path):
    shop = new_shop()
    shop.serve([("007", [1, 2], {"budget": 5.0})])
    log, at = shop.view.log, ago().isoformat()
    (tmp_path / "o.csv").write_text(
        f"Request ID,item,at,n\n007,2,{at},4\n007,2,{at},5\n7,1,{at},6\n007,1,2020-01-01,7\n"
    )
    training = log.training_set(tmp_path / "o.csv", "at")
    assert training.to_arrow()["n"].to_pylist() == [None, 4]
    assert (training.outcomes.unmatched, training.outcomes.outside_window, training.outcomes.repeated) == (1, 1, 1)

    entity = stoa.Entity("log_order", keys={"order_no": "Int64"})
    features = [stoa.Feature("request_id", "String"), stoa.Feature("item", "Int64")]
    orders = stoa.FeatureGroup("orders", project=shop.project, entity=entity, features=features, history=True)
    client.apply(entity, orders)
    client.group(orders).write({"order_no": [9], "request_id": ["007"], "item": [1]})
    training = log.training_set(client.group(orders).history.read(), name="sold")
    assert training.to_arrow()["order_no"].to_pylist() == [9, None]
    client.training_set(training.name).to_parquet(tmp_path / "out.parquet")
    exports = [one for one in client._link.connection().training_exports() if str(tmp_path) in one["path"]]
    assert {"log_order", "sold"} <= {entity for one in exports for entity in one["entities"]}

    good = {"request_id": ["007"], "at": [at], "n": [1]}
    for outcomes, options, message in [
        (good, {"time": None}, "time column"),
        ({"at": [at]}, {}, "no column request_id"),
        (good | {"price": [1]}, {}, "both have a column price"),
        (good, {"defaults": {"m": 0}}, "add only at, n"),
        (good, {"defaults": {"n": 0.5}}, "default of n"),
        (good, {"window": "soon"}, "the window is 'soon'"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=message):
            log.training_set(outcomes, **{"time": "at"} | options)
    with pytest.warns(UserWarning, match="no rows for this period and model"):
        log.training_set(good, "at", model="mistyped")
    with pytest.warns(UserWarning, match="still open"):
        assert log.training_set(good, "at", window="1h").to_numpy().shape == (0, 3)
    with pytest.warns(UserWarning, match="no logged row has an outcome"):
        assert log.training_set([], "at").to_arrow()["at"].null_count == 2


@pytest.mark.full
def test_a_named_set_keeps_its_rows_fits_encoders_and_labels_another_version(new_shop, client, monkeypatch):
    shop = new_shop()
    answers = shop.serve([(f"r{at}", [at, at + 1], {"budget": 10.0 * at}) for at in range(3)])
    outcomes = {"request_id": ["r1"], "item": [2], "at": [ago()], "bought": [True]}
    training = shop.view.log.training_set(outcomes, "at", defaults={"bought": False}, name="served")
    assert np.array_equal(training.to_numpy(), np.concatenate([answer.to_numpy() for answer in answers]))
    assert list(training.statistics().index) == ["price", "stock", "left"]

    shop.items.write({"item": [1], "price": [99]})
    shop.serve([("later", [1], {"budget": 0.0})])
    reloaded = client.training_set(training.name)
    assert (reloaded.to_arrow(), reloaded.outcomes) == (training.to_arrow(), training.outcomes)
    assert (reloaded.outcomes.rows, reloaded.outcomes.with_outcome) == (6, 1)
    with pytest.raises(stoa.Conflict, match="other labels"):
        shop.view.log.training_set(outcomes, "at", defaults={"bought": False}, name="served")

    encoders = [StandardScale("budget"), OneHot("stock")]
    client.apply(fitted := shop.view.fit(training, encoders, rows=training.to_pandas()["request_id"] != "r2"))
    again = client.view(fitted).training_set(training, "log_time", as_served=True).to_pandas()
    assert again["budget_scaled"].tolist() == [-1, -1, 1, 1, 3, 3]
    assert (again["price"].tolist(), again["bought"].sum(), "stock" in again) == ([0, 1, 1, 2, 2, 3], 1, False)

    monkeypatch.setattr(named, "FORMAT", 2)
    with pytest.raises(stoa.StoaError, match="has format 3"):
        client.training_set(training.name)


@pytest.mark.full
@pytest.mark.parametrize("source", ["log", "history"])
def test_a_fit_leaves_out_the_rows_that_were_erased_since_the_set_was_saved(new_shop, client, source):
    shop, erased = new_shop(), 9000 + len(source)
    shop.items.write({"item": [erased, 3], "price": [100, None], "stock": [9, 1]})
    items = [1, 3, erased, 5]
    if source == "log":
        shop.serve([(f"r{item}", [item], {"budget": item}) for item in items])
        shop.view.log.training_set({"request_id": ["r1"], "at": [ago()]}, "at", name="saved")
    else:
        shop.view.training_set({"item": items, "budget": items, "at": [ago()] * 4}, "at", name="saved")
    client.forget("sold", item=erased)
    with pytest.warns(UserWarning, match="keys were erased"):
        training = client.training_set(f"{shop.project}/saved")

    encoders = [OneHot("stock"), StandardScale(Impute("price", value=0)), Impute("budget", "mean")]
    fitted = shop.view.fit(training, encoders)
    assert (fitted.fitted_on.rows, fitted.tables) == (3, {"stock_columns": [1, 2, 3]})
    assert "(coalesce(price, 0.0) - 2.0)" in fitted.on_demand[-2].expression
    assert "coalesce(budget, 3.0)" in fitted.on_demand[-1].expression


@pytest.mark.full
def test_a_fit_leaves_out_an_erased_row_that_the_checksum_misses(client, define):
    """The row counts 1 in the checksum, and so does its absence."""
    count = stoa.Aggregate("n", "count", window="lifetime")
    group, view = define({"x": "Int8"}, {"once": "Int64"}, aggregates=[count], event_time="at", history=True)
    group.write({"once": [1], "at": [ago(days=1)], "x": [1]})
    group.history.flush()
    group.write({"once": [2, 2], "at": [ago(days=1)] * 2, "x": [2, 2]})
    view.training_set({"once": [1, 2], "at": [ago()] * 2}, "at", name="once")
    client.forget(group.entity, once=1)
    with pytest.warns(UserWarning, match="keys were erased"):
        training = client.training_set("p/once")
    assert view.fit(training, [Impute("n", "mean")]).fitted_on.rows == 1


def test_a_fitted_version_keeps_the_owner_and_a_second_fit_is_told_to_choose_another(new_shop, client):
    shop = new_shop(owner="ranking")
    training = shop.view.training_set({"item": [1, 2], "budget": [1, 2], "at": [ago()] * 2}, "at", name="small")
    client.apply(shop.view.fit(training, [OneHot("stock")]))
    assert json.loads(command(client, "describe", f"{shop.project}/rank@2", "--json"))["owner"] == "ranking"
    with pytest.raises(stoa.Conflict, match="to fit.. as version="):
        client.apply(shop.view.fit(training, [StandardScale("price")]))
    client.apply(shop.view.fit(training, [StandardScale("price")], version=3))


@pytest.mark.full
def test_skew_has_its_causes_and_served_rows_have_none(new_shop, client, monkeypatch):
    on_demand = [stoa.OnDemandFeature("left", "budget - price"), stoa.OnDemandFeature("clock", "now()")]
    shop = new_shop(on_demand=on_demand)
    with pytest.raises(stoa.NotFound, match="no logged row"):
        shop.view.log.compare()
    shop.serve([("a", [1, 2, -1], {"budget": 5.0})], now=ago(days=3))
    shop.items.write({"item": [1], "price": [50]})
    shop.serve([("b", [1], {"budget": None})])
    monkeypatch.setattr(skew, "_IN_FLIGHT_US", 0)
    found = shop.view.log.compare()
    assert (found.rows, found.differences, "no skew" in repr(found)) == (4, [], True)
    monkeypatch.undo()

    # The features of the log are item, shopper, budget, price and so on. Times ahead keep clear of the writes.
    forged = [
        ("value", 5, 6, -1, None, 30),
        ("input", 5, 5, 7, None, 30),
        ("lost", 5, None, None, "---n-n", 30),
        ("extra", -1, 5, 0, None, 30),
        ("late", 5, 6, -1, "---s-s", 30),
        ("timeout", 5, None, None, "---u-u", 30),
        ("racing", 6, 7, -2, None, 0),
    ]
    shop.items.write({"item": [6], "price": [6]})
    rows = pd.DataFrame(forged, columns=["request_id", "item", "price", "left", "log_statuses", "ahead"])
    times = ago() + pd.to_timedelta(rows.pop("ahead"), "s")
    stock = (rows["item"] % 3 + 1).where(rows["item"] > 0)
    shop.forge(**rows, budget=5.0, stock=stock, log_time=times, clock=times, log_model="forged")
    found = shop.view.log.compare(model="forged")
    expected = {"late": "stale", "timeout": "unavailable", "racing": "in_flight"}
    assert {(one.request_id, one.feature): one.cause for one in found.differences} == {
        ("value", "price"): "unexplained",
        ("value", "left"): "stored_feature",
        ("input", "left"): "expression",
        ("lost", "price"): "missing_online",
        ("lost", "left"): "stored_feature",
        ("extra", "price"): "missing_in_history",
        ("extra", "left"): "stored_feature",
        **{(request, name): cause for request, cause in expected.items() for name in ("price", "left")},
    }
    assert (found.shares, len(found.skewed)) == ({"price": 6 / 7, "stock": 0, "left": 1, "clock": 0}, 7)
    with pytest.raises(subprocess.CalledProcessError) as ended:
        command(client, "compare", shop.view.name, "--log", "--json")
    assert (ended.value.returncode, json.loads(ended.value.output)["skewed"]) == (3, 7)


def levels(report):
    return {one["name"]: one["drift"] and one["drift"]["level"] for one in report["features"]}


@pytest.mark.full
def test_drift_covers_inputs_and_on_demand_features_and_is_not_caused_by_popular_keys(new_shop, client):
    shop = new_shop(inputs={"budget": "Float64", "tags": "Array<String>"})
    # The samples have one random row per item. With one budget per item, they do not vary.
    budgets = np.random.default_rng(3).uniform(0, 1000, PRODUCTS)

    def requests(count, scale=1, tag="new"):
        # Half of the rows are of one item.
        items = np.where(np.arange(count) % 2, 7, np.arange(count) // 2 % PRODUCTS)
        return {"item": items, "budget": budgets[items] * scale, "tags": [[tag]] * count}

    def log(model, count, **options):
        rows = requests(count, **options)
        values = shop.view.get(rows, inputs=rows).to_pandas()
        shop.forge(
            request_id=[f"{model}{at}" for at in range(count)], log_time=ago(), log_model=model, **rows, **values
        )

    labels = pd.DataFrame(requests(3000) | {"at": ago()})
    shop.view.training_set(labels.astype({"budget": str}), "at", name="base")
    log("same", 2000)
    log("cents", 2000, scale=100, tag="NEW")
    names = ["budget", "tags", "price", "stock", "left"]
    assert levels(shop.view.log.drift("base", model="same")) == dict.fromkeys(names, "none")
    arguments = ["statistics", shop.view.name, "--against", f"{shop.project}/base"]
    report = json.loads(command(client, *arguments, "--log", "--model", "cents", "--json"))
    assert [name for name, level in levels(report).items() if level != "none"] == ["budget", "tags", "left"]
    assert report["features"][0]["drift_cause"]["code"] == "rescaled"
    assert levels(json.loads(command(client, *arguments, "--json"))) == {"price": "none", "stock": "none"}
    with pytest.raises(stoa.NotFound):
        shop.view.log.drift("unknown")


@pytest.mark.full
def test_links_aggregates_hidden_features_and_all_types_are_compared(new_shop, client):
    shop = new_shop()
    kinds = {"text": "String", "doc": "Json", "raw": "Binary", "day": "Date", "cost": "Decimal128(2)", "flag": "Bool"}
    kinds |= {"vector": "FixedArray<Float32, 2>", "codes": "Array<Int32>", "item_no": "Int64", "weight": "Float64"}
    features = [stoa.Feature(*one) for one in kinds.items()]
    people = stoa.FeatureGroup("people", project=shop.project, entity="shopper", features=features, history=True)
    visits = replace(
        people,
        name="visits",
        event_time="at",
        features=[stoa.Feature("spent", "Float64")],
        event_id="none",
        aggregates=[stoa.Aggregate("total", "sum", of="spent", window="1d")],
    )
    view = replace(
        shop.definition,
        version=2,
        entities=["shopper", stoa.Role(entity="sold", keys={"item": stoa.Lookup("item_no")})],
        features=[*(people[name] for name in kinds if name[-3:] not in ("_no", "ght")), shop.group, visits["total"]],
        on_demand=[stoa.OnDemandFeature("load", "weight * budget + total")],
        logging=True,
    )
    view = replace(view, features=[*view.features, people["item_no"].hidden(), people["weight"].hidden()])
    client.apply(people, visits, view)
    ids, names = range(60), [f"s{at}" for at in range(60)]
    for group in (people, visits):
        client.group(group).history.flush()
    values = {"text": "a", "doc": '{"a": 1}', "raw": b"\xff", "day": "2027-01-01", "cost": "1.25", "flag": True}
    rows = [values | {"vector": [at, 1], "codes": [at], "item_no": at, "weight": at / 7} for at in ids]
    client.group(people).write(pd.DataFrame(rows).assign(shopper=names))
    client.group(visits).write(pd.DataFrame({"shopper": names * 3, "at": ago(hours=1), "spent": 0.1}))
    view = client.view(view)
    time.sleep(skew._IN_FLIGHT_US / 1e6)
    with view.logger() as logger:
        for at, name in enumerate([*names, "unknown", None]):
            logger.log(view.get({"shopper": [name]}, inputs={"budget": at}, max_age=0), at)
    found = view.log.compare()
    assert (found.rows, found.differences) == (62, [])
    view.log.training_set({"request_id": [1], "at": [ago()]}, "at", name="typed")
    report = view.log.drift("typed")
    assert levels(report) == dict.fromkeys(["budget", *list(kinds)[:-2], "total", "load"], "none")
    assert report["notes"] == ["Features with a hidden key are left out: price, stock."]


@pytest.mark.full
def test_the_profile_of_a_log_keeps_no_input_of_one_request_or_added_key(new_shop, monkeypatch):
    shop, profiles = new_shop(inputs={"address": "String"}, on_demand=[stoa.OnDemandFeature("left", "price")]), []
    profile = statistics.profile
    monkeypatch.setattr(statistics, "profile", lambda *given: profiles.append(profile(*given)) or profiles[-1])
    requests = [*map(str, range(40)), *["one"] * 20]
    shoppers = [*map(str, range(20)), *["frequent"] * 20, *[None] * 20]
    address = ["common"] * 20 + ["secret"] * 40
    rows = {"request_id": requests, "shopper": shoppers, "address": address}
    shop.forge(**rows, item=range(60), log_position=range(60), log_time=ago(hours=1))
    shop.view.log.training_set({"request_id": ["1"], "at": [ago()]}, "at", name="private")
    assert "common" in profiles[0] and "secret" not in profiles[0]


@pytest.mark.parametrize("engine", ["duckdb", pytest.param("spark", marks=pytest.mark.full)])
def test_a_profile_keeps_no_input_or_derived_value_of_one_person(new_shop, monkeypatch, request, engine):
    on_demand = [stoa.OnDemandFeature("left", "price + 0.125")]
    shop, profiles = new_shop(inputs={"address": "String"}, on_demand=on_demand), []
    profile = statistics.profile
    monkeypatch.setattr(statistics, "profile", lambda *given: profiles.append(profile(*given)) or profiles[-1])
    items = [*range(100), *[77] * 100]
    labels = {"item": items, "address": ["secret" if item == 77 else "common" for item in items], "at": ago()}
    if engine == "spark":
        spark = request.getfixturevalue("spark")
        if hasattr(spark, "sparkContext"):
            monkeypatch.setattr(spark.sparkContext, "pythonExec", sys.executable)
        labels = to_spark(spark, pa.table(labels | {"at": [ago()] * len(items)}))
    shop.view.training_set(labels, "at", name="private")
    assert "common" in profiles[0] and "secret" not in profiles[0] and "77.125" not in profiles[0]


@pytest.mark.full
def test_the_guide(new_shop, client):
    shop = new_shop()
    client.apply(replace(shop.definition, version=2, on_demand=[stoa.OnDemandFeature("half", "price / 2")]))
    shop.serve([(f"r{at}", [at, at + 100], {"budget": 50.0}) for at in range(40)], model="ranker@3")
    orders = pd.DataFrame({"request_id": [f"r{at}" for at in range(40)], "item": range(40), "quantity": 2})
    scope = {"client": client, "orders": orders.assign(ordered_at=ago()), "model": LogisticRegression()}
    guide = (ROOT / "docs/guides/training-from-logs.md").read_text()
    guide = guide.replace("shop/", f"{shop.project}/").replace('window="1h"', 'window="5s"')
    time.sleep(5)
    for code in re.findall(r"(?s)```python\n(.*?)```", guide):
        exec(code, scope)
    assert scope["model"].predict(shop.view.get([3, 130], inputs={"budget": 50.0}).to_numpy()).tolist() == [True, False]
    assert (scope["candidate"].to_pandas()["half"].max(), len(scope["rows"]), len(scope["unavailable"])) == (
        69.5,
        80,
        0,
    )
    compared, drift = (command(client, *shlex.split(line)) for line in re.findall(r"```sh\nstoa (.*)", guide))
    assert "compared 80 of 80 logged rows with history; no skew" in compared
    assert "budget" in drift and "major" not in drift and "not in the profile" not in drift
