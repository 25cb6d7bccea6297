"""The cluster of `stoa.local`, with its nodes and archivers as separate processes that tests can kill."""

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import stoa
from node_processes import NodeProcesses, Process, stop
from stoa._program import PROGRAM
from waiting import until

# The package's entry point, which tells the binary which Python to use for history commands.
STOA = Path(sys.executable).with_name("stoa")


class Nodes(NodeProcesses):
    """Three nodes with the project `p` and the entity `e`. Nothing archives unless a test starts an archiver."""

    def __init__(self, directory: str | Path, more_configuration: str = "") -> None:
        super().__init__(Path(directory), str(PROGRAM))
        local = stoa.local(self.dir)
        local.apply(stoa.Project("p"), stoa.Entity("e", keys={"id": "Int64"}))
        local.stop()
        for config in self.dir.glob("node-*.yaml"):
            config.write_text(config.read_text() + more_configuration)
        self._archivers: list[Process] = []
        for node in (1, 2, 3):
            self.start(node)
        self.client = stoa.connect(local.seeds, certs=local.certs)

    def define(self, name: str, features: Mapping[str, Any], **more: Any) -> stoa.Group:
        columns = [stoa.Feature(*feature) for feature in features.items()]
        group = stoa.FeatureGroup(name, project="p", entity="e", features=columns, event_time="at", **more)
        self.client.apply(group)
        return self.client.group(group)

    def run(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run([STOA, *arguments], env=self._client_environment(), capture_output=True, text=True)

    def archiver(self, *arguments: str | Path) -> Process:
        with (self.dir / "archivers.log").open("a") as log:
            process = subprocess.Popen(
                [STOA, "archive", *arguments], env=self._client_environment(), stderr=log, text=True
            )
        self._archivers.append(process)
        return process

    def status(self, group: stoa.Group) -> dict[str, Any]:
        return next(one for one in self.client._link.connection().histories() if one["group"] == group.name)

    def wait_until_healthy(self) -> None:
        until(lambda: self.run("status").returncode == 0)

    def stop_archivers(self) -> None:
        while self._archivers:
            stop(self._archivers.pop())

    def close(self) -> None:
        self.stop_archivers()
        self.client.close()
        super().close()

    def _client_environment(self) -> dict[str, str]:
        return os.environ | {"STOA_SEEDS": ",".join(self.client.seeds), "STOA_CERTS": self.client.certs}
