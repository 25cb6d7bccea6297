"""The state that the steps share: the release, its workloads, and the invariants that are checked during every wait."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from kubernetes_cluster.api import Json
from kubernetes_cluster.control_plane import ControlPlane
from kubernetes_cluster.kubelet import Kubelet
from kubernetes_cluster.tools import tail, wait_for

from . import workload_pod
from .killer import Killer
from .release import Release
from .workload import Workload
from .zones import ZoneMonitor

CRASHING_IMAGE = "stoa:crashing"
# Shorter than a step of the kubelet, so that no restart goes unseen.
_SAMPLE_SECONDS = 0.1


class Rigor(NamedTuple):
    read_deadline_ms: int
    kill_chance_per_event: float


STRICT = Rigor(read_deadline_ms=2_000, kill_chance_per_event=0.15)
# For a busy machine with little time: an interrupted eviction can use up the disruption budget for two minutes.
LENIENT = Rigor(read_deadline_ms=10_000, kill_chance_per_event=0)


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S", time.gmtime()), text)


class Scenario:
    def __init__(self, plane: ControlPlane, kubelet: Kubelet, namespace: str, seed: int, rigor: Rigor) -> None:
        self.plane, self.kubelet = plane, kubelet
        self.release = Release(plane, kubelet, namespace)
        self.workloads: list[Workload] = []
        self.figures: list[str] = []
        # How many nodes a settled cluster has.
        self.nodes = 3
        # By this time, all certificates from the installation have expired.
        self.first_expiry = 0.0
        self._read_deadline_ms = rigor.read_deadline_ms
        self._zones, self._killer = ZoneMonitor(self.release), Killer(self.release, seed, rigor.kill_chance_per_event)
        self._closed = threading.Event()
        self._errors: list[Exception] = []
        self._subjects: set[str] = set()
        self._printed = self._earlier_events = 0
        for sample in (self._zones.sample, self._killer.sample):
            sample()
            threading.Thread(target=self._repeat, args=[sample], daemon=True).start()

    def run(self, step: Callable[[Scenario], None]) -> None:
        say(f"== {step.__name__}")
        start, self._earlier_events = time.monotonic(), len(self.release.events())
        self._subjects.clear()
        step(self)
        self.settle()
        slowest = max(workload.slowest_read_ms for workload in self.workloads)
        for workload in self.workloads:
            workload.slowest_read_ms = 0
            workload.verify()
        self._check()
        say(f"   passed in {time.monotonic() - start:.0f} s; slowest read {slowest} ms")

    def close(self) -> None:
        """Deletes the release and its workloads."""
        self._closed.set()
        self.plane.api.delete(f"/api/v1/namespaces/{self.release.namespace}")
        for pod in self.kubelet.pods(self.release.namespace):
            pod.halt()
            pod.force_delete()

    def start_workload(self, pool: str) -> None:
        self.workloads.append(workload_pod.start(self.plane, self.release, pool, self._read_deadline_ms))

    def wait[T](self, what: str, condition: Callable[[], T | None]) -> T:
        def checked() -> T | None:
            self._check()
            return condition()

        return wait_for(what, checked)

    def hold(self, claim: str, condition: Callable[[], bool], seconds: float = 5) -> None:
        end = time.monotonic() + seconds
        self.wait(claim, lambda: not condition() or time.monotonic() > end)
        assert condition(), f"expected that {claim}"

    def settle(self) -> None:
        self.wait(f"{self.nodes} healthy, up-to-date nodes", lambda: self.release.is_settled(self.nodes))

    def events(self, reason: str) -> list[Json]:
        """The controller's events since the step began."""
        return [event for event in self.release.events()[self._earlier_events :] if event["reason"] == reason]

    def expect(self, *reasons: str, about: str = "") -> None:
        """Waits for an event with any of these reasons, whose object or message includes `about`."""

        def found() -> bool:
            events = [event for reason in reasons for event in self.events(reason)]
            return any(about in f"{event['involvedObject']['name']} {event['message']}" for event in events)

        self.wait(f"the event {' or '.join(reasons)} {about}", found)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Allows failed reads and stopped zones until the cluster has recovered. The workloads keep running."""
        self._check()
        self._zones.paused = True
        yield
        self.settle()
        for workload in self.workloads:
            workload.verify()
        # Reads that began during the outage may still fail, and each zone's client reconnects in its own time.
        self.wait("reads to succeed again", self._reads_recovered)
        self._zones.paused = False

    def print_summary(self) -> None:
        for workload in self.workloads:
            print(workload.summary())
        memory = f"peak RSS {self._killer.peak_rss_kib / 1024:.0f} MiB (target: 64 MiB)"
        print(f"Controller: killed {self._killer.kills} times; {memory}", *self.figures, sep="\n")

    def print_diagnosis(self) -> None:
        for pod in self.kubelet.pods():
            print(f"--- {pod.log.name}\n{tail(pod.log, 15)}")
        print(f"--- Controller status\n{self.release.status()}")
        print(self.release.kubectl("get", "pods,persistentvolumeclaims", "--all-namespaces", "--output=wide"))
        print(*self.release.kubectl("events", "--all-namespaces").splitlines()[-30:], sep="\n")

    def _reads_recovered(self) -> bool:
        for workload in self.workloads:
            workload.excused_reads = workload.ask()["failed_reads"]
        time.sleep(self._read_deadline_ms / 1000 + 1)
        return all(workload.ask()["failed_reads"] == workload.excused_reads for workload in self.workloads)

    def _check(self) -> None:
        for event in self.release.events()[self._printed :]:
            # Each restart of the controller repeats the events of lasting conditions.
            subject = f"{event['reason']} {event['involvedObject']['name']}"
            if subject not in self._subjects:
                say(f"   {subject}: {event['message']}")
                self._subjects.add(subject)
            self._printed += 1
        self.plane.check()
        self.kubelet.check()
        for pod in (*self.release.pods().values(), *self.release.pods("controller").values()):
            container = pod.containers[0]
            assert not container.crashes or container.spec["image"] == CRASHING_IMAGE, f"{pod.name} crashed"
        if self._errors:
            raise self._errors[0]
        if not self._zones.paused:
            for workload in self.workloads:
                workload.check()

    def _repeat(self, sample: Callable[[], None]) -> None:
        try:
            while not self._closed.wait(_SAMPLE_SECONDS):
                sample()
        except Exception as error:
            self._errors.append(error)
