"""Waiting for conditions, with the last observation in the failure message."""

import time
from collections.abc import Callable

# Long enough for debug builds on a busy machine.
WAIT_SECONDS_MAX = 120


def poll[T](
    observe: Callable[[], T],
    accept: Callable[[T], object] = bool,
    seconds: float = WAIT_SECONDS_MAX,
    *,
    interval: float | None = None,
) -> T:
    """Returns the first accepted observation, or the last one when time runs out.

    It sleeps for `interval` seconds between observations. By default, the pause grows from 50 ms to 1 s.
    """
    end, pause = time.monotonic() + seconds, 0.05
    while not accept(seen := observe()) and time.monotonic() < end:
        time.sleep(pause if interval is None else interval)
        pause = min(pause * 1.5, 1)
    return seen


def until[T](observe: Callable[[], T], accept: Callable[[T], object] = bool, seconds: float = WAIT_SECONDS_MAX) -> T:
    """Like `poll`, but fails when time runs out."""
    seen = poll(observe, accept, seconds)
    assert accept(seen), f"after {seconds} s: {seen}"
    return seen
