"""Erases history tables for a cluster's pending erasures. It has no keys, and finds the rows by their hashes."""

import os
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ..._client import Client
from ..._native import PendingKeys, Sweep
from ..._terminal import note
from ...errors import NotFound, StoaError
from .._tables.schema import MONTH, GroupSpec
from .._tables.state import BLOCK_ROWS, State, first_order_of
from .._tables.storage import Storage
from .._tables.table import Table
from .forget import ERASURE_SEQUENCE, ROW_COLUMNS, erase, search, untrack_hint
from .held_keys import HeldKey, held_keys
from .lost_erasures import record_erasures

_ERRORS = (StoaError, OSError, pa.ArrowException)
_INTEGER_TYPES = {"Date": pa.int32(), "Timestamp": pa.int64()}


@dataclass(frozen=True)
class Decisions:
    """The options of `stoa forget` for tables that the erasures' own plans did not cover."""

    include: Sequence[str] = ()
    exclude_history: Sequence[str] = ()
    history: Sequence[str] = ()


class ListedKeys:
    """Matches the rows of all pending erasures of a table, and keeps what was written after each.

    The keys of `skipped` entities are left alone.
    """

    def __init__(self, lists: Sequence[PendingKeys], state: State, skipped: Collection[str] = ()) -> None:
        self._lists, self._state, self._skipped = lists, state, skipped

    def entities(self, spec: GroupSpec) -> set[str]:
        return {key.entity for _, key in self._held(spec)}

    def columns(self, spec: GroupSpec) -> list[str]:
        return [*dict.fromkeys(name for _, key in self._held(spec) for name in key.columns), *ROW_COLUMNS, "_order"]

    def matches(self, spec: GroupSpec, rows: pa.Table) -> np.ndarray[Any, Any]:
        erased = np.zeros(len(rows), bool)
        for keys, key in self._held(spec):
            present = np.arange(len(rows))
            for name in key.columns:
                present = present[pc.is_valid(rows[name]).to_numpy()[present]]
            values = [
                rows[name].take(present).cast(_INTEGER_TYPES.get(kind, rows[name].type)).to_numpy().tolist()
                for name, (_, kind) in zip(key.columns, keys.columns(), strict=True)
            ]
            if found := keys.find(values, spec.definition["event_time"] is not None, key.entity):
                at, cutoff_us, erased_us = np.array(found, np.int64).T
                at = present[at]
                theirs = rows.select([*ROW_COLUMNS, "_order"]).take(at)
                is_ours = pc.and_(theirs["_deleted"], pc.equal(theirs["_sequence"], ERASURE_SEQUENCE))
                erased[at] |= theirs["_event_time"].cast(pa.int64()).to_numpy() <= cutoff_us
                erased[at] |= (arrival_us(self._state, theirs) <= erased_us) | is_ours.fill_null(False).to_numpy()
        return erased

    def _held(self, spec: GroupSpec) -> list[tuple[PendingKeys, HeldKey]]:
        return [
            (keys, key)
            for keys in self._lists
            for key in held_keys(spec, keys.columns(), [*keys.excluded(), *self._skipped])
        ]


