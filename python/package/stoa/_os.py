"""What differs between Linux and macOS, and what replaces a call that only one of them has."""

import errno
import fcntl
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

# The write ends of the pipes of `exit_pipe`. The lock keeps a fork from copying one that is not listed.
_write_ends: set[int] = set()
_write_ends_lock = threading.Lock()


def sync(descriptor: int) -> None:
    """Makes a file or directory durable. On macOS, `fsync` leaves the data in the disk's cache."""
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            # Network file systems lack it.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)


@contextmanager
def exit_pipe() -> Iterator[int]:
    """Yields the read end of a pipe, which reaches its end when the block ends or this process exits for any reason.

    Forked children do not keep the pipe open.
    """
    owner = os.getpid()
    with _write_ends_lock:
        read_end, write_end = os.pipe()
        _write_ends.add(write_end)
    try:
        yield read_end
    finally:
        os.close(read_end)
        if os.getpid() == owner:
            with _write_ends_lock:
                _write_ends.remove(write_end)
                os.close(write_end)


def _close_write_ends() -> None:
    while _write_ends:
        os.close(_write_ends.pop())
    _write_ends_lock.release()


os.register_at_fork(
    before=_write_ends_lock.acquire, after_in_parent=_write_ends_lock.release, after_in_child=_close_write_ends
)
