"""A source with its own schema reads records that have registry IDs, without a registry."""

import json

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.schema_registry import Schema

from kafka_services.pipeline import Record
from kafka_services.serializers import avro_schema, plain_avro
from kafka_services.tools import full

OLD = avro_schema("Price", product_id="long", price="long", stock="long")
SWAPPED = avro_schema("Price", product_id="long", stock="long", price="long")
ROW = {"price": 50, "stock": 3}


def framed(number, schema, product, partition=0):
    return Record(number.to_bytes(5) + plain_avro(schema, {"product_id": product, **ROW}), partition=partition)


def stop_after_commit(pipeline):
    broker, group = pipeline.broker, pipeline.consumer_group()
    pipeline.wait("the commit", lambda: broker.committed(group) == broker.end_offsets(pipeline.topic))
    pipeline.workers[-1].stop()


@full
def test_a_new_id_stops_the_source_until_it_has_a_registry(pipeline, registry):
    old, new = (
        registry.client.register_schema(f"{pipeline.topic}-value", Schema(json.dumps(schema), "AVRO"))
        for schema in (OLD, SWAPPED)
    )
    pipeline.create(format="avro", schema=json.dumps(OLD))
    pipeline.send(framed(old, OLD, 1), framed(new, SWAPPED, 2))
    worker = pipeline.start()
    pipeline.reach("stopped", f"schema id {new}")
    assert pipeline.rows() == {1: ROW}
    worker.stop()
    pipeline.control("resume")
    assert pipeline.ingest("--schema-registry", registry.url) == {1: ROW, 2: ROW}


@full
def test_a_new_worker_does_not_adopt_a_new_id(pipeline):
    pipeline.create(2, format="avro", schema=json.dumps(OLD))
    for product in (1, 2):
        # The record at the checkpoint has no ID.
        pipeline.send(framed(1, OLD, product), Record(None, "9"))
        pipeline.ingest()
        stop_after_commit(pipeline)
    pipeline.send(framed(2, SWAPPED, 3, partition=1))
    worker = pipeline.start()
    pipeline.reach("stopped", "earlier records have id 1")
    worker.stop()

    pipeline.broker.delete_records(pipeline.topic, 4)
    pipeline.control("resume")
    pipeline.start()
    pipeline.reach("stopped", "earlier records have id 1")
    assert pipeline.rows() == {1: ROW, 2: ROW}

    pipeline.define(format="avro", schema=json.dumps({**SWAPPED, "stoa.schema.ids": [2]}))
    pipeline.control("resume")
    pipeline.send(framed(1, OLD, 4))
    pipeline.drain()
    assert pipeline.rows() == {1: ROW, 2: ROW, 3: ROW}
    assert "schema ID 1" in pipeline.reasons()[4]


@full
def test_retention_neither_stops_a_source_nor_hides_a_new_id(pipeline):
    def read_and_expire(record):
        pipeline.send(record)
        pipeline.ingest()
        stop_after_commit(pipeline)
        broker.delete_records(pipeline.topic, broker.end_offsets(pipeline.topic)[0])
        return pipeline.workers[-1].log().count("describes schema ID 1")

    broker = pipeline.broker
    pipeline.create(format="avro", schema=json.dumps(OLD))
    assert read_and_expire(framed(1, OLD, 1)) == 0
    assert read_and_expire(framed(1, OLD, 2)) == 0

    # Earlier releases commit offsets without metadata.
    group = pipeline.consumer_group()
    pipeline.wait("an empty group", lambda: broker.members(group) == 0)
    request = ConsumerGroupTopicPartitions(group, [TopicPartition(pipeline.topic, 0, 2)])
    broker.admin.alter_consumer_group_offsets([request])[group].result()
    assert read_and_expire(framed(1, OLD, 3)) == 1

    # This worker commits without having seen an ID.
    read_and_expire(Record(None, "9"))
    pipeline.send(framed(2, SWAPPED, 4))
    pipeline.start()
    pipeline.reach("stopped", "earlier records have id 1")
    assert pipeline.rows() == {1: ROW, 2: ROW, 3: ROW}
