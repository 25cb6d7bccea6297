"""A history table: Delta Lake files, and a `State` that changes atomically with them.

The state is an immutable file in `_stoa/`, named by a number that the commit stores as its application transaction.
"""

import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Any, Protocol

import numpy as np
import pyarrow as pa
from deltalake import DeltaTable, Schema
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError
from deltalake.transaction import AddAction, CommitProperties, RemoveAction, Transaction

from ...errors import Conflict, NotFound, StoaError
from .download import download
from .files import STATISTICS_COLUMNS, DataFile, FileWriter, files_of, read_file
from .schema import MONTH, GroupSpec
from .state import State
from .storage import Storage, has_expired
from .torn_log import remove_torn_files

STATE_DIRECTORY = "_stoa"

_APPLICATION = "stoa"
_RECENT_COMMITS = 64
_ATTEMPTS_MAX = 50
# A handle's memory grows with its commits.
_REOPEN_EVERY = 50


class CommitConflict(Conflict):
    """Another writer changed the table. Nothing was committed."""


class Matcher(Protocol):
    def columns(self, spec: GroupSpec) -> list[str]:
        """The columns that `matches` needs."""

    def matches(self, spec: GroupSpec, rows: pa.Table) -> np.ndarray[Any, Any]:
        """For each row, whether it is erased."""


