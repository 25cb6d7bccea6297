"""Finds and opens the history tables of feature groups."""

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from ..._link import Link
from ..._progress import Meter
from ...errors import Forbidden, InvalidInput, NotFound, Unavailable
from .generations import Generations
from .storage import Storage
from .table import Table

SILENT_S_MAX = 15.0
"""An archiver that has not reported for this long is taken to have stopped."""
# How long to wait after the archiver's last healthy report. It covers a takeover by another archiver.
_TAKEOVER_S = 30.0
# How long to wait for an archiver that is just starting.
_START_S = 20.0
_POLL_S = 0.02
_POLL_S_MAX = 0.25


def open_tables(
    link: Link, groups: Iterable[str], *, wait: bool = True, meter: Meter | None = None
) -> dict[str, Table]:
    """The tables by feature group name. With `wait`, they hold every write that was acknowledged before the call."""
    statuses = statuses_of(link, list(groups))
    if wait:
        statuses = _flush(link, statuses, meter)
    tables = {name: reported_table(status) for name, status in statuses.items()}
    for name, table in tables.items():
        if not _belongs_to(link, table, statuses[name]):
            raise NotFound(
                f"{table.storage} now holds the history of another feature group or cluster, not of {name}; if {name} "
                "has moved or was recovered, run `stoa archive --history DEST`"
            )
    return tables


def current_tables(
    link: Link, groups: Iterable[str], *, wait: bool = True, meter: Meter | None = None
) -> dict[str, Table]:
    """Like `open_tables`, for callers that must not take undone writes for current ones."""
    tables = open_tables(link, groups, wait=wait, meter=meter)
    for name in tables:
        while tables[name].state.is_switching or _is_behind(link, tables[name]):
            if not wait:
                raise Unavailable(
                    f"the rows of {name} were replaced, and its history does not show that yet; wait for the "
                    "archiver, or run `stoa archive --history DEST`"
                )
            tables[name] = open_tables(link, [name], meter=meter)[name]
            if _is_behind(link, tables[name]):
                raise Unavailable(
                    f"the archiver of {name} has not followed a switch to other rows; try again, or upgrade it"
                )
    return tables


def reported_table(status: Mapping[str, Any]) -> Table:
    name = status["group"]
    if not status["location"]:
        raise Unavailable(f"{name} has not been archived yet; run `stoa archive --history DEST`")
    try:
        return Table(Storage(status["location"]))
    except NotFound as error:
        raise NotFound(f"{error}; the location of {name}'s history must be reachable from this machine") from None


def flush_if_live(link: Link, table: Table, meter: Meter) -> Table:
    """Waits for the archiver if the table belongs to a feature group that still exists, and returns it up to date."""
    name = table.spec.name
    try:
        status = statuses_of(link, [name])[name]
    except InvalidInput, NotFound:
        return table
    if not _belongs_to(link, table, status):
        return table
    _flush(link, {name: status}, meter)
    return Table(table.storage)


def statuses_of(link: Link, groups: list[str]) -> dict[str, dict[str, Any]]:
    """Each status comes from the cluster of its project, whose ID it has as `cluster`."""
    connections = map(link.for_project, {name.partition("/")[0] for name in groups})
    clusters = {connection.cluster_id(): connection for connection in connections}
    known = {one["group"]: one | {"cluster": cluster} for cluster, of in clusters.items() for one in of.histories()}
    if missing := [name for name in groups if name not in known]:
        for name in missing:
            with suppress(NotFound, InvalidInput, Forbidden):
                if link.for_project(name).generations(name)["is_unfinished"]:
                    raise Unavailable(f"the history of {name} is unavailable until its restore has finished")
        raise InvalidInput(
            f"{', '.join(missing)} {'has' if len(missing) == 1 else 'have'} no history; add `history: true` to the "
            "definition and apply it, then add past rows with `stoa history backfill`"
        )
    return {name: known[name] for name in groups}


def _belongs_to(link: Link, table: Table, status: Mapping[str, Any]) -> bool:
    if (table.state.cluster, table.spec.name) != (status["cluster"], status["group"]):
        return False
    if table.spec.id == status["group_id"]:
        return True
    generations = Generations(link.for_project(table.spec.name), table.spec.name)
    return table.spec.id == generations.current or bool(generations.pending(table.state))


def _is_behind(link: Link, table: Table) -> bool:
    return bool(Generations(link.for_project(table.spec.name), table.spec.name).pending(table.state))


def is_archiving(status: Mapping[str, Any]) -> bool:
    """Whether a healthy archiver has reported recently."""
    age_us = status["report_age_us"]
    return age_us is not None and age_us < SILENT_S_MAX * 1e6 and not status["problem"]


def request_flush(link: Link, status: Mapping[str, Any]) -> int:
    """Returns the ticket, which stays valid across a switch of generations."""
    name = status["group"]
    try:
        return link.for_project(name).request_history_flush(status["group_id"])
    except NotFound:
        return link.for_project(name).request_history_flush(statuses_of(link, [name])[name]["group_id"])


def _flush(link: Link, statuses: dict[str, dict[str, Any]], meter: Meter | None) -> dict[str, dict[str, Any]]:
    tickets = {name: request_flush(link, one) for name, one in statuses.items()}
    last_healthy, pause = dict.fromkeys(tickets, time.monotonic() + _START_S - _TAKEOVER_S), _POLL_S
    while True:
        statuses = statuses_of(link, list(tickets))
        waiting = {name: status for name, status in statuses.items() if status["flush_done"] < tickets[name]}
        if not waiting:
            return statuses
        for name, status in waiting.items():
            if status["flush_requested"] < tickets[name]:
                # The cluster has forgotten the request, as after a recovery.
                tickets[name] = request_flush(link, status)
            age_us = status["report_age_us"]
            is_running = age_us is not None and age_us < SILENT_S_MAX * 1e6
            if is_archiving(status):
                last_healthy[name] = max(last_healthy[name], time.monotonic() - age_us / 1e6)
            elif time.monotonic() - last_healthy[name] > _TAKEOVER_S:
                cause = f"is failing: {status['problem']}" if is_running else "is not running"
                raise Unavailable(
                    f"the archiver of {name} {cause}; run `stoa archive --history DEST`, or pass wait=False "
                    "(--no-wait) to use the history as it is"
                )
        if meter:
            meter.show(("archiving", len(tickets) - len(waiting), len(tickets)))
        time.sleep(pause)
        pause = min(pause * 1.3, _POLL_S_MAX)
