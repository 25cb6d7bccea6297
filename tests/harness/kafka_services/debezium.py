"""Debezium's PostgreSQL connector in a standalone Kafka Connect worker."""

import re
import subprocess
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import until
from kafka_services.downloads import DOWNLOADS, REPOSITORY
from kafka_services.postgres import Postgres
from ports import free_ports

POM = Path(__file__).with_name("connect") / "pom.xml"
GUIDE = REPOSITORY / "docs/guides/change-capture.md"
JSON = "org.apache.kafka.connect.json.JsonConverter"


class Debezium:
    """Each connector writes the table `public.prices` to the topic with the connector's name."""

    def __init__(self, database: Postgres, brokers: str, directory: Path) -> None:
        self.database, self.brokers, self.dir = database, brokers, directory
        self.log = directory / "connect.log"

    @contextmanager
    def running(self, connectors: dict[str, dict[str, str]]) -> Iterator[None]:
        """Takes further properties by connector name. The block ends with a crash."""
        with self._running([self._connector(name, more) for name, more in connectors.items()]):
            yield

    @contextmanager
    def running_guide(self) -> Iterator[None]:
        """Like `running`, with the guide's connector, which writes `public.stock` to the topic `db.public.stock`."""
        [block] = re.findall(r"```properties\n(.*?)```", GUIDE.read_text(), re.DOTALL)
        with self._running([self._write("guide", self._connection(), block)]):
            yield

    @contextmanager
    def _running(self, connector_files: list[str]) -> Iterator[None]:
        files = [self._worker(), *connector_files]
        java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{_jars()}/*"]
        with self.log.open("w") as log:
            command = [*java, "org.apache.kafka.connect.cli.ConnectStandalone", *files]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            yield
        finally:
            self.process.kill()
            self.process.wait()

    def has_logged(self, text: str, times: int = 1) -> bool:
        log = self.log.read_text()
        assert self.process.poll() is None and "Task threw an uncaught" not in log, log[-6000:]
        return log.count(text) >= times

    def wait_for_streaming(self, connectors: int = 1) -> None:
        until("the end of the snapshot", lambda: self.has_logged("Processing messages", connectors), 400)

    def stop(self) -> None:
        """Stops the worker cleanly. Only a clean stop saves the offsets."""
        self.process.terminate()
        self.process.wait(120)

    def _worker(self) -> str:
        properties = {
            "bootstrap.servers": self.brokers,
            "listeners": f"http://127.0.0.1:{free_ports(1)[0]}",
            "key.converter": JSON,
            "value.converter": JSON,
            "plugin.discovery": "service_load",
            "offset.storage.file.filename": self.dir / "offsets",
            "offset.flush.interval.ms": 3_600_000,
            "task.shutdown.graceful.timeout.ms": 60_000,
        }
        return self._write("worker", properties)

    def _connector(self, name: str, more: dict[str, str]) -> str:
        properties = {
            **dict.fromkeys(["name", "topic.prefix", "slot.name", "publication.name"], name),
            **self._connection(),
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "topic.creation.default.partitions": 1,
            "topic.creation.default.replication.factor": 1,
            "transforms": "route",
            "transforms.route.type": "org.apache.kafka.connect.transforms.RegexRouter",
            "transforms.route.regex": "(.*).public.prices",
            "transforms.route.replacement": "$1",
        }
        return self._write(name, properties | more)

    def _connection(self) -> dict[str, Any]:
        login = dict.fromkeys(["database.user", "database.password", "database.dbname"], "postgres")
        return {**login, "database.hostname": "127.0.0.1", "database.port": self.database.port}

    def _write(self, name: str, properties: dict[str, Any], start: str = "") -> str:
        """`properties` override those in `start`."""
        file = self.dir / f"{name}.properties"
        file.write_text(start + "".join(f"{key}={value}\n" for key, value in properties.items()))
        return str(file)


def _jars() -> Path:
    jars = DOWNLOADS / f"connect-{zlib.crc32(POM.read_bytes()):08x}"
    if not jars.exists():
        partial = jars.with_suffix(".partial")
        goal = ["dependency:copy-dependencies", f"-DoutputDirectory={partial}"]
        # slf4j-simple replaces the other logging back ends, because it needs no configuration file.
        goal.append("-DexcludeArtifactIds=log4j-slf4j-impl,slf4j-reload4j")
        subprocess.run(["mvn", "--quiet", "--batch-mode", "--file", POM, *goal], check=True)
        partial.rename(jars)
    return jars
