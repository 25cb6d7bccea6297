"""Runs `deploy/controller/examples/workload.rs` as an application's pod, and checks its counters."""

import json
import socket

from kubernetes_cluster.api import Json
from kubernetes_cluster.control_plane import ControlPlane
from kubernetes_cluster.dns import is_ready
from kubernetes_cluster.sandbox import SCRATCH
from kubernetes_cluster.tools import WAIT_SECONDS_MAX, wait_for

from .release import Release

IMAGE = "workload"
# Reserved for workloads, so that no fault reaches them.
MACHINE = "applications"

_PORT = 9000
_DEFINITIONS = """\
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
    def __init__(self, plane: ControlPlane, release: Release, pool: str, read_deadline_ms: int) -> None:
        """Creates a project in `pool`, with the pool's name, and returns once reads and writes run."""
        self.name = f"workload-{pool}".replace("_", "-")
        self.excused_reads = 0
        self.slowest_read_ms = 0
        definitions = SCRATCH / f"{self.name}.yaml"
        definitions.write_text(_DEFINITIONS.format(project=pool))
        release.stoa("apply", str(definitions))
        command = ["workload", release.seeds, "/certs", pool, str(read_deadline_ms)]
        plane.api.create(f"/api/v1/namespaces/{release.namespace}/pods", _manifest(self.name, command))
        wait_for(self.name, lambda: (pod := release.get("pods", self.name)) and is_ready(pod))
        self._pod = release.pods("workload")[self.name]
        self._starts = self._pod.containers[0].starts

    def ask(self, command: str = "report") -> dict[str, int]:
        """Returns the counters. Wrong values and lost writes are never excused."""
        with socket.create_connection((self._pod.network.ip, _PORT), WAIT_SECONDS_MAX) as connection:
            connection.sendall(f"{command}\n".encode())
            report: dict[str, int] = json.load(connection.makefile())
        self.slowest_read_ms = max(self.slowest_read_ms, report["slowest_read_ms"])
        assert self._pod.containers[0].starts == self._starts, f"{self.name} restarted and forgot its writes"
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


def _manifest(name: str, command: list[str]) -> Json:
    container = {
        "name": "workload",
        "image": IMAGE,
        "command": command,
        "volumeMounts": [{"name": "certs", "mountPath": "/certs"}],
        "startupProbe": {"tcpSocket": {"port": _PORT}, "periodSeconds": 1, "failureThreshold": WAIT_SECONDS_MAX},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    spec = {
        "nodeName": MACHINE,
        "containers": [container],
        "volumes": [{"name": "certs", "secret": {"secretName": "stoa-client-app"}}],
        "securityContext": {"runAsNonRoot": True, "runAsUser": 2000, "seccompProfile": {"type": "RuntimeDefault"}},
    }
    return {"metadata": {"name": name, "labels": {"app.kubernetes.io/component": "workload"}}, "spec": spec}
