"""Follows every change of the namespace's pods, so that no short outage goes unseen."""

import json
import threading

from kubernetes_cluster.tools import CommandError

from .namespace import Namespace
from .pods import Pods

# The server ends each request after this time, so the thread notices soon that it must stop.
_REQUEST_SECONDS = 20
_ATTEMPTS_MAX = 5


class PodWatch:
    def __init__(self, namespace: Namespace, pods: Pods) -> None:
        self._namespace, self._pods = namespace, pods
        self._path = f"/api/v1/namespaces/{namespace.name}/pods"
        self._version = json.loads(namespace.kubectl("get", f"--raw={self._path}"))["metadata"]["resourceVersion"]
        self._error: Exception | None = None
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def check(self) -> None:
        """Raises the first broken invariant, or the error that ended the watch."""
        if self._error:
            raise self._error

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join(2 * _REQUEST_SECONDS)

    def _run(self) -> None:
        failures = 0
        while not self._error and not self._stopped.wait(failures):
            try:
                self._follow()
                failures = 0
            except Exception as error:
                # The next request continues from the same version, so no change is missed.
                failures += 1
                if not isinstance(error, CommandError) or failures == _ATTEMPTS_MAX:
                    self._error = error

    def _follow(self) -> None:
        query = f"watch=1&allowWatchBookmarks=1&timeoutSeconds={_REQUEST_SECONDS}&resourceVersion={self._version}"
        with self._namespace.stream("get", f"--raw={self._path}?{query}") as lines:
            for event in map(json.loads, lines):
                assert event["type"] != "ERROR", f"cannot watch the pods: {event['object']}"
                self._version = event["object"]["metadata"]["resourceVersion"]
                if event["type"] != "BOOKMARK":
                    self._pods.observe(event["type"], event["object"])
