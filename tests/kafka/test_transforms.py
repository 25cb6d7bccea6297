"""Filters, exploded arrays, computed columns, absent fields and match rates."""

import json
import re
from decimal import Decimal

import pytest

from kafka_services.downloads import REPOSITORY
from kafka_services.pipeline import price
from kafka_services.serializers import avro_schema
from kafka_services.tools import full

COUNT = {"name": "events", "function": "count", "window": "1d"}


def dry_run(pipeline):
    return pipeline.store.stoa("ingest", "--brokers", pipeline.broker.address, "--source", pipeline.source, "--dry-run")


@full
def test_the_example_of_the_guide_counts_each_line_item_once(pipeline):
    guide = (REPOSITORY / "docs/guides/kafka-transforms.md").read_text()
    source, record = re.findall(r"```\w+\n(.*?)```", guide, re.DOTALL)
    features = {"order_id": "Int64", "line": "Int32", "revenue": "Decimal128(2)", "channel": "String"}
    total = {"name": "total", "function": "sum", "of": "revenue", "window": "1d"}
    pipeline.create(features=features, group={"aggregates": [total], "event_id": ["order_id", "line"]})
    describe = ("describe", pipeline.source)
    pipeline.store.apply(pipeline.store.stoa(*describe) + source[source.index("filter:") :])
    described = pipeline.store.stoa(*describe)
    pipeline.store.apply(described)
    assert pipeline.store.stoa(*describe) == described

    order = json.loads(record)
    twice, broken = order["items"] * 2, [*order["items"], {"qty": 1}]
    others = [order | {"order_id": number, "items": items} for number, items in enumerate([twice, broken, []])]
    pipeline.send(*[{"type": "view"}] * 30, order, order, *others)
    preview = dry_run(pipeline)
    assert re.search(r"offset 30 element 1: write product_id=8 .* line=1 revenue=5.50 channel=.?web", preview)
    assert "35 records, 30 filtered, 8 rows" in preview

    pipeline.start()
    pipeline.drain()
    status = pipeline.status("the counters", lambda status: status["skipped"])
    assert {key: row["total"] for key, row in pipeline.rows().items()} == {7: Decimal("179.91"), 8: Decimal("16.50")}
    assert [status[name] for name in ("filtered", "dead_letters", "duplicates", "warnings")] == [30, 1, 2, []]
    assert "items[2]: key column product_id" in pipeline.reasons()[33]


def test_a_type_of_a_registry_topic_counts_without_any_feature(pipeline, serialize, registry):
    pipeline.create(format="avro", filter="$type = 'Viewed'", group={"aggregates": [COUNT]})
    serialize.config["subject.name.strategy"] = lambda context, name: f"{context.topic}-{name}"
    for name in ("shop.Viewed", "shop.Returned", "shop.Viewed"):
        pipeline.send(serialize.avro(avro_schema(name, product_id="long"), {"product_id": 1}))
    assert pipeline.ingest("--schema-registry", registry.url) == {1: {"events": 2}}


@full
def test_a_running_worker_follows_options_and_warns_of_a_renamed_field(pipeline):
    def warns(text):
        return pipeline.status(text, lambda status: text in " ".join(status["warnings"]))

    def exports(metric, value):
        def scrape():
            return "".join(pipeline.store.ask("GET", "/metrics", node=node).text for node in pipeline.store.processes)

        sample = f'stoa_source_field_{metric}_total{{column="price",path="price",source="{pipeline.source}"}} {value}\n'
        pipeline.wait(sample, lambda: sample in scrape())

    pipeline.create()
    pipeline.send(*[price(1)] * 100, *[{"product_id": 1, "gross": 2, "stock": 3}] * 100)
    assert pipeline.ingest() == {1: {"price": 1, "stock": 3}}
    assert warns("`price` of price has stopped matching")["fields"][0]["match_rate"] == 0.5
    assert re.search(r"warning: .*50\.0 %", pipeline.control("status"), re.DOTALL)
    exports("lookups", 200)
    exports("matches", 100)

    pipeline.define(computed={"price": "coalesce(gross, price)"})
    pipeline.control("rewind", "--to", "earliest")
    pipeline.drain()
    assert pipeline.prices() == {1: 2}
    assert "path" not in " ".join(pipeline.status("the counters", lambda status: status["rows"] >= 200)["warnings"])

    pipeline.define(absent="null", fields={"price": "gross"})
    pipeline.status("the new paths", lambda status: len(status["fields"]) == 2)
    pipeline.send({"product_id": 1, "gross": 4})
    pipeline.drain()
    assert pipeline.rows() == {1: {"price": 4}}

    pipeline.define(filter="kind = 'offer'")
    pipeline.control("rewind", "--to", "earliest")
    warns("the filter rejected all")
    warns("`kind` of (filter) has never matched")


def test_mistakes_are_refused_when_they_are_applied(pipeline):
    for options, message in [
        ({"absent": None}, '"null" in quotes'),
        ({"filter": "price >"}, "column 8"),
        ({"computed": {"prize": "1"}}, "not a key column or feature"),
        ({"fields": {"price": "items[*].price"}}, "explode: items"),
        ({"format": "debezium", "explode": "items"}, "deletes: ignore"),
    ]:
        with pytest.raises(AssertionError, match=message):
            pipeline.define(**options)
