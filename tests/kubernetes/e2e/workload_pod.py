"""Runs the workload as an application's pod on the stand-in kubelet."""

import socket

from kubernetes_cluster.api import Json
from kubernetes_cluster.control_plane import ControlPlane
from kubernetes_cluster.dns import is_ready
from kubernetes_cluster.sandbox import SCRATCH
from kubernetes_cluster.tools import WAIT_SECONDS_MAX, wait_for

from .release import Release
from .workload import DEFINITIONS, PORT, Workload

IMAGE = "workload"
# Reserved for workloads, so that no fault reaches them.
MACHINE = "applications"


def start(plane: ControlPlane, release: Release, pool: str, read_deadline_ms: int) -> Workload:
    """Creates a project in `pool`, with the pool's name, and returns once reads and writes run."""
    name = f"workload-{pool}".replace("_", "-")
    definitions = SCRATCH / f"{name}.yaml"
    definitions.write_text(DEFINITIONS.format(project=pool))
    release.stoa("apply", str(definitions))
    command = ["workload", release.seeds, "/certs", pool, str(read_deadline_ms)]
    plane.api.create(f"/api/v1/namespaces/{release.namespace}/pods", _manifest(name, command))
    wait_for(name, lambda: (manifest := release.get("pods", name)) and is_ready(manifest))
    pod = release.pods("workload")[name]
    starts = pod.containers[0].starts

    def connect() -> socket.socket:
        assert pod.containers[0].starts == starts, f"{name} restarted and forgot its writes"
        return socket.create_connection((pod.network.ip, PORT), WAIT_SECONDS_MAX)

    return Workload(name, connect)


def _manifest(name: str, command: list[str]) -> Json:
    container = {
        "name": "workload",
        "image": IMAGE,
        "command": command,
        "volumeMounts": [{"name": "certs", "mountPath": "/certs"}],
        "startupProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1, "failureThreshold": WAIT_SECONDS_MAX},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    spec = {
        "nodeName": MACHINE,
        "containers": [container],
        "volumes": [{"name": "certs", "secret": {"secretName": "stoa-client-app"}}],
        "securityContext": {"runAsNonRoot": True, "runAsUser": 2000, "seccompProfile": {"type": "RuntimeDefault"}},
    }
    return {"metadata": {"name": name, "labels": {"app.kubernetes.io/component": "workload"}}, "spec": spec}
