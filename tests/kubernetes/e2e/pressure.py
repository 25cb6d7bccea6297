"""Load on one node that has the same effect on a fast and on a slow machine."""

import json
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

from .release import Release

Load = Callable[[threading.Event], None]

# Long enough to even out single requests. Nodes sample their load over the same time.
_SAMPLE_SECONDS = 5
# How much CPU time a delay or a burst may shift into a later sample.
_CARRY_SECONDS_MAX = 0.1
# A connection must not outlive its short-lived client certificate.
_CONNECTION_SECONDS_MAX = 20


@contextmanager
def applied(*loads: Load) -> Iterator[None]:
    stop = threading.Event()
    with ThreadPoolExecutor(len(loads)) as threads:
        tasks = [threads.submit(load, stop) for load in loads]
        try:
            yield
        finally:
            stop.set()
            for task in tasks:
                task.result()


def highest_usage(release: Release) -> float:
    """Measures how many cores the busiest node uses."""
    pids = [_pid(release, pod) for pod in release.pods()]
    start, before = time.monotonic(), {pid: _cpu_seconds(pid) for pid in pids}
    time.sleep(_SAMPLE_SECONDS)
    return max(_cpu_seconds(pid) - before[pid] for pid in pids) / (time.monotonic() - start)


def cpu(release: Release, pod: str, cores: float) -> Load:
    """Sends as many reads as keep the node at this CPU usage. They are large, and so too few to lower its p99."""
    pid, body, level = _pid(release, pod), _body(4096), 0.0

    def step(connection: HTTPSConnection) -> None:
        nonlocal level
        surplus = _cpu_seconds(pid) - cores * time.monotonic()
        level = min(max(level, surplus - _CARRY_SECONDS_MAX), surplus + _CARRY_SECONDS_MAX)
        if surplus < level:
            _read(connection, body)
        else:
            time.sleep(0.01)

    return _repeated(release, pod, step)


def slow_reads(release: Release, pod: str) -> list[Load]:
    """Sends about 70 reads per second. Some wait for leaders in other zones, which stall as under a CPU quota."""
    others = [_pid(release, name) for name in release.pods() if name != pod]

    def send(number: int) -> None:
        for pid in others:
            os.kill(pid, number)

    def read(connection: HTTPSConnection) -> None:
        time.sleep(-time.monotonic() % 0.1)
        _read(connection, _body(1))

    def stall(connection: HTTPSConnection) -> None:
        time.sleep(0.05)
        send(signal.SIGSTOP)
        threading.Timer(0.02, send, [signal.SIGCONT]).start()
        # Linearizable reads would wait too, but the latency signal leaves them out.
        _read(connection, _body(16, max_staleness_ms=1, refuse_stale=True))

    return [_repeated(release, pod, step) for step in (stall, *[read] * 6)]


def _repeated(release: Release, pod: str, step: Callable[[HTTPSConnection], None]) -> Load:
    def load(stop: threading.Event) -> None:
        while not stop.is_set():
            with closing(release.connect("app", release.host(pod))) as connection:
                end = time.monotonic() + _CONNECTION_SECONDS_MAX
                while not stop.is_set() and time.monotonic() < end:
                    step(connection)

    return load


def _body(keys: int, **options: object) -> bytes:
    return json.dumps({"keys": {"id": list(range(keys))}, **options}).encode()


def _read(connection: HTTPSConnection, body: bytes) -> None:
    headers = {"Content-Type": "application/json", "Stoa-Deadline-Ms": "10000"}
    connection.request("POST", "/v1/views/shared/lookup@1/read", body, headers)
    response = connection.getresponse()
    text = response.read()
    assert response.status == 200, text


def _cpu_seconds(pid: int) -> float:
    user, system = map(int, Path(f"/proc/{pid}/stat").read_text().split()[13:15])
    return (user + system) / os.sysconf("SC_CLK_TCK")


def _pid(release: Release, pod: str) -> int:
    process = release.pods()[pod].containers[0].process
    assert process, f"{pod} is not running"
    return process.pid
