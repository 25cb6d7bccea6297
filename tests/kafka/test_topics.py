"""What producers and administrators do to topics."""

import random
import re

import pytest

from kafka_services.pipeline import PAST_MS, WAIT_S, Record, offsets, price, prices
from kafka_services.tools import full


def transactional(pipeline):
    producer = pipeline.broker.producer({"transactional.id": pipeline.topic})
    producer.init_transactions(WAIT_S)
    return producer


def transaction(pipeline, producer, products):
    """Begins a transaction and leaves it open."""
    producer.begin_transaction()
    pipeline.send(*prices(products), producer=producer)


def test_all_compression_codecs(pipeline):
    pipeline.create()
    for number, codec in enumerate(["none", "gzip", "snappy", "lz4", "zstd"]):
        producer = pipeline.broker.producer({"compression.type": codec, "linger.ms": 1000})
        pipeline.send(*prices(range(number * 100, number * 100 + 100)), producer=producer)
    assert pipeline.ingest() == {product: {"price": product} for product in range(500)}


@full
def test_aborted_transactions_leave_holes_that_are_skipped(pipeline):
    pipeline.create()
    producer = transactional(pipeline)
    for products, finish in [([1, 2], "abort"), ([3], "commit"), ([4], "abort"), ([5], "abort"), ([6], "commit")]:
        transaction(pipeline, producer, products)
        getattr(producer, f"{finish}_transaction")(WAIT_S)
    assert set(pipeline.ingest()) == {3, 6}
    assert pipeline.status()["records"] == 2


@pytest.mark.parametrize("finish", ["commit", "abort"])
def test_a_trailing_transaction_marker_leaves_no_lag(pipeline, finish):
    pipeline.create()
    pipeline.send(price(1))
    pipeline.ingest()
    producer = transactional(pipeline)
    transaction(pipeline, producer, [2])
    getattr(producer, f"{finish}_transaction")(WAIT_S)
    pipeline.status("the marker", lambda status: offsets(status) == {0: 3} and status["lag"] == 0)
    group = pipeline.consumer_group()
    pipeline.wait("Kafka's offset", lambda: pipeline.broker.committed(group) == {0: 3})
    assert set(pipeline.rows()) == ({1, 2} if finish == "commit" else {1})


def test_the_checkpoint_does_not_pass_an_open_transaction(pipeline):
    pipeline.create()
    pipeline.send(price(1))
    producer = pipeline.broker.producer({"transactional.id": pipeline.topic, "transaction.timeout.ms": 600_000})
    producer.init_transactions(WAIT_S)
    transaction(pipeline, producer, [2])
    pipeline.send(price(3))
    worker = pipeline.start()
    pipeline.status("the first record", lambda status: status["records"] == 1)
    worker.stop()
    assert offsets(pipeline.status()) == {0: 1}
    producer.commit_transaction(WAIT_S)
    assert set(pipeline.ingest()) == {1, 2, 3}


@full
def test_compaction_of_the_checkpointed_record_does_not_stop_the_source(pipeline):
    config = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    pipeline.broker.create_topic(pipeline.topic, config=config)
    pipeline.define()
    pipeline.send(*prices([1, 2, 3]))
    pipeline.ingest()
    pipeline.workers[0].stop()
    pipeline.send(price(3, 4), price(3, 30), price(2, 20))

    def compacted():
        # Only closed segments are compacted, and a new record closes the last one.
        pipeline.send(price(9))
        return not {2, 3} & {record.offset() for record in pipeline.broker.read(pipeline.topic)}

    pipeline.wait("compaction", compacted)
    pipeline.ingest()
    assert pipeline.prices() == {1: 1, 2: 20, 3: 30, 9: 9}


@full
@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_partitions_that_are_added_later_are_read_from_their_beginning(pipeline, start):
    pipeline.create(start=start)
    pipeline.start()
    pipeline.shared_by("a")
    pipeline.broker.add_partitions(pipeline.topic, 3)
    pipeline.send(*prices(range(9), partitions=3))
    pipeline.drain()
    assert set(pipeline.rows()) == set(range(9))


@full
def test_records_larger_than_the_default_limit_are_read(pipeline):
    pipeline.broker.create_topic(pipeline.topic, config={"max.message.bytes": "9000000"})
    pipeline.define(features={"text": "String"})
    text = random.Random(1).randbytes(30_000).hex()
    records = [{"product_id": n, "text": text} for n in range(100)]
    records[50]["unused"] = "x" * 5_000_000
    pipeline.send(*records, producer=pipeline.broker.producer({"message.max.bytes": 9_000_000}))
    assert pipeline.ingest() == {n: {"text": text} for n in range(100)}


