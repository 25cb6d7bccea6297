"""The producer and the Redis baseline of `stoa-bench ingest`. Needs `pip install confluent-kafka redis[hiredis]`.

ingest_peers.py produce BROKERS TOPIC FIRST_ID RECORDS RATE   RATE 0 is unlimited; otherwise prints latency probes
ingest_peers.py acknowledged ...                              the same, with probes timed at the broker's response
ingest_peers.py events BROKERS TOPIC RECORDS KEYS             random keys, with times over the past week
ingest_peers.py redis BROKERS TOPIC RECORDS SOCKET            prints a line when done, then waits for its input
"""

import json
import random
import sys
import time
from functools import partial

from confluent_kafka import Consumer, KafkaError, Message, Producer

FEATURES = 8
PROBES_PER_SECOND = 200


def record_tails(seed: int) -> list[bytes]:
    chosen = random.Random(seed)
    values = [{f"f{n}": round(chosen.uniform(0, 1000), 3) for n in range(FEATURES)} for _ in range(65_521)]
    return [json.dumps(value, separators=(",", ":"))[1:].encode() for value in values]


def print_acknowledged(key: int, produced: float, error: KafkaError | None, message: Message) -> None:
    """The callback may run later than the response arrived, so the time comes from librdkafka."""
    assert error is None, error
    print(key, round((produced + (message.latency() or 0)) * 1e6), flush=True)


def produce(brokers: str, topic: str, first: int, records: int, rate: int, *, from_ack: bool) -> None:
    producer = Producer({"bootstrap.servers": brokers, "compression.type": "lz4", "queue.buffering.max.messages": 0})
    tails = record_tails(first)
    if rate:
        # The first record waits for the producer to connect, which is not part of the measurement.
        producer.produce(topic, b'{"id":-1,%s' % tails[0])
        producer.flush(120)
    burst = max(1, rate // PROBES_PER_SECOND) if rate else 10_000
    started = time.time()
    for done in range(0, records, burst):
        if rate:
            # The probe carries its scheduled time, so a producer that falls behind does not hide the delay.
            due = started + done / rate
            while from_ack and (left := due - time.time()) > 0.001:
                producer.poll(left)
            time.sleep(max(0.0, due - time.time()))
            if not from_ack:
                print(first + done, round(due * 1e6), flush=True)
        for key in range(first + done, first + min(done + burst, records)):
            probe = partial(print_acknowledged, key, time.time()) if from_ack and key == first + done else None
            producer.produce(topic, b'{"id":%d,%s' % (key, tails[key % len(tails)]), b"%d" % key, on_delivery=probe)
        producer.poll(0)
    if producer.flush(120):
        sys.exit("some records were not delivered")


def produce_events(brokers: str, topic: str, records: int, keys: int) -> None:
    """A third of the records each fall in the last hour, the rest of the last day, and the rest of the week."""
    producer = Producer({"bootstrap.servers": brokers, "compression.type": "lz4", "queue.buffering.max.messages": 0})
    chosen, tails, now, hours = random.Random(0), record_tails(0), time.time(), [167, 24, 1, 0]
    for number in range(records):
        key, (third, done) = chosen.randrange(keys), divmod(3 * number, records)
        at = now - 3600 * (hours[third] + (hours[third + 1] - hours[third]) * done / records)
        producer.produce(
            topic,
            b'{"id":%d,"event":%d,%s' % (key, number, tails[number % len(tails)]),
            b"%d" % key,
            timestamp=int(at * 1e3),
        )
        if number % 10_000 == 0:
            producer.poll(0)
    if producer.flush(120):
        sys.exit("some records were not delivered")


def consume_into_redis(brokers: str, topic: str, records: int, socket: str) -> None:
    import redis  # Only this baseline needs it.

    settings = {"bootstrap.servers": brokers, "group.id": "python", "auto.offset.reset": "earliest"}
    consumer = Consumer({**settings, "fetch.queue.backoff.ms": 5})
    consumer.subscribe([topic])
    pipeline = redis.Redis(unix_socket_path=socket).pipeline(transaction=False)
    while records > 0:
        for message in consumer.consume(min(records, 1_000), 1):
            row = json.loads(message.value() or b"")
            pipeline.hset(row.pop("id"), mapping=row)
            records -= 1
        pipeline.execute()
    print("done", flush=True)
    sys.stdin.readline()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["produce" | "acknowledged" as action, brokers, topic, first, records, rate]:
            produce(brokers, topic, int(first), int(records), int(rate), from_ack=action == "acknowledged")
        case ["events", brokers, topic, records, keys]:
            produce_events(brokers, topic, int(records), int(keys))
        case ["redis", brokers, topic, records, socket]:
            consume_into_redis(brokers, topic, int(records), socket)
        case _:
            sys.exit(__doc__)
