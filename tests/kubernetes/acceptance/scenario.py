"""The state that the steps share, and the invariants that are checked during every wait."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from e2e.scenario import say
from e2e.workload import Workload
from kubernetes_cluster.api import Json
from kubernetes_cluster.tools import CommandError

from .namespace import Namespace
from .pods import Pods
from .release import REQUEST_ERRORS, Release
from .watch import PodWatch

# Only a hang should reach this, even on emulated machines.
_WAIT_SECONDS_MAX = 900
_POLL_SECONDS = 2
# Asking the workload takes a new connection through the kubelet, which is slow under emulation. Its counters only rise.
_WORKLOAD_POLL_SECONDS = 20


class Scenario:
    def __init__(self, namespace: Namespace, chart: Path, values: Json, workload_program: Path) -> None:
        self.namespace, self.workload_program = namespace, workload_program
        self.pods = Pods()
        self.release = Release(namespace, self.pods, chart, values)
        self.workload: Workload | None = None
        # How many nodes a settled cluster has.
        self.nodes = 3
        self._watch = PodWatch(namespace, self.pods)
        self._workload_due = 0.0

    def run(self, step: Callable[[Scenario], None]) -> None:
        say(f"== {step.__name__}")
        start = time.monotonic()
        step(self)
        self.settle()
        assert self.workload, "the first step must start the workload"
        self.workload.verify()
        self.workload.check()
        self._watch.check()
        say(f"   passed in {time.monotonic() - start:.0f} s; slowest read {self.workload.slowest_read_ms} ms")
        self.workload.slowest_read_ms = 0

    def close(self) -> None:
        try:
            self.release.uninstall()
        finally:
            self._watch.stop()

    def wait[T](self, what: str, condition: Callable[[], T | None]) -> T:
        """Returns the first true value of `condition`."""
        if not (value := self.poll(condition, _WAIT_SECONDS_MAX)):
            raise TimeoutError(f"waited {_WAIT_SECONDS_MAX} s for {what}")
        return value

    def poll[T](self, condition: Callable[[], T | None], seconds: float) -> T | None:
        """Like `wait`, but returns a false value when the time runs out."""
        end = time.monotonic() + seconds
        while True:
            self._check()
            if (value := condition()) or time.monotonic() > end:
                return value
            time.sleep(_POLL_SECONDS)

    def settle(self) -> None:
        self.wait(f"{self.nodes} healthy, up-to-date nodes", lambda: self.release.is_settled(self.nodes))

    def print_diagnosis(self) -> None:
        commands: list[tuple[str, ...]] = [("logs", name, "--tail=40") for name in self.pods.all()]
        commands += [("get", "pods,persistentvolumeclaims", "--output=wide"), ("describe", "configmap/stoa-status")]
        for command in (*commands, ("events",)):
            with suppress(CommandError):
                print(f"--- {' '.join(command)}", *self.namespace.kubectl(*command).splitlines()[-80:], sep="\n")

    def _check(self) -> None:
        self._watch.check()
        if self.workload and time.monotonic() > self._workload_due:
            # A connection may fail at any time. The end of each step checks the same counters.
            with suppress(*REQUEST_ERRORS, ValueError):
                self.workload.check()
            self._workload_due = time.monotonic() + _WORKLOAD_POLL_SECONDS
