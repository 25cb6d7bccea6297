"""How far a load has come."""

import re
import sys
import time
from collections.abc import Callable

Progress = bool | Callable[[str, int, int], object]

_QUIET_S = 1.0
_REDRAW_S = 0.2
_WIDTH = 30


class Meter:
    """Draws a progress bar that also works in notebooks, or calls a function."""

    def __init__(self, progress: Progress) -> None:
        is_watched = "ipykernel" in sys.modules or (sys.stderr is not None and sys.stderr.isatty())
        self._tell = progress if callable(progress) else self._draw if progress and is_watched else None
        self._due = time.monotonic() + _QUIET_S
        self._last: tuple[str, int, int] | None = None
        self._drawn = 0
        self.is_cancelled = False

    def watch(self, said: str) -> None:
        """Reads the progress bar of `stoa load`."""
        bars = re.findall(r"(checking|loading|waiting for history) \D*(\d+)/([1-9]\d*) rows", said.replace(",", ""))
        self.show((bars[-1][0], int(bars[-1][1]), int(bars[-1][2])) if bars else None)

    def show(self, progress: tuple[str, int, int] | None) -> None:
        if self.is_cancelled:
            raise InterruptedError("the write was cancelled")
        if self._tell and progress and progress != self._last:
            self._last = progress
            self._tell(*progress)

    def close(self) -> None:
        if self._drawn:
            print("\r" + " " * self._drawn, end="\r", file=sys.stderr, flush=True)

    def _draw(self, phase: str, rows: int, total: int) -> None:
        if time.monotonic() >= self._due:
            line = f"{phase:8} {'█' * (_WIDTH * rows // total):░<{_WIDTH}} {rows:,}/{total:,} rows".ljust(self._drawn)
            print("\r" + line, end="", file=sys.stderr, flush=True)
            self._due, self._drawn = time.monotonic() + _REDRAW_S, len(line)
