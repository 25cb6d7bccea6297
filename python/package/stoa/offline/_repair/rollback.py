"""The part of `stoa rollback` that returns a feature group to a time in its history.

See server/cli/src/recovery/rollback.rs.
"""

import json
import re
import shlex
import sys
from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any

import pyarrow.compute as pc

from ... import _native
from ..._client import Client
from ..._consequences import require
from ..._group import Group
from ..._load_job import LoadJob, Part
from ..._loads import Load, mark_rolled_back
from ..._progress import Meter
from ..._reports import Consequence
from ..._terminal import join_lines, print_line, print_text
from ...errors import Conflict, Forbidden, InvalidInput, Unavailable
from .._erasure.pending_erasures import hide_erased
from .._queries.events import IS_EVENT, has_offset
from .._queries.live_rows import count_live, mean_value_bytes
from .._tables.locate import current_tables, statuses_of
from .._tables.pins import files_of_span
from .._tables.schema import GroupSpec
from .._tables.segments import END_US, Segments, Span
from .._tables.state import State, format_time
from .._tables.switch import last_change_us, with_rollback
from .._tables.table import Table
from .._tables.unarchived import with_streamed_rows
from .refill import REFILL_INPUT, Refill
from .refill_events import replay

# A target time that is this long before the first write is treated as a mistake.
_EARLY_US_MAX = 86_400 * 10**6
# Writes this long after a load count as a separate change.
_LATER_US = 3_600 * 10**6
# As in server/cli/src/recovery/rollback/target.rs.
_RETRY_WITHIN_US = 12 * 3_600 * 10**6
# Five times the difference between nodes while cluster time follows a clock step.
SKEW_US_MAX = 250_000


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    with closing(Meter(not job["json"])) as meter:
        _run(client.group(job["group"]), job, meter)
    return 0


def _run(group: Group, job: Mapping[str, Any], meter: Meter) -> None:
    if not statuses_of(group._link, [group.name])[group.name]["may_archive"]:
        raise Forbidden(f"a rollback from the history of {group.name} needs the permissions for archiving it")
    is_offline = job["offline"]
    table = flushed_table(group, meter, wait=not is_offline)
    if is_offline:
        _check_no_sources(group)
        table = with_streamed_rows(group._link, table, meter)
        hide_erased(group._link, [table])
    to_us = _before_last_change(group, table.state, job) if job["to_us"] is None else job["to_us"]
    if is_offline and job["to_us"] is None and not job["previous"]:
        require(later_writes(table, last_change_us(table.state), "its last load"), job["accept"])
    _check(table, to_us)
    loads, has_sources = group.loads(), bool(group._open().sources())
    _check_same_group(table, loads, to_us)
    if has_sources:
        _check_refills(group.name, loads, to_us)
    if job["undoes"] and not job["previous"]:
        load = next((load for load in loads if load.started_us == to_us), None)
        if not has_sources:
            ended_us = max(to_us, load.ended_us or 0) if load else to_us
            require(later_writes(table, ended_us, job["undoes"]), job["accept"])
        if load and not job.get("exact"):
            to_us = before_first_write(table, load)
    report = _plan(group, table, to_us, job["undoes"]) | {"group": group.name, "dry_run": job["dry_run"]}
    if not job["json"]:
        print_text(report["summary"])
    outcome = "Nothing was changed."
    if not job["dry_run"]:
        if not job["yes"]:
            _confirm(group.name.partition("/")[2].partition("@")[0])
        if is_offline:
            _record(group, table, to_us, meter)
        else:
            _switch(group, to_us, meter)
        outcome = f"Rolled back. To undo this, run `stoa rollback {group.name} --to previous`."
    print_line(json.dumps(report) if job["json"] else outcome)


def flushed_table(group: Group, meter: Meter, *, wait: bool = True) -> Table:
    try:
        table = current_tables(group._link, [group.name], wait=wait, meter=meter)[group.name]
    except Unavailable as error:
        # A rollback has no such option.
        raise Unavailable(str(error).partition(", or pass wait=False")[0]) from None
    hide_erased(group._link, [table])
    return table


def _check_no_sources(group: Group) -> None:
    if sources := group._open().sources():
        raise Conflict(
            f"{group.name} is offline-only, so a rollback would also undo the records of the source {sources[0]}, "
            "which would not read them again; to undo them too, drop its sources first"
        )