def arrival_us(state: State, rows: pa.Table) -> Any:
    """Rows of offline-only feature groups arrived with their commit. Backfilled rows have no such time."""
    written_us = {one.block: one.at_us for one in state.backfills}
    blocks = ((order - first_order_of(0)) // BLOCK_ROWS for order in rows["_order"].to_pylist())
    written = pa.array(map(written_us.get, blocks), pa.int64())
    return pc.coalesce(rows["_arrival_time"].cast(pa.int64()), written, np.iinfo(np.int64).max).to_numpy()


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    """The history part of `stoa forget purge`."""
    decisions = Decisions(job["include"], job["exclude_history"], [Storage(one).uri for one in job["history"]])
    own = Sweep(client._link.connection())
    for sweep in (own, *own.members()):
        try:
            sweep.refresh()
            problems = list(search_destinations(sweep, sweep.unsearched()))
            sweep.refresh()
            problems += record_lists(sweep, sweep.tables())
            problems += erase_tables(sweep, sweep.tables(), decisions)
        except StoaError as error:
            problems = [str(error)]
        for problem in problems:
            note(f"warning: {problem}")
    return 0


def search_destinations(sweep: Sweep, destinations: Sequence[str]) -> Iterator[str]:
    """Reports tables from before an upgrade or a restore to the cluster. Yields the problems."""
    for destination in destinations:
        try:
            others = sweep.clusters()[1:]
            for location in search(Storage(destination))[0]:
                table = Table(Storage(location))
                if table.state.cluster not in others:
                    spec = table.spec
                    sweep.found(location, spec.name.partition("/")[0], spec.definition["entity"], spec.erasable_columns)
            sweep.searched(destination)
        except _ERRORS as error:
            yield f"history under {destination} was not searched: {error}{untrack_hint(error, destination)}"


def record_lists(sweep: Sweep, tables: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Records the erasure lists at the tables' destinations, for restores. Yields the problems."""
    for location in {_destination(table["location"]) for table in tables}:
        try:
            destination = Storage(location)
            if not destination.is_local or os.path.isdir(location):
                record_erasures(sweep, destination)
        except _ERRORS as error:
            yield f"the erasure list was not recorded in {location}: {error}"


def erase_tables(sweep: Sweep, tables: Sequence[Mapping[str, Any]], decisions: Decisions) -> Iterator[str]:
    """Rewrites each table once, and reports the result to the cluster. Yields the problems."""
    for work in tables:
        location = work["location"]
        try:
            _erase_table(sweep, work, decisions)
        except _ERRORS as error:
            reason = f"{error}{untrack_hint(error, _destination(location)) if work['archiver'] is None else ''}"
            sweep.failed(location, reason)
            yield f"the history table {location} was not erased: {reason}"
        else:
            sweep.erased(location)


def _erase_table(sweep: Sweep, work: Mapping[str, Any], decisions: Decisions) -> None:
    location = work["location"]
    try:
        table = Table(storage := Storage(location))
    except NotFound:
        if work["archiver"] is not None or any(one.path.startswith(MONTH + "=") for one in storage.list()):
            raise
        # The table was deleted, provided that this machine can see its destination.
        search(Storage(_destination(location)))
        return
    spec, lists = table.spec, sweep.keys(location)
    skipped = set() if work["is_confirmed"] else {*decisions.exclude_history} - {*decisions.include}
    keys = ListedKeys(lists, table.state, skipped)
    if skipped and not keys.entities(spec):
        return
    if table.state.cluster not in sweep.clusters() and not {location, _destination(location)} & {*decisions.history}:
        raise StoaError(
            f"it belongs to another cluster; run `stoa forget purge --history {shlex.quote(location)}` to erase it "
            f"too, or `stoa forget untrack-history {shlex.quote(location)}` to leave it alone"
        )
    undecided = ListedKeys(lists, table.state, {*skipped, *decisions.include})
    if not work["is_confirmed"] and undecided.entities(spec):
        pieces = table.read_all(table.files, undecided.columns(spec))
        if any(undecided.matches(spec, rows).any() for rows in pieces):
            raise StoaError(undecided_reason(keys.entities(spec)))
    erase(table, keys)


def undecided_reason(entities: Collection[str]) -> str:
    entity, *others = sorted(entities)
    if others:
        return (
            f"it has erased keys, but not all of its entities were in the plan; run `stoa forget purge` with "
            f"--include for each of {', '.join([entity, *others])} that identifies the same people, and "
            "--exclude-history for the others"
        )
    return (
        f"it has erased keys, but its entity {entity} was not in the plan; run `stoa forget purge --include "
        f"{entity}` if it identifies the same people, or `stoa forget purge --exclude-history {entity}` if not"
    )


def _destination(table: str) -> str:
    return table.rsplit("/", 2)[0]
