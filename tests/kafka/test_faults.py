"""Two workers ingest a disorderly stream while processes fail. STOA_TEST_RECORDS sets its minimum length."""

import json
import os
import random
import re
import threading
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from kafka_services.pipeline import PAST_MS, WAIT_S, Pipeline, Record, offsets

RECORDS = int(os.environ.get("STOA_TEST_RECORDS", 40_000))
# Most rows get only a few records, so that a lost record is likely to change the result.
PRODUCTS = RECORDS // 3
PARTITIONS = 6
FEATURES = ("price", "stock")
AGGREGATES = [
    {"name": "events", "function": "count", "window": "1d"},
    {"name": "total", "function": "sum", "of": "stock", "window": "1d"},
]
WORKER_OPTIONS = ("-X", "session.timeout.ms=6000", "-X", "heartbeat.interval.ms=500")


def generate(seed):
    """Endless records: full and partial updates, ties, late events, duplicates, deletes and bad ones."""
    generator = random.Random(seed)
    recent = deque(maxlen=1000)
    for number in range(2**62):
        product, partition = generator.randrange(PRODUCTS), generator.randrange(PARTITIONS)
        at = PAST_MS + number * 100 // RECORDS * 1000
        if generator.random() < 0.1:
            at -= generator.randrange(100) * 1000
        chosen = generator.choice([FEATURES, FEATURES, FEATURES[:1], FEATURES[1:]])
        value = {"product_id": product, "at": at, **dict.fromkeys(chosen, number)}
        kind = generator.random()
        if kind < 0.01:
            value = generator.choice([json.dumps(value).encode()[:-2], {**value, "stock": "many"}, {"at": at}])
        elif kind < 0.03:
            value = None
        recent.append(Record(value, None if isinstance(value, dict) else str(product), partition, at))
        yield generator.choice(recent) if generator.random() < 0.05 else recent[-1]


def compute(messages):
    """The rows that a topic must produce, and the positions of its bad records."""
    newest, bad = {}, set()
    for message in messages:
        try:
            if message.value() is None:
                product, at, values = int(message.key()), message.timestamp()[1], dict.fromkeys(FEATURES)
            else:
                event = json.loads(message.value())
                product, at = event["product_id"], event["at"]
                values = {name: int(event[name]) for name in FEATURES if name in event}
        except ValueError, KeyError:
            bad.add((message.partition(), message.offset()))
            continue
        order = (at, message.offset(), message.partition())
        for name, value in values.items():
            if (product, name) not in newest or newest[product, name][0] < order:
                newest[product, name] = (order, value)
    rows = {}
    for (product, name), (_, value) in newest.items():
        if value is not None:
            rows.setdefault(product, {})[name] = value
    return rows, bad


def aggregate(messages, bad):
    """The count and sum of each product."""
    totals = {}
    for message in messages:
        if message.value() is not None and (message.partition(), message.offset()) not in bad:
            event = json.loads(message.value())
            count, total = totals.get(event["product_id"], (0, 0))
            totals[event["product_id"]] = count + 1, total + event.get("stock", 0)
    return totals


class Stream:
    """Produces a steady trickle for as long as the faults take, and bursts on request."""

    def __init__(self, pipeline):
        self.pipeline = pipeline
        self.sent = self.burst_end = 0
        self.records = generate(seed=1)
        self.errors = []
        self.finished = threading.Event()

    @contextmanager
    def flowing(self):
        self.finished.clear()
        with ThreadPoolExecutor(1) as pool:
            self.task = pool.submit(self._produce)
            try:
                yield
            finally:
                self.finish()

    def finish(self):
        """Returns when the broker has all records, including the rest of a burst."""
        self.finished.set()
        self.task.result()

    def burst(self, count):
        """Returns when half of the records have been sent."""
        self.burst_end = max(self.sent, self.burst_end) + count
        while self.sent < self.burst_end - count // 2:
            assert not self.task.done(), self.task.exception()
            time.sleep(0.005)

    def _produce(self):
        properties = {"compression.type": "lz4", "enable.idempotence": True, "message.timeout.ms": 0}
        producer = self.pipeline.broker.producer(properties)
        for record in self.records:
            record.produce(producer, self.pipeline.topic, lambda error, _: error and self.errors.append(error))
            self.sent += 1
            if self.sent % 100 == 0:
                producer.poll(0)
            if self.sent >= self.burst_end and self.finished.wait(0.005):
                break
        assert producer.flush(WAIT_S) == 0
        assert not self.errors


def test_values_and_dead_letters_are_exact_while_workers_the_broker_and_nodes_fail(pipeline):
    store, broker = pipeline.store, pipeline.broker
    pipeline.create(PARTITIONS, group={"event_time": {"column": "at", "unit": "ms"}})
    # A second source aggregates the same topic.
    totals = Pipeline(store, broker, pipeline.dir)
    totals.topic = pipeline.topic
    group = {"event_time": {"column": "at", "unit": "ms"}, "aggregates": AGGREGATES}
    totals.define(group=group, deletes="ignore", dead_letter_topic=totals.dead_letter_topic)
    sources = [pipeline.source, totals.source]
    workers = {name: pipeline.start(*WORKER_OPTIONS, name=name, sources=sources) for name in "ab"}

    def kill_worker():
        workers["a"].kill()
        pipeline.drain()
        workers["a"] = pipeline.start(*WORKER_OPTIONS, name="a", sources=sources)

    def freeze_worker():
        with workers["b"].frozen():
            pipeline.drain()

    def kill_broker():
        with broker.killed():
            pass

    def freeze_broker():
        # The broker wakes up fenced, which can make this producer forget its address.
        stream.finish()
        with broker.frozen():
            # Longer than the workers' sessions.
            time.sleep(7)

    def kill_node():
        with store.killed(1):
            pipeline.drain()

    def freeze_node():
        with store.frozen(2):
            pipeline.drain()

    def split_partition():
        partition = re.search(r"(\d+)\W+[\d.]+ %", store.stoa("partition", "list"))[1]
        store.stoa("partition", "split", partition, "--wait", str(WAIT_S))

    faults = [kill_worker, kill_node, split_partition, kill_broker, freeze_worker, freeze_node, freeze_broker]
    stream = Stream(pipeline)
    with stream.flowing():
        for fault in faults:
            pipeline.shared_by("a", "b")
            totals.shared_by("a", "b")
            pipeline.drain()
            stream.burst(RECORDS // len(faults) + 1)
            began, sent = time.monotonic(), stream.sent
            fault()
            print(f"{fault.__name__}: {time.monotonic() - began:.1f} s, from record {sent} to {stream.sent}")
    with stream.flowing():
        stream.burst(1000)
    status = pipeline.drain()

    rows, bad = compute(broker.read(pipeline.topic))
    assert sum(offsets(status).values()) == stream.sent >= RECORDS
    assert (status["records"], status["dead_letters"]) == (stream.sent, len(bad))
    assert set(pipeline.dead_letters()) == bad
    found = pipeline.rows()
    wrong = [(n, found.get(n), rows.get(n)) for n in rows.keys() | found.keys() if found.get(n) != rows.get(n)]
    assert not wrong, f"{len(wrong)} rows differ; product, found and expected: {wrong[:10]}"
    totals.drain()
    found = {product: (row["events"], row["total"]) for product, row in totals.rows().items()}
    wrong = sorted(found.items() ^ aggregate(broker.read(pipeline.topic), bad).items())
    assert not wrong, f"{len(wrong)} counts and sums differ: {wrong[:10]}"
    assert max(worker.peak_memory_mib() for worker in workers.values()) < 256
