"""A `stoa dev` cluster: three nodes in one process, of which one has an HTTP port."""

import os
import re
import shutil
from pathlib import Path
from typing import Self

from cluster import Cluster, until
from node_processes import NodeProcesses
from ports import free_ports


class DevCluster(Cluster):
    """The directory's name is its name in a federation."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        # `stoa dev` writes its own configuration, so `Cluster.__init__` is skipped.
        NodeProcesses.__init__(self, directory, os.environ["STOA_PROGRAM"])
        self.certs, self.ports = directory / "data/certs", {1: free_ports(1)[0]}

    def __enter__(self) -> Self:
        self.start(1)
        try:
            # Until it listens, the next cluster would choose the same ports.
            until(f"cluster {self.dir.name}", lambda: self.ask("GET", "/readyz").ok)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        shutil.rmtree(self.dir / "data", ignore_errors=True)

    def start(self, node: int) -> None:
        self.processes[node] = self.spawn("dev", "dev", "--dir=data", f"--http={self.ports[node]}")

    def join(self, home: Cluster) -> None:
        configs = "\n".join(file.read_text() for file in self.dir.glob("data/node-*.yaml"))
        self.seeds = re.findall(r'^listen: "?([^"\s]+)', configs, re.MULTILINE)
        old = re.compile(r'"cluster_version":(\d|1[0-2])\b')
        until("cluster version 13", lambda: not old.search(self.stoa("status", "--wait=90", "--json")))
        self.stoa(
            "federation", "join", self.dir.name, "--yes", "--home", ",".join(home.seeds), "--home-certs", home.certs
        )
