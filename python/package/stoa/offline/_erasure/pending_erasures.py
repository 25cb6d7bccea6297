"""Keeps erased events from the readers of a history table until the table is rewritten."""

import time
import warnings
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa

from ... import _native
from ..._link import Link
from ...errors import Conflict, Forbidden, NotFound, StoaError, Unavailable
from .._tables.locate import is_archiving
from .._tables.row_converter import RowConverter
from .._tables.schema import TIME, GroupSpec
from .._tables.state import State
from .._tables.table import Matcher, Table
from .sweep import ListedKeys, arrival_us, undecided_reason

_REWRITE_S_MAX = 600.0
_POLL_S = 0.25
_REMEDY = "have an administrator run `stoa forget purge`, or ask for the reader role in project {}"


def hide_erased(link: Link, tables: Iterable[Table]) -> None:
    """Sets `Table.hidden`. With no pending erasure, it costs one request per cluster.

    A caller with only a grant may not read the erasure list, so it waits for the rewrite and gets the newer table.
    """
    sweeps: dict[str, _native.Sweep | None] = {}
    for table in tables:
        try:
            connection = link.for_project(table.spec.name)
        except NotFound:
            connection = link.connection()
        if (cluster := connection.cluster_id()) not in sweeps:
            # Every caller gets a ticket while any table is pending, but only writers learn which.
            new = _native.Sweep(connection)
            sweeps[cluster] = new if new.refresh() else None
        if sweep := sweeps[cluster]:
            table.hidden = _matcher(connection, sweep, table)


def _matcher(connection: _native.Connection, sweep: _native.Sweep, table: Table) -> Matcher | None:
    name, location = table.spec.name, table.storage.uri
    if work := next((one for one in sweep.tables() if one["location"] == location), None):
        listed = ListedKeys(sweep.keys(location), table.state)
        return listed if work["is_confirmed"] else _Undecided(listed, listed.entities(table.spec))
    status = _status(connection, name)
    if not status or status["may_archive"]:
        return None
    try:
        if not (pending := sweep.pending(name, location, None)):
            return None
        ticket, is_confirmed, _ = pending
    except StoaError as error:
        if error.code != "WrongVersion":
            raise
        ticket, is_confirmed = None, True
    if has_role(connection, name):
        group = connection.group(name)
        if table.spec.is_log:
            listed = ListedKeys(sweep.listed_keys(group), table.state)
            return listed if is_confirmed else _Undecided(listed, listed.entities(table.spec))
        blocked = _BlockedKeys(group, table.state)
        return blocked if is_confirmed else _Undecided(blocked, {table.spec.definition["entity"]})
    if ticket is None:
        # Before cluster version 23, a refusal would stop the readers of every table.
        remedy = _REMEDY.format(name.partition("/")[0])
        warnings.warn(f"the history of {name} may include erased values; {remedy}. Then repeat this call", stacklevel=5)
    else:
        _await_rewrite(connection, sweep, table, ticket)
    return None


def _status(connection: _native.Connection, group: str) -> dict[str, Any] | None:
    return next((one for one in connection.histories() if one["group"] == group), None)


def has_role(connection: _native.Connection, group: str) -> bool:
    try:
        # Without a role this raises, whereas the erasure list would look empty.
        _native.list_loads(connection, group)
    except Forbidden:
        return False
    return True


def _await_rewrite(connection: _native.Connection, sweep: _native.Sweep, table: Table, ticket: int) -> None:
    """Erasures after `ticket` are not awaited, so that a steady stream of them does not hold the caller for ever."""
    name, deadline = table.spec.name, time.monotonic() + _REWRITE_S_MAX
    while pending := sweep.pending(name, table.storage.uri, ticket):
        status, (_, _, failure) = _status(connection, name), pending
        if failure:
            cause = f"its last rewrite failed ({failure})"
        elif not (status and is_archiving(status)):
            cause = "no healthy archiver is running to rewrite it"
        elif time.monotonic() > deadline:
            cause = f"its archiver has not rewritten it within {_REWRITE_S_MAX:.0f} s"
        else:
            time.sleep(_POLL_S)
            continue
        remedy = _REMEDY.format(name.partition("/")[0])
        raise Unavailable(f"the history of {name} may hold erased values, and {cause}; try again later, {remedy}")
    erasures = table.state.erasures
    table.refresh()
    # An erasure gets a later ticket when it gains keys or its cutoffs move, which ends the wait without a rewrite.
    if table.state.erasures == erasures and (pending := sweep.pending(name, table.storage.uri, None)):
        _await_rewrite(connection, sweep, table, pending[0])


class _Undecided:
    """For a table whose entity no erasure has named. Keeping its matching rows and hiding them can both be wrong."""

    def __init__(self, matcher: Matcher, entities: set[str]) -> None:
        self._matcher, self._entities = matcher, entities

    def columns(self, spec: GroupSpec) -> list[str]:
        return self._matcher.columns(spec)

    def matches(self, spec: GroupSpec, rows: pa.Table) -> np.ndarray[Any, Any]:
        if (matches := self._matcher.matches(spec, rows)).any():
            raise Conflict(f"the history of {spec.name} cannot be read: {undecided_reason(self._entities)}")
        return matches


class _BlockedKeys:
    """Matches rows by the whole erasure list, for callers who cannot see which part of it is pending."""

    def __init__(self, group: _native.Group, state: State) -> None:
        spec = GroupSpec(group.definition())
        self._converter, self._state = RowConverter(spec, None, spec, group, {}), state

    def columns(self, spec: GroupSpec) -> list[str]:
        return [*spec.keys, "_event_time", "_arrival_time", "_order"]

    def matches(self, spec: GroupSpec, rows: pa.Table) -> np.ndarray[Any, Any]:
        # An event that arrived before the erasure is erased even if it is dated later.
        times = np.minimum(rows["_event_time"].cast(pa.int64()).to_numpy(), arrival_us(self._state, rows))
        keys = rows.select([*spec.keys, "_order"]).append_column("_event_time", pa.array(times, TIME))
        return ~np.isin(rows["_order"].to_numpy(), self._converter.without_erased(keys)["_order"].to_numpy())
