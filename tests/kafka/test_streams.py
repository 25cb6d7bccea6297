"""Each record counts once in aggregates: through shared topics, replays, replaced sources and a move of the topic."""

import json
import os
import subprocess
from datetime import UTC, datetime

import pytest

from kafka_services.broker import Broker
from kafka_services.pipeline import PAST_MS, Pipeline, Record
from kafka_services.tools import full

GROUP = {"aggregates": [{"name": "events", "function": "count", "window": "1d"}]}


def counts(pipeline):
    pipeline.drain()
    return {product: row["events"] for product, row in pipeline.rows().items()}


def events(numbers):
    """One per second, for two products. `stock` identifies the event."""
    return [Record({"product_id": n % 2, "stock": n}, timestamp=PAST_MS + 1000 * n) for n in numbers]


def time_of(number):
    return datetime.fromtimestamp(PAST_MS // 1000 + number, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def source(pipeline, name, **options):
    names = {"project": pipeline.project, "name": name, "topic": pipeline.topic, "group": pipeline.group}
    return json.dumps({"kind": "source", "format": "json", **names, **options})


@full
def test_sources_share_a_topic_and_a_feature_group_and_rows_share_a_key(pipeline):
    pipeline.create(group=GROUP)
    with pytest.raises(AssertionError, match="only one of its sources"):
        pipeline.store.apply(source(pipeline, "twin"))
    others = {
        "other": {"fields": {"product_id": "other"}},
        "items": {"fields": {"product_id": "items.id"}, "explode": "items"},
    }
    pipeline.store.apply("\n---\n".join(source(pipeline, name, **options) for name, options in others.items()))
    assert "stream" not in pipeline.store.stoa("plan", pipeline.store.dir / "definitions.yaml")
    pipeline.send(*[{"product_id": 1, "other": 1, "items": [{"id": 1}, {"id": 2}, {"id": 1}]}] * 3)
    names = [pipeline.source, *(f"{pipeline.project}/{name}" for name in others)]
    pipeline.start(sources=names)
    for pipeline.source in names:
        pipeline.drain()
    assert counts(pipeline) == {1: 12, 2: 3}

    with pytest.raises(AssertionError, match="stoa source pause"):
        pipeline.store.apply(source(pipeline, "items", fields={"product_id": "x"}))
    pipeline.store.stoa("drop", "source", pipeline.source, "--yes")
    pipeline.store.apply(source(pipeline, "items", **others["items"]))
    assert counts(pipeline) == {1: 12, 2: 3}


@full
def test_dead_letters_count_once_in_whatever_order_they_become_usable(pipeline):
    pipeline.create(group=GROUP)
    pipeline.broker.create_topic(pipeline.dead_letter_topic, 3)
    neighbor = Pipeline(pipeline.store, pipeline.broker, pipeline.dir)
    neighbor.topic = pipeline.topic
    neighbor.define(group=GROUP, fields={"product_id": "all"})
    pipeline.send(*({name: 1, "all": 1, "price": 1} for name in [*"abcabc", "product_id"]))
    pipeline.start(sources=[pipeline.source, neighbor.source])
    assert counts(pipeline) == {1: 1}
    for path, expected in [("c", 3), ("b", 5), ("c", 5), ("a", 7), ("all", 7)]:
        pipeline.define(group=GROUP, fields={"product_id": path})
        done = pipeline.command("replay")
        assert (done.returncode, counts(pipeline)) == (path != "all", {1: expected}), done
    assert counts(neighbor) == {1: 7}
    assert "0 written, 6 skipped, 0 still unusable" in pipeline.control("replay")


@pytest.mark.skipif("STOA_PYTHON" not in os.environ, reason="needs the Python package")
def test_history_agrees_with_repeated_replays_of_exploded_records(pipeline, tmp_path):
    store, options = pipeline.store, {"group": GROUP | {"history": True}, "explode": "items"}
    pipeline.create(**options)
    view = {"kind": "feature_view", "project": pipeline.project, "name": "prices", "version": 1}
    store.apply(
        json.dumps(view | {"entities": ["product"], "features": [{"group": pipeline.group, "feature": "events"}]})
    )
    command = [os.environ["STOA_PROGRAM"], "archive", "--to", tmp_path / "history"]
    with subprocess.Popen(command, env=store.env()) as archiver:
        try:
            pipeline.send(*(Record({"items": [{name: 1}] * 2}, timestamp=PAST_MS) for name in ["a", "b", "product_id"]))
            pipeline.start()
            pipeline.drain()
            for name in "baba":
                pipeline.define(**options, fields={"product_id": f"items.{name}"})
                pipeline.command("replay")
            assert counts(pipeline) == {1: 6}
            assert "all agree with history" in store.stoa("compare", pipeline.group)
        finally:
            archiver.terminate()


@full
def test_a_record_that_is_read_again_counts_either_directly_or_by_replay(pipeline):
    pipeline.create(group=GROUP)
    pipeline.send({"product_id": 1}, {"id": 2}, {"product_id": 3, "id": 3})
    pipeline.start()
    assert counts(pipeline) == {1: 1, 3: 1}
    pipeline.store.stoa("drop", "source", pipeline.source, "--yes")
    pipeline.define(group=GROUP, fields={"product_id": "id"})
    assert counts(pipeline) == {1: 1, 3: 1}
    for path in ("id", "product_id"):
        pipeline.define(group=GROUP, fields={"product_id": path})
        assert "1 left out because they may have been counted" in pipeline.command("replay").stdout
        assert counts(pipeline) == {1: 1, 2: 1, 3: 1}


@full
@pytest.mark.parametrize("remedy", ["rewind", "force"])
def test_a_replacement_that_repeats_a_period_stops(pipeline, remedy):
    pipeline.create(group=GROUP)
    pipeline.send(*events(range(4)))
    pipeline.start()
    assert counts(pipeline) == {0: 2, 1: 2}
    pipeline.topic += "-copy"
    pipeline.create(group=GROUP)
    pipeline.send(*events(range(6)))
    pipeline.reach("stopped", "count twice")
    if remedy == "rewind":
        pipeline.control("rewind", "--to", time_of(4))
    else:
        pipeline.define(group=GROUP, allow_overlap=True)
        pipeline.control("resume")
    assert counts(pipeline) == dict.fromkeys([0, 1], 3 if remedy == "rewind" else 5)


@full
@pytest.mark.parametrize("records", [pytest.param(2, marks=full), 8])
def test_a_new_source_does_not_skip_the_records_of_a_recreated_topic(pipeline, records):
    pipeline.create(group=GROUP)
    pipeline.send(*events(range(4)))
    worker = pipeline.start()
    pipeline.drain()
    worker.stop()
    pipeline.store.stoa("drop", "source", pipeline.source, "--yes")
    pipeline.broker.delete_topic(pipeline.topic)
    pipeline.create(group=GROUP)
    pipeline.send(*events(range(4, 4 + records)))
    pipeline.start()
    pipeline.reach("stopped", "`stream`")
    pipeline.define(group=GROUP, stream="second")
    assert counts(pipeline) == dict.fromkeys([0, 1], 2 + records // 2)


@full
def test_a_transaction_marker_at_the_checkpoint_reveals_a_recreated_topic(pipeline):
    pipeline.create()
    pipeline.send(*events(range(2)))
    worker = pipeline.start()
    pipeline.drain()
    worker.stop()
    pipeline.broker.delete_topic(pipeline.topic)
    pipeline.broker.create_topic(pipeline.topic)
    producer = pipeline.broker.producer({"transactional.id": pipeline.topic})
    producer.init_transactions()
    for record in events([2, 3]):
        producer.begin_transaction()
        pipeline.send(record, producer=producer)
        producer.commit_transaction()
    pipeline.start()
    pipeline.reach("stopped", "holds no record")


@full
def test_the_procedure_for_moving_to_another_kafka_cluster(pipeline, tmp_path):
    plain, counted, with_ids = pipeline, *(Pipeline(pipeline.store, pipeline.broker, tmp_path) for _ in range(2))
    groups = {plain: {}, counted: GROUP, with_ids: GROUP | {"event_id": "stock"}}
    names = [each.source for each in groups]
    for each, group in groups.items():
        each.create(group=group)
        each.send(*events(range(20)))
    worker = pipeline.start(sources=names)
    for each in groups:
        each.control("status", "--wait", "120")
    worker.stop()

    (tmp_path / "new").mkdir()
    with Broker(tmp_path / "new") as new:
        for each in groups:
            each.broker = new
            new.create_topic(each.topic)
            # The last six records were mirrored, and four are new.
            each.send(*events(range(14, 24)))
        # Without the next step, nothing is read.
        worker = pipeline.start(sources=names)
        for each in groups:
            each.reach("stopped", "another kafka cluster")
        worker.stop()
        for each, group in groups.items():
            each.define(group=group, stream="new_cluster", start=time_of(20 if each is counted else 16))
        worker = pipeline.start(sources=names)
        assert counts(counted) == counts(with_ids) == {0: 12, 1: 12}
        plain.drain()
        assert plain.rows() == {0: {"stock": 22}, 1: {"stock": 23}}
        worker.stop()
