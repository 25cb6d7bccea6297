"""The checks of a source's feature group."""

import os

import pytest

from kafka_services.pipeline import price
from kafka_services.tools import full

RANGE = {"name": "price_range", "expression": "price BETWEEN 0 AND 500"}
CHEAP = {"name": "cheap", "expression": "price < 2", "mostly": 0.9}


@full
def test_a_running_worker_follows_the_checks_and_a_replay_does_too(pipeline):
    pipeline.create()
    pipeline.send(price(1, 1000))
    pipeline.ingest()
    pipeline.define(group={"checks": [RANGE, CHEAP]})
    pipeline.send(price(2), price(3, 3000), price(4))
    assert pipeline.drain()["dead_letters"] == 1
    assert pipeline.reasons() == {2: "fails check price_range: price BETWEEN 0 AND 500"}
    pipeline.wait(
        "the report", lambda: "price_range" in pipeline.store.run("health", "--group", pipeline.group).stdout or None
    )
    assert "price_range" in pipeline.command("replay").stdout
    assert pipeline.prices() == {1: 1000, 2: 2, 4: 4}
    pipeline.define()
    pipeline.control("replay")
    assert pipeline.prices()[3] == 3000


@pytest.mark.skipif("STOA_PYTHON" not in os.environ, reason="slow, and needs the Python package")
def test_a_rebuild_keeps_accepted_events_and_leaves_out_rejected_ones(pipeline):
    sums = {"aggregates": [{"name": "total", "function": "sum", "of": "price", "window": "1d"}]}
    pipeline.create(group=sums)
    pipeline.send(price(1, 1000))
    pipeline.ingest()
    pipeline.define(group=sums | {"checks": [RANGE, {"name": "has_price", "expression": "price IS NOT NULL"}]})
    pipeline.send(price(1, 2000), {"product_id": 1, "stock": 1}, price(1, 1))
    assert pipeline.drain()["dead_letters"] == 2
    assert pipeline.rows()[1]["total"] == 1001
    pipeline.store.stoa("rebuild", pipeline.group, "--kafka-only", "--brokers", pipeline.broker.address)
    assert pipeline.rows()[1]["total"] == 1001
