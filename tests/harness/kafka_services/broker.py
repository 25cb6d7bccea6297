"""Apache Kafka, run by `deploy/kafka.sh`."""

import logging
import os
import shutil
import signal
import socket
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Self

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)

from cluster import until
from kafka_broker import KafkaProcess
from kafka_services.certificates import write_certificates
from ports import free_ports

USER, PASSWORD = "ingest", "sasl-password"


class Broker(KafkaProcess):
    """Has a plaintext listener, one with TLS and SASL, and one that requires client certificates."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.dir = directory
        self.certs = directory / "certs"
        write_certificates(self.certs)
        self.sasl_address, self.mtls_address = (f"127.0.0.1:{port}" for port in free_ports(2))
        security = "org.apache.kafka.common.security"
        self.env["STOA_KAFKA_PROPERTIES"] = f"""
            listeners=PLAINTEXT://{self.address},CONTROLLER://{self.controller_address},SASL_SSL://{self.sasl_address},SSL://{self.mtls_address}
            ssl.keystore.type=PEM
            ssl.keystore.location={self.certs}/broker.pem
            ssl.truststore.type=PEM
            ssl.truststore.location={self.certs}/ca.crt
            listener.name.ssl.ssl.client.auth=required
            sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512,OAUTHBEARER
            listener.name.sasl_ssl.plain.sasl.jaas.config={security}.plain.PlainLoginModule required \\
                user_{USER}="{PASSWORD}";
            listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={security}.scram.ScramLoginModule required;
            listener.name.sasl_ssl.oauthbearer.sasl.jaas.config={security}.oauthbearer.OAuthBearerLoginModule \\
                required unsecuredLoginStringClaim_sub="broker";
            listener.name.sasl_ssl.oauthbearer.connections.max.reauth.ms=3600000
            auto.create.topics.enable=false
            log.cleaner.backoff.ms=200
        """
        self.client = {
            "bootstrap.servers": self.address,
            "reconnect.backoff.max.ms": 500,
            "logger": logging.getLogger("kafka"),
        }

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        self.admin = AdminClient(self.client)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        shutil.rmtree(self.dir / "data", ignore_errors=True)

    def kill(self) -> None:
        self._signal(signal.SIGKILL)

    @contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        try:
            self.stop()
            yield
        finally:
            self.start()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self._signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._signal(signal.SIGCONT)

    @contextmanager
    def unregistered(self) -> Iterator[None]:
        """Makes the broker list no brokers in its metadata, like a fenced one, until it is restarted."""
        # UnregisterBroker for broker 1, which the admin client cannot send.
        request = struct.pack(">hhihbib", 64, 0, 0, 0, 0, 1, 0)
        try:
            with socket.create_connection(("127.0.0.1", int(self.env["STOA_KAFKA_PORT"])), timeout=60) as connection:
                connection.sendall(struct.pack(">i", len(request)) + request)
                *_, error_code = struct.unpack(">iibih", connection.makefile("rb").read(15))
            assert error_code == 0
            yield
        finally:
            with self.killed():
                self.admin = AdminClient(self.client)

    def producer(self, properties: dict[str, Any] | None = None) -> Producer:
        # This keeps the order of records, and starts half a second sooner than idempotence.
        return Producer({**self.client, "max.in.flight": 1, **(properties or {})})

    def consumer(self, group: str = "tests") -> Consumer:
        properties = {"enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        return Consumer({**self.client, "group.id": group, **properties})

    def create_topic(self, topic: str, partitions: int = 1, config: dict[str, str] | None = None) -> None:
        def created() -> bool:
            request = self.admin.create_topics([NewTopic(topic, partitions, config=config or {})])[topic]
            # A broker that was frozen is fenced until its next heartbeat.
            if "currently fenced" in str(request.exception()):
                return False
            request.result()
            return True

        until("an unfenced broker", created)
        until(f"topic {topic}", lambda: len(self.end_offsets(topic)) == partitions)

    def configure(self, topic: str, config: dict[str, str]) -> None:
        entries = [ConfigEntry(*entry, incremental_operation=AlterConfigOpType.SET) for entry in config.items()]
        resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)
        self.admin.incremental_alter_configs([resource])[resource].result()

        def applied() -> bool:
            current = self.admin.describe_configs([resource])[resource].result()
            return all(current[name].value == value for name, value in config.items())

        until("the new configuration", applied)

    def add_partitions(self, topic: str, total: int) -> None:
        self.admin.create_partitions([NewPartitions(topic, total)])[topic].result()
        until("the new partitions", lambda: len(self.end_offsets(topic)) == total)

    def delete_topic(self, topic: str) -> None:
        self.admin.delete_topics([topic])[topic].result()
        until("the deletion of the topic", lambda: topic not in self.topics())

    def delete_records(self, topic: str, before: int) -> None:
        """Has the effect of retention on partition 0."""
        for future in self.admin.delete_records([TopicPartition(topic, 0, before)]).values():
            future.result()

    def topics(self) -> dict[str, Any]:
        def ask() -> dict[str, Any]:
            try:
                return dict(self.admin.list_topics(timeout=10).topics)
            except KafkaException:
                # After an outage, an admin client sometimes never reconnects.
                self.admin = AdminClient(self.client)
                raise

        return _retry(ask)

    def end_offsets(self, topic: str) -> dict[int, int]:
        """By partition. Empty if the topic does not exist."""

        def ask() -> dict[int, int]:
            if not (found := self.topics().get(topic)):
                return {}
            wanted = {TopicPartition(topic, partition): OffsetSpec.latest() for partition in found.partitions}
            futures = self.admin.list_offsets(wanted, request_timeout=10)
            return {key.partition: future.result().offset for key, future in futures.items()}

        return _retry(ask)

    def read(self, topic: str) -> Iterator[Message]:
        """All committed records."""
        unfinished = set(self.end_offsets(topic))
        with closing(self.consumer()) as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unfinished])
            while unfinished:
                message = consumer.poll(90)
                assert message is not None, f"cannot read {topic}"
                if not message.error():
                    yield message
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition())

    def groups(self, prefix: str) -> list[str]:
        found = _retry(lambda: self.admin.list_consumer_groups(request_timeout=10).result().valid)
        return [group.group_id for group in found if group.group_id.startswith(prefix)]

    def members(self, group: str) -> int:
        return _retry(lambda: len(self.admin.describe_consumer_groups([group])[group].result().members))

    def committed(self, group: str) -> dict[int, int]:
        request = [ConsumerGroupTopicPartitions(group)]
        found = _retry(lambda: self.admin.list_consumer_group_offsets(request)[group].result())
        return {each.partition: each.offset for each in found.topic_partitions}

    def _signal(self, number: signal.Signals) -> None:
        os.kill(int((self.dir / "pid").read_text()), number)


def _retry[T](request: Callable[[], T]) -> T:
    """Requests fail for a moment after a topic is created or the broker restarts."""
    end = time.monotonic() + 90
    while True:
        try:
            return request()
        except KafkaException:
            if time.monotonic() > end:
                raise
        time.sleep(0.1)
