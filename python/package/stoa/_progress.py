"""Progress reports for loads and other long operations."""

import json
import os
import sys
import time
from collections.abc import Callable
from typing import IO

Progress = bool | Callable[[str, int, int], object]

_FIRST_DRAW_S = 1.0
_REDRAW_S = 0.2
_WIDTH = 30


class Meter:
    """Draws a progress bar that also works in notebooks, or calls a function."""

    def __init__(self, progress: Progress) -> None:
        self._callback = progress if callable(progress) else self._draw if progress else None
        self._due = time.monotonic() + _FIRST_DRAW_S
        self._last: tuple[str, int, int] | None = None
        self._drawn = 0
        self.is_cancelled = False

    def follow(self, file: IO[bytes]) -> None:
        """Shows the new lines of `stoa load --progress-file`. An incomplete line is left for the next call."""
        self.show(None)  # A load without progress can be cancelled too.
        while (line := file.readline()).endswith(b"\n"):
            event = json.loads(line)
            if total := event["total"] or event["rows"]:
                self.show((event["phase"], event["rows"], total))
        file.seek(-len(line), os.SEEK_CUR)

    def show(self, progress: tuple[str, int, int] | None) -> None:
        if self.is_cancelled:
            raise InterruptedError("the write was cancelled")
        if self._callback and progress and progress != self._last:
            self._last = progress
            self._callback(*progress)

    def close(self) -> None:
        if self._drawn:
            print("\r" + " " * self._drawn, end="\r", file=sys.stderr, flush=True)

    def _draw(self, phase: str, rows: int, total: int) -> None:
        if time.monotonic() >= self._due and _is_interactive():
            line = f"{phase:8} {'█' * (_WIDTH * rows // total):░<{_WIDTH}} {rows:,}/{total:,} rows".ljust(self._drawn)
            print("\r" + line, end="", file=sys.stderr, flush=True)
            self._due, self._drawn = time.monotonic() + _REDRAW_S, len(line)


def _is_interactive() -> bool:
    """Whether the output goes to a notebook or a terminal. It is checked late, because `isatty` releases the GIL."""
    return "ipykernel" in sys.modules or (sys.stderr is not None and sys.stderr.isatty())
