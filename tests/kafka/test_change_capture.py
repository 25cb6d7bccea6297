"""A feature group equals its table, whatever the times of the change events. The events are handwritten."""

import itertools
import json
import random
import time

import pytest

from kafka_services.pipeline import PAST_MS, Record
from kafka_services.tools import full

TIMED = {"event_time": {"column": "at", "unit": "ms"}}
UNCHANGED = "__debezium_unavailable_value"
_produced = itertools.count(PAST_MS + 1_000_000)


def ms(second):
    return PAST_MS + second * 1000


def change(op, product, price=None, second=0, partition=0, key=None, before=None, **columns):
    """The commit time is `second`, and so is the column `at` unless it is given."""
    row = {"product_id": product, "price": price, "at": ms(second), **columns}
    images = {"before": before and row | before, "after": row}
    if op in "dt":
        images = {"before": {"product_id": product} if op == "d" else None, "after": None}
    value = {"op": op, "source": {"ts_ms": ms(second)}, **images}
    return Record(value, json.dumps(key or {"product_id": product}), partition, next(_produced))


def deliver(pipeline, *records):
    pipeline.send(*records)
    pipeline.drain()
    return pipeline.prices()


def rewind(pipeline):
    pipeline.control("rewind", "--to", "earliest")
    pipeline.drain()


def random_changes(generator, table, count, partitions):
    """Generates changes and applies them to `table`. All times are random, and updates may leave out the text."""
    for _ in range(count):
        product, value = generator.randrange(80), generator.randrange(10**6)
        op = generator.choice("uuurd" if product in table else "cr")
        text = UNCHANGED if op == "u" and generator.random() < 0.5 else str(value)
        second, at = generator.randrange(100), ms(generator.randrange(100))
        record = change(op, product, value, second, product % partitions, at=at, text=text)
        yield record
        if op == "d":
            del table[product]
            yield Record(None, record.key, record.partition, next(_produced))
        else:
            table[product] = {"price": value, "text": table[product]["text"] if text == UNCHANGED else text}


@full
@pytest.mark.parametrize("group", [pytest.param({}, marks=full), TIMED], ids=["commit time", "column"])
def test_order_survives_overlapping_workers_new_partitions_a_rewind_and_a_restore(pipeline, group, tmp_path):
    pipeline.create(2, format="debezium", group=group, features={"price": "Int64", "text": "String"})
    generator, table = random.Random(1), {}

    def start(name):
        # Workers in different consumer groups both read everything. Small fetches make many rounds.
        options = [f"group.id={name}", "topic.metadata.refresh.interval.ms=200", "max.partition.fetch.bytes=1000"]
        return pipeline.start(*(f"-X{option}" for option in options), name=name)

    def send(partitions):
        producer = pipeline.broker.producer({"batch.num.messages": 10})
        pipeline.send(*random_changes(generator, table, 150, partitions), producer=producer)

    def check():
        pipeline.drain()
        assert pipeline.rows() == table

    first, second = start("a"), start("b")
    send(2)
    check()
    pipeline.store.stoa("backup", tmp_path / "backup", "--project", pipeline.project)
    with second.frozen():
        send(2)
        check()
    send(2)
    first.kill()
    check()
    pipeline.broker.add_partitions(pipeline.topic, 3)
    send(3)
    check()
    rewind(pipeline)
    check()
    pipeline.store.stoa("restore", tmp_path / "backup", "--overwrite")
    check()


def test_a_time_is_raised_only_for_its_own_key_and_never_to_before_the_commit(pipeline):
    pipeline.create(format="debezium", group=TIMED)
    pipeline.start()
    deliver(pipeline, *(change("r", n, 1, 20, at=ms(10)) for n in range(1, 7)), change("d", 2, second=30))
    times = {1: ms(25), 2: ms(10), 3: ms(10**8), 4: "infinity", 5: None, 7: ms(5)}
    deliver(pipeline, *(change("u", n, 2, 40, at=at) for n, at in times.items()))
    found = {row["product_id"]: row["at"].timestamp() * 1000 for row in pipeline.dump()}
    assert found == {1: ms(25), **dict.fromkeys([2, 3, 4, 5], ms(40)), 6: ms(10), 7: ms(5)}


