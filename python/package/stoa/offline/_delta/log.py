"""The `_delta_log` of a table: finds the checkpoint and the commits of a version, and replays them."""

import errno
import json
import os
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from ...errors import InvalidInput, StoaError
from .._tables.storage import Storage
from .actions import Actions, FileAction, parse
from .fetch import Fetcher, is_absolute

_LOG = "_delta_log"
_COMMIT = re.compile(rf"{_LOG}/(\d{{20}})\.json")
# A single file, one of several parts, or a V2 checkpoint with a UUID.
_CHECKPOINT = re.compile(rf"{_LOG}/(\d{{20}})\.checkpoint(?:\.\d{{10}}\.(\d{{10}})|\.[-\w]{{36}})?\.(?:parquet|json)")
# How far to list before an older version. Writers make a checkpoint every 10 or 100 commits by default.
_CHECKPOINT_DISTANCE = 200
# A page of a listing has 1,000 files, and Spark writes two for each commit.
_PAGE_COMMITS = 500
_READER_VERSION_MAX = 3
# Columns of the variant type are refused one by one.
_READER_FEATURES = {
    "columnMapping",
    "deletionVectors",
    "timestampNanos",
    "timestampNtz",
    "typeWidening",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantShredding",
    "variantType",
}
_DECODING_ERRORS = (
    ArithmeticError,
    AttributeError,
    LookupError,
    OSError,
    RecursionError,
    TypeError,
    ValueError,
    pa.ArrowException,
)
_IMPOSSIBLE_PATH = (errno.EISDIR, errno.ENAMETOOLONG, errno.ENOTDIR)
USE_SPARK = "read the table with Spark and pass the DataFrame"


class NoVersion(InvalidInput):
    pass


@dataclass(frozen=True)
class Snapshot:
    version: int
    protocol: Mapping[str, Any]
    metadata: Mapping[str, Any]
    files: Mapping[str, FileAction]
    """By path."""

    @property
    def properties(self) -> dict[str, str]:
        return dict(self.metadata.get("configuration") or ())


class Log:
    """Reads each commit at most once. `oldest` is the oldest version that the caller needs, if not the newest."""

    def __init__(self, storage: Storage, oldest: int | None = None) -> None:
        self.storage, sizes = storage, _list_directory(storage) if storage.is_local else _list_objects(storage, oldest)
        self._fetcher = Fetcher(storage, sizes)
        self._versions = {int(found[1]) for found in map(_COMMIT.fullmatch, sizes) if found}
        self._checkpoints = _complete_checkpoints(sizes)
        self._commits: dict[int, Actions] = {}
        if not (self._versions or self._checkpoints):
            raise InvalidInput(f"{storage} is not a valid Delta table: its log has no commits")
        self.newest = max(self._versions | self._checkpoints.keys())

    def snapshot(self, version: int, earlier: Snapshot | None = None) -> Snapshot:
        """Starts from an `earlier` snapshot if the commits since then exist, which saves reading a checkpoint."""
        if version > self.newest:
            raise NoVersion(f"{self.storage} has no version {version}; the newest is {self.newest}")
        if earlier and self._has_commits(earlier.version, version):
            start, base = earlier.version, [_as_actions(earlier)]
        else:
            start, base = max((one for one in self._checkpoints if one <= version), default=-1), None
        try:
            commits = self.commits(start, version)
            return _replay(version, [*(base or self._checkpoint(start)), *commits])
        except FileNotFoundError:
            raise NoVersion(f"{self.storage} has no version {version}; its log may have been cleaned up") from None

    def commits(self, after: int, last: int) -> list[Actions]:
        """Raises `FileNotFoundError` if one has been cleaned up."""
        if not self._has_commits(after, last):
            raise FileNotFoundError
        versions = range(after + 1, last + 1)
        unread = [version for version in versions if version not in self._commits]
        self._commits.update(zip(unread, self._read([f"{_LOG}/{version:020}.json" for version in unread]), strict=True))
        return [self._commits[version] for version in versions]

    def check_supported(self, snapshot: Snapshot) -> None:
        features = snapshot.protocol.get("readerFeatures") or ()
        unknown = sorted(name for name in features if name.removesuffix("-preview") not in _READER_FEATURES)
        if any(name.startswith(("catalogManaged", "catalogOwned")) for name in unknown):
            why = "a catalog manages its commits, so the newest ones may not be in its log"
        elif unknown:
            why = f"it uses the unsupported table feature {', '.join(unknown)}"
        elif (version := snapshot.protocol["minReaderVersion"]) > _READER_VERSION_MAX:
            why = f"it needs the unsupported reader version {version}"
        else:
            return
        raise InvalidInput(f"{self.storage}: {why}; {USE_SPARK}")

    def _has_commits(self, after: int, last: int) -> bool:
        return all(version in self._versions for version in range(after + 1, last + 1))

    def _checkpoint(self, version: int) -> list[Actions]:
        parts = self._read(self._checkpoints.get(version, ()))
        sidecars = [path for part in parts for path in part.sidecars]
        parts += self._read([path if is_absolute(path) else f"{_LOG}/_sidecars/{path}" for path in sidecars])
        for part in parts:
            # They are tombstones for vacuum.
            part.removes.clear()
        return parts

    def _read(self, paths: Sequence[str]) -> list[Actions]:
        return [parse(path, contents) for path, contents in zip(paths, self._fetcher.each(paths), strict=True)]


