"""Kills the controller at random, and measures its memory."""

import random
import re
import time
from contextlib import suppress
from pathlib import Path

from .release import Release

_LIFE_SECONDS = (5, 30)


class Killer:
    def __init__(self, release: Release, seed: int, chance_per_event: float) -> None:
        """Timed kills mostly hit an idle controller. A kill right after an event interrupts an operation."""
        self.kills = 0
        self.peak_rss_kib = 0
        self._release = release
        self._random = random.Random(seed)
        self._chance = chance_per_event
        self._events = 0
        self._schedule()

    def sample(self) -> None:
        before, self._events = self._events, len(self._release.events())
        due = time.monotonic() > self._due or (self._events > before and self._random.random() < self._chance)
        for pod in self._release.pods("controller").values():
            if process := pod.containers[0].process:
                self._measure(process.pid)
                # A standby does nothing, and must outlive a lease's duration to take over.
                if due and pod.name == self._release.leader():
                    pod.containers[0].kill()
                    self.kills += 1
                    self._schedule()

    def _schedule(self) -> None:
        self._due = time.monotonic() + self._random.uniform(*_LIFE_SECONDS)

    def _measure(self, pid: int) -> None:
        with suppress(OSError):
            if found := re.match(
                r"(?s)Name:\tstoa-controller.*VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text()
            ):
                self.peak_rss_kib = max(self.peak_rss_kib, int(found[1]))