def test_a_rewind_repairs_rows_that_were_ordered_by_time(pipeline):
    # This writes what earlier releases wrote for a MySQL snapshot, which is stamped after the changes that follow it.
    fields = {"product_id": "$key.product_id", "price": "after.price"}
    pipeline.create(fields=fields, event_time="source.ts_ms", deletes={"field": "op", "equals": "d"})
    worker = pipeline.start()
    snapshot = [change("r", n, 10, 20) for n in (1, 2, 3)]
    assert deliver(pipeline, *snapshot, change("u", 1, 0, 5), change("d", 2, second=6)) == {1: 10, 2: 10, 3: 10}
    worker.stop()
    pipeline.define(format="debezium")
    pipeline.start()
    assert deliver(pipeline, change("u", 3, 7, 7)) == {1: 10, 2: 10, 3: 7}
    rewind(pipeline)
    assert pipeline.prices() == {1: 0, 3: 7}


@full
def test_a_rewind_fills_a_new_feature_and_brings_back_no_erased_value(pipeline):
    erased, options = 987_654_322, {"format": "debezium", "group": TIMED}
    pipeline.create(**options, features={"price": "Int64"})
    pipeline.start()
    backdated = [change("c", n, 1, 20, at=ms(0), text="old") for n in (1, 2, erased)]
    deliver(pipeline, *backdated, change("u", 2, 2, 30, text="new"))
    pipeline.store.stoa("forget", "product", f"product_id={erased}", "--yes", "--receipt", pipeline.dir / "receipt")
    later = int(time.time()) + 10 - PAST_MS // 1000
    deliver(pipeline, *(change("u", n, 3, later, text=UNCHANGED) for n in (1, 2, erased)))
    pipeline.define(**options, features={"price": "Int64", "text": "String"})
    rewind(pipeline)
    assert pipeline.rows() == {1: {"price": 3, "text": "old"}, 2: {"price": 3, "text": "new"}, erased: {"price": 3}}


@full
def test_dead_letters_and_truncates_are_replayed_in_their_place(pipeline):
    pipeline.create(2, format="debezium", features={"price": "Int8"})
    pipeline.start()
    deliver(pipeline, change("r", 1, 1, 20), change("u", 1, 1000, 5), *(change("r", n, 1000, 20) for n in (2, 3, 4)))
    deliver(pipeline, change("u", 2, 2, 5), change("d", 3, second=5), change("u", 4, 4, 5, partition=1))
    pipeline.define(format="debezium", features={"price": "Int32"})
    pipeline.control("replay")
    assert pipeline.prices() == {1: 1000, 2: 2, 4: 4}

    deliver(pipeline, change("t", 0, second=10), change("c", 2, 22, 9), change("c", 5, 5, 9, partition=1))
    assert "--truncates" in pipeline.command("replay").stdout
    assert len(pipeline.prices()) == 4
    pipeline.control("replay", "--truncates")
    assert pipeline.prices() == {2: 22, 5: 5}
    rewind(pipeline)
    assert pipeline.prices() == {2: 22, 5: 5}


def test_the_offsets_of_an_earlier_topic_do_not_hide_changes(pipeline):
    pipeline.create(format="debezium", group=TIMED)
    pipeline.start()
    deliver(pipeline, *(change("r", n, 1, 10) for n in range(20)))
    pipeline.topic += "-moved"
    pipeline.broker.create_topic(pipeline.topic)
    pipeline.send(*(change("r", n, 2, 20, at=ms(10)) for n in range(19, 4, -1)))
    pipeline.define(format="debezium", group=TIMED)
    assert deliver(pipeline) == {n: 1 if n < 5 else 2 for n in range(20)}