@contextmanager
def reporting_damage(storage: Storage) -> Iterator[None]:
    """A log that cannot be decoded is invalid input: reading it again would not help."""
    try:
        yield
    except StoaError as error:
        if isinstance(cause := error.__cause__, OSError) and cause.errno in _IMPOSSIBLE_PATH:
            raise InvalidInput(f"{storage} is not a valid Delta table: {cause}") from error
        raise
    except _DECODING_ERRORS as error:
        why = f"its log lacks the field {error}" if isinstance(error, KeyError) else error
        raise InvalidInput(f"{storage} is not a valid Delta table: {why}") from error


def _list_objects(storage: Storage, oldest: int | None) -> dict[str, int]:
    """The sizes of the log's files by path, from a checkpoint at or before `oldest` if one is near."""
    if last := _last_checkpoint(storage):
        hint, paths = last
        needed = hint if oldest is None else min(oldest, hint)
        if (first := hint if needed == hint else needed - _CHECKPOINT_DISTANCE) > 0:
            sizes = storage.sizes_after(_LOG, f"{first:020}")
            if sizes is None:
                sizes = _look_up(storage, needed, hint, paths)
            if any(version <= needed for version in _complete_checkpoints(sizes)):
                return sizes
    return {entry.path: entry.size for entry in storage.list(_LOG)}


def _look_up(storage: Storage, needed: int, hint: int, hinted_paths: Sequence[str]) -> dict[str, int]:
    """Finds a checkpoint at or before `needed` and the commits after it, with a request for each file.

    Returns nothing if that takes more requests than a listing of the whole log.
    """
    sizes: dict[str, int] = {}
    requests_left = hint // _PAGE_COMMITS

    def exists(path: str) -> bool:
        nonlocal requests_left
        requests_left -= 1
        with suppress(FileNotFoundError), storage.open(path) as file:
            sizes[path] = file.size()
        return path in sizes

    version = needed
    while hint - version < requests_left:
        if all(map(exists, hinted_paths if version == hint else [_single_checkpoint(version)])):
            break
        version -= 1
    while max(hint - version, 0) < requests_left:
        if not exists(f"{_LOG}/{version + 1:020}.json"):
            return sizes if version >= hint else {}
        version += 1
    return {}


def _last_checkpoint(storage: Storage) -> tuple[int, list[str]] | None:
    """Its version and files. They are only a hint: the file that names them can be missing, outdated or damaged."""
    with suppress(FileNotFoundError, ValueError, RecursionError):
        match json.loads(storage.read(f"{_LOG}/_last_checkpoint")):
            case {"version": int(version), "v2Checkpoint": {"path": str(name)}} if _CHECKPOINT.fullmatch(
                f"{_LOG}/{name}"
            ):
                return version, [f"{_LOG}/{name}"]
            case {"version": int(version), "parts": int(parts)} if 1 < parts <= _PAGE_COMMITS:
                stem = f"{_LOG}/{version:020}.checkpoint"
                return version, [f"{stem}.{part:010}.{parts:010}.parquet" for part in range(1, parts + 1)]
            case {"version": int(version)}:
                return version, [_single_checkpoint(version)]
    return None


def _single_checkpoint(version: int) -> str:
    return f"{_LOG}/{version:020}.checkpoint.parquet"


def _list_directory(storage: Storage) -> dict[str, int]:
    """The paths of the log's files, with the sizes of its checkpoints."""
    with storage.errors():
        sizes = dict.fromkeys((f"{_LOG}/{name}" for name in os.listdir(storage.uri_of(_LOG))), 0)
        for path in filter(_CHECKPOINT.fullmatch, sizes):
            with suppress(FileNotFoundError):
                sizes[path] = os.path.getsize(storage.uri_of(path))
        return sizes


def _complete_checkpoints(sizes: Mapping[str, int]) -> dict[int, list[str]]:
    """The files of one checkpoint for each version that has any. A failed writer can leave a part missing or empty."""
    parts, paths = defaultdict(list), sorted(path for path, size in sizes.items() if size)
    for found in filter(None, map(_CHECKPOINT.fullmatch, paths)):
        parts[int(found[1]), int(found[2] or 1), None if found[2] else found[0]].append(found[0])
    return {version: files for (version, count, _), files in parts.items() if len(files) == count}


def _as_actions(snapshot: Snapshot) -> Actions:
    return Actions(adds=list(snapshot.files.values()), metadata=snapshot.metadata, protocol=snapshot.protocol)


def _replay(version: int, log: Sequence[Actions]) -> Snapshot:
    files: dict[str, FileAction] = {}
    protocol = metadata = None
    for actions in log:
        protocol, metadata = actions.protocol or protocol, actions.metadata or metadata
        for removed in actions.removes:
            # A path with another deletion vector is another logical file.
            if removed.path in files and files[removed.path].vector == removed.vector:
                del files[removed.path]
        files.update((added.path, added) for added in actions.adds)
    if protocol is None or metadata is None:
        raise ValueError(f"version {version} has no {'metadata' if protocol else 'protocol'}")
    return Snapshot(version, protocol, metadata, files)
