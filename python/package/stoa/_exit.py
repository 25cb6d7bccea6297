"""Stops the writes of daemon threads before the interpreter shuts down.

Before Python 3.14, a thread that asks for the GIL during shutdown is ended by unwinding its stack. That aborts the
process if the extension or pyarrow has called back into Python on that stack, as they do during a write.
"""

import atexit
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

# A write notices the exit within 0.1 s. Only the conversion of a very large frame takes longer.
_WAIT_S_MAX = 5.0
_POLL_S = 0.002

# A set needs no lock, which a fork could copy while it is held.
_running: set[object] = set()
_exiting_thread: int | None = None


@contextmanager
def delaying_exit() -> Iterator[None]:
    """The exit waits for the block. After that, no other thread enters or leaves one."""
    _running.add(token := object())
    try:
        raise_if_exiting()
        yield
    finally:
        _running.discard(token)
        if _must_stop():
            threading.Event().wait()


def raise_if_exiting() -> None:
    """Ends a long `delaying_exit` block early. The exception never leaves the block."""
    if _must_stop():
        raise InterruptedError("the interpreter is exiting")


def _must_stop() -> bool:
    return _exiting_thread is not None and _exiting_thread != threading.get_ident()


class _AfterExitHooks:
    """Acts when `atexit` releases it, after all hooks have run. Those may still wait for a daemon thread's writes."""

    _was_called = False

    def __call__(self) -> None:
        # `multiprocessing` also releases the hooks, without calling them, when it starts a worker.
        self._was_called = True

    def __del__(self) -> None:
        global _exiting_thread
        if self._was_called:
            _exiting_thread, deadline = threading.get_ident(), time.monotonic() + _WAIT_S_MAX
            while _running and time.monotonic() < deadline:
                time.sleep(_POLL_S)


atexit.register(_AfterExitHooks())
os.register_at_fork(after_in_child=_running.clear)
