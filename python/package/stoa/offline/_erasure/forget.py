"""The part of `stoa forget` that erases keys from history. The cluster already blocks their old events."""

import json
import re
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from ..._arrow import type_of
from ..._client import Client
from ..._native import normalized_name
from ..._terminal import print_line
from ...errors import NotFound, StoaError
from .._tables.files import DataFile
from .._tables.locate import open_tables
from .._tables.schema import LOG_ENTITY, MONTH, TIME, GroupSpec
from .._tables.storage import Storage
from .._tables.table import STATE_DIRECTORY, CommitConflict, Matcher, Table
from .._tables.training_set_files import DIRECTORY, source_keys
from .held_keys import HeldKey, held_keys

_ATTEMPTS_MAX = 50
# The sequence number of the deletes that an erasure writes, as history stores it.
ERASURE_SEQUENCE = -1
ROW_COLUMNS = ("_event_time", "_arrival_time", "_deleted", "_sequence")
# A destination has tables at PROJECT/NAME. A table can be given instead.
_STATE_FILE = re.compile(rf"(?:([^/]+/[^/]+)/)?{STATE_DIRECTORY}/\d+\.json")
_SET_FILE = re.compile(rf"({DIRECTORY}/[^/]+/[^/]+)/.+")


class Erasure:
    """The keys to erase. `keys` has a list of values for each column, and `until_us` the cutoff of each key.

    The keys of `excluded` entities are left alone.
    """

    def __init__(
        self,
        columns: Mapping[str, str],
        keys: Sequence[Sequence[Any]],
        until_us: Sequence[int],
        erased_us: int,
        excluded: Sequence[str] = (),
    ) -> None:
        self._scope, self._excluded = list(columns.items()), excluded
        self._types = {name: _compared_as(kind) for name, kind in columns.items()}
        self._erased_at = pa.scalar(erased_us, TIME)
        arrays = {
            name: pa.array(map(bytes.fromhex, values) if columns[name] == "Binary" else values, self._types[name])
            for name, values in zip(columns, keys, strict=True)
        }
        self._keys = pa.table({**arrays, "_until": pa.array(until_us, TIME)})

    def held(self, spec: GroupSpec) -> list[HeldKey]:
        return held_keys(spec, self._scope, self._excluded)

    def columns(self, spec: GroupSpec) -> list[str]:
        return [*dict.fromkeys(name for key in self.held(spec) for name in key.columns), *ROW_COLUMNS]

    def matches(self, spec: GroupSpec, rows: pa.Table) -> np.ndarray[Any, Any]:
        """For each row, whether it is erased.

        An event survives only if it is newer than the erasure and arrived after it.
        """
        erased = np.zeros(len(rows), bool)
        for key in self.held(spec):
            erased[self._positions(spec, key, rows)] = True
        return erased

    def _positions(self, spec: GroupSpec, key: HeldKey, rows: pa.Table) -> np.ndarray[Any, Any]:
        rows = rows.select([*key.columns, *ROW_COLUMNS]).rename_columns([*self._types, *ROW_COLUMNS])
        rows = rows.append_column("_row", pa.array(np.arange(len(rows))))
        for at, (name, kind) in enumerate(self._types.items()):
            rows = rows.set_column(at, name, rows[name].cast(kind))
            rows = rows.filter(pc.is_in(rows[name], self._keys[name]))
        if len(rows):
            rows = rows.join(self._keys, list(self._types), join_type="inner", use_threads=False)
            if spec.definition["event_time"] is not None:
                is_old = (pc.field("_event_time") <= pc.field("_until")) | pc.field("_arrival_time").is_null()
                is_ours = pc.field("_deleted") & (pc.field("_sequence") == ERASURE_SEQUENCE)
                rows = rows.filter(is_old | (pc.field("_arrival_time") <= self._erased_at) | is_ours)
        return np.asarray(rows["_row"].to_numpy(), np.int64)


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    """Reads the keys and locations from standard input, and prints a line of JSON for each result and each problem."""
    job = {**job, **json.load(sys.stdin)}
    erasure = Erasure(dict(job["columns"]), job["keys"], job["until_us"], job["erased_us"], job["excluded"])
    if job["flush"]:
        # Without the flush, the archiver's next commit fails, and it reads its uncommitted rows again without the keys.
        with suppress(StoaError):
            open_tables(client._link, job["flush"])
    for result in _erase_all(client._link.connection().cluster_id(), erasure, job):
        print_line(json.dumps(result))
    return 0