def _before_last_change(group: Group, state: State, job: Mapping[str, Any]) -> int:
    """Finds the time before the last change of an offline-only feature group, which has no generations."""
    if job["previous"] and state.switches:
        return state.switches[-1].at_us - 1
    switches, state = state.switches, _without_undone_rollbacks(state)
    name, last_us = state.spec.name, last_change_us(state)
    if _ends_with_rollback(state):
        to = "previous" if state.switches == switches else _exact_time(last_us - 1)
        raise InvalidInput(
            f"{name} was already rolled back at {format_time(last_us)}, so nothing was changed. To undo that rollback, "
            f"run `stoa rollback {name} --to {to}`"
        )
    if not any(one.at_us == last_us for one in state.backfills):
        raise InvalidInput(f"{name} has no load to undo; pass --to with the time to return to")
    writes = [one for one in reversed(state.backfills) if one.at_us]
    since_us = max([last_us - _RETRY_WITHIN_US, *(one.at_us for one in state.switches if one.cause != "replace")])
    to_us = last_us - 1
    for retry, earlier in pairwise(writes):
        at_us = earlier.at_us or 0
        if at_us <= since_us or not (retry.name == earlier.name or retry.repeats_us == at_us):
            break
        to_us = at_us - 1
    loads = [load for load in group.loads() if load.outcome != "rolled_back"]
    if loads and loads[0].started_us > last_us and loads[0].outcome != "skipped":
        raise InvalidInput(
            f"the last load, of {loads[0].input}, is a backfill or has not changed the rows; to undo the change "
            f"before it, run `stoa rollback {name} --to {_exact_time(to_us)}`"
        )
    return to_us


def _ends_with_rollback(state: State) -> bool:
    return any((one.cause, one.at_us) == ("history", last_change_us(state)) for one in state.switches[-1:])


def _without_undone_rollbacks(state: State) -> State:
    """If the last change undid a rollback, returns the switches and writes from before that rollback."""
    while _ends_with_rollback(state):
        to_us = state.switches[-1].as_of_us or 0
        if not any((one.cause, one.at_us) == ("history", to_us + 1) for one in state.switches[:-1]):
            break
        switches = tuple(one for one in state.switches if one.at_us <= to_us)
        backfills = tuple(one for one in state.backfills if (one.at_us or 0) <= to_us)
        state = replace(state, switches=switches, backfills=backfills)
    return state


def later_writes(table: Table, ended_us: int, load: str) -> list[Consequence]:
    """Small frames and older clients leave no load record, so the user may mean one of those."""
    files = [file for file in table.files if "_arrival_time" in file.bounds and not table.state.is_staged(file)]
    last_us = max((file.bounds["_arrival_time"][1] for file in files), default=0)
    message = f"also undoes the writes until {format_time(last_us)}, long after {load}"
    return [Consequence("undo-writes", f"group {table.spec.name}", None, message)] * (last_us > ended_us + _LATER_US)


def before_first_write(table: Table, load: Load) -> int:
    """A partition leader whose clock is behind the metadata leader's dates the first rows before their load's start.

    This is for loads that are not known to have waited for those clocks. Rows from just before the start are the
    load's if its count leaves no room for another writer. Otherwise, counts cannot tell whose they are.
    """
    state, started_us, segments = table.state, load.started_us, Segments(table.state)
    at = segments.at(started_us)
    since_us = max([started_us - SKEW_US_MAX, *(switch.at_us + 1 for switch in state.switches[:at])])
    span = Span(segments.streamed(at).first, state.order, since_us, (load.ended_us or started_us) + SKEW_US_MAX)
    missing, early = load.counts["written"], []
    for rows in table.read_all(files_of_span(table.files, span), ["_order", "_arrival_time", "_sequence"]):
        times = rows.filter(span.expression() & (pc.field("_sequence") == 0))["_arrival_time"].cast("int64").to_numpy()
        missing -= int((times > started_us).sum())
        early += times[times <= started_us].tolist()
    if not early:
        return started_us
    to_us: int = min(early) - 1
    # Erasures and gaps also leave fewer rows.
    if len(early) != missing or state.erasures or any(gap.until_us > started_us for gap in state.gaps):
        command = f"stoa rollback {table.spec.name} --to"
        raise Conflict(
            f"the nodes' clocks may differ, so rows from just before the load of {load.input} may belong to it. To "
            f"undo them too, run `{command} {_exact_time(to_us)}`; to keep them, `{command} {_exact_time(started_us)}`"
        )
    return to_us


