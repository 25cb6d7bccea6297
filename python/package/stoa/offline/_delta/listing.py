"""Lists the files of a user's Delta table for `stoa load`, which reads them itself (connectors/files/src/table.rs)."""

import base64
import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from ..._terminal import note, print_line
from ...errors import InvalidInput, Unavailable
from .._tables.storage import Storage
from .actions import Actions, FileAction, required
from .deletion_vectors import ALL_ROWS, DeletionVectors
from .log import Log, NoVersion, Snapshot, reporting_damage
from .schema import Column, Schema


class _File(NamedTuple):
    path: str
    partition: Mapping[str, str | None]
    rows: int = ALL_ROWS
    """Bit n is set if row n counts."""
    is_change_data: bool = False
    removed_us: int | None = None
    """The time of the commit that removed these rows from the table, or of the earliest one that can have."""

    def listed(self) -> dict[str, Any]:
        bitmap = base64.b64encode(self.rows.to_bytes(self.rows.bit_length() // 8 + 1, "little", signed=True))
        return self._asdict() | {"rows": None if self.rows == ALL_ROWS else bitmap.decode()}


_Files = dict[str, _File]


def run_command(_client: object, job: Mapping[str, Any]) -> int:
    try:
        print_line(json.dumps(_listing(Storage(job["location"]), job)))
    except Unavailable as error:
        note(error)
        return os.EX_TEMPFAIL
    return 0


def _listing(storage: Storage, job: Mapping[str, Any]) -> dict[str, Any]:
    with reporting_damage(storage):
        since, then = job["since"], None
        log = Log(storage, min((wanted for wanted in (since, job["version"]) if wanted is not None), default=None))
        version = log.newest if job["version"] is None else job["version"]
        if has_changes := since is not None and since <= version:
            with suppress(NoVersion):
                then = log.snapshot(since)
        now = _Version(log, log.snapshot(version, then))
        table_id = required(now.snapshot.metadata, "id", str)
        differences = list(now.differences(since, then)) if has_changes and job["id"] == table_id else []
        listing = {"id": table_id, "version": version, "columns": now.schema.columns, "differences": differences}
        return listing | {"files": _listed(now.files.values())}


class _Version:
    """The version to load."""

    def __init__(self, log: Log, snapshot: Snapshot) -> None:
        log.check_supported(snapshot)
        self._log, self._vectors = log, DeletionVectors(log.storage)
        self.snapshot, self.schema = snapshot, Schema(snapshot)
        try:
            self.files = self._files(snapshot, self.schema)
        except FileNotFoundError:
            raise InvalidInput(
                f"{log.storage}: version {snapshot.version} needs a deletion vector, which is missing. If it was "
                "vacuumed, load a newer version with --replace"
            ) from None

    def differences(self, since: int, then: Snapshot | None) -> Iterator[dict[str, Any]]:
        """The change data feed is small, but a comparison of the two versions needs none of the files in between."""
        commits: Sequence[Actions] = ()
        with suppress(FileNotFoundError):
            commits = self._log.commits(since, self.snapshot.version)
            has_feed = self.snapshot.properties.get("delta.enableChangeDataFeed", "").lower() == "true"
            if has_feed and (difference := self._follow(commits)):
                yield difference
        if then:
            with suppress(FileNotFoundError):
                yield self._compare(then, commits)

    def _files(self, snapshot: Snapshot, schema: Schema) -> _Files:
        """Oldest first, so that the row that was appended last wins a tie."""
        self._vectors.load(snapshot.files.values())
        files = {}
        for one in sorted(snapshot.files.values(), key=lambda one: one.order):
            partition = {name: _text(value) for name, value in schema.partition_values(one.partition).items()}
            files[one.path] = _File(one.path, partition, self._vectors.kept_rows(one.vector))
        return files

    def _compare(self, then: Snapshot, commits: Sequence[Actions]) -> dict[str, Any]:
        schema, times = Schema(then), _earliest_removals(commits)
        by_physical, by_name = ({column[key]: column for column in schema.columns} for key in ("physical", "name"))
        columns = [
            by_physical.get(column["physical"]) or by_name.get(column["name"]) or column | {"physical": None}
            for column in self.schema.columns
        ]
        files = self._files(then, schema)
        removed = [one._replace(removed_us=times.get(one.path)) for one in _without(files, self.files)]
        return _difference(_without(self.files, files), removed, columns)

    def _follow(self, commits: Sequence[Actions]) -> dict[str, Any] | None:
        """None if a commit changes the table's metadata, or omits partition values."""
        changes = [_changed_files(commit) for commit in commits]
        actions = [one for kinds in changes for some in kinds for one in some]
        names = {column["physical"] for column in self.schema.partition_columns}
        if any(commit.metadata for commit in commits) or any(names - one.partition.keys() for one in actions):
            return None
        self._vectors.load(actions)
        added: list[_File] = []
        removed: list[_File] = []
        for commit, kinds in zip(commits, changes, strict=True):
            change_data, adds, removes = ({one.path: self._changed(one, commit) for one in some} for some in kinds)
            added += [*change_data.values(), *_without(adds, removes)]
            removed += [*change_data.values(), *_without(removes, adds)]
        return _difference(added, removed, self.schema.columns)

    def _changed(self, action: FileAction, commit: Actions) -> _File:
        partition = {name: text or None for name, text in action.partition.items()}
        rows = self._vectors.kept_rows(action.vector)
        return _File(action.path, partition, rows, bool(commit.change_data), commit.time_us)


def _changed_files(commit: Actions) -> tuple[list[FileAction], list[FileAction], list[FileAction]]:
    """The change data files, which describe the whole commit. Without any, the added and the removed files."""
    if commit.change_data:
        return commit.change_data, [], []
    return [], [one for one in commit.adds if one.is_data_change], [one for one in commit.removes if one.is_data_change]


def _earliest_removals(commits: Sequence[Actions]) -> dict[str, int | None]:
    """For each file, the time of the first commit that can have deleted its rows. Compaction only moves them."""
    times: dict[str, int | None] = {}
    pending: set[str] = set()
    for commit in commits:
        pending.update(one.path for one in commit.removes if one.path not in times)
        if any(one.is_data_change for one in commit.removes):
            times |= dict.fromkeys(pending, commit.time_us)
            pending.clear()
    return times


def _without(files: _Files, others: _Files) -> list[_File]:
    return [one._replace(rows=one.rows & ~others[path].rows) if path in others else one for path, one in files.items()]


def _difference(added: list[_File], removed: list[_File], removed_columns: list[Column]) -> dict[str, Any]:
    return {"added": _listed(added), "removed": _listed(removed), "removed_columns": removed_columns}


def _listed(files: Iterable[_File]) -> list[dict[str, Any]]:
    return [file.listed() for file in files if file.rows]


def _text(value: Any) -> str | None:
    """These spellings are part of a load's identity."""
    return None if value is None else str(value).lower() if isinstance(value, bool) else str(value)
