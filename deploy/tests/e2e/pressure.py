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


def cpu(release: Release, pod: str, cores: float) -> Load:
    """Sends as many large reads as keep the node at this CPU usage."""
    stat = Path(f"/proc/{_pid(release, pod)}/stat")

    def surplus() -> float:
        user, system = map(int, stat.read_text().split()[13:15])
        return (user + system) / os.sysconf("SC_CLK_TCK") - cores * time.monotonic()

    def load(stop: threading.Event) -> None:
        with closing(release.connect("app", release.host(pod))) as connection:
            level = surplus()
            while not stop.is_set():
                # A long delay is not made up for with a burst.
                level = min(level, surplus() + 0.2)
                if surplus() < level:
                    _read(connection, keys=1000, linearizable=False)
                else:
                    time.sleep(0.01)

    return load


def slow_reads(release: Release, pod: str) -> list[Load]:
    """Sends about 70 reads per second. Some wait for leaders in other zones, which stall as under a CPU quota."""
    others = [_pid(release, name) for name in release.pods() if name != pod]

    def read(stop: threading.Event) -> None:
        with closing(release.connect("app", release.host(pod))) as connection:
            while not stop.wait(-time.monotonic() % 0.1):
                _read(connection, keys=1, linearizable=False)

    def stall(stop: threading.Event) -> None:
        def send(number: int) -> None:
            for pid in others:
                os.kill(pid, number)

        with closing(release.connect("app", release.host(pod))) as connection:
            while not stop.wait(0.05):
                send(signal.SIGSTOP)
                threading.Timer(0.02, send, [signal.SIGCONT]).start()
                _read(connection, keys=16, linearizable=True)

    return [stall, *[read] * 6]


def _read(connection: HTTPSConnection, *, keys: int, linearizable: bool) -> None:
    body = json.dumps({"keys": {"id": list(range(keys))}, "linearizable": linearizable})
    headers = {"Content-Type": "application/json", "Stoa-Deadline-Ms": "10000"}
    connection.request("POST", "/v1/views/shared/lookup@1/read", body.encode(), headers)
    response = connection.getresponse()
    text = response.read()
    assert response.status == 200, text


def _pid(release: Release, pod: str) -> int:
    process = release.pods()[pod].containers[0].process
    assert process, f"{pod} is not running"
    return process.pid
