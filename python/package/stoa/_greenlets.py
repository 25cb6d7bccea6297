"""Lets other greenlets run while one waits for the cluster, if gevent has patched the process.

The extension waits in system calls that gevent cannot see. Reads therefore report to a completion queue that gevent's
event loop watches, and other calls run in native threads.
"""

import os
import sys
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from typing import Any
from weakref import WeakValueDictionary

from . import _native

# Further calls wait for a thread. They are not gevent's own threads, so that a stalled cluster delays no DNS lookup.
_THREADS_MAX = 64
_THREAD_IDLE_S = 60


def current_hub() -> Any:
    """The hub that the caller can yield to, or None. Without patched locks, yielding could break mutual exclusion."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return None
    # A thread without a hub has no other greenlets. Creating one would also leave a pool behind when the thread ends.
    hub = sys.modules["gevent._hub_local"].get_hub_if_exists()
    return None if hub is sys.modules["gevent"].getcurrent() else hub


def blocking[Result](call: Callable[..., Result], *arguments: Any) -> Result:
    """Makes a call of the extension that may wait. If its greenlet is killed, the call still runs to its end."""
    if (hub := current_hub()) is None:
        return call(*arguments)
    result: Result
    result, error = _pool(hub, os.getpid()).apply(partial(_outcome, call, *arguments))
    if error:
        raise error
    return result


def read(hub: Any, view: _native.View, keys: Any, timeout: float, freshness: Any, inputs: Any) -> _native.Answer:
    """Like `view.get`. Killing the greenlet aborts the read."""
    place = id(hub), os.getpid()
    reads = _reads.get(place) or _reads.setdefault(place, _Reads(hub))
    return reads.run(lambda completions: view.begin(keys, timeout, freshness, completions, inputs))


class _Reads:
    """The pending reads of one hub. It lasts as long as there are any."""

    def __init__(self, hub: Any) -> None:
        self._hub, self._process = hub, os.getpid()
        self._completions = _native.CompletionQueue()
        self._waiting: dict[int, Any] = {}
        self._watcher: Any = None
        self._new_result = import_module("gevent.event").AsyncResult

    def run(self, begin: Callable[[_native.CompletionQueue], int]) -> _native.Answer:
        number = begin(self._completions)
        if not self._waiting:
            self._watcher = self._hub.loop.io(self._completions.fileno(), 1)
            self._watcher.start(self._deliver)
        self._waiting[number] = self._new_result()
        try:
            outcome: _native.Answer | Exception = self._waiting[number].get()
        finally:
            del self._waiting[number]
            if not self._waiting:
                self._watcher.stop()
                self._watcher.close()
            if self._process == os.getpid():
                self._completions.cancel(number)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _deliver(self) -> None:
        if self._process != os.getpid():
            # A forked child has its parent's greenlets and socket, but not the thread that completes the reads.
            self._watcher.stop()
            return
        for number, outcome in self._completions.take():
            if number in self._waiting:
                self._waiting[number].set(outcome)


@cache
def _pool(hub: Any, _process: int) -> Any:
    return import_module("gevent.threadpool").ThreadPool(_THREADS_MAX, hub, idle_task_timeout=_THREAD_IDLE_S)


def _outcome(call: Callable[..., Any], *arguments: Any) -> tuple[Any, BaseException | None]:
    """gevent would print an exception that leaves its thread."""
    try:
        return call(*arguments), None
    except BaseException as error:
        return None, error


_reads: WeakValueDictionary[tuple[int, int], _Reads] = WeakValueDictionary()
