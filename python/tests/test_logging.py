"""A view's log has what its callers were served, and logging never waits for the cluster."""

import logging
import multiprocessing
import re
import time
import warnings
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import UUID

import numpy as np
import pandas as pd
import pytest

import stoa
from stoa._consequences import KINDS
from support import command, eventually, frozen

ROOT = Path(__file__).parents[2]


@pytest.fixture
def shop(new_shop):
    """Items 1 and 2, and a view that logs with the given options."""
    items = {"item": [1, 2], "price": [1.5, 9.0], "title": ["tea", None], "stock": [3, 4]}
    on_demand = [stoa.OnDemandFeature("is_cheap", "price < budget"), stoa.OnDemandFeature("at", "now()")]
    return lambda **options: new_shop(items=items, history=None, on_demand=on_demand, logging=stoa.Logging(**options))


def test_the_log_has_the_shown_rows_with_their_keys_inputs_values_statuses_and_predictions(shop):
    shop = shop(predictions={"score": "Float64", "label": "String"}, entities=["log_buyer"])
    now, started = datetime(2027, 1, 2, tzinfo=UTC), datetime.now(UTC)
    answer, ended = shop.get([1, 2, 3, None], now=now), datetime.now(UTC)
    time.sleep(0.05)
    with shop.view.logger() as logger:
        predictions = {"score": np.array([0.5, 0.25, 0.125, 1], np.float32), "label": "all"}
        assert logger.log(
            answer, UUID(int=7), predictions, shown=np.array([2, 1, 0, 3]), model="m@3", keys={"buyer_no": 9}
        )
    assert logger.counts == stoa.LogCounts(4, 0, 0, None)

    assert shop.rows("log_position", "item", "price", "title", "stock", "is_cheap", "score", "log_statuses") == [
        (0, 3, None, None, None, None, 0.125, "---nnn"),
        (1, 2, 9.0, None, 4, False, 0.25, None),
        (2, 1, 1.5, "tea", 3, True, 0.5, None),
        (3, None, None, None, None, None, 1.0, "---nnn"),
    ]
    [(*same, at)] = set(shop.rows("request_id", "buyer_no", "budget", "label", "log_model", "log_now", "log_time"))
    assert same == [str(UUID(int=7)), 9, 5.0, "all", "m@3", now]
    assert started - timedelta(milliseconds=5) <= at <= ended


def test_mistakes_raise_even_outside_the_sample_and_log_nothing(shop, doubles):
    shop = shop(sample=0, entities=["log_buyer"])
    answer, buyer = shop.get(), {"keys": {"buyer_no": None}}
    indexed = shop.view.get(pd.DataFrame({"item": [1, 2]}, index=[1, 0]), inputs={"budget": 5.0})
    with shop.view.logger() as logger:
        for message, arguments, options in [
            ("an answer of", (doubles.get([1]), "r"), buyer),
            ("request ID has 0 bytes", (answer, ""), buyer),
            ("expected a string", (answer, None), buyer),
            ("has 2 values", (answer, "r", [1, 2]), buyer),
            ("1 value for 3 rows", (answer, "r", np.ones(1)), buyer),
            ("different indexes", (indexed, "r", pd.Series([1.0, 2.0])), buyer),
            ("not index labels", (indexed, "r"), buyer | {"shown": pd.Index([1])}),
            ("shape", (answer, "r", np.ones((3, 2))), buyer),
            ("row 3 was shown", (answer, "r"), buyer | {"shown": [3]}),
            ("flatnonzero", (answer, "r"), buyer | {"shown": np.array([True, False, True])}),
            ("not a value of type Int64", (answer, "r"), {"keys": {"buyer_no": "x"}}),
        ]:
            with pytest.raises(stoa.InvalidInput, match=message):
                logger.log(*arguments, **options)
        assert not logger.log(answer, "r", **buyer)
        assert logger.flush() == stoa.LogCounts(0, 0, 3, None)
    with pytest.raises(stoa.InvalidInput, match="add `logging: true`"):
        doubles.logger()


def test_an_entry_that_does_not_fit_the_setting_is_dropped_without_an_error(shop):
    shop = shop(entities=["log_buyer"])
    answer = shop.get([1])
    with shop.view.logger() as logger:
        assert not logger.log(answer, "a") and "buyer_no is missing" in logger.counts.error
        assert not logger.log(answer, "b", {"score": [1]}, keys={"buyer_no": 1})
        assert "no prediction score; it has [prediction]" in logger.counts.error
        assert logger.log(answer, "c", keys={"buyer_no": 1, "not_declared_yet": 2})
    assert (logger.counts.dropped, shop.rows("request_id")) == (2, [("c",)])


def test_a_full_quota_drops_rows_within_the_timeout_and_spares_reads(shop, client):
    shop = shop()
    answer = shop.get(range(4000))
    client.apply(stoa.Project(shop.project, quota=stoa.Quota(rows_per_s=100)))
    view = stoa.connect(client.seeds, certs=client.certs, project=shop.project).view(shop.definition)
    with view.logger(timeout=1) as logger:
        for number in range(5):
            logger.log(answer, number)
        assert logger.flush().dropped >= 4000
        assert view.get([1], inputs={"budget": 1.0}, timeout=2).is_complete


def test_a_stalled_cluster_costs_rows_but_no_time(shop, client, caplog):
    shop = shop()
    answer = shop.get(range(1000))
    with shop.view.logger(max_bytes=200_000) as logger, caplog.at_level(logging.WARNING, "stoa"):
        with frozen(client):
            buffered = sum(logger.log(answer, number) for number in range(200))
        assert 0 < buffered < 10
        assert logger.flush() == stoa.LogCounts(
            1000 * buffered, 1000 * (200 - buffered), 0, "the buffer of 200000 bytes is full"
        )
        assert logger.log(answer, "later")
    assert "dropped" in caplog.text
    assert len(set(shop.rows("request_id", "log_position"))) == 1000 * (buffered + 1)


