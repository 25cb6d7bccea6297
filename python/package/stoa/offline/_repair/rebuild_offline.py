"""`stoa rebuild` for an offline-only feature group.

Training sets compute its aggregates from the events in history, so only its definition changes.
"""

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from ... import _native
from ..._group import Group
from ..._progress import Meter
from ...errors import Conflict, InvalidInput
from .._engines.duckdb import DuckDB, background_memory
from .._tables.schema import GroupSpec
from .._tables.segments import Segments
from .._tables.state import format_time
from .._tables.table import Table
from .rebuild_events import Events
from .rollback import flushed_table


def rebuild_offline(group: Group, job: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the report. The archiver has followed the change by then, so that writes and training can continue."""
    native = group._reopen()
    steps = _native.Rebuild(native, bytes.fromhex(job["change"]), job["accept"])
    current, target = GroupSpec(native.definition()), GroupSpec(steps.preview()[0].definition())
    if not target.aggregates:
        raise InvalidInput(f"{group.name} cannot lose its last aggregate; define a new version")
    if target.definition == current.definition:
        raise Conflict(
            f"{group.name} is offline-only, so training sets compute its aggregates from history. To change them, pass "
            "their definition with -f. To decode the records of a source again, define a new version"
        )
    with closing(Meter(not job["json"])) as meter:
        table = flushed_table(group, meter)
        count, missing = _survey(table, current, target, changes_sources=job["changes_sources"])
        if missing and not job["allow_incomplete"]:
            raise Conflict(
                f"{group.name} was not changed, because its aggregates would be incomplete:\n"
                + "".join(f"  {one}\n" for one in missing)
                + "To use the available events anyway, pass --allow-incomplete"
            )
        if not job["dry_run"]:
            steps.redefine()
            flushed_table(group, meter)
    counts = {"kafka_records": 0, "history_events": count, "events": None if job["dry_run"] else 0}
    return {"group": group.name, "dry_run": job["dry_run"], **counts, "warnings": missing}


def _survey(table: Table, current: GroupSpec, target: GroupSpec, *, changes_sources: bool) -> tuple[int, list[str]]:
    """The number of archived events, and what they lack for the new definitions. Labels can have any time."""
    with closing(DuckDB(background_memory())) as engine:
        events = Events(engine, current, target)
        archived = events.archived(table, Segments(table.state).recoverable())
        (count, newest_us), (without_id, _) = events.count(archived), events.count(archived, f"NOT ({events.has_id})")
    missing, described = [], f"{count:,} events up to {format_time(newest_us)}"
    if count and events.new_fields:
        missing.append(f"{described} lack {', '.join(events.new_fields)}")
    elif without_id:
        missing.append(f"{without_id:,} events lack an event ID")
    if count and changes_sources:
        missing.append(f"{described} are not decoded again, so the changes of sources apply only to new records")
    if (start_us := table.state.retained_from_us) is not None and target.span_us > current.span_us:
        missing.append(f"retention has removed events that the longer window needs after {format_time(start_us)}")
    return count, missing
