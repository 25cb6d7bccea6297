"""Sources that feed aggregates. STOA_PYTHON names a Python with the packages of the example."""

import os
import re
import subprocess

import pytest

from kafka_services.downloads import REPOSITORY
from kafka_services.pipeline import Record, price
from kafka_services.tools import full

GROUP = {"aggregates": [{"name": "events", "function": "count", "window": "1d"}]}


def counts(pipeline):
    pipeline.drain()
    return {product: row["events"] for product, row in pipeline.rows().items()}


@full
def test_a_backup_whose_rows_are_ahead_of_its_checkpoints_restores_exact_counts(pipeline, tmp_path):
    pipeline.create(2, group=GROUP)
    pipeline.send(*(price(number % 3, partition=number % 2) for number in range(30)))
    worker = pipeline.start()
    assert counts(pipeline) == {0: 10, 1: 10, 2: 10}
    worker.stop()
    # A source that is defined again starts over.
    pipeline.store.stoa("drop", "source", pipeline.source, "--yes")
    pipeline.define(group=GROUP)
    pipeline.store.stoa("backup", tmp_path / "backup", "--project", pipeline.project)
    pipeline.send(price(0), price(3))
    pipeline.start()
    assert counts(pipeline) == {0: 11, 1: 10, 2: 10, 3: 1}
    pipeline.store.stoa("restore", tmp_path / "backup", "--overwrite")
    assert counts(pipeline) == {0: 11, 1: 10, 2: 10, 3: 1}


def test_what_would_miscount_is_refused(pipeline):
    pipeline.create(group=GROUP)
    pipeline.send(price(1), Record(None, "1"), price(1))
    worker = pipeline.start()
    assert counts(pipeline) == {1: 2}
    assert "cannot be deleted" in pipeline.reasons()[1]
    assert "0 written, 0 skipped, 1 still unusable" in pipeline.command("replay").stdout
    assert "only after it has stopped" in pipeline.command("rewind", "--to", "earliest").stderr

    worker.stop()
    pipeline.broker.delete_topic(pipeline.topic)
    pipeline.broker.create_topic(pipeline.topic)
    pipeline.start()
    pipeline.reach("stopped", "recreated")
    assert "another name" in pipeline.command("rewind", "--to", "earliest").stderr


@pytest.mark.skipif("STOA_PYTHON" not in os.environ, reason="slow, and needs the Python package")
def test_a_purchase_changes_the_ranking_of_the_example(broker, tmp_path):
    command = [os.environ["STOA_PYTHON"], REPOSITORY / "python/examples/live_ranking.py", "--brokers", broker.address]
    output = subprocess.check_output(command, cwd=tmp_path, env=os.environ | {"OMP_NUM_THREADS": "1"}, text=True)
    print(output)
    before, after = map(int, re.search(r"from rank (\d+) to rank (\d+)", output).groups())
    assert after < before
    live, offline = map(float, re.findall(r"AUC (\S+)", output))
    assert live == offline > 0.7
    assert "all agree with history" in output