def test_an_answer_of_several_multi_gets_keeps_its_order(shop):
    shop = shop()
    with shop.view.logger() as logger:
        logger.log(shop.get(range(9000)), 1, np.arange(9000), shown=[8999, 1, 2, 4096])
    rows = sorted(shop.rows("log_position", "item", "prediction"))
    assert rows == [(0, 8999, 8999), (1, 1, 1), (2, 2, 2), (3, 4096, 4096)]


@pytest.mark.full
def test_a_request_larger_than_a_batch_keeps_its_values(new_shop):
    titles = [None if item % 7 == 0 else str(item % 10) * (30_000 + item) for item in range(150)]
    doubled = [stoa.OnDemandFeature("doubled", "title || title")]
    shop = new_shop(items={"item": range(150), "price": range(150), "title": titles}, on_demand=doubled)
    with shop.view.logger() as logger:
        answer = shop.get(range(150))
        logger.log(answer, "large", np.arange(150), keys={"shopper": None})
        assert logger.flush().logged == 150
    served = [(at, at, row["title"], row["doubled"]) for at, row in enumerate(answer.to_arrow().to_pylist())]
    assert sorted(shop.rows("log_position", "prediction", "title", "doubled")) == served


def test_a_forked_process_logs_its_own_rows_and_flushes_at_exit(shop):
    shop = shop()
    with shop.view.logger() as logger:
        logger.log(shop.get([1]), "parent")
        child = multiprocessing.get_context("fork").Process(target=lambda: logger.log(shop.get([2]), "child"))
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            child.start()
        child.join()
    assert sorted(shop.rows("request_id", "item")) == [("child", 2), ("parent", 1)]


def test_files_define_only_the_view_and_its_log_stays_as_long_as_the_view(shop, client):
    shop = shop(sample=0.25, retention="90d", predictions={"label": "String"})
    project = stoa.Project(shop.project)
    command(client, "export", "--only", shop.project, "exported")
    [text] = [path.read_text() for path in Path("exported").rglob("rank*")]
    assert '"sample": 0.25, "retention": "90d"' in text
    assert not client.plan(Path("exported"), delete=True)
    with pytest.raises(stoa.Conflict, match="remove `logging` from the view first"):
        client.drop("group", shop.log, accept=KINDS)
    with pytest.raises(stoa.InvalidInput, match="two columns named price"):
        client.apply(replace(shop.definition, logging=stoa.Logging(predictions=["price"])))
    other = stoa.Entity("log_other", keys={"item": "Int64"})
    with pytest.raises(stoa.InvalidInput, match="another column named item"):
        client.apply(other, replace(shop.definition, logging=stoa.Logging(entities=[other])))
    assert "online: true" not in command(client, "describe", shop.log)
    with pytest.raises(stoa.InvalidInput, match="set `logging` on its view"):
        client.apply(replace(shop.group, name="own_log", entity="stoa_log_row"))

    client.apply(project, shop.group, replace(shop.definition, logging=False), delete=True, accept=KINDS)
    assert "label" in client.group(shop.log).features
    assert f"delete group {shop.log}" in str(client.plan(project, shop.group, delete=True))


@pytest.mark.full
def test_an_open_logger_follows_the_setting_and_a_wider_type(shop, client):
    shop = shop(sample=0)
    with shop.view.logger() as logger:
        wider = [*shop.group.features[:2], stoa.Feature("stock", "Int32")]
        shop.group = replace(shop.group, features=wider)
        client.apply(shop.group, replace(shop.definition, logging=True))
        client.group(shop.group).write({"item": [1], "stock": [100_000]})
        eventually(lambda: logger.log(shop.get([1]), "wide"))
        logger.flush()
        client.apply(replace(shop.definition, logging=False))
        eventually(lambda: not logger.log(shop.get([1]), "off", shown=[]))
    assert shop.rows("request_id", "stock") == [("wide", 100_000)]


def test_the_example_of_the_guide(client):
    page = (ROOT / "docs/guides/logging.md").read_text().replace("shop", "served")
    # Other tests define entities with the guide's names.
    page = page.replace("[product]", "[guide_product]").replace("[customer]", "[guide_customer]")
    product, customer = (stoa.Entity(f"guide_{name}", keys={f"{name}_id": "Int64"}) for name in ("product", "customer"))
    products = stoa.FeatureGroup(
        "products", project="served", entity=product, features=[stoa.Feature("price", "Float64")]
    )
    client.apply(stoa.Project("served"), product, customer, products)
    client.apply(re.search(r"(?s)```yaml\n(.*?)```", page)[1].replace("sample: 0.1", "sample: 1"))
    client.group(products).write({"product_id": [1, 2, 3], "price": [3.0, 1.0, 2.0]})

    class Model:
        def predict(self, matrix):
            return matrix[:, 0]

    names = {"client": client, "model": Model(), "np": np}
    exec(re.search(r"(?s)```python\n(.*?)```", page)[1], names)
    assert names["rank"]("r1", 7, [1, 2, 3]) == [1, 3, 2]
    names["logger"].close()
    rows = client.group("served/rank_log@1").history.read(progress=False).to_arrow().to_pydict()
    assert (rows["product_id"], rows["score"], set(rows["customer_id"])) == ([1, 3, 2], [3.0, 2.0, 1.0], {7})
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        client.drop("view", "served/rank@1", accept=KINDS)
        client.drop("group", "served/rank_log@1", accept=KINDS)
