"""Reports a full temporary directory, whose errors otherwise name no path."""

import errno
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from .errors import StoaError

# Enough for the report, the progress and the errors of a command.
_MESSAGES_BYTES = 1 << 20


@contextmanager
def using_temporary_space() -> Iterator[None]:
    """For a block or a function that writes no other files than temporary ones."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise _full() from None


def message_file() -> IO[str]:
    """A named file for the output of another process.

    Raises at once if there is no room, because the process would otherwise do its work and then lose its report.
    """
    if shutil.disk_usage(tempfile.gettempdir()).free < _MESSAGES_BYTES:
        raise _full()
    return tempfile.NamedTemporaryFile("r+", encoding="utf-8", errors="replace", prefix="stoa-")


def _full() -> StoaError:
    return StoaError(f"the temporary directory {tempfile.gettempdir()} is full; free space there, or set TMPDIR")
