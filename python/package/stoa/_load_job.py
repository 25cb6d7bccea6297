"""A load whose parts are checked and written by any number of processes, with one record and one report."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import TYPE_CHECKING, Any, Self
from uuid import uuid4

from . import _native
from ._link import Link
from ._reports import BadRow, CheckResult, WriteReport
from ._write import WriteOptions, arguments_of, report_of, to_batch
from .errors import InvalidInput, Unaccepted

if TYPE_CHECKING:
    from ._group import Group

# Each part takes one of the 1,024 writer sessions that a partition remembers.
PARTS_MAX = 256
_BAD_ROWS_MAX = 1_000
_COUNTS = ("rows_read", "rows_bad", "rows_written", "rows_unchanged", "rows_before", "rows_deleted", "rows_expired")


@dataclass
class Part:
    """The result of checking or writing a part. `bad` has its first invalid rows, by their positions in the part."""

    rows_read: int = 0
    rows_bad: int = 0
    rows_written: int = 0
    rows_unchanged: int = 0
    rows_before: int = 0
    rows_deleted: int = 0
    rows_expired: int = 0
    bad: list[BadRow] = field(default_factory=list)
    checks: list[CheckResult] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    ignored_columns: list[str] = field(default_factory=list)
    survey: tuple[int, tuple[int, int, int], int, list[int], list[int]] | None = None

    @classmethod
    def of_rows(cls, rows: int) -> Part:
        """For rows that the caller has written to `LoadJob.target`."""
        return cls(rows_read=rows, rows_written=rows)


@dataclass(frozen=True)
class LoadToken:
    """Can be pickled. Only `link` has credentials."""

    link: Link
    group: str
    options: WriteOptions
    ticket: bytes = field(repr=False)
    load_time_us: int

    def check(self, batches: Iterable[Any], progress: Callable[[int], object] | None = None) -> Part:
        return self._read(batches, None, progress)

    def find_overlap(self, frame: Any) -> Unaccepted | None:
        """The refusal of events that would count twice. It must be called before any part is written."""
        group = self.link.for_project(self.group).group(self.group)
        try:
            group.check_overlap(to_batch(group, frame, self.options), _arguments(self.options))
        except Unaccepted as refusal:
            return refusal
        return None

    def write(self, batches: Iterable[Any], part: int, progress: Callable[[int], object] | None = None) -> Part:
        """Every attempt at a part must have the same rows in the same order. Attempts may overlap."""
        if self.options.get("dry_run"):
            return self.check(batches, progress)
        return self._read(batches, part, progress)

    def _read(self, batches: Iterable[Any], number: int | None, progress: Callable[[int], object] | None) -> Part:
        target = _native.load_target(self.link.for_project(self.group).group(self.group), self.ticket)
        bad: list[BadRow] = []
        rows = 0
        with closing(_native.LoadPart(target, self.ticket, _arguments(self.options), number)) as part:
            for frame in batches:
                batch = to_batch(target, frame, self.options)
                if (invalid := part.push(batch)) is None:
                    break
                bad += [BadRow(*row) for row in invalid[: _BAD_ROWS_MAX - len(bad)]]
                rows += batch.num_rows
                if progress:
                    progress(rows)
            counts, survey = part.finish()
        return Part(**counts, bad=bad, survey=survey)


class LoadJob:
    """The driver. Leaving its `with` block before `finish` aborts the load.

    `identity` must be the same exactly if the parts have the same rows. Without it, no unnamed load is a retry.
    `as_of_us` marks a replacement with the rows that history has for that time. `started` is the monotonic time at
    which the caller began to read the input.
    """

    def __init__(
        self,
        group: Group,
        options: WriteOptions,
        *,
        input: str,
        identity: str | None = None,
        as_of_us: int | None = None,
        started: float | None = None,
    ) -> None:
        digest = hashlib.sha256((identity or str(options.get("name") or uuid4())).encode()).digest()
        native = group._reopen()
        self._options, self._total = options, Part()
        self._can_resume = bool(identity or options.get("name"))
        self._checked: Part | None = None
        self._preview: dict[str, int] | None = None
        content, prepared_for_us = (
            int.from_bytes(digest[:16], "big"),
            int((monotonic() - started) * 1e6) if started else 0,
        )
        self._job = _native.LoadJob(native, _arguments(options), input, content, as_of_us, prepared_for_us)
        try:
            ticket, load_time_us, self._is_resumed = self._job.ticket()
            self.follows_other_load = bool(started) and self._job.has_other_load_since(prepared_for_us)
            """Whether a search for overlaps since `started` may have missed the events of another load."""
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise
        self.token = LoadToken(group._link, group.name, options, ticket, load_time_us)
        self.target = _native.load_target(native, ticket)
        self.skipped = not self._job.needs_rows()
        self._was_completed = self._job.was_completed()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        # Staged rows would keep the project at its quota.
        is_final = isinstance(error, InvalidInput) or "memory quota reached: " in str(error)
        self._job.abort(self._total, self._can_resume and not is_final)

    def accept(self, checked: Iterable[Part], overlap: Unaccepted | None = None) -> None:
        """Raises if rows are invalid or have an `overlap`, or a replacement does not fit or would clear a feature."""
        parts = list(checked)
        self._checked = whole = _sum(parts)
        self._total = replace(whole, rows_written=0, rows_expired=0)
        self._refuse_failed_checks()
        self._refuse_bad_rows()
        # A repeat finds its own events.
        if overlap and not (self.skipped or self._is_resumed):
            raise overlap
        if all(part.survey for part in parts):
            self._preview = self._job.accept([part.survey for part in parts if part.survey])

    def finish(self, parts: Iterable[Part]) -> WriteReport:
        """Completes the load. `parts` has each part's write, or its check in a dry run. It is empty if `skipped`."""
        self._total = total = _sum(parts)
        if not self._is_resumed:
            # These rows were written by an earlier attempt in this same run, so they count as written.
            retried, total.rows_before = min(total.rows_before, total.rows_unchanged), 0
            total.rows_written, total.rows_unchanged = total.rows_written + retried, total.rows_unchanged - retried
        if checked := self._checked:
            expected, valid = checked.rows_read - checked.rows_bad, total.rows_read - total.rows_bad
            if self.skipped:
                total.rows_before = total.rows_unchanged = expected
            elif total.rows_read == checked.rows_read and self._options.get("on_bad") == "skip":
                # An event time that was too far in the future for an earlier check can be valid at the load time.
                checked.rows_bad = total.rows_bad
            elif expected != valid:
                raise InvalidInput(f"the input changed during the load: it had {expected} valid rows, and then {valid}")
            total.rows_read, total.rows_bad, total.bad = checked.rows_read, checked.rows_bad, checked.bad
            total.notes = list(dict.fromkeys(checked.notes + total.notes))
            total.ignored_columns = checked.ignored_columns or total.ignored_columns
            total.checks = total.checks or checked.checks
        if self._options.get("replace") or self._options.get("dry_run"):
            self._refuse_failed_checks()
        self._refuse_bad_rows()
        outcome = self._job.finish(total)
        self.token.link.note_write(self.token.group)
        if self.skipped:
            outcome |= {"loaded_before": not outcome["replaced"], "warning": None}
        return self._report(outcome | {"replaced": outcome["replaced"] or self._preview}, None)

    def _refuse_failed_checks(self) -> None:
        why = _native.check_refusal(self._total.checks, bool(self._options.get("replace")))
        if why and not self._was_completed:
            self._report({"rows_written": 0}, (why, True))

    def _refuse_bad_rows(self) -> None:
        total = self._total
        if total.rows_bad and self._options.get("on_bad") != "skip" and not self._was_completed:
            why = f"{total.rows_bad} of {total.rows_read} rows are invalid; no rows were written"
            self._report({"rows_written": 0}, (f"{why}. Fix them or use --on-bad skip", True))

    def _report(self, outcome: dict[str, Any], failure: tuple[str, bool] | None) -> WriteReport:
        fields = {name: getattr(self._total, name) for name in (*_COUNTS, "notes", "ignored_columns", "checks")}
        fields |= {"loaded_before": False, "warning": None, "dry_run": bool(self._options.get("dry_run"))}
        fields["bad"] = [(bad.row, bad.reason) for bad in self._total.bad]
        return report_of((fields | outcome, failure), self._options)


def write_nothing(group: Group, options: WriteOptions) -> WriteReport:
    """Writes an input that has no rows and no columns."""
    is_dry = bool(options.get("dry_run"))
    with LoadJob(
        group, options | {"dry_run": is_dry or not options.get("replace")}, input="no rows", identity="[]"
    ) as job:
        job.accept([])
        return replace(job.finish([]), dry_run=is_dry)


def _arguments(options: WriteOptions) -> dict[str, Any]:
    return {"dry_run": False} | arguments_of(options)


def _sum(parts: Iterable[Part]) -> Part:
    total = Part()
    for part in parts:
        total.bad += [BadRow(total.rows_read + bad.row, bad.reason) for bad in part.bad]
        for name in _COUNTS:
            setattr(total, name, getattr(total, name) + getattr(part, name))
        total.notes = list(dict.fromkeys(total.notes + part.notes))
        total.checks = _native.sum_checks(total.checks + part.checks)
        total.ignored_columns = total.ignored_columns or part.ignored_columns
    return total