def test_a_single_record_on_an_idle_topic_is_written(pipeline):
    pipeline.create(partitions=8)
    pipeline.start()
    pipeline.shared_by("a")
    for product in range(3):
        pipeline.send(price(product, partition=product))
        pipeline.wait("the row", lambda product=product: product in pipeline.rows())


@full
def test_a_missing_topic_stalls_the_source_until_it_is_created(pipeline):
    pipeline.define()
    pipeline.start()
    pipeline.reach("stalled", pipeline.topic)
    assert pipeline.command("status").returncode == 1
    pipeline.broker.create_topic(pipeline.topic)
    pipeline.send(price(1))
    pipeline.drain()
    assert not pipeline.reach("running")["problem"]
    assert pipeline.prices() == {1: 1}


@full
def test_offsets_lost_to_retention_stop_the_source_until_it_is_rewound(pipeline):
    pipeline.create()
    pipeline.send(*prices([0, 1]))
    pipeline.ingest()
    pipeline.workers[0].stop()
    pipeline.send(*prices([2, 3, 4]))
    pipeline.broker.delete_records(pipeline.topic, before=3)
    pipeline.start()
    pipeline.reach("stopped", "retention")
    assert pipeline.command("status").returncode == 1
    assert set(pipeline.rows()) == {0, 1}
    pipeline.control("rewind", "--to", "earliest")
    pipeline.drain()
    assert set(pipeline.rows()) == {0, 1, 3, 4}


@full
@pytest.mark.parametrize("start", ["latest", "2020-01-01T00:00:00Z"])
def test_a_source_of_aggregates_continues_after_retention_without_records_from_before_its_start(pipeline, start):
    def send(partition, *products, **more):
        pipeline.send(*(price(product, partition=partition, **more) for product in products))

    count = {"name": "events", "function": "count", "window": "lifetime"}
    pipeline.create(2, group={"aggregates": [count]}, start=start)
    send(1, 9, timestamp=1_000)
    pipeline.ingest()
    send(0, 0)
    send(1, 1)
    pipeline.drain()
    pipeline.workers[0].stop()
    # Producers choose the timestamps, so these do not show which records are unread.
    send(0, 2, 3, timestamp=2_000)
    send(1, 1, timestamp=2_000)
    pipeline.broker.delete_records(pipeline.topic, before=2)
    pipeline.start()
    [remedy] = re.findall("`stoa source (.*?)`", pipeline.reach("stopped", "retention")["problem"])
    pipeline.control(remedy)
    pipeline.drain()
    assert {product: row["events"] for product, row in pipeline.rows().items()} == {0: 1, 1: 2, 3: 1}


def test_retention_up_to_the_checkpoint_loses_nothing(pipeline):
    pipeline.create()
    pipeline.send(*prices([0, 1]))
    pipeline.broker.delete_records(pipeline.topic, before=1)
    pipeline.ingest()
    pipeline.workers[0].stop()
    pipeline.send(price(2))
    pipeline.broker.delete_records(pipeline.topic, before=2)
    assert set(pipeline.ingest()) == {1, 2}


@full
@pytest.mark.parametrize(("worker", "records"), [("stopped", 2), ("stopped", 9), ("frozen", 9), ("running", 9)])
def test_a_recreated_topic_stops_the_source_until_it_is_rewound(pipeline, worker, records):
    def recreate():
        pipeline.broker.delete_topic(pipeline.topic)
        pipeline.broker.create_topic(pipeline.topic)
        pipeline.send(*prices(new))

    old, new = range(5), range(100, 100 + records)
    pipeline.create()
    pipeline.send(*prices(old))
    pipeline.ingest()
    if worker == "stopped":
        pipeline.workers[0].stop()
        recreate()
        pipeline.start()
    elif worker == "frozen":
        with pipeline.workers[0].frozen():
            recreate()
    else:
        recreate()
    pipeline.reach("stopped", "recreated")
    pipeline.control("rewind", "--to", "earliest")
    pipeline.drain()
    assert set(pipeline.rows()) == {*old, *new}


def test_a_topic_with_broker_timestamps_uses_them_as_event_times(pipeline):
    pipeline.broker.create_topic(pipeline.topic, config={"message.timestamp.type": "LogAppendTime"})
    pipeline.define()
    pipeline.send(Record({"product_id": 1, "price": 1}, timestamp=PAST_MS))
    pipeline.ingest()
    [record] = pipeline.broker.read(pipeline.topic)
    assert round(pipeline.dump()[0]["_event_time"].timestamp() * 1000) == record.timestamp()[1]