def erase(table: Table, erasure: Matcher) -> dict[str, int]:
    """Rewrites the files that hold the keys, then deletes every data file that the table no longer uses."""
    examined: dict[str, tuple[int, list[DataFile]]] = {}
    for _ in range(_ATTEMPTS_MAX):
        erasures = table.state.erasures
        try:
            unseen = [file for file in table.files if file.path not in examined]
            for file, pieces in table.read_each(unseen, erasure.columns(table.spec)):
                has_keys = any(erasure.matches(table.spec, rows).any() for rows in pieces)
                examined[file.path] = _rewrite(table, file, erasure) if has_keys else (0, [])
            # Listed before the commit, after which the writers of these files can no longer commit them.
            present = {entry.path for entry in table.storage.list() if entry.path.startswith(MONTH + "=")}
            old = [file for file in table.files if examined[file.path][0]]
            new = [file for one in old for file in examined[one.path][1]]
            table.commit(replace(table.state, erasures=erasures + 1), new, old)
        except (CommitConflict, FileNotFoundError) as error:
            before = table.delta.version()
            table.refresh()
            if isinstance(error, FileNotFoundError) and table.delta.version() == before:
                raise
            if table.state.erasures != erasures:
                examined.clear()
            continue
        unused = present - {file.path for file in table.files}
        for path in unused:
            table.storage.delete(path)
        for directory in {path.partition("/")[0] for path in unused}:
            table.storage.sync(directory)
        rows = sum(examined[file.path][0] for file in old)
        return {"rows": rows, "files_rewritten": len(old), "files_deleted": len(unused)}
    raise CommitConflict(f"other writers keep changing {table.storage}")


def _rewrite(table: Table, file: DataFile, erasure: Matcher) -> tuple[int, list[DataFile]]:
    """The number of erased rows in a file, and the new files that hold its other rows."""
    count = 0
    with table.writer() as writer:
        for rows in table.read(file):
            erased = erasure.matches(table.spec, rows)
            count += int(erased.sum())
            writer.write(rows.filter(~erased))
        return count, writer.close()


def _erase_all(cluster: str, erasure: Erasure, job: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """A failure in one table does not keep the others from being erased."""
    # Whether each table was found under a destination that the caller named.
    found = dict.fromkeys(job["tables"], False)
    for destination in dict.fromkeys([*job["known_destinations"], *job["destinations"]]):
        is_named = destination in job["destinations"]
        try:
            tables, sets = search(Storage(destination))
            found |= dict.fromkeys(tables, is_named)
            keyed = [one for one in sets if _labels_have(Storage(one), [name for name, _ in job["columns"]])]
            yield {"searched": destination, "training_sets": sorted(sets), "keyed_sets": keyed}
        except (StoaError, OSError) as error:
            hint = "" if is_named else untrack_hint(error, destination)
            yield {"problem": f"history under {destination} was not searched: {error}{hint}"}
    for location, is_named in sorted(found.items()):
        try:
            table = Table(Storage(location))
            if not (entities := {key.entity for key in erasure.held(table.spec)}):
                continue
            if entity := min(entities - {*job["included"], LOG_ENTITY}, default=None):
                raise StoaError(
                    f"its entity {entity} has these key columns but was not in the plan; pass --include {entity} if "
                    f"it identifies the same people, or --exclude-history {entity} if not"
                )
            if table.state.cluster not in job.get("clusters", [cluster]) and not is_named:
                raise StoaError(f"it belongs to another cluster; to erase it too, pass --history {location}")
            yield {"table": location, "group": table.spec.name, **erase(table, erasure)}
        except (StoaError, OSError, pa.ArrowException) as error:
            yield {"problem": f"the history table {location} was not erased: {error}"}


def search(destination: Storage) -> tuple[set[str], set[str]]:
    """The locations of the tables and of the named training sets under a destination."""
    paths = {entry.path for entry in destination.list()}
    if destination.is_local:
        # A listing does not follow symbolic links to projects and tables.
        for pattern in (f"*/*/{STATE_DIRECTORY}/*", "*/*/_delta_log/*", f"{DIRECTORY}/*/*/labels/*"):
            paths |= {str(path.relative_to(destination.uri)) for path in Path(destination.uri).glob(pattern)}
    # A table whose creation was interrupted has a state, but neither a log nor rows.
    with_log = {path.partition("_delta_log/")[0].rstrip("/") for path in paths if "_delta_log/" in path}
    with_state = {match[1] or "" for match in map(_STATE_FILE.fullmatch, paths) if match}
    if not with_state & with_log:
        raise NotFound("it holds no history tables that this machine can see")
    sets = {match[1] for match in map(_SET_FILE.fullmatch, paths) if match}
    return set(map(destination.uri_of, with_state & with_log)), set(map(destination.uri_of, sets))


def untrack_hint(error: Exception, destination: str) -> str:
    hint = f"; if the destination was deleted, run `stoa forget untrack-history {shlex.quote(destination)}`"
    return hint if isinstance(error, NotFound) else ""


def _labels_have(training_set: Storage, columns: Sequence[str]) -> bool:
    """Whether a set's labels have the key columns, which their view may lack. Unreadable labels are assumed to."""
    with suppress(StoaError, OSError, pa.ArrowException):
        for entry in training_set.list("labels"):
            if entry.path.endswith(".parquet"):
                with training_set.open(entry.path) as file:
                    names = [*pq.read_schema(file).names, *source_keys(training_set)]
                return {*map(normalized_name, columns)} <= {*map(normalized_name, names)}
    return True


def _compared_as(kind: str) -> pa.DataType:
    return pa.int64() if kind.startswith("Int") else type_of(kind)
