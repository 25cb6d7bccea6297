"""The three-node cluster of the HTTP tests, with faults."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from cluster import Cluster


class Store(Cluster):
    def env(self) -> dict[str, str]:
        """The environment of a command that runs as `admin`."""
        return {**os.environ, "STOA_SEEDS": ",".join(self.seeds), "STOA_CERTS": str(self.certs)}

    @contextmanager
    def killed(self, *nodes: int) -> Iterator[None]:
        for node in nodes:
            self.kill(node)
        try:
            yield
        finally:
            for node in nodes:
                self.start(node)
            self.stoa("status", "--wait", "180")

    @contextmanager
    def frozen(self, *nodes: int) -> Iterator[None]:
        for node in nodes:
            self.processes[node].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for node in nodes:
                self.processes[node].send_signal(signal.SIGCONT)
            self.stoa("status", "--wait", "180")