def _check_refills(name: str, loads: list[Load], to_us: int) -> None:
    for load in loads:
        # The load of a file has an identity, whatever its name.
        is_refill = load.identity is None and load.input.startswith(REFILL_INPUT)
        if is_refill and load.outcome != "skipped" and (load.ended_us or END_US) > to_us:
            raise Conflict(
                f"{load.input} at {format_time(load.started_us)} wrote rows that cannot be told from the Kafka records "
                f"of {name}, which a rollback keeps; choose a later time, or drop its sources to undo their records too"
            )


def _check(table: Table, to_us: int) -> None:
    state, name, span_us = table.state, table.spec.name, table.spec.span_us
    if state.retained_from_us is not None and to_us < state.retained_from_us:
        raise InvalidInput(
            f"retention has removed the history of {name} before {format_time(state.retained_from_us)}; choose a later "
            "time, or restore a backup"
        )
    segments = Segments(state)
    if segments.rebuilds_of(segments.at(to_us)) != segments.rebuilds_of(segments.newest):
        raise Conflict(
            f"a rebuild of {name} was made or undone after {format_time(to_us)}, which history cannot reverse. While "
            f"`stoa status` shows the previous generation, run `stoa rollback {name} --to previous` first; otherwise "
            "choose a later time, or rebuild with the earlier definitions"
        )
    for gap in (gap for gap in state.gaps if gap.cause not in ("inherited", "rebuild")):
        # A baseline repairs values, but brings no events back.
        if gap.overlaps(to_us, to_us) or (span_us and gap.until_us >= to_us - span_us):
            raise Conflict(
                f"the history of {name} cannot tell its rows at {format_time(to_us)}, because it has a gap {gap}; "
                "choose another time, or restore a backup"
            )
    if (times := _write_times(table)) and to_us < min(times) - _EARLY_US_MAX:
        raise InvalidInput(
            f"{name} was first written at {format_time(min(times))}, and had no rows at {format_time(to_us)}; a "
            "rollback goes by the time of writing, not by event time"
        )


def _check_same_group(table: Table, loads: list[Load], to_us: int) -> None:
    """A numbered table follows that of an earlier feature group with the same name, and has none of its rows."""
    if not (numbered := re.fullmatch(r"(.*)/[^/]+/[^/]+_v\d+\.\d+", table.storage.uri)):
        return
    name, created_us = table.spec.name, table.delta.metadata().created_time * 1000
    first_us = min([created_us, *_write_times(table), *(load.started_us for load in loads)])
    if to_us < first_us - SKEW_US_MAX:
        raise Conflict(
            f"the history of {name} begins at {format_time(first_us)}; earlier rows belong to a previous feature group "
            "with this name. Choose a later time, or join both histories first by restarting the archiver as "
            f"`stoa archive --history {shlex.quote(numbered[1])} --adopt {name}`"
        )


def _write_times(table: Table) -> list[int]:
    times = [file.bounds["_arrival_time"][0] for file in table.files if "_arrival_time" in file.bounds]
    return [*times, *filter(None, [table.state.retained_from_us, *(one.at_us for one in table.state.backfills)])]


def _plan(group: Group, table: Table, to_us: int, undoes: str | None) -> dict[str, Any]:
    segments = Segments(table.state)
    current, earlier = (count_live(table, one) for one in (segments.as_written()[-1].spans, segments.stored_at(to_us)))
    since = _exact_time(to_us)
    lines = [f"This undoes {f'{undoes}, and ' if undoes else ''}all writes to {group.name} since {since}."]
    lines.append(f"It replaces {_rows(current, 'current')} with {_rows(earlier, 'earlier')} from history.")
    if sources := group._open().sources():
        lines.append(f"The records of these Kafka sources are kept: {', '.join(sources)}.")
    # The check measures the current rows, if there are any.
    value_bytes = mean_value_bytes(table, segments.stored_at(to_us)) if group.online and not current else 0
    if group.online and (eviction := _native.check_room(group._open(), earlier, value_bytes)):
        lines.append(f"note: {eviction}")
    return {"summary": join_lines(lines), "undoes_writes_since": since, "replaced_rows": current, "rows": earlier}


