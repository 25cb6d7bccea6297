"""`View.scoring_set`: permissions, waiting for the archiver, gaps and retention."""

import warnings
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from ..._link import Link
from ..._progress import Meter
from ..._view import View
from ...errors import Conflict, Forbidden, InvalidInput
from .._erasure.pending_erasures import has_role, hide_erased
from .._queries.overlap import _exact_time
from .._queries.visibility import Visibility
from .._tables.locate import current_tables
from .._tables.outages import outages_of
from .._tables.pins import Pin
from .._tables.state import format_time
from .._tables.table import Table
from .._training.build import Options, _check_gaps, _groups_of, authorize, groups_with_aggregates
from .._training.join import _FUTURE_US_MAX
from .._training.label_values import TIME_US_MIN
from .._training.time_option import Time, parse_time
from .compute import compute
from .given_rows import given_rows
from .key_query import KeyQuery


@dataclass(frozen=True)
class Request:
    """See `View.scoring_set`."""

    at: Time
    other_keys: Any
    inputs: Any
    keys_from: Any


def build(link: Link, view: View, request: Request, options: Options) -> Any:
    definition = authorize(view, as_served=options.as_served)
    # Taken before waiting for the archiver, so that the history is complete up to this time.
    now_us = link.connection().for_project_or_mirror(view.name).now_us()
    at_us = _time_of(request.at, now_us)
    visibility = replace(options.visibility(definition), now_us=now_us)
    query = KeyQuery(definition, given_rows(definition, request.other_keys, request.inputs), request.keys_from)
    _authorize_listing(link, query.groups)
    with closing(Meter(options.progress)) as meter:
        tables = current_tables(link, _groups_of(definition), wait=options.wait, meter=meter)
    # The definition is fetched after the tables, so that its types are wide enough for all their rows.
    definition = view._open().definition()
    visibility = visibility.before_own_events(groups_with_aggregates(tables))
    if not options.accept_gaps:
        _check_gaps(tables)
        if options.as_served:
            _check_outages(tables, at_us, visibility)
    hide_erased(link, tables.values())
    pins = {group: Pin.of(table) for group, table in tables.items()}
    _check_retention(tables, at_us, visibility)
    result = compute(query, definition, pins, at_us, visibility, options, partial(_record_export, link, view.name))
    # Either step may have moved to a newer version of a table.
    _check_retention(tables, at_us, visibility)
    if not (result.report if options.spark is None else result.scoring_report).rows:
        warnings.warn(
            f"the scoring set is empty: no key has a row in {' or '.join(query.groups)} at {format_time(at_us)}. Rows "
            "that are dated later, have expired or were deleted do not count",
            stacklevel=3,
        )
    return result


def _time_of(at: Time, now_us: int) -> int:
    at_us = now_us if at is None else parse_time("at", at, now_us)
    if at_us < TIME_US_MIN:
        raise InvalidInput(f"at is {at!r}, which is before the year 1")
    if at_us > now_us + _FUTURE_US_MAX:
        raise InvalidInput(
            f"at is {format_time(at_us)}, which is in the future, so windows would lack events. A time without a zone "
            "is UTC; omit at for the present"
        )
    return at_us


def _authorize_listing(link: Link, groups: list[str]) -> None:
    """As for `History.read`, a grant allows looking keys up, but not listing them."""
    if refused := [group for group in groups if not has_role(link.for_project(group), group)]:
        allowed = [group for group in groups if group not in refused]
        raise Forbidden(
            f"a scoring set lists the keys of {refused[0]}, which needs a role in its project; ask an owner for the "
            "reader role" + f", or pass keys_from={allowed}" * bool(allowed)
        )


def _check_outages(tables: Mapping[str, Table], at_us: int, visibility: Visibility) -> None:
    for group, table in tables.items():
        for served_us, unserved_us in () if group in visibility.current else outages_of(table):
            if served_us < visibility.cutoff_us(group, at_us) < unserved_us:
                raise Conflict(
                    f"{group} went offline at an unknown time between {format_time(served_us)} and "
                    f"{format_time(unserved_us + 999_999)}; choose another time, or treat it as served with "
                    "accept_gaps=True"
                )


def _check_retention(tables: Mapping[str, Table], at_us: int, visibility: Visibility) -> None:
    earliest = [
        (start_us + max([visibility.lag_us(group), *_spans_us(table)]), group)
        for group, table in tables.items()
        if group not in visibility.current and (start_us := table.state.retained_from_us) is not None
    ]
    earliest_us, group = max(earliest, default=(at_us, ""))
    if at_us < earliest_us:
        raise InvalidInput(
            f"retention has removed older rows of {group}; set at to {_exact_time(earliest_us)} or later"
        )


def _spans_us(table: Table) -> list[int]:
    return [one.span_us for one in table.spec.aggregates.values() if one.window_us]


def _record_export(link: Link, view: str, path: str) -> None:
    link.for_project(view).record_export(view, path, None)
