"""Unusable records."""

import json
import random
import struct

import pytest

from kafka_services.pipeline import PAST_MS, Record, header, price
from kafka_services.tools import full


def listed(pipeline):
    return [json.loads(line) for line in pipeline.control("dead-letters", "--json").splitlines()]


def test_each_kind_of_unusable_record_becomes_a_dead_letter_with_its_reason(pipeline):
    pipeline.create(group={"event_time": "at"})
    good = {"product_id": 1, "price": 1, "at": PAST_MS}
    bad = [
        (b'{"product_id": 1, "pri', ""),
        (b"\xff\xfe", ""),
        (b"[1]", ""),
        (b'{"price":' + b"[" * 100_000, ""),
        ({"price": 1, "at": PAST_MS}, "product_id"),
        ({**good, "product_id": None}, "product_id"),
        ({**good, "price": "cheap"}, "price"),
        ({**good, "stock": 2**31}, "stock"),
        ({**good, "stock": 1.5}, "stock"),
        ({**good, "at": "yesterday"}, "yesterday"),
        ({**good, "at": "2200-01-01T00:00:00Z"}, "future"),
        (Record(None), "key"),
    ]
    pipeline.send(*(record for record, _ in bad), {**good, "product_id": 2})
    pipeline.start()
    assert pipeline.drain()["dead_letters"] == len(bad)
    reasons = pipeline.reasons()
    assert sorted(reasons) == list(range(len(bad)))
    for offset, (_, word) in enumerate(bad):
        assert reasons[offset] and word in reasons[offset]
    assert pipeline.prices() == {2: 1}
    pipeline.reach("running")


def test_a_dead_letter_keeps_the_record_and_says_where_it_came_from(pipeline):
    pipeline.dead_letter_topic = f"{pipeline.topic}-rejects"
    pipeline.create(partitions=2, dead_letter_topic=pipeline.dead_letter_topic)
    pipeline.send(price(1, partition=1), Record(b"\xff{", b"\x00key", 1, PAST_MS, {"trace": b"\x01"}))
    pipeline.start()
    pipeline.drain()
    [letter] = pipeline.dead_letters().values()
    assert (letter.key().decode(), letter.value()) == (f"{pipeline.source}:{pipeline.topic}:1:1", b"\xff{")
    headers = dict(letter.headers())
    assert headers.pop("stoa.error")
    assert headers == {
        "trace": b"\x01",
        "stoa.source": pipeline.source.encode(),
        "stoa.topic": pipeline.topic.encode(),
        "stoa.partition": b"1",
        "stoa.offset": b"1",
        "stoa.timestamp": str(PAST_MS).encode(),
        "stoa.key": b"\x00key",
    }


def test_a_header_name_that_is_not_utf8_does_not_block_the_source(pipeline):
    pipeline.create()
    headers = {b"\xff\xfe": b"1"}
    pipeline.send(Record(b"{", headers=headers), price(1, headers=headers))
    pipeline.start()
    pipeline.drain()
    assert [each["offset"] for each in listed(pipeline)] == [0]
    assert pipeline.prices() == {1: 1}


def test_a_bad_record_near_the_size_limit_is_kept_whole(pipeline):
    pipeline.create()
    # The broker's limit is 1,048,588 bytes, which the headers of the dead letter exceed.
    value = b"{" + random.Random(1).randbytes(1_048_480)
    pipeline.send(value, price(1), producer=pipeline.broker.producer({"message.max.bytes": 2_000_000}))
    pipeline.start()
    pipeline.drain()
    assert pipeline.dead_letters()[0, 0].value() == value
    assert pipeline.prices() == {1: 1}


def test_a_record_too_large_for_the_dead_letter_topic_is_reported_and_does_not_block(pipeline):
    pipeline.broker.create_topic(pipeline.dead_letter_topic, config={"max.message.bytes": "10000"})
    pipeline.create()
    pipeline.send(b"{" + random.Random(1).randbytes(100_000), price(1))
    pipeline.start()
    pipeline.drain()
    assert header(pipeline.dead_letters()[0, 0], "stoa.omitted")
    assert pipeline.prices() == {1: 1}


def test_a_value_too_large_for_the_store_does_not_hold_back_its_batch(pipeline):
    pipeline.create(features={"text": "String"})
    pipeline.send(*({"product_id": n, "text": "x" * (100_000 if n == 5 else 1)} for n in range(10)))
    pipeline.start()
    pipeline.drain()
    assert list(pipeline.reasons()) == [5]
    assert set(pipeline.rows()) == set(range(10)) - {5}