def _exact_time(us: int) -> str:
    return f"{(datetime(1970, 1, 1) + timedelta(microseconds=us)).isoformat()}Z"


def _rows(count: int, kind: str) -> str:
    return f"{count:,} {kind} row{'s' * (count != 1)}"


def _confirm(name: str) -> None:
    if sys.stdin.isatty() and sys.stdout.isatty():
        print_line(f'Type "{name}" to continue:')
        if sys.stdin.readline().strip() == name:
            return
    raise InvalidInput("nothing was changed; to proceed, run the command again with --yes")


def _record(group: Group, table: Table, to_us: int, meter: Meter) -> None:
    planned_us = last_change_us(table.state)
    # Rows that are archived after the switch would survive it.
    table, now_us = with_streamed_rows(group._link, table, meter), group._open().now_us()

    def change(state: State) -> State:
        if last_change_us(state) != planned_us:
            raise Conflict(f"{group.name} was written meanwhile, so nothing was changed; run the rollback again")
        _check(table, to_us)
        return with_rollback(state, to_us, now_us)

    table.update(change)
    mark_rolled_back(group, lambda load: load.mode != "backfill" and _is_undone(table.state, load))


def _is_undone(state: State, load: Load) -> bool:
    commits = (one.at_us for one in state.backfills if one.at_us)
    own = (at_us for at_us in commits if load.started_us <= at_us <= (load.ended_us or at_us))
    written_us, until_us = max(own, default=load.started_us + 1), END_US
    for switch in reversed(state.switches):
        if written_us < switch.at_us <= until_us and switch.cause == "history":
            until_us = switch.as_of_us or 0
    return written_us > until_us


def _switch(group: Group, to_us: int, meter: Meter) -> None:
    source = f"history at {format_time(to_us)}"
    with LoadJob(group, {"replace": True, "max_shrink": 1.0}, input=source, as_of_us=to_us) as job:
        # Read after staging, so that each Kafka record is in the table, or reaches the new generation by itself.
        table = flushed_table(group, meter)
        _check(table, to_us)
        if not table.state.fill:
            raise Conflict(f"the archiver of {group.name} is too old to follow this rollback; upgrade it")
        try:
            written = _fill(group, job, table, to_us, meter)
        except FileNotFoundError as error:
            raise Unavailable(f"a file of {table.storage} is gone, perhaps after an erasure; run it again") from error
        job.finish([Part.of_rows(written)])


def _fill(group: Group, job: LoadJob, table: Table, to_us: int, meter: Meter) -> int:
    """Rows keep their event times, so leaders reject those of erased keys."""
    spans = Segments(table.state).stored_at(to_us)
    later = _streamed_since(table.state, to_us) if group._open().sources() else []
    target = GroupSpec(job.target.definition())
    if not target.aggregates:
        connection = group._link.for_project(group.name)
        report = Refill(table, job.target, meter, spans, later).run(connection, is_staged=True)
        return report.rows_written + report.deletes_written
    fields = [one for one in target.features[: min(target.aggregates)] if not one.dropped]
    columns = {one.position: table.spec.columns[one.identity].name for one in fields}
    if target.ttl_us:
        oldest_us = job.target.now_us() - max(target.ttl_us, target.span_us) - target.late_horizon_us
        spans = [replace(span, oldest_us=oldest_us) for span in spans]
    return replay(table, job.target, columns, {IS_EVENT: spans, f"{IS_EVENT} AND {has_offset(table)}": later}, meter)[0]


def _streamed_since(state: State, to_us: int) -> list[Span]:
    """The writes after a time, without the fills of switches."""
    segments = Segments(state)
    first = segments.at(to_us)
    starts = [to_us + 1, *(switch.at_us for switch in state.switches[first:])]
    # Sources have read the records of an undone rebuild again.
    kept = (one for one in enumerate(starts, first) if segments.rebuilds_of(one[0]) == segments.rebuilds_of(first))
    return [replace(segments.streamed(at), since_us=since_us) for at, since_us in kept]
