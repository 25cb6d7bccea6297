"""Nodes and archivers as separate processes that tests can kill."""

import os
import subprocess
import sys
from pathlib import Path

import stoa
from stoa._program import PROGRAM
from waiting import until

STOA = Path(sys.executable).with_name("stoa")


class Nodes:
    """Three nodes with the project `p` and the entity `e`. Nothing archives unless a test starts an archiver."""

    def __init__(self, directory, more_configuration=""):
        self.directory = Path(directory)
        local = stoa.local(self.directory)
        local.apply(stoa.Project("p"), stoa.Entity("e", keys={"id": "Int64"}))
        local.stop()
        for config in self.directory.glob("node-*.yaml"):
            config.write_text(config.read_text() + more_configuration)
        self._nodes, self._archivers = {}, []
        for node in (1, 2, 3):
            self.start(node)
        self.client = stoa.connect(local.seeds, certs=local.certs)

    def start(self, node):
        with (self.directory / f"node-{node}.log").open("ab") as log:
            command = [PROGRAM, "node", "--end-with-stdin", "--config", f"node-{node}.yaml"]
            self._nodes[node] = subprocess.Popen(command, cwd=self.directory, stdin=subprocess.PIPE, stderr=log)

    def kill(self, node):
        with self._nodes.pop(node) as process:
            process.kill()

    def define(self, name, features, **more):
        columns = [stoa.Feature(*feature) for feature in features.items()]
        group = stoa.FeatureGroup(name, project="p", entity="e", features=columns, event_time="at", **more)
        self.client.apply(group)
        return self.client.group(group)

    def run(self, *arguments):
        return subprocess.run([STOA, *arguments], env=self._environment(), capture_output=True, text=True)

    def archiver(self, *arguments):
        with (self.directory / "archivers.log").open("ab") as log:
            self._archivers.append(
                subprocess.Popen([STOA, "archive", *arguments], env=self._environment(), stderr=log)
            )
        return self._archivers[-1]

    def status(self, group):
        return next(one for one in self.client._link.connection().histories() if one["group"] == group.name)

    def wait_until_healthy(self):
        until(lambda: self.run("status").returncode == 0)

    def stop_archivers(self):
        while self._archivers:
            with self._archivers.pop() as process:
                process.kill()

    def close(self):
        self.stop_archivers()
        self.client.close()
        for node in list(self._nodes):
            self.kill(node)

    def _environment(self):
        return os.environ | {"STOA_SEEDS": ",".join(self.client.seeds), "STOA_CERTS": self.client.certs}
