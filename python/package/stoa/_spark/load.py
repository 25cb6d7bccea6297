"""The driver of a Spark write or backfill. It runs two jobs, and receives only summaries.

1. Check: evaluate the DataFrame once, validate its rows, and keep them on the executors' disks.
2. Write: shuffle them into parts. Every attempt at a part has the same rows in the same order, or fails.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import cache, partial
from time import monotonic
from typing import TYPE_CHECKING, Any, cast

import pyarrow as pa

from .._load_job import LoadJob, LoadToken, Part
from .._progress import Meter
from .._reports import WriteReport
from .._write import WriteOptions
from ..errors import Unaccepted
from .checked import checked_frame
from .credentials import Credentials, s3_variables, using_s3

if TYPE_CHECKING:
    from .._group import Group
    from ..offline._writes.backfill import BackfillPart, BackfillReport, BackfillToken

_INPUT = "a Spark DataFrame"


def write_spark(group: Group, frame: Any, options: WriteOptions, meter: Meter) -> WriteReport:
    started = monotonic()
    with (
        checked_frame(group, frame, options, meter) as rows,
        LoadJob(group, options, input=_INPUT, identity=rows.identity, started=started) as job,
    ):
        if rows.unordered and not job.skipped:
            raise rows.unordered
        credentials = Credentials(group._link.settings)
        if job.follows_other_load and not job.skipped:
            rows.overlap = next(filter(None, rows.map_parts(partial(_find_overlap, credentials, job.token))), None)
        job.accept(rows.checks, rows.overlap)
        if options.get("dry_run"):
            return job.finish(rows.checks)
        write = partial(_write_part, credentials, job.token)
        return job.finish([] if job.skipped else rows.map_parts(write))


def backfill_spark(group: Group, frame: Any, options: WriteOptions, meter: Meter) -> BackfillReport:
    from ..offline._writes.backfill import backfill_parts, replaces

    # A backfill is compared with the history, not with the online store.
    checking: WriteOptions = _without(options, "max_shrink") | {"replace": replaces(group), "force": True}

    @cache
    def check() -> WriteReport:
        with LoadJob(group, checking | {"dry_run": True}, input=_INPUT) as job:
            return job.finish(rows.checks)

    def write(token: BackfillToken) -> list[BackfillPart]:
        # Invalid rows raise here, so that the backfill is recorded as failed.
        check()
        if rows.unordered:
            raise rows.unordered
        variables = {} if token.storage.is_local else s3_variables()
        return rows.map_parts(partial(_backfill_part, Credentials(group._link.settings), variables, token))

    with checked_frame(group, frame, checking, meter) as rows:
        # Only the check knows the positions of invalid rows in the DataFrame.
        rest, valid = _without(options, "bad_rows"), sum(one.rows_read - one.rows_bad for one in rows.checks)
        report = backfill_parts(
            group, write, rest, meter, input=_INPUT, parts=rows.parts, fingerprint=rows.identity, rows=valid
        )
    if report.backfilled_before:
        return report
    notes = list(dict.fromkeys(check().notes + report.notes))
    return replace(report, bad=check().bad, notes=notes, ignored_columns=check().ignored_columns)


def _find_overlap(credentials: Credentials, token: LoadToken, _: int, rows: Iterable[pa.Table]) -> Unaccepted | None:
    with credentials.connect() as link:
        return next(filter(None, map(replace(token, link=link).find_overlap, rows)), None)


def _write_part(credentials: Credentials, token: LoadToken, part: int, rows: Iterable[pa.Table]) -> Part:
    with credentials.connect() as link:
        return replace(replace(token, link=link).write(rows, part), bad=[])


def _backfill_part(
    credentials: Credentials, variables: dict[str, str], token: BackfillToken, part: int, rows: Iterable[pa.Table]
) -> BackfillPart:
    with credentials.connect() as link, using_s3(variables):
        return replace(replace(token, link=link).write(part, rows), bad=[])


def _without(options: WriteOptions, *names: str) -> WriteOptions:
    return cast(WriteOptions, {name: value for name, value in options.items() if name not in names})
