"""Starting, watching and controlling sources and workers."""

import json
import re
import shutil
import signal
import subprocess
from contextlib import closing
from datetime import UTC, datetime

import pytest
from confluent_kafka import TopicPartition

from kafka_services.pipeline import PAST_MS, Pipeline, Record, offsets, price, prices
from kafka_services.store import Store
from kafka_services.tools import full, program


def time_text(ms):
    return datetime.fromtimestamp(ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


@full
def test_status_shows_workers_and_offsets_and_kafka_has_a_copy(pipeline):
    pipeline.create(partitions=2)
    assert pipeline.status()["state"] == "no_worker"
    pipeline.send(*prices(range(5), partitions=2))
    pipeline.ingest()
    status = pipeline.status("no lag", lambda status: status["lag"] == 0 and status["state"] == "running")
    assert (status["name"], status["records"], len(status["workers"])) == (pipeline.source, 5, 1)
    columns = ("partition", "offset", "end_offset", "lag", "worker")
    assert [[each[name] for name in columns] for each in status["partitions"]] == [[0, 3, 3, 0, "a"], [1, 2, 2, 0, "a"]]
    assert "running" in pipeline.control("status", "--wait", "90")
    group = pipeline.consumer_group()
    pipeline.wait("Kafka's offsets", lambda: pipeline.broker.committed(group) == {0: 3, 1: 2})


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
def test_a_signal_ends_the_worker_with_a_final_checkpoint(pipeline, number):
    pipeline.create()
    worker = pipeline.start("-X", "group.id=team")
    group = pipeline.consumer_group(prefix="team")
    pipeline.send(*prices(range(3)))
    pipeline.wait("the rows", lambda: len(pipeline.rows()) == 3)
    worker.stop(number)
    assert offsets(pipeline.reach("no_worker")) == {0: 3}
    pipeline.wait("the worker to leave its group", lambda: pipeline.broker.members(group) == 0)


def test_starting_offsets_are_saved_before_the_first_record(pipeline):
    pipeline.create(partitions=2, start="latest")
    pipeline.send(*prices([0, 1], partitions=2))
    worker = pipeline.start()
    pipeline.status("the starting offsets", lambda status: offsets(status) == {0: 1, 1: 1})
    worker.stop()
    pipeline.send(*prices([2, 3], partitions=2))
    assert set(pipeline.ingest()) == {2, 3}


def test_offsets_committed_to_kafka_do_not_move_the_source(pipeline):
    pipeline.create()
    pipeline.send(price(0))
    pipeline.ingest()
    group = pipeline.consumer_group()
    pipeline.workers[0].stop()
    pipeline.wait("an empty group", lambda: pipeline.broker.members(group) == 0)
    pipeline.send(*prices([1, 2]))
    with closing(pipeline.broker.consumer(group)) as consumer:
        consumer.commit(offsets=[TopicPartition(pipeline.topic, 0, 2)], asynchronous=False)
    assert set(pipeline.ingest()) == {0, 1, 2}


@full
def test_a_source_starts_at_a_time_and_rewinds_to_other_positions(pipeline):
    pipeline.create(partitions=2, start=time_text(PAST_MS + 2000))
    pipeline.send(*(price(n, timestamp=PAST_MS + n * 1000) for n in range(4)), price(9, partition=1, timestamp=PAST_MS))
    assert set(pipeline.ingest()) == {2, 3}
    for position, records, rows in [(time_text(PAST_MS + 1000), 3, {1, 2, 3}), ("earliest", 5, {0, 1, 2, 3, 9})]:
        pipeline.control("rewind", "--to", position)
        pipeline.status("the replay", lambda status, records=records: status["records"] == records)
        assert set(pipeline.rows()) == rows


def test_a_paused_source_reports_its_lag_and_resumes_at_its_checkpoint(pipeline):
    pipeline.create()
    pipeline.send(price(1))
    pipeline.ingest()
    # A running worker may write a little more before it learns of the pause.
    pipeline.workers[0].stop()
    pipeline.control("pause")
    pipeline.start()
    pipeline.send(price(2), price(3))
    assert pipeline.status("the lag", lambda status: status["lag"] == 2)["state"] == "paused"
    assert set(pipeline.rows()) == {1}
    pipeline.control("resume")
    assert pipeline.drain()["records"] == 3
    assert set(pipeline.rows()) == {1, 2, 3}


def test_a_running_worker_obeys_a_pause_and_a_rewind_to_latest_skips_the_backlog(pipeline):
    pipeline.create()
    pipeline.send(price(0))
    pipeline.ingest()
    pipeline.control("pause")
    sent = [0]

    def falls_behind():
        sent.append(len(sent))
        pipeline.send(price(sent[-1]))
        return pipeline.status()["lag"] >= 5

    pipeline.wait("a backlog", falls_behind)
    pipeline.send(price(999))
    pipeline.control("rewind", "--to", "latest")
    assert pipeline.status()["state"] == "paused"
    pipeline.control("resume")
    pipeline.drain()
    pipeline.send(price(1000))
    assert pipeline.drain()["records"] == 1
    assert {999, 1000} & set(pipeline.rows()) == {1000}


def test_a_worker_follows_new_changed_and_dropped_sources(pipeline):
    pipeline.store.apply(json.dumps({"kind": "project", "name": pipeline.project}))
    pipeline.start("--api-key", pipeline.store.key(pipeline.project, "writer"), sources=[])
    pipeline.create()
    pipeline.send({"product_id": 1, "price": 1, "cost": 10})
    pipeline.drain()
    assert pipeline.prices() == {1: 1}

    pipeline.define(features={"price": "Float64", "stock": "Int32", "colour": "String"}, fields={"price": "cost"})
    pipeline.send({"product_id": 2, "price": 2, "cost": 20, "colour": "red"})
    pipeline.drain()
    assert pipeline.rows() == {1: {"price": 1}, 2: {"price": 20, "colour": "red"}}

    group = pipeline.consumer_group()
    pipeline.store.stoa("drop", "source", pipeline.source, "--yes")
    pipeline.wait("the worker to leave its group", lambda: pipeline.broker.members(group) == 0)


def test_a_dry_run_shows_the_next_twenty_records_and_changes_nothing(pipeline):
    def dry_run():
        output = pipeline.store.stoa(
            "ingest", "--brokers", pipeline.broker.address, "--source", pipeline.source, "--dry-run"
        )
        return re.findall(r"partition 0 offset (\d+): (.*)", output)

    pipeline.create()
    pipeline.send(price(1, 9.5, timestamp=PAST_MS), Record(None, "1"), b"{", *prices(range(3, 30)))
    before = pipeline.status()
    numbers, lines = zip(*dry_run(), strict=True)
    assert numbers == tuple(map(str, range(20)))
    assert re.fullmatch(rf"write product_id=1 at {time_text(PAST_MS)[:-1]}\S*: price=9.5", lines[0])
    assert lines[1].startswith("delete product_id=1")
    assert lines[2].startswith("dead letter: ")
    assert pipeline.status() == before
    assert pipeline.rows() == {}
    assert pipeline.dead_letter_topic not in pipeline.broker.topics()
    assert pipeline.broker.groups(f"stoa.{pipeline.project}.") == []

    worker = pipeline.start()
    pipeline.drain()
    worker.stop()
    pipeline.define(deletes="ignore")
    pipeline.send(Record(None, "1"))
    [(number, line)] = dry_run()
    assert (number, line[:6]) == ("30", "skip: ")


def test_a_worker_with_an_api_key_runs_only_the_sources_it_may_write(pipeline, tmp_path):
    with Pipeline(pipeline.store, pipeline.broker, tmp_path) as other:
        for each in (pipeline, other):
            each.create()
            each.send(price(1))
        pipeline.start("--api-key", pipeline.store.key(pipeline.project, "writer"), sources=[])
        pipeline.drain()
        assert other.status()["state"] == "no_worker"
        assert other.rows() == {}

        reader = pipeline.store.key(other.project, "reader")
        assert other.command("pause", "--api-key", reader).returncode == 1
        assert other.status()["state"] == "no_worker"


@full
def test_sources_replay_from_the_checkpoints_of_a_backup(pipeline, tmp_path):
    pipeline.create(partitions=2)
    pipeline.send(*prices(range(4), partitions=2))
    pipeline.ingest()
    pipeline.store.stoa("backup", tmp_path / "backup", "--project", pipeline.project)
    pipeline.send(*prices(range(4, 8), partitions=2), price(0, 10), Record(None, "1", partition=1))
    pipeline.drain()
    expected = {0: 10, **{n: n for n in range(2, 8)}}

    # Over the original, whose worker keeps running.
    pipeline.store.stoa("restore", tmp_path / "backup", "--project", pipeline.project, "--overwrite")
    pipeline.wait("the replay", lambda: pipeline.prices() == expected)
    pipeline.workers[0].stop()

    # The records before the checkpoints are no longer needed.
    pipeline.broker.delete_records(pipeline.topic, before=2)
    (tmp_path / "new").mkdir()
    with Store(tmp_path / "new", partitions=1) as pipeline.store:
        pipeline.store.stoa("restore", tmp_path / "backup")
        assert offsets(pipeline.status()) == {0: 2, 1: 2}
        assert set(pipeline.rows()) == set(range(4))
        pipeline.ingest()
        assert pipeline.prices() == expected


def test_without_the_worker_program_the_error_says_how_to_install_it(store, broker, tmp_path):
    alone = shutil.copy(program("STOA_PROGRAM"), tmp_path / "stoa")
    env = {**store.env(), "PATH": str(tmp_path)}
    del env["STOA_INGEST_PROGRAM"]
    done = subprocess.run([alone, "ingest", "--brokers", broker.address], env=env, capture_output=True, text=True)
    assert done.returncode == 1
    assert re.search(r"cargo install .*--path connectors/kafka", done.stderr)
