"""The buffer of a `BufferedWriter` in one process, and the hooks that close buffers if the application does not."""

import atexit
import logging
import os
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cache
from typing import Protocol

from . import _native
from ._greenlets import blocking
from ._link import Handle, Link
from .errors import BufferedWriteError, InvalidInput, StoaError

Encode = Callable[[_native.Group], list[bytes]]


class Closable(Protocol):
    """Holds rows that are lost unless it is closed."""

    link: Link
    process: int

    def close(self) -> None: ...
    def close_and_log(self) -> None: ...


_unclosed: set[Closable] = set()


class Buffer:
    """Holds the native writer. That works with one definition, so it is drained and replaced when that changes."""

    def __init__(self, group: Handle[_native.Group], options: tuple[float, int, float]) -> None:
        self.group, self.link, self.process = group, group._link, os.getpid()
        self._options, self._lock, self._is_closed = options, threading.RLock(), False
        self.native = _native.RowWriter(group._reopen(), *options)
        close_at_exit(self)

    def add(self, encode: Encode) -> None:
        self.submit(lambda native: blocking(native.write_batches, encode(native.group)))

    def submit(self, call: Callable[[_native.RowWriter], bool]) -> None:
        """`call` adds rows to a native writer, and returns False if that is closed."""
        while True:
            native = self.native
            if native.take_catalog_change() and self.refresh_definition(native):
                continue
            try:
                if call(native):
                    return
            except InvalidInput:
                # The rows may be right for a newer definition.
                if not self.refresh_definition(native):
                    raise
            else:
                self._replace(native, self.group._open())

    def refresh_definition(self, used: _native.RowWriter) -> bool:
        """Switches to the current definition. Returns False if it is the same, or cannot be looked up."""
        current = used.group
        with suppress(StoaError):
            current = self.group._reopen()
        if current.has_definition_of(used.group):
            return False
        self._replace(used, current)
        return True

    def close(self, run: Callable[[Callable[[], None]], None] = blocking) -> None:
        """Flushes and closes the buffer. If the call is interrupted, the buffer is closed again at exit."""
        with self._lock:
            self._is_closed = True
        try:
            run(self.native.close)
        except BufferedWriteError:
            _unclosed.discard(self)
            raise
        finally:
            self.group._link.note_write(self.group.name)
        _unclosed.discard(self)

    def close_and_log(self) -> None:
        if self.process != os.getpid() or self not in _unclosed:
            return
        try:
            # A finalizer must not switch greenlets, and no thread can start while the interpreter exits.
            self.close(lambda close: close())
        except BaseException as error:
            logging.getLogger("stoa").error("%s: an unclosed writer may have lost rows: %r", self.group.name, error)
            if not isinstance(error, StoaError):
                raise

    def _replace(self, used: _native.RowWriter, group: _native.Group) -> None:
        with self._lock:
            if self.native is used and not self._is_closed:
                blocking(used.close)
                self.native = _native.RowWriter(group, *self._options)
            if self._is_closed:
                self.native.close()
                raise StoaError("the writer is closed")


def close_at_exit(buffer: Closable) -> None:
    _unclosed.add(buffer)
    _close_at_worker_exit(buffer.process)


def forget_closed(buffer: Closable) -> None:
    _unclosed.discard(buffer)


def close_buffers(link: Link) -> None:
    """Closes all buffers of a client, even if closing one of them raises."""
    with ExitStack() as stack:
        for buffer in _unclosed.copy():
            if buffer.link is link and buffer.process == os.getpid():
                stack.callback(buffer.close)


@atexit.register
def close_all_buffers() -> None:
    with ExitStack() as stack:
        for buffer in _unclosed.copy():
            stack.callback(buffer.close_and_log)


@cache
def _close_at_worker_exit(_process: int) -> None:
    """Registers an exit hook once per process, because forked `multiprocessing` workers do not run `atexit` hooks."""
    if (util := sys.modules.get("multiprocessing.util")) and util.process.parent_process():
        util.Finalize(None, close_all_buffers, exitpriority=0)