@pytest.mark.parametrize("damage", ["unknown schema", "truncated", "no header"])
def test_damaged_avro_becomes_a_dead_letter(pipeline, registry, serialize, damage):
    pipeline.create(format="avro")
    good = serialize.price(1)
    bad = {"unknown schema": struct.pack(">bi", 0, 999_999) + good[5:], "truncated": good[:-1], "no header": good[5:]}
    pipeline.send(bad[damage], serialize.price(2))
    pipeline.start("--schema-registry", registry.url)
    pipeline.drain()
    assert list(pipeline.reasons()) == [0]
    assert pipeline.prices() == {2: 2}


def test_the_listing_shows_a_repeated_dead_letter_once(pipeline):
    pipeline.create()
    assert listed(pipeline) == []
    pipeline.send(b"{", price(1), {"product_id": 2, "price": "cheap"})
    pipeline.start()
    pipeline.drain()
    pipeline.control("rewind", "--to", "earliest")
    pipeline.wait("the repeats", lambda: sum(pipeline.broker.end_offsets(pipeline.dead_letter_topic).values()) >= 4)
    letters = listed(pipeline)
    assert sorted((each["partition"], each["offset"]) for each in letters) == [(0, 0), (0, 2)]
    assert {each["offset"]: each["error"] for each in letters} == pipeline.reasons()
    assert "cheap" in pipeline.control("dead-letters")


def test_replay_writes_what_a_corrected_definition_can_read_at_its_original_time(pipeline):
    pipeline.create()
    pipeline.send(
        *(Record({"id": n, "price": n}, timestamp=PAST_MS) for n in (1, 2)),
        Record({"id": 3, "price": "cheap"}, timestamp=PAST_MS),
        Record({"id": 2, "product_id": 2, "price": 20}, timestamp=PAST_MS),
    )
    pipeline.start()
    assert pipeline.drain()["dead_letters"] == 3

    pipeline.define(fields={"product_id": "id"})
    assert pipeline.command("replay").returncode == 1
    assert pipeline.prices() == {1: 1, 2: 20}

    pipeline.define(fields={"product_id": "id", "price": "missing", "stock": "id"})
    pipeline.control("replay")
    assert pipeline.rows() == {1: {"price": 1, "stock": 1}, 2: {"price": 20, "stock": 2}, 3: {"stock": 3}}
    assert {row["_event_time"].timestamp() * 1000 for row in pipeline.dump()} == {PAST_MS}


@full
def test_a_replay_compares_with_later_records_under_the_current_event_time(pipeline):
    def record(product, sent=0, **fields):
        return Record({"product_id": product, "at": PAST_MS, **fields}, timestamp=PAST_MS + 60_000 + sent)

    group, large = {"event_time": "at"}, 3_000_000_000
    pipeline.create(group=group)
    letters = [record(1, stock=large), record(2, stock=large), record(3, stock=large, price=7), record(4, stock=large)]
    pipeline.send(*letters, *(record(product, sent, stock=5) for product, sent in [(1, 0), (2, 0), (3, 1), (4, -1)]))
    pipeline.start()
    assert pipeline.drain()["dead_letters"] == 4
    pipeline.broker.delete_records(pipeline.topic, 5)
    pipeline.define({"price": "Float64", "stock": "Int64"}, group, event_time="$timestamp")
    for _ in range(2):
        output = pipeline.command("replay").stdout
        assert pipeline.rows() == {1: {"stock": 5}, 2: {"stock": 5}, 3: {"stock": 5, "price": 7}, 4: {"stock": large}}
        assert "2 written, 1 skipped, 1 still unusable" in output and "send its record to the topic again" in output
    pipeline.send(letters[0])
    pipeline.drain()
    pipeline.control("replay")
    assert pipeline.rows()[1] == {"stock": large}


@full
def test_a_replay_with_another_event_time_keeps_the_order_of_deletes(pipeline):
    group = {"event_time": "at"}
    pipeline.create(group=group)
    pipeline.send(Record(None, '{"id": 1}'), Record({"product_id": 1, "at": PAST_MS, "price": 1}, '{"id": 1}'))
    pipeline.send(Record({"price": 2}, '{"id": 2}'), Record(None, '{"id": 2, "product_id": 2}'))
    pipeline.start()
    assert pipeline.drain()["dead_letters"] >= 2
    pipeline.define(group=group, event_time="$timestamp", fields={"product_id": "$key.id"})
    pipeline.control("replay")
    assert pipeline.prices() == {1: 1}
