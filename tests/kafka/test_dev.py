"""`stoa dev --brokers` runs a worker for as long as the cluster."""

import json
import os
import re
import shutil
import signal
import subprocess

from cluster import until
from dev_terminal import dev_terminal
from kafka_services.downloads import REPOSITORY
from kafka_services.tools import full, program

WORKER = "stoa-ingest"


@full
def test_the_worker_is_restarted_and_ends_with_the_cluster(broker, tmp_path):
    stoa, topic, producer = program("STOA_PROGRAM"), "dev_prices", broker.producer()

    def run(*arguments):
        return subprocess.run([stoa, *arguments], cwd=tmp_path, capture_output=True, text=True, check=True).stdout

    def ingest(stock):
        producer.produce(topic, json.dumps({"product_id": 1, "stock": stock}))
        assert producer.flush(60) == 0
        until(f"stock {stock}", lambda: re.search(rf"\b{stock}\b", run("get", "shop/offer@1", "product_id=1")))

    broker.create_topic(topic)
    definitions = (REPOSITORY / "examples/kafka/prices.yaml").read_text()
    (tmp_path / "prices.yaml").write_text(definitions.replace("topic: prices", f"topic: {topic}"))
    (tmp_path / "kafka.properties").write_text("group.id=dev")
    variables = {"STOA_KAFKA_CONFIG": "kafka.properties", "STOA_API_KEY": "of another cluster"}

    with dev_terminal(stoa, "--brokers", broker.address, directory=tmp_path, variables=variables) as dev:
        assert f"The Kafka worker reads from {broker.address}" in dev.output()
        os.kill(dev.child(WORKER), signal.SIGKILL)
        run("apply", "prices.yaml")
        ingest(40)
        output, [group] = dev.output(), broker.groups("dev")
        assert "warning: the Kafka worker exited (signal: 9 (SIGKILL))" in output
        assert (dev.stop(), dev.output()) == (0, output)
        assert broker.members(group) == 0

    with dev_terminal(stoa, "--brokers", broker.address, directory=tmp_path, variables=variables) as dev:
        ingest(41)
        dev.stop(signal.SIGKILL)
    shutil.rmtree(tmp_path / "stoa-data")