def test_an_entity_key_that_is_not_the_primary_key(pipeline):
    pipeline.create(format="debezium", group=TIMED)
    pipeline.start()
    rows = [change("r", 1, price, 30, key={"id": price}, at=ms(price)) for price in (20, 10)]
    assert deliver(pipeline, *rows, change("r", 2, 5, 30, key={"id": 5})) == {1: 20, 2: 5}
    moved = change("u", 3, 5, 25, key={"id": 5}, before={"product_id": 2, "at": ms(30)})
    assert deliver(pipeline, moved) == {1: 20, 3: 5}


@full
def test_an_older_table_row_does_not_delete_the_newer_one_of_its_key(pipeline):
    pipeline.create(format="debezium", group=TIMED, filter="price > 0")
    pipeline.start()

    def row(op, product, created, second, price=None, **before):
        key = {"id": before.get("product_id", product) * 100 + created}
        record = change(op, product, price or created, second, key=key, before=before or None, at=ms(created))
        if op == "d":
            record.value["before"] |= {"price": created, "at": ms(created)}
        return record

    deliver(pipeline, *(row("c", n, at, at) for n in (1, 2, 3, 4) for at in (10, 20)))
    left = change("u", 3, 0, 30, key={"id": 310}, before={"price": 10, "at": ms(10)})
    changes = [row("u", 5, 10, 30, product_id=1), row("d", 2, 10, 30), left, row("d", 4, 10, 30), row("d", 4, 20, 30)]
    expected = {1: 20, 2: 20, 3: 20}
    assert deliver(pipeline, *changes) == expected | {5: 10}
    # After the delete, key 4 stores this row with a later time than its own.
    assert deliver(pipeline, row("u", 4, 10, 40, product_id=5)) == expected | {4: 10}
    assert deliver(pipeline, row("u", 4, 10, 45, 11, product_id=4)) == expected | {4: 11}
    assert deliver(pipeline, row("u", 6, 10, 50, product_id=4)) == expected | {6: 10}
    rewind(pipeline)
    assert pipeline.prices() == expected | {6: 10}


@full
def test_a_rewind_applies_a_new_filter_and_a_wrong_path_deletes_nothing(pipeline):
    pipeline.create(format="debezium", filter="st = 'a'")
    pipeline.start()
    inserts = [change(op, n, n, st=st) for n, (op, st) in enumerate(["ca", "ra", "cb", "cb", "ca"])]
    assert set(deliver(pipeline, *inserts, change("u", 3, 3, 1, st="a"), change("u", 4, 4, 1, st="b"))) == {0, 1, 3}
    for condition, expected in [("st = 'b'", {2, 4}), ("after.st = 'a'", {2, 4}), ("st = 'a'", {0, 1, 3})]:
        pipeline.define(format="debezium", filter=condition)
        rewind(pipeline)
        assert set(pipeline.prices()) == expected, condition
    assert ["no column after" in reason for reason in pipeline.reasons().values()] == [True] * 7


def test_a_new_primary_key_without_its_large_column_is_a_dead_letter(pipeline):
    pipeline.create(format="debezium", features={"price": "Int64", "text": "String"})
    pipeline.start()
    old = [change("c", 1, 5, text="long"), change("d", 1, second=1)]
    assert deliver(pipeline, *old, Record(None, old[0].key), change("c", 2, 5, 1, text=UNCHANGED)) == {}
    assert "new primary key" in pipeline.reasons()[3]


def test_a_worker_needs_no_access_to_personal_features(pipeline):
    pipeline.create(format="debezium", group={"features": [{"name": "price", "type": "Int64", "personal": True}]})
    pipeline.store.apply(json.dumps({"kind": "project", "name": pipeline.project, "access": {"owners": ["admin"]}}))
    pipeline.start("--api-key", pipeline.store.key(pipeline.project, "writer"))
    deliver(pipeline, change("r", 1, 10, 20))
    assert deliver(pipeline, change("u", 1, 0, 5)) == {1: 0}


def test_one_worker_reads_all_partitions(pipeline):
    pipeline.create(2, format="debezium")
    workers = {name: pipeline.start(name=name) for name in "ab"}
    group = pipeline.consumer_group()
    pipeline.wait("both workers", lambda: pipeline.broker.members(group) == 2)
    assert deliver(pipeline, change("r", 1, 10, 20), change("u", 1, 0, 5, partition=1)) == {1: 0}
    status = pipeline.status("one reader", lambda status: len({each["worker"] for each in status["partitions"]}) == 1)
    workers[status["partitions"][0]["worker"]].stop()
    assert deliver(pipeline, change("u", 1, 7, 4, partition=1)) == {1: 7}


