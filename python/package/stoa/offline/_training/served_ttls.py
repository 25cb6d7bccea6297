"""Gives as-served labels the TTL of their time, and warns about those for which the result is uncertain."""

import warnings
from collections.abc import Iterator, Mapping
from typing import Any

from .._queries.visibility import Visibility
from .._tables.segments import END_US, START_US
from .._tables.state import format_time
from .._tables.table import Table
from .._tables.ttl_changes import TtlChange, expiry_of, ttl_changes
from .job import Job


def with_earlier_ttls(
    view: dict[str, Any], tables: Mapping[str, Table], job: Job | None, visibility: Visibility
) -> dict[str, Any]:
    """Adds `earlier_ttls` to the view's feature groups, for `join_rebuilds.served_views`. A recipe keeps them.

    It warns only about the labels of `job`.
    """
    groups = []
    for group in view["groups"]:
        table = None if group["name"] in visibility.current else tables.get(group["name"])
        if table and (changes := ttl_changes(table, expiry_of(group))):
            group = group | {"earlier_ttls": [[change.since_us, change.before] for change in changes]}
            for at, change in enumerate(changes):
                end_us = changes[at + 1].until_us if at + 1 < len(changes) else END_US
                for message in _uncertainties(table, change, end_us, job) if job else ():
                    warnings.warn(f"{group['name']}: {message}", stacklevel=4)
        groups.append(group)
    return view | {"groups": groups}


def _uncertainties(table: Table, change: TtlChange, end_us: int, job: Job) -> Iterator[str]:
    """The new setting applied until `end_us` at the latest."""
    if count := job.count_labels(change.since_us, change.until_us):
        until = "" if change.until_us == END_US else f" and before {format_time(change.until_us + 999_999)}"
        yield (
            f"its ttl or on_expired changed at an unknown time after {format_time(change.since_us)}{until}. "
            f"{count:,} labels from that period use the new setting, but may have been served under the old one"
        )
    old_us, new_us = change.before["ttl_us"], change.after["ttl_us"]
    if old_us is None or change.until_us == END_US:
        return
    removed_before_us = change.until_us - old_us - table.spec.late_horizon_us
    if new_us is not None:
        end_us = min(end_us, removed_before_us + new_us + table.spec.late_horizon_us * change.after["serve_last"])
    could_have_removed = any(
        file.bounds.get("_event_time", (START_US,))[0] < removed_before_us
        and file.bounds.get("_arrival_time", (END_US,))[0] < change.until_us
        for file in table.files
    )
    if could_have_removed and (count := job.count_labels(change.until_us - 1, end_us)):
        yield (
            f"its ttl was raised by {format_time(change.until_us + 999_999)}, when the store may have removed the rows "
            f"from before {format_time(removed_before_us)}. {count:,} later labels can have values of those rows, "
            "although they were not served"
        )
