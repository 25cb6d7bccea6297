"""Keeps an archiver from copying rows whose erasure the cluster has lost, as in a volume rollback."""

import shlex
import threading

from .._link import Link
from .._native import RecordedErasures
from ._archiver import log
from ._storage import Storage
from ._table import CommitConflict

# Feature groups share their lists, so one thread decodes and reapplies them for all.
_lock = threading.Lock()
_decoded: dict[str, tuple[set[str], RecordedErasures]] = {}


def reapply_lost_erasures(link: Link, destination: Storage, group: str) -> None:
    """Gives the cluster the erasures that are recorded at the destination, or raises an error with a remedy."""
    connection = link.connection()
    directory = f"_erasures/{connection.cluster_id()}"
    # Files never change, and partial ones are hidden.
    paths = {entry.path for entry in destination.list(directory) if "/." not in entry.path}
    if not paths:
        return
    with _lock:
        known = _decoded.get(destination.uri)
        if known is None or known[0] != paths:
            try:
                files = [(path, destination.read(path)) for path in paths]
            except FileNotFoundError as error:
                raise CommitConflict(f"an erasure changed {destination}") from error
            known = _decoded[destination.uri] = paths, RecordedErasures(connection, files)
            if known[1].is_damaged():
                log.warning("%s has a damaged file, whose erasures are not applied", destination.uri_of(directory))
        if warning := known[1].reapply(connection, group, f"--history {shlex.quote(destination.uri)}"):
            log.warning("%s: %s", group, warning)
