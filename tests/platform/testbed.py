"""Owns the clusters, storage and broker of one test, and stops them at its end."""

import os
import platform
import subprocess
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from kafka_broker import Kafka
from recovery_cluster import Cluster
from waiting import until

CAN_MOCK_CLOCKS = platform.machine() == "x86_64"


class Testbed(ExitStack):
    __test__ = False

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.dir, self.backups, self.history = directory, str(directory / "backups"), str(directory / "history")
        self.clusters: list[Cluster] = []

    def cluster(self, name: str = "home", *, start: bool = True, clocks: bool = False, **config: Any) -> Cluster:
        """A new cluster with its own ID, ports and certificates. `clocks` enables `Cluster.shift`."""
        cluster = Cluster(self.dir / f"{name}-{len(self.clusters)}", name, self.history, **config)
        self.clusters.append(cluster)
        self.callback(cluster.close)
        if clocks:
            cluster.mock_clocks(self._clock_library)
        if start:
            cluster.up()
        return cluster

    def federation(self, **member_config: Any) -> tuple[Cluster, Cluster]:
        """The cluster `home` and its member `ranking`."""
        member = self.cluster("ranking", start=False, **member_config)
        member.launch()
        home = self.cluster()
        member.wait_until_healthy()
        until(lambda: member.join(home), lambda result: result.code == 0)
        return home, member

    def kafka(self) -> Kafka:
        broker = Kafka(self.dir / "kafka")
        self.callback(broker.stop)
        broker.start()
        return broker

    def print_logs(self) -> None:
        for cluster in self.clusters:
            for log in sorted(cluster.dir.glob("*.log")):
                print(f"--- {log.relative_to(self.dir)}", *cluster.log(log.stem).splitlines()[-25:], sep="\n")

    @cached_property
    def _clock_library(self) -> Path:
        if not CAN_MOCK_CLOCKS:
            pytest.skip("the mock clock needs x86-64")
        library = self.dir / "clock.so"
        compiler = [os.environ.get("STOA_TEST_CC", "cc"), "-std=c23", "-Wall", "-Wextra", "-shared", "-fPIC"]
        subprocess.run([*compiler, "-o", library, Path(__file__).with_name("clock.c")], check=True)
        return library
