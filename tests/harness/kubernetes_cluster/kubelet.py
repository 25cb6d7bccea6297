"""Stands in for everything that runs on the machines: kubelets, the storage driver and DNS."""

import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Self

from . import dns
from .api import REQUEST_ERRORS
from .control_plane import ControlPlane
from .image import image_mounts
from .pod import STEP_SECONDS, Pod
from .provisioner import Provisioner
from .runtime import Mount

# One for each running pod; far more than a test machine can hold.
_THREADS_MAX = 256


class Kubelet:
    def __init__(self, plane: ControlPlane) -> None:
        # New pods cannot send datagrams to this port.
        self.blocked_udp_port: int | None = None
        self._plane = plane
        self._images: dict[str, list[Mount]] = {}
        self._pods: dict[str, tuple[Pod, Future[None]]] = {}
        self._threads = ThreadPoolExecutor(_THREADS_MAX)
        self._stopped = threading.Event()

    def __enter__(self) -> Self:
        for resource in ("pods", "services", "secrets", "configmaps"):
            self._plane.watch(resource)
        self._provisioner = Provisioner(self._plane)
        self._dns = dns.server(self._plane)
        self._threads.submit(self._dns.serve_forever)
        self._loop = self._threads.submit(self._run)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._dns.shutdown()
        self._dns.server_close()
        self._threads.shutdown()
        self.check()

    def add_image(self, name: str, programs: Mapping[str, Path | str], host_paths: Sequence[Path] = ()) -> None:
        """`programs` are the files, or texts of scripts, in /usr/local/bin. `host_paths` are visible read-only."""
        self._images[name] = image_mounts(programs, host_paths)

    def pods(self, namespace: str | None = None) -> list[Pod]:
        """The scheduled pods that still exist."""
        pods = self._pods.copy().values()
        return [pod for pod, task in pods if not task.done() and namespace in (None, pod.namespace)]

    def logs(self, namespace: str, prefix: str) -> str:
        """The output of all pods, including deleted ones, whose names start with `prefix`."""
        pods = [pod for pod, _ in self._pods.copy().values() if pod.namespace == namespace]
        return "".join(pod.log.read_text(errors="replace") for pod in pods if pod.name.startswith(prefix))

    def remove_machine(self, name: str) -> None:
        """The machine vanishes with its volumes, without closing any connection."""
        victims = [pod for pod in self.pods() if pod.manifest["spec"]["nodeName"] == name]
        for pod in victims:
            pod.network.unplug()
            pod.halt()
        self._plane.api.delete(f"/api/v1/nodes/{name}")
        # The pod garbage collector would do this a minute later.
        for pod in victims:
            pod.force_delete()

    def check(self) -> None:
        """Raises the error of any thread that has failed."""
        for task in (self._loop, *(task for _, task in self._pods.copy().values())):
            if task.done():
                task.result()

    def _run(self) -> None:
        try:
            while not self._stopped.wait(STEP_SECONDS):
                with suppress(*REQUEST_ERRORS):
                    self._provisioner.reconcile()
                for manifest in self._plane.watch("pods").items():
                    if "nodeName" in manifest["spec"] and manifest["metadata"]["uid"] not in self._pods:
                        pod = Pod(self._plane, manifest, self._images)
                        if port := self.blocked_udp_port:
                            pod.network.block_udp(port)
                        self._pods[pod.uid] = pod, self._threads.submit(pod.run)
        finally:
            for pod in self.pods():
                pod.halt()
