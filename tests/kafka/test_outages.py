"""Rebalances, and outages of the store, the broker and the schema registry."""

import random
import time

import pytest

from kafka_services.pipeline import PAST_MS, Pipeline, Record, offsets, price, prices
from kafka_services.tools import full

SHORT_SESSION = ("-X", "session.timeout.ms=6000", "-X", "heartbeat.interval.ms=500")


@full
def test_a_worker_that_wakes_after_a_rebalance_does_not_undo_newer_records(pipeline):
    products = range(40)

    def send(value):
        pipeline.send(*(price(n, value, partition=n % 2, timestamp=PAST_MS) for n in products))

    pipeline.create(partitions=2)
    send(1)
    zombie = pipeline.start(*SHORT_SESSION)
    pipeline.drain()
    with zombie.frozen():
        # These answer its outstanding fetch. All event times are equal, so only offsets order the records.
        send(2)
        send(3)
        pipeline.send(Record(None, "0", timestamp=PAST_MS))
        pipeline.start(*SHORT_SESSION, name="b")
        before = offsets(pipeline.drain())

    def shared(status):
        assert offsets(status) == before
        return {each["worker"] for each in status["partitions"]} == {"a", "b"}

    assert pipeline.status("both workers", shared)["records"] == 121
    assert pipeline.prices() == dict.fromkeys(products[1:], 3)


@full
def test_a_stalled_partition_that_moves_away_and_back_continues_at_its_checkpoint(pipeline, proxy, serialize):
    pipeline.create(partitions=2, format="avro")
    options = ("--schema-registry", proxy.url, *SHORT_SESSION)
    proxy.failure = (503, b"")
    pipeline.send(*(Record(serialize.price(n), partition=n % 2) for n in range(20)))
    pipeline.start(*options)
    pipeline.reach("stalled")
    second = pipeline.start(*options, name="b")
    pipeline.shared_by("a", "b")
    second.stop()
    pipeline.shared_by("a")
    proxy.failure = None
    status = pipeline.drain()
    assert (status["records"], status["dead_letters"]) == (20, 0)
    assert set(pipeline.rows()) == set(range(20))


@full
def test_a_worker_reconnects_after_metadata_without_brokers(pipeline):
    pipeline.create()
    pipeline.send(price(1))
    # Whether librdkafka recovers by itself depends on a race, so turn that off.
    properties = ("-X", "metadata.recovery.strategy=none", "-X", "topic.metadata.refresh.interval.ms=500")
    pipeline.start(*SHORT_SESSION, *properties)
    pipeline.drain()
    with pipeline.broker.unregistered():
        pipeline.reach("stalled", "cannot reach kafka")
    pipeline.send(price(2))
    pipeline.drain()
    pipeline.reach("running")
    assert pipeline.prices() == {1: 1, 2: 2}


@full
def test_registry_failures_are_retried_and_never_cached(pipeline, proxy, serialize):
    pipeline.create(format="avro")
    pipeline.send(serialize.price(1))
    proxy.failure = (0, b"")
    pipeline.start("--schema-registry", proxy.url)
    pipeline.reach("stalled", "registry")
    page = b"<html>Down for maintenance</html>"
    for proxy.failure in [(200, page), (200, b"{}"), (404, page), (401, b""), (500, b'{"error_code": 50001}')]:
        wanted = proxy.failed_requests + 1
        pipeline.wait("another request", lambda wanted=wanted: proxy.failed_requests >= wanted)
    proxy.failure = None
    assert pipeline.drain()["dead_letters"] == 0
    pipeline.reach("running")
    assert pipeline.prices() == {1: 1}


def test_a_worker_without_a_registry_does_not_reject_records_that_need_one(pipeline, registry, serialize):
    pipeline.create(format="avro")
    pipeline.send(serialize.price(1))
    worker = pipeline.start()
    pipeline.reach("stalled", "registry")
    worker.stop()
    assert pipeline.ingest("--schema-registry", registry.url) == {1: {"price": 1}}


@full
def test_a_worker_stays_in_its_group_and_in_bounded_memory_while_the_store_is_down(pipeline):
    pipeline.create(partitions=4)
    worker = pipeline.start(*SHORT_SESSION, "-X", "max.poll.interval.ms=6000")
    pipeline.shared_by("a")
    group = pipeline.consumer_group()
    # 400 MB that compress about as well as typical JSON. Headers take no time to decode.
    generator, count = random.Random(1), 20_000
    backlog = [
        price(n, partition=n % 4, headers={"padding": generator.randbytes(2000) + bytes(18_000)}) for n in range(count)
    ]
    with pipeline.store.frozen(1, 2, 3):
        # A consumer that does not poll for this long leaves its group. Nothing marks that moment but the clock.
        end = time.monotonic() + 10
        pipeline.send(*backlog, producer=pipeline.broker.producer({"compression.type": "zstd"}))
        time.sleep(max(0, end - time.monotonic()))
        pipeline.wait("the worker in its group", lambda: pipeline.broker.members(group) == 1)
    status = pipeline.drain()
    assert (status["records"], status["dead_letters"]) == (count, 0)
    assert pipeline.prices() == {n: n for n in range(count)}
    assert worker.peak_memory_mib() < 256


@full
def test_a_worker_that_starts_while_the_store_is_down_waits_for_it(pipeline):
    pipeline.create()
    pipeline.send(price(1))
    with pipeline.store.killed(1, 2, 3):
        worker = pipeline.start()
        pipeline.wait("a warning", lambda: "WARN" in worker.log())
    assert pipeline.drain()["dead_letters"] == 0
    assert pipeline.prices() == {1: 1}


@full
@pytest.mark.parametrize("fault", [pytest.param("killed", marks=full), "frozen"])
def test_a_broker_outage_stalls_the_source_until_it_ends(pipeline, fault):
    pipeline.create(partitions=2)
    pipeline.send(*prices(range(4), partitions=2))
    pipeline.ingest()
    with getattr(pipeline.broker, fault)():
        pipeline.reach("stalled", "kafka")
    pipeline.send(*prices(range(4, 8), partitions=2))
    status = pipeline.drain()
    assert (status["records"], status["dead_letters"]) == (8, 0)
    pipeline.reach("running")
    assert set(pipeline.rows()) == set(range(8))


@full
def test_a_full_memory_quota_stalls_only_its_own_source(pipeline, store, broker, tmp_path):
    def set_quota(mib):
        store.apply(f"{{kind: project, name: {pipeline.project}, quota: {{memory_mib: {mib}}}}}")

    def send(products):
        pipeline.send(*({"product_id": n, "text": f"{n:4000}"} for n in products))

    pipeline.create(features={"text": "String"})
    with Pipeline(store, broker, tmp_path) as other:
        other.create()
        pipeline.start(sources=[pipeline.source, other.source])
        send(range(300))
        pipeline.drain()
        set_quota(1)
        send(range(300, 1000))
        pipeline.reach("stalled", f"memory quota reached: project {pipeline.project}")
        other.send(*prices(range(100)))
        other.drain()
        assert len(other.prices()) == 100
    set_quota(10)
    assert pipeline.drain()["dead_letters"] == 0
    assert len(pipeline.rows()) == 1000