class Table:
    """A snapshot of a table. It advances only with its own commits and with `refresh`. Use it from one thread."""

    def __init__(self, storage: Storage) -> None:
        """Raises `NotFound` if there is no table."""
        self.storage = storage
        self.hidden: Matcher | None = None
        """The rows that reads and scans leave out. See `hide_erased`."""
        self.has_hidden_rows = False
        """Whether a read or a scan has left out a hidden row."""
        self._hidden_orders: dict[str, list[pa.Table]] = {}
        self._files: list[DataFile] | None = None
        self._files = None
        self.refresh()

    @staticmethod
    def create(storage: Storage, state: State) -> Table:
        """Creates an empty table. If there is one already, returns that instead."""
        number = _number_after(0)
        with storage.errors():
            storage.write(_state_path(number), replace(state, commits=(number,)).to_json())
            try:
                DeltaTable.create(
                    storage.delta_uri,
                    _delta_schema(state.spec),
                    partition_by=MONTH,
                    name=state.group["name"],
                    configuration={
                        "delta.dataSkippingStatsColumns": ",".join(STATISTICS_COLUMNS),
                        "delta.logRetentionDuration": "interval 1 days",
                    },
                    storage_options=storage.options,
                    commit_properties=_properties(number),
                )
            except Exception:
                if not DeltaTable.is_deltatable(storage.delta_uri, storage.options):
                    raise
            storage.sync(_log_path(0))
        return Table(storage)

    def refresh(self) -> None:
        """Moves to the newest commit."""
        with self.storage.errors():
            try:
                delta, number = self.storage.renewing(self._load)
            except TableNotFoundError, FileNotFoundError:
                raise NotFound(f"there is no history table at {self.storage}") from None
            if number is None:
                raise StoaError(f"{self.storage} is a Delta Lake table that Stoa did not create")
            try:
                state = State.from_json(self.storage.read(_state_path(number)))
            except FileNotFoundError:
                raise StoaError(f"{self.storage.uri_of(_state_path(number))} is missing; restore it") from None
        self.delta = delta
        self._adopt(state)

    @property
    def id(self) -> str:
        """Unique to this table, also after it is copied elsewhere."""
        return str(self.delta.metadata().id)

    @property
    def files(self) -> list[DataFile]:
        if self._files is None:
            with self.storage.errors():
                actions = self.storage.renewing(lambda: self.delta.get_add_actions(flatten=True))
                self._files = files_of(pa.table(actions))
        return self._files

    def read(self, file: DataFile, columns: Sequence[str] | None = None) -> Iterator[pa.Table]:
        """The rows of a file, in pieces. Features that were added after it was written are null."""
        return self.read_all([file], columns)

    def read_all(self, files: Sequence[DataFile], columns: Sequence[str] | None = None) -> Iterator[pa.Table]:
        """Like `read` for each file in turn. On S3, the next files are fetched meanwhile."""
        return (rows for _, pieces in self.read_each(files, columns) for rows in pieces)

    def read_each(
        self, files: Sequence[DataFile], columns: Sequence[str] | None = None
    ) -> Iterator[tuple[DataFile, Iterator[pa.Table]]]:
        """Like `read_all`, by file. A file's pieces can be read only until the next file is taken."""
        if not self.hidden:
            return self._read_stored(files, columns)
        names = list(columns or self.spec.schema.names)
        return (
            (file, filter(len, (rows.filter(~self._is_hidden(rows)).select(names) for rows in pieces)))
            for file, pieces in self._read_stored(files, list(dict.fromkeys([*names, *self.hidden.columns(self.spec)])))
        )

    def hidden_orders(self, files: Sequence[DataFile]) -> pa.Table | None:
        """The `_order` of the files' hidden rows, if there are any, for engines that read the files themselves."""
        if not self.hidden:
            return None
        known, columns = self._hidden_orders, list(dict.fromkeys([*self.hidden.columns(self.spec), "_order"]))
        for file, pieces in self._read_stored([file for file in files if file.path not in known], columns):
            known[file.path] = [rows.select(["_order"]).filter(self._is_hidden(rows)) for rows in pieces]
        found = [orders for file in files for orders in known[file.path] if orders]
        return pa.concat_tables(found) if found else None

    def _is_hidden(self, rows: pa.Table) -> np.ndarray[Any, Any]:
        assert self.hidden
        matches = self.hidden.matches(self.spec, rows)
        self.has_hidden_rows |= bool(matches.any())
        return matches

    def _read_stored(
        self, files: Sequence[DataFile], columns: Sequence[str] | None
    ) -> Iterator[tuple[DataFile, Iterator[pa.Table]]]:
        storage, schema = self.storage, self.spec.schema
        schema = pa.schema(map(schema.field, columns)) if columns else schema
        if storage.is_local:
            yield from ((file, read_file(storage, file, schema, None)) for file in files)
            return
        read = storage.range_reader(self.delta, {file.path: file.size for file in files})
        with storage.errors(), closing(download(read, files, set(schema.names))) as copies:
            for file, copy in zip(files, copies, strict=True):
                yield file, read_file(storage, file, schema, copy)

    def writer(self, spec: GroupSpec | None = None, compression: str = "zstd") -> FileWriter:
        """`spec` is for a definition that is newer than the table's. Commit it as `State.group`."""
        return FileWriter(self.storage, (spec or self.spec).schema, self.state.erasures, compression)

    def update(
        self,
        change: Callable[[State], State],
        add: Sequence[DataFile] = (),
        remove: Sequence[DataFile] = (),
        *,
        data_change: bool = True,
    ) -> None:
        """Like `commit`, but after a conflict applies `change` to the newer state and tries again.

        Raises `CommitConflict` if `change` does, if a file to remove is gone, or if an erasure followed `add`'s writer.
        """
        for _ in range(_ATTEMPTS_MAX):
            self._check_erasures(add)
            if self._try_commit(change(self.state), add, remove, data_change):
                return
        raise CommitConflict(f"other writers keep changing {self.storage}")

    def commit(self, state: State, add: Sequence[DataFile] = (), remove: Sequence[DataFile] = ()) -> None:
        """Commits durably. After `CommitConflict` the table is refreshed; after other errors the outcome is unknown."""
        self._check_erasures(add)
        if not self._try_commit(state, add, remove, data_change=True):
            self._check_erasures(add)
            raise CommitConflict(f"another writer changed {self.storage}")

    def _load(self) -> tuple[DeltaTable, int | None]:
        try:
            delta = DeltaTable(self.storage.delta_uri, storage_options=self.storage.options)
            return delta, delta.transaction_version(_APPLICATION)
        except Exception:
            if not (self.storage.is_local and remove_torn_files(self.storage)):
                raise
        return self._load()

    def _check_erasures(self, add: Sequence[DataFile]) -> None:
        """Files from before an erasure may hold its keys, and may have been stored after it deleted the leftovers."""
        if any(file.erasures != self.state.erasures for file in add):
            for file in add:
                self.storage.delete(file.path)
            raise CommitConflict(f"an erasure changed {self.storage}")

    def _try_commit(self, state: State, add: Sequence[DataFile], remove: Sequence[DataFile], data_change: bool) -> bool:
        if remove and not {file.path for file in remove} <= {file.path for file in self.files}:
            raise CommitConflict(f"another writer replaced files of {self.storage}")
        previous = self.state.commits[-1]
        number = _number_after(previous)
        state = replace(state, commits=(*self.state.commits, number)[-_RECENT_COMMITS:])
        actions: list[AddAction | RemoveAction] = [file.add_action(data_change) for file in add]
        actions += [file.remove_action(data_change) for file in remove]
        with self.storage.errors():
            try:
                self._add_columns(state)
                # Adding columns moves the handle past other writers' commits, and deltalake would then miss them.
                if self.delta.transaction_version(_APPLICATION) != previous:
                    raise CommitFailedError
                self.storage.write(_state_path(number), state.to_json())
                version = self.delta.version() + 1
                self.delta.create_write_transaction(
                    actions, "append", self.delta.schema(), MONTH, commit_properties=_properties(number)
                )
                self._sync_log(version)
                if version % _REOPEN_EVERY:
                    self.delta.load_as_version(version)
                else:
                    self.delta = DeltaTable(self.storage.delta_uri, version, self.storage.options)
            except (OSError, DeltaError) as error:
                if not (isinstance(error, CommitFailedError) or has_expired(error)):
                    raise
                # A retried request can also collide with its own first attempt.
                self.refresh()
                return number in self.state.commits
        self._adopt(state)
        return True

    def _add_columns(self, state: State) -> None:
        if len(state.columns or state.group["features"]) > len(self.spec.columns):
            known = {field.name for field in self.delta.schema().fields}
            if added := [field for field in _delta_schema(state.spec).fields if field.name not in known]:
                self.delta.alter.add_columns(added)
                self._sync_log(self.delta.version())

    def _sync_log(self, version: int) -> None:
        # The previous commit is synced too, because its writer may have been killed before it synced.
        for path in (_log_path(version - 1), _log_path(version), _log_path(version, "checkpoint.parquet")):
            self.storage.sync(path)

    def _adopt(self, state: State) -> None:
        self.state, self.spec = state, state.spec
        self._files = None


def _number_after(number: int) -> int:
    """The low half is random, so that competing writers do not overwrite each other's state."""
    return ((number >> 32) + 1) << 32 | secrets.randbits(32)


def _state_path(number: int) -> str:
    return f"{STATE_DIRECTORY}/{number:020}.json"


def _log_path(version: int, suffix: str = "json") -> str:
    return f"_delta_log/{version:020}.{suffix}"


def _properties(number: int) -> CommitProperties:
    return CommitProperties(max_commit_retries=0, app_transactions=[Transaction(_APPLICATION, number)])


def _delta_schema(spec: GroupSpec) -> Schema:
    return Schema.from_arrow(spec.schema.append(pa.field(MONTH, pa.string())))
