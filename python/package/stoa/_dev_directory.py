"""Finds the cluster that `stoa dev` has created in a directory. `server/runtime/src/dev` writes these files."""

import fcntl
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ._settings import Settings
from .errors import Unavailable

DEV_DIRECTORY = "stoa-data"

# `stoa dev` may have just been started.
_START_S = 2.0
_POLL_S = 0.05


def dev_cluster_settings(directory: Path) -> Settings | None:
    """The settings for the cluster in a directory, or None if there is none."""
    if not (zones := _node_settings(directory, "zone")):
        return None
    return Settings(_node_settings(directory, "listen"), str(directory.absolute() / "certs"), zone=zones[0])


def wait_for_dev_cluster(directory: Path) -> None:
    """Fails if the directory has a cluster that is not running. Its addresses may then be those of its original."""
    end = time.monotonic() + _START_S
    while dev_cluster_settings(directory) and not has_running_node(directory):
        if time.monotonic() > end:
            raise Unavailable(f"the cluster in {directory} is not running; start it with stoa.local() or `stoa dev`")
        time.sleep(_POLL_S)


def has_running_node(directory: Path) -> bool:
    return any(is_locked(directory / data / "lock") for data in _node_settings(directory, "data_dir"))


def is_locked(path: Path) -> bool:
    try:
        with locked(path, fcntl.LOCK_SH | fcntl.LOCK_NB):
            return False
    except FileNotFoundError:
        return False
    except BlockingIOError:
        return True


@contextmanager
def locked(path: Path, how: int) -> Iterator[None]:
    file = os.open(path, os.O_RDONLY)
    try:
        fcntl.flock(file, how)
        yield
    finally:
        # Closing would not release the lock if another thread has forked meanwhile, because the child shares the file.
        fcntl.flock(file, fcntl.LOCK_UN)
        os.close(file)


def _node_settings(directory: Path, name: str) -> list[str]:
    """Each node's value of a top-level setting."""
    if not (directory / "made-by-stoa-dev").is_file():
        return []
    nodes = "\n".join(file.read_text() for file in sorted(directory.glob("node-*.yaml")))
    return re.findall(rf"^{name}: *[\"']?([^\"'\s]+)", nodes, re.MULTILINE)
