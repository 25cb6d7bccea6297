"""One test's topic, project, feature group, source and workers."""

import itertools
import json
import subprocess
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import pyarrow.parquet
from confluent_kafka import Message, Producer

from cluster import until
from kafka_services.broker import Broker
from kafka_services.store import Store
from kafka_services.worker import Worker

# An hour ago: within Kafka's retention and the feature group's late horizon.
PAST_MS = (int(time.time()) - 3600) * 1000
# Far longer than anything takes, even on an overloaded machine.
WAIT_S = 120
_numbers = itertools.count(1)


@dataclass
class Record:
    """A value that is a `dict` is sent as JSON. A timestamp of 0 means now."""

    value: dict[str, Any] | bytes | None
    key: str | bytes | None = None
    partition: int = 0
    timestamp: int = 0
    headers: dict[str | bytes, bytes] = field(default_factory=dict)

    def produce(self, producer: Producer, topic: str, on_delivery: Callable[[Any, Message], None]) -> None:
        value = json.dumps(self.value).encode() if isinstance(self.value, dict) else self.value
        options = {"partition": self.partition, "timestamp": self.timestamp, "headers": self.headers}
        while True:
            try:
                producer.produce(topic, value, self.key, on_delivery=on_delivery, **options)
                return
            except BufferError:
                producer.poll(0.1)


def price(product: int, value: float | None = None, **options: Any) -> Record:
    """A JSON record. The price defaults to the product's ID."""
    return Record({"product_id": product, "price": product if value is None else value}, str(product), **options)


def prices(products: Iterable[int], partitions: int = 1) -> list[Record]:
    return [price(product, partition=product % partitions) for product in products]


