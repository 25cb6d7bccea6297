"""The repository's local Kafka broker. Needs Java and confluent-kafka, so its tests must be marked `full`."""

import json
import os
import subprocess
from collections.abc import Iterable
from pathlib import Path

from documents import Document
from ports import free_ports
from waiting import WAIT_SECONDS_MAX

SCRIPT = Path(__file__).parents[2] / "deploy/kafka.sh"


class KafkaProcess:
    """Starts and stops one broker with `deploy/kafka.sh`. The script reads its settings from `env`."""

    def __init__(self, directory: Path) -> None:
        port, controller_port = free_ports(2)
        self.address = f"127.0.0.1:{port}"
        self.controller_address = f"127.0.0.1:{controller_port}"
        self.env = os.environ | {
            "STOA_KAFKA_PORT": str(port),
            "STOA_KAFKA_CONTROLLER_PORT": str(controller_port),
            "STOA_KAFKA_DIR": str(directory),
        }

    def start(self) -> None:
        subprocess.run([SCRIPT, "start"], env=self.env, check=True)

    def stop(self) -> None:
        subprocess.run([SCRIPT, "stop"], env=self.env, check=True)


class Kafka(KafkaProcess):
    """A broker with the script's default settings."""

    def create(self, topic: str, partitions: int) -> None:
        from confluent_kafka.admin import AdminClient, NewTopic

        admin = AdminClient({"bootstrap.servers": self.address})
        admin.create_topics([NewTopic(topic, partitions)])[topic].result()

    def produce(self, topic: str, rows: Iterable[Document]) -> None:
        from confluent_kafka import Producer

        producer = Producer({"bootstrap.servers": self.address, "enable.idempotence": True, "log_level": 0})
        errors = []
        for row in rows:
            key = str(row["customer_id"])
            producer.produce(topic, json.dumps(row), key, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(WAIT_SECONDS_MAX) == 0 and not any(errors), errors
