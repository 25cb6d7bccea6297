"""The erasure lists that are stored at a destination.

If the cluster has lost an erasure, they keep an archiver from copying the erased rows.
"""

import logging
import re
import shlex
import threading
from contextlib import suppress

from ..._link import Link
from ..._native import Connection, RecordedErasures, Sweep
from ...errors import Unavailable
from .._tables.storage import Storage
from .._tables.table import CommitConflict

_DENIED = re.compile("Permission denied|AccessDenied|403 Forbidden")
# Feature groups share their lists, so one thread decodes and reapplies them for all.
_lock = threading.Lock()
_decoded: dict[str, tuple[set[str], RecordedErasures]] = {}

log = logging.getLogger("stoa.archive")


def reapply_lost_erasures(link: Link, destination: Storage, group: str) -> None:
    """Reapplies the erasures that are recorded at the destination to the cluster, or raises an error with a remedy."""
    connection = link.connection()
    directory = f"_erasures/{connection.cluster_id()}"
    try:
        # Files never change, and partial ones are hidden.
        if paths := {entry.path for entry in destination.list(directory) if "/." not in entry.path}:
            _reapply(connection, destination, paths, group)
    except Unavailable as error:
        # An archiver's storage permissions may cover only its own tables.
        if not _DENIED.search(str(error)):
            raise
        log.warning("%s: %s; after a volume rollback, run `stoa forget reapply` yourself", group, error)


def record_erasures(sweep: Sweep, destination: Storage) -> None:
    """Concurrent writers lose nothing: each adds a file, and then deletes only those that it has merged."""
    old = {}
    for entry in destination.list(f"_erasures/{sweep.clusters()[0]}"):
        if "/." not in entry.path:
            with suppress(FileNotFoundError):
                old[entry.path] = destination.read(entry.path)
    new = dict(sweep.record(list(old.items())))
    for path in new.keys() - old.keys():
        destination.write(path, new[path])
    for path in old.keys() - new.keys():
        # A bucket may forbid deletes, and a file that stays does no harm.
        with suppress(Unavailable):
            destination.delete(path)


def _reapply(connection: Connection, destination: Storage, paths: set[str], group: str) -> None:
    with _lock:
        known = _decoded.get(destination.uri)
        if known is None or known[0] != paths:
            try:
                files = [(path, destination.read(path)) for path in paths]
            except FileNotFoundError as error:
                raise CommitConflict(f"an erasure changed {destination}") from error
            known = _decoded[destination.uri] = paths, RecordedErasures(connection, files)
            if known[1].is_damaged():
                log.warning("%s has a damaged file, whose erasures are not applied", destination.uri_of("_erasures"))
        if warning := known[1].reapply(connection, group, f"--history {shlex.quote(destination.uri)}"):
            log.warning("%s: %s", group, warning)