class Pipeline:
    """The source `PROJECT/prices` writes the topic `PROJECT` to `PROJECT/prices@1`, which is keyed by `product_id`."""

    def __init__(self, store: Store, broker: Broker, directory: Path) -> None:
        self.store, self.broker, self.dir = store, broker, directory
        self.project = self.topic = f"shop{next(_numbers)}"
        self.source = f"{self.project}/prices"
        self.group = f"{self.source}@1"
        self.dead_letter_topic = f"{self.topic}.dlq"
        self.workers: list[Worker] = []
        self.last_status = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self.workers:
            worker.kill()
        # pytest shows this if the test failed.
        print(f"last status: {self.last_status}")
        for name, log in {worker.name: worker.log() for worker in self.workers}.items():
            print(f"worker {name}:\n{log[-6000:]}")

    def create(self, partitions: int = 1, **options: Any) -> None:
        """Creates the topic, and calls `define`."""
        self.broker.create_topic(self.topic, partitions)
        self.define(**options)

    def define(
        self, features: dict[str, str] | None = None, group: dict[str, Any] | None = None, **source: Any
    ) -> None:
        """Applies the definitions. `features` maps names to types; `group` and `source` are further fields."""
        types = features or {"price": "Float64", "stock": "Int32"}
        columns = [{"name": name, "type": kind} for name, kind in types.items()]
        names = {"project": self.project, "name": "prices"}
        group = {"event_id": "none"} | group if group and "aggregates" in group else group
        documents = [
            {"kind": "project", "name": self.project},
            {"kind": "entity", "name": "product", "keys": [{"name": "product_id", "type": "Int64"}]},
            {"kind": "feature_group", **names, "version": 1, "entity": "product", "features": columns, **(group or {})},
            {"kind": "source", **names, "topic": self.topic, "format": "json", "group": self.group, **source},
        ]
        self.store.apply("\n---\n".join(map(json.dumps, documents)))

    def send(self, *records: Record | dict[str, Any] | bytes, producer: Producer | None = None) -> None:
        """Returns once the broker has the records."""
        producer = self.broker.producer() if producer is None else producer
        errors = []
        for each in records:
            record = each if isinstance(each, Record) else Record(each)
            record.produce(producer, self.topic, lambda error, _: errors.append(error))
        assert producer.flush(WAIT_S) == 0
        assert not any(errors), next(filter(None, errors))

    def start(self, *options: str, name: str = "a", brokers: str = "", sources: list[str] | None = None) -> Worker:
        """Starts a worker, by default for this source only."""
        chosen = [f"--source={source}" for source in ([self.source] if sources is None else sources)]
        arguments = ["--brokers", brokers or self.broker.address, *chosen, *options]
        self.workers.append(Worker(name, arguments, self.store.env(), self.dir))
        return self.workers[-1]

    def ingest(self, *options: str) -> dict[int, dict[str, Any]]:
        """Runs a worker over a topic without bad records, and returns the rows."""
        self.start(*options)
        status = self.drain()
        assert status["dead_letters"] == 0, self.reasons()
        return self.rows()

    def command(self, name: str, *options: str) -> subprocess.CompletedProcess[str]:
        """Runs `stoa source NAME` on this source."""
        brokers = ["--brokers", self.broker.address] if name in ("dead-letters", "replay") else []
        return self.store.run("source", name, self.source, *brokers, *options)

    def control(self, name: str, *options: str) -> str:
        """Like `command`, but it must succeed."""
        done = self.command(name, *options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait[T](self, what: str, look: Callable[[], T | None]) -> T:
        """Like `until`, but fails at once if a worker exits by itself."""

        def checked() -> T | None:
            for worker in self.workers:
                worker.check()
            return look()

        return until(what, checked, WAIT_S)

    def status(self, what: str = "the status", accept: Callable[[Any], object] = lambda _: True) -> dict[str, Any]:
        """Waits for a status that `accept` agrees to."""

        def look() -> dict[str, Any] | None:
            done = self.command("status", "--json")
            self.last_status = done.stdout + done.stderr
            status = json.loads(done.stdout)["sources"][0] if done.stdout else None
            return status if status and accept(status) else None

        return self.wait(what, look)

    def reach(self, state: str, problem: str = "") -> dict[str, Any]:
        """Waits for a state, with a problem that contains this text."""

        def reached(status: dict[str, Any]) -> bool:
            return status["state"] == state and problem in (status["problem"] or "").lower()

        return self.status(f"the state {state} {problem}", reached)

    def shared_by(self, *names: str) -> None:
        """Waits until exactly these workers read the partitions."""
        self.status(f"workers {names}", lambda status: {each["worker"] for each in status["partitions"]} == set(names))

    def drain(self) -> dict[str, Any]:
        """Waits until the checkpoints have passed everything that is in the topic now."""
        ends = self.broker.end_offsets(self.topic)
        assert ends, "the topic does not exist"

        def reached(status: dict[str, Any]) -> bool:
            assert status["state"] != "stopped", status["problem"]
            return all(offsets(status).get(partition, -1) >= end for partition, end in ends.items())

        return self.status(f"the offsets {ends}", reached)

    def consumer_group(self, prefix: str = "stoa") -> str:
        [group] = self.wait("the consumer group", lambda: self.broker.groups(f"{prefix}.{self.project}.prices."))
        return group

    def dump(self, group: str = "") -> list[dict[str, Any]]:
        self.store.stoa("dump", group or self.group, self.dir / "dump.parquet", "--overwrite")
        return list(pyarrow.parquet.read_table(self.dir / "dump.parquet").to_pylist())

    def rows(self, group: str = "") -> dict[int, dict[str, Any]]:
        """The features of each product that are not null. An event time column is named `at`."""
        hidden = ("product_id", "_event_time", "at")
        return {
            row["product_id"]: {name: value for name, value in row.items() if value is not None and name not in hidden}
            for row in self.dump(group)
        }

    def prices(self) -> dict[int, float | None]:
        return {row["product_id"]: row["price"] for row in self.dump()}

    def dead_letters(self) -> dict[tuple[int, int], Message]:
        """The dead-letter topic, by the partition and offset of the original records."""
        letters = self.broker.read(self.dead_letter_topic)
        return {(int(header(each, "stoa.partition")), int(header(each, "stoa.offset"))): each for each in letters}

    def reasons(self) -> dict[int, str]:
        """The errors of the dead letters, by offset."""
        return {offset: header(each, "stoa.error").decode() for (_, offset), each in self.dead_letters().items()}


def offsets(status: dict[str, Any]) -> dict[int, int]:
    return {each["partition"]: each["offset"] for each in status["partitions"]}


def header(message: Message, name: str) -> bytes:
    return bytes(dict(message.headers())[name])