def test_infinite_dates_can_be_read_over_http(pipeline):
    pipeline.create(format="debezium", features={"since": "Date", "until": "Timestamp"})
    features = [{"group": pipeline.group, "feature": name} for name in ("since", "until")]
    view = {"kind": "feature_view", "project": pipeline.project, "name": "v", "version": 1, "entities": ["product"]}
    pipeline.store.apply(json.dumps({**view, "features": features}))
    pipeline.send(change("u", 1, since=-2147472691, until="infinity"))
    pipeline.ingest()
    body, key = {"keys": {"product_id": [1]}, "linearizable": True}, pipeline.store.key(pipeline.project, "reader")
    text = pipeline.store.ask("POST", f"/v1/views/{pipeline.project}/v@1/read", key, json=body).text
    assert '"0001-01-01"' in text and '"9999-12-31T23:59:59.999999Z"' in text


def repeat_snapshot(pipeline):
    """Key 1 has 10 rows and remembers 3 IDs. Only the second snapshot has an 11th row, and a second one of key 2."""
    count = {"name": "events", "function": "count", "window": "1d"}
    group = {**TIMED, "event_id": {"columns": ["id"], "limit": 3}, "aggregates": [count]}
    pipeline.create(format="debezium", group=group, features={"price": "Int64", "id": "Int64"})
    pipeline.start()
    first = [(1, n) for n in (0, 7, 8, 9, 10, 1, 2, 3, 4, 5)] + [(n, 0) for n in range(2, 12)]
    for rows in (first[:5], first[5:], [*first, (1, 6), (2, 1)]):
        deliver(pipeline, *(change("r", product, 1, n, id=n) for product, n in rows))


def test_a_repeated_snapshot_does_not_count_forgotten_ids_again(pipeline):
    repeat_snapshot(pipeline)
    assert ["stoa rebuild" in reason for reason in pipeline.reasons().values()] == [True] * 8
    assert "8 left out" in pipeline.command("replay").stdout
    counts = {product: row["events"] for product, row in pipeline.rows().items()}
    assert counts == {1: 10, 2: 2} | dict.fromkeys(range(3, 12), 1)


def test_inserts_count_once_and_other_changes_are_reported(pipeline):
    total = {"name": "total", "function": "sum", "of": "price", "window": "1d"}
    group = {**TIMED, "event_id": "id", "aggregates": [total]}
    options = {"format": "debezium", "group": group, "features": {"price": "Int64", "id": "Int64"}}
    pipeline.create(**options)
    worker = pipeline.start()
    inserts = [change(op, 1, 10, id=n) for op in "ccr" for n in range(20)]
    harmless = change("u", 1, 10, id=0, status="sent", before={"status": "new"})
    others = [change("u", 1, 99, id=0, before={"price": 10}), change("u", 1, 99, id=77), change("d", 1)]
    deliver(pipeline, *inserts, harmless, *others)
    assert pipeline.rows()[1]["total"] == 200
    assert set(pipeline.reasons()) == {61, 62, 63}

    worker.stop()
    pipeline.define(**options, filter="status = 'paid'")
    worker = pipeline.start()
    paid = change("u", 2, 7, id=30, status="paid", before={"status": "new"})
    deliver(pipeline, change("c", 2, 6, id=30, status="new"), paid, paid)
    assert pipeline.rows()[2]["total"] == 7

    worker.stop()
    remedy = "$op IN ('c', 'r')"
    assert all(remedy in reason for reason in pipeline.reasons().values())
    pipeline.define(**options, filter=remedy)
    pipeline.start()
    deliver(pipeline, *others, Record(None, others[-1].key), change("c", 1, 5, id=20))
    assert (pipeline.rows()[1]["total"], len(pipeline.reasons())) == (205, 3)
