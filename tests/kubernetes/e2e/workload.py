"""Checks the counters of `deploy/controller/examples/workload.rs`, wherever it runs."""

import json
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager

from kubernetes_cluster.tools import wait_for

PORT = 9000
# A project in the pool of the same name.
DEFINITIONS = """\
kind: project
name: {project}
pool: {project}
access: {{owners: [admin], writers: [app], readers: [app], audit_reads: 0.05}}
---
kind: entity
name: item
keys: [{{name: id, type: Int64}}]
---
kind: feature_group
project: {project}
name: items
version: 1
entity: item
features: [{{name: value, type: Int64}}]
---
kind: feature_view
project: {project}
name: lookup
version: 1
entities: [item]
features: [{{group: {project}/items@1, feature: value}}]
"""


class Workload:
    def __init__(self, name: str, connect: Callable[[], AbstractContextManager[socket.socket]]) -> None:
        """`connect` opens a connection to `PORT`. It must fail if the program has restarted."""
        self.name = name
        self.excused_reads = 0
        self.slowest_read_ms = 0
        self._connect = connect

    def ask(self, command: str = "report") -> dict[str, int]:
        """Returns the counters. Wrong values and lost writes are never excused."""
        with self._connect() as connection, connection.makefile() as response:
            connection.sendall(f"{command}\n".encode())
            report: dict[str, int] = json.load(response)
        self.slowest_read_ms = max(self.slowest_read_ms, report["slowest_read_ms"])
        assert not report["lost"], f"{self.name}: {report['lost']} acknowledged rows are lost"
        assert not report["wrong_reads"], f"{self.name}: {report['wrong_reads']} reads returned wrong values"
        return report

    def check(self) -> None:
        failed = self.ask()["failed_reads"] - self.excused_reads
        assert not failed, f"{self.name}: {failed} reads failed"

    def verify(self) -> None:
        """Waits for new reads and writes, and checks every row that was ever acknowledged."""
        before = self.ask()
        wait_for("reads and writes", lambda: all(self.ask()[key] > before[key] for key in ("reads", "acknowledged")))
        wait_for("all rows to be verified", lambda: self.ask("verify")["verified"] > before["acknowledged"])

    def summary(self) -> str:
        report = self.ask()
        return (
            f"{self.name}: {report['reads']} reads, {report['failed_reads'] - self.excused_reads} failed "
            f"({self.excused_reads} more during full stops); {report['verified']} acknowledged rows verified, "
            f"{report['lost']} lost; {report['unacknowledged']} rows not acknowledged"
        )
