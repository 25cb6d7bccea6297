"""The servers of the rehearsal, started with the test harness in `tests/harness`."""

import json
import os
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from kafka_broker import Kafka
from node_processes import Process, stop
from recovery_cluster import Cluster
from s3 import S3
from waiting import until

from .rankers import Ranker
from .shop import Array
from .writers import TOPICS

HERE = Path(__file__).parent
PARTITIONS, KAFKA_PARTITIONS = 12, 4
# In production these have their own machines. Here they get a lower priority.
BATCH_COMMANDS = ("archive", "backup", "forget", "load", "restore")
# The priority of a node's read threads.
RANKER_NICENESS = -5
COMMAND_SECONDS_MAX = 1_800
# As in the systemd unit.
SHUTDOWN_SECONDS_MAX = 30


def renice(process_group: int, niceness: int) -> None:
    """Without CAP_SYS_NICE, a higher priority is ignored."""
    with suppress(OSError):
        os.setpriority(os.PRIO_PGRP, process_group, niceness)


class Nodes(Cluster):
    """As in the Helm chart: default timing, HTTPS, and one HTTP port on an IP address per node."""

    batch_niceness = 0

    def addr(self, node: int) -> str:
        return f"127.0.0.{node}:{self._ports[1][0]}"

    def http_addr(self, node: int) -> str:
        return f"127.0.0.{node}:{self._ports[1][1]}"

    def start(self, node: int, **overrides: Any) -> None:
        super().start(node, raft={}, log={}, http={"listen": self.http_addr(node), "tls": True}, **overrides)

    def shut_down(self, node: int) -> None:
        process = self.processes.pop(node)
        process.terminate()
        assert process.wait(SHUTDOWN_SECONDS_MAX) == 0, f"node {node} exited with status {process.returncode}"

    def spawn(self, log: str, *arguments: object, env: Mapping[str, str] | None = None, **options: Any) -> Process:
        # In one session, because Linux may compare the priorities of threads only within a session.
        process = super().spawn(log, *arguments, env=env, process_group=0, **options)
        if arguments[0] in BATCH_COMMANDS:
            renice(process.pid, self.batch_niceness)
        return process

    def must(self, *arguments: object, **options: Any) -> str:
        return super().must(*arguments, timeout=COMMAND_SECONDS_MAX + 60, **options)

    def wait_for(self, *arguments: object) -> None:
        self.must(*arguments, "--wait", COMMAND_SECONDS_MAX)

    def digests(self) -> dict[str, list[str]]:
        """The digests of each partition's replicas."""
        return dict(json.loads(subprocess.check_output([self.env["STOA_BENCH_PROGRAM"], "digests"], env=self.env)))

    def memory(self) -> dict[int, dict[str, int]]:
        """By node, its row count and the bytes of its process (`own`), `rows` and `log`."""
        # A node that has just joined may be listed before it reports its memory.
        nodes = until(
            lambda: json.loads(self.until_ok("status", "--memory", "--json"))["nodes"],
            lambda nodes: all("process" in node for node in nodes),
        )
        return {node["node"]: node["process"] | {"row_count": node["memory"]["all"]["rows"]} for node in nodes}


class Deployment:
    def __init__(self, installed: Path, work: Path, batch_niceness: int, stack: ExitStack) -> None:
        self.work, self._installed, self._stack = work, installed, stack
        variables = stack.enter_context(pytest.MonkeyPatch.context())
        for name in ("API_KEY", "TOKEN", "PRINCIPAL", "PROJECT", "ZONE", "INGEST_PROGRAM"):
            variables.delenv(f"STOA_{name}", raising=False)
        (work / "s3").mkdir()
        s3 = S3(work / "s3", variables)
        stack.callback(s3.close)
        renice(s3.process_group(), batch_niceness)
        variables.delenv("STOA_S3_RETRY_SECONDS")
        self.backups: str = s3.url("backups")

        self.kafka = Kafka(work / "kafka")
        stack.callback(self.kafka.stop)
        self.kafka.start()
        for topic in TOPICS:
            self.kafka.create(topic, KAFKA_PARTITIONS)

        self.nodes = Nodes(work / "cluster", "shop", s3.url("history"), PARTITIONS)
        stack.callback(self.nodes.close)
        self.nodes.program, self.nodes.batch_niceness = str(installed / "bin/stoa"), batch_niceness
        self.nodes.up()
        self.nodes.until_ok("apply", HERE / "shop.yaml")
        self.client = self.nodes.client()
        self._services = [self.nodes.archiver(), self.nodes.spawn("worker", "ingest", "--brokers", self.kafka.address)]
        self.nodes.until_ok("history", "status")

    def start_rankers(self, rust_requests: Array, java_requests: Array) -> list[Ranker]:
        """Starts the Rust and Java rankers. Both prefer the zone that will be lost."""
        jars = f"{self._installed}/java/*"
        subprocess.run(["javac", "-cp", jars, "-d", self.work, HERE / "Ranker.java"], check=True)
        java = ["java", "--add-opens=java.base/java.nio=ALL-UNNAMED", "-Xmx512m", "-cp", f"{self.work}:{jars}"]
        env = self.nodes.env | {
            "STOA_ZONE": "a",
            "STOA_URL": f"https://{self.nodes.http_addr(1)}",
            "STOA_API_KEY": self.nodes.key("rankers", "shop"),
        }
        rankers = [
            Ranker("Rust", [env["STOA_BENCH_PROGRAM"], "ranker"], env, rust_requests, self.work),
            Ranker("Java", [*java, "Ranker"], env, java_requests, self.work),
        ]
        for ranker in rankers:
            self._stack.callback(stop, ranker.process)
            renice(ranker.process.pid, RANKER_NICENESS)
            self._services.append(ranker.process)
        return rankers

    def check_processes(self) -> None:
        for process in (*self._services, *self.nodes.processes.values()):
            assert process.poll() is None, f"{process.args!r} exited with status {process.returncode}"
