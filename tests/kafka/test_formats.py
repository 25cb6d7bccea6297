"""Record formats, field paths and deletes."""

import json
import os
import struct
import subprocess
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from kafka_services.pipeline import PAST_MS, Record, price
from kafka_services.serializers import PRICE_SCHEMA, avro_schema, compile_proto, plain_avro
from kafka_services.tools import full, program

PAST = datetime.fromtimestamp(PAST_MS // 1000, UTC)
JSON_SCHEMA = {"$schema": "http://json-schema.org/draft-07/schema#", "title": "Price", "type": "object"}


def test_json_values_convert_to_the_types_of_features(pipeline):
    columns = {
        "active": ("Bool", True, True),
        "stock": ("Int16", "12", 12),
        "serial": ("Int64", 2**63 - 1, 2**63 - 1),
        "weight": ("Float32", 2, 2.0),
        "price": ("Decimal128(2)", 19.99, Decimal("19.99")),
        "title": ("String", 'Käse "😀"\n', 'Käse "😀"\n'),
        "first_sold": ("Date", "2024-02-29", date(2024, 2, 29)),
        "seen": ("Timestamp", "2024-03-02T11:15:30+01:00", datetime(2024, 3, 2, 10, 15, 30, tzinfo=UTC)),
        "sizes": ("Array<Int32>", [1, 2], [1, 2]),
        "embedding": ("FixedArray<Float32, 2>", [0.5, 1], [0.5, 1.0]),
    }
    pipeline.create(features={"details": "Json", **{name: column[0] for name, column in columns.items()}})
    values = {name: column[1] for name, column in columns.items()}
    pipeline.send({"product_id": 1, "unknown": [{}], "details": {"a": [1]}, **values})
    row = pipeline.ingest()[1]
    assert json.loads(row.pop("details")) == {"a": [1]}
    assert row == {name: column[2] for name, column in columns.items()}


def test_an_absent_field_leaves_its_feature_unchanged_and_null_clears_it(pipeline):
    pipeline.create()
    pipeline.send(
        *({"product_id": product, "price": 1, "stock": 1} for product in (1, 2, 3)),
        {"product_id": 1, "price": 2},
        {"product_id": 2, "stock": 2},
        {"product_id": 3, "price": None},
    )
    assert pipeline.ingest() == {1: {"price": 2, "stock": 1}, 2: {"price": 1, "stock": 2}, 3: {"stock": 1}}


@full
def test_paths_reach_nested_fields_and_the_key_timestamp_and_headers(pipeline):
    pipeline.create(
        features={"price": "Float64", "weight": "Int32", "sent": "Timestamp", "trace": "String", "stock": "Int32"},
        fields={
            "product_id": "$key.id",
            "price": "offers[1].amount",
            "weight": 'attributes["net.weight"]',
            "sent": "$timestamp",
            "trace": "$headers.trace-id",
        },
        event_time="meta.at",
    )
    value = {
        "offers": [{"amount": 1}, {"amount": 2}],
        "attributes": {"net.weight": 3},
        "stock": 4,
        "meta": {"at": "2024-03-02T10:00:00Z"},
    }
    pipeline.send(Record(value, '{"id": 7}', timestamp=PAST_MS, headers={"trace-id": b"abc"}))
    assert pipeline.ingest() == {7: {"price": 2, "weight": 3, "sent": PAST, "trace": "abc", "stock": 4}}
    assert pipeline.dump()[0]["_event_time"] == datetime(2024, 3, 2, 10, tzinfo=UTC)


@pytest.mark.parametrize(("key_format", "key"), [("string", b"7"), ("integer", struct.pack(">q", 7)), ("json", b"7")])
def test_the_record_key_can_be_the_key_of_the_row(pipeline, key_format, key):
    pipeline.create(key_format=key_format, fields={"product_id": "$key"})
    pipeline.send(Record({"price": 1}, key))
    assert pipeline.ingest() == {7: {"price": 1}}


@full
def test_the_newest_event_wins_and_ties_go_to_the_higher_offset_and_partition(pipeline):
    pipeline.create(partitions=2, group={"event_time": "at"})

    def event(product, value, partition, seconds=0):
        return Record({"product_id": product, "price": value, "at": PAST_MS + seconds * 1000}, partition=partition)

    pipeline.send(event(1, 1, 0), event(2, 2, 0), event(2, 20, 0), event(3, 30, 0, seconds=1))
    pipeline.send(event(1, 10, 1), event(2, 2, 1), event(4, 40, 1), event(4, 4, 1, seconds=-1), event(3, 3, 1))
    pipeline.ingest()
    assert pipeline.prices() == {1: 10, 2: 20, 3: 30, 4: 40}


@pytest.mark.parametrize(
    ("deletes", "left"), [("tombstones", {2, 3}), ("ignore", {1, 2, 3}), ({"field": "op", "equals": "gone"}, {3})]
)
def test_tombstones_and_marker_fields_delete_rows_as_configured(pipeline, deletes, left):
    pipeline.create(deletes=deletes)
    marked = {"product_id": 2, "price": 2, "op": "gone"}
    pipeline.send(price(1), price(2), price(3), Record(None, "1"), marked, {"product_id": 3, "price": 4, "op": "new"})
    assert set(pipeline.ingest()) == left


def test_json_with_and_without_a_registry_header(pipeline, registry, serialize):
    pipeline.create()
    wider = {**JSON_SCHEMA, "properties": {"stock": {"type": "integer"}}}
    pipeline.send(
        serialize.json(JSON_SCHEMA, {"product_id": 1, "price": 1}),
        serialize.json(wider, {"product_id": 2, "stock": 2}),
        price(3),
    )
    assert pipeline.ingest("--schema-registry", registry.url) == {1: {"price": 1}, 2: {"stock": 2}, 3: {"price": 3}}


def test_avro_without_a_registry_uses_the_schema_of_the_source(pipeline):
    pipeline.create(format="avro", schema=json.dumps(PRICE_SCHEMA))
    # Product 0 starts with a zero byte, as a registry header does.
    pipeline.send(*(plain_avro(PRICE_SCHEMA, {"product_id": product, "price": 9.5}) for product in (0, 1)))
    assert pipeline.ingest() == {0: {"price": 9.5}, 1: {"price": 9.5}}


def test_avro_logical_and_nested_types_convert(pipeline, registry, serialize):
    money = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    columns = {
        "price": ("Decimal128(2)", money, Decimal("-19.99")),
        "first_sold": ("Date", {"type": "int", "logicalType": "date"}, date(2024, 2, 29)),
        "seen": ("Timestamp", ["null", {"type": "long", "logicalType": "timestamp-millis"}], PAST),
        "state": ("String", {"type": "enum", "name": "State", "symbols": ["NEW", "USED"]}, "USED"),
        "tags": ("Array<String>", {"type": "array", "items": "string"}, ["a", "b"]),
        "image": ("Binary", "bytes", b"\x00\xff"),
    }
    features = {"stock": "Int32", **{name: column[0] for name, column in columns.items()}}
    pipeline.create(format="avro", features=features, fields={"stock": "depot.counts.berlin"})
    depot = avro_schema("Depot", counts={"type": "map", "values": "int"})
    schema = avro_schema(product_id="long", depot=depot, **{name: column[1] for name, column in columns.items()})
    values = {name: column[2] for name, column in columns.items()}
    pipeline.send(serialize.avro(schema, {"product_id": 1, "depot": {"counts": {"rome": 1, "berlin": 2}}, **values}))
    assert pipeline.ingest("--schema-registry", registry.url) == {1: {"stock": 2, **values}}


def test_avro_schemas_evolve_while_the_worker_runs(pipeline, registry, serialize):
    pipeline.create(format="avro")
    first = avro_schema(product_id="int", price="float")
    wider = avro_schema(note=["null", "string"], stock=["null", "int"], price="double", product_id="long")
    narrower = avro_schema(product_id="long", stock=["null", "int"])
    pipeline.send(serialize.avro(first, {"product_id": 1, "price": 1.5}))
    assert pipeline.ingest("--schema-registry", registry.url) == {1: {"price": 1.5}}
    pipeline.send(
        serialize.avro(wider, {"product_id": 2, "price": 2, "stock": 2, "note": "x"}),
        serialize.avro(narrower, {"product_id": 1, "stock": 1}),
        serialize.avro(first, {"product_id": 2, "price": 2.5}),
    )
    pipeline.drain()
    assert pipeline.rows() == {1: {"price": 1.5, "stock": 1}, 2: {"price": 2.5, "stock": 2}}


def test_a_tombstone_with_an_avro_key_deletes_its_row(pipeline, registry, serialize):
    pipeline.create(format="avro")
    key = serialize.avro(avro_schema("Key", product_id="long"), {"product_id": 1}, "key")
    pipeline.send(Record(serialize.price(1), key), serialize.price(2), Record(None, key))
    assert pipeline.ingest("--schema-registry", registry.url) == {2: {"price": 2}}


def test_protobuf_without_a_registry_uses_the_named_message(pipeline, tmp_path):
    schema = """
        syntax = "proto3";
        package plain;
        message Other { string name = 1; }
        message Price { int64 product_id = 1; double price = 2; optional sint32 stock = 3; }
    """
    message = compile_proto(tmp_path, plain=schema).Price
    pipeline.create(format="protobuf", schema=schema, message="plain.Price")
    # A field without presence is not encoded when it is 0. An optional field can be absent.
    sent = [message(product_id=1, price=9.5, stock=-1), message(product_id=1, price=0)]
    pipeline.send(*(each.SerializeToString() for each in sent))
    assert pipeline.ingest() == {1: {"price": 0, "stock": -1}}


@full
def test_protobuf_message_indexes_select_later_and_nested_messages(pipeline, registry, serialize, tmp_path):
    schema = """
        syntax = "proto3";
        package indexes;
        message First { int64 product_id = 1; double price = 2; }
        message Second { double price = 1; int64 product_id = 2; }
        message Third {
            message Unused { string name = 1; }
            message Nested { int64 product_id = 5; double price = 6; }
        }
    """
    module = compile_proto(tmp_path, indexes=schema)
    pipeline.create(format="protobuf")
    kinds = {1: module.First, 2: module.Second, 3: module.Third.Nested}
    pipeline.send(*(serialize.protobuf(kind(product_id=n, price=n)) for n, kind in kinds.items()))
    assert pipeline.ingest("--schema-registry", registry.url) == {n: {"price": n} for n in kinds}


@full
def test_protobuf_schemas_evolve_and_import_others(pipeline, registry, serialize, tmp_path):
    head = 'syntax = "proto3"; package'
    old = compile_proto(tmp_path, old=f"{head} old; message Price {{ int64 product_id = 1; int32 stock = 2; }}")
    new = compile_proto(
        tmp_path,
        money=f"{head} money; message Money {{ double amount = 1; }}",
        new=f"""{head} new; import "money.proto"; import "google/protobuf/timestamp.proto";
            message Price {{ int64 product_id = 1; money.Money cost = 3; google.protobuf.Timestamp seen = 4; }}""",
    )
    features = {"price": "Float64", "stock": "Int32", "seen": "Timestamp"}
    pipeline.create(format="protobuf", features=features, fields={"price": "cost.amount"})
    pipeline.send(serialize.protobuf(old.Price(product_id=1, stock=1)))
    assert pipeline.ingest("--schema-registry", registry.url) == {1: {"stock": 1}}
    pipeline.send(serialize.protobuf(new.Price(product_id=1, cost={"amount": 9.5}, seen=PAST)))
    pipeline.drain()
    assert pipeline.rows() == {1: {"price": 9.5, "stock": 1, "seen": PAST}}


def change(op, before=None, after=None, second=0):
    """A Debezium event."""
    at = PAST_MS + second * 1000
    return {"before": before, "after": after, "source": {"ts_ms": at}, "op": op, "ts_ms": at + 5}


def test_debezium_follows_a_delete_with_a_null_record(pipeline):
    pipeline.create(format="debezium")
    one, two, three = ({"product_id": n, "price": n} for n in (1, 2, 3))
    pipeline.send(
        Record(change("r", after=one), '{"product_id": 1}'),
        Record(change("c", after=two), '{"product_id": 2}'),
        Record(change("u", one, {**one, "price": 10}, 1), '{"product_id": 1}'),
        Record(change("d", two, second=2), '{"product_id": 2}'),
        Record(None, '{"product_id": 2}'),
        # The null record has a later timestamp than the insert that follows it in the database.
        Record(change("d", three, second=3), '{"product_id": 3}'),
        Record(None, '{"product_id": 3}'),
        Record(change("c", after=three, second=4), '{"product_id": 3}'),
    )
    assert pipeline.ingest() == {1: {"price": 10}, 3: {"price": 3}}


@full
def test_debezium_continues_after_a_restart_at_a_delete_or_a_dead_letter(pipeline):
    pipeline.create(format="debezium")
    row, key = {"product_id": 1, "price": 1}, '{"product_id": 1}'
    looks_framed = b"\0\0\0\0\x01\xff"
    for records in [
        [Record(change("d", row), key)],
        [Record(None, key), looks_framed],
        [Record(change("c", after=row, second=1), key)],
    ]:
        pipeline.send(*records)
        worker = pipeline.start()
        status = pipeline.drain()
        worker.stop()
    assert (pipeline.prices(), status["dead_letters"]) == ({1: 1}, 1)


def test_debezium_placeholders_leave_large_columns_unchanged_row_by_row(pipeline):
    pipeline.create(format="debezium", features={"price": "Float64", "text": "String"})
    texts = {1: "__debezium_unavailable_value", 2: "new"}
    pipeline.send(
        *(change("c", after={"product_id": n, "price": 1, "text": "old"}) for n in texts),
        *(change("u", after={"product_id": n, "price": 2, "text": text}, second=1) for n, text in texts.items()),
    )
    assert pipeline.ingest() == {1: {"price": 2, "text": "old"}, 2: {"price": 2, "text": "new"}}


def test_debezium_json_with_an_embedded_schema_decodes_decimals_and_dates(pipeline):
    pipeline.create(format="debezium", features={"price": "Decimal128(2)", "first_sold": "Date"})
    decimal = {"name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
    columns = [
        {"field": "product_id", "type": "int64"},
        {"field": "price", "type": "bytes", **decimal},
        {"field": "first_sold", "type": "int32", "name": "io.debezium.time.Date"},
    ]
    rows = [{"field": name, "type": "struct", "optional": True, "fields": columns} for name in ("before", "after")]
    payload = change("c", after={"product_id": 1, "price": "B88=", "first_sold": 19782})
    pipeline.send({"schema": {"type": "struct", "fields": rows}, "payload": payload})
    assert pipeline.ingest() == {1: {"price": Decimal("19.99"), "first_sold": date(2024, 2, 29)}}


def test_debezium_in_avro(pipeline, registry, serialize):
    pipeline.create(format="debezium")
    envelope = avro_schema(
        "Envelope",
        before=["null", PRICE_SCHEMA],
        after=["null", "Price"],
        source=avro_schema("Source", ts_ms="long"),
        op="string",
        ts_ms=["null", "long"],
    )
    one, two = ({"product_id": n, "price": n} for n in (1, 2))
    events = [change("c", after=one), change("c", after=two), change("d", one, second=1)]
    pipeline.send(*(serialize.avro(envelope, event) for event in events))
    assert pipeline.ingest("--schema-registry", registry.url) == {2: {"price": 2}}


@full
def test_messages_of_the_hopsworks_client(pipeline):
    python = os.path.abspath(program("STOA_TEST_HOPSWORKS_PYTHON"))
    schema = avro_schema(
        product_id=["null", "long"],
        at=["null", {"type": "long", "logicalType": "timestamp-micros"}],
        price=["null", "double"],
        sizes=["null", {"type": "array", "items": ["null", "long"]}],
    )
    pipeline.create(
        features={"price": "Float64", "sizes": "Array<Int64>"},
        group={"event_time": "at"},
        format="hopsworks",
        schema=json.dumps(schema),
        hopsworks_group_id=13,
    )
    producer = Path(__file__).with_name("hopsworks_producer.py")
    subprocess.run(
        [python, producer, pipeline.broker.address, pipeline.topic, json.dumps(schema), str(PAST_MS)], check=True
    )
    row = {"price": 9.5, "sizes": [1, 2]}
    assert pipeline.ingest() == {1: row, 3: row}
    assert {row["at"] for row in pipeline.dump()} == {PAST}
