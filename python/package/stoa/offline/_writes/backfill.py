"""Adds past rows to a history table without sending them to the cluster.

1. The driver reserves a block of `_order`.
2. Any number of processes write parts of the input to new files, which nobody can see yet (`backfill_part.py`).
3. The driver publishes one result per part and a `Backfill` record in one commit, and deletes the other files.
"""

import json
import os
import secrets
import warnings
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from functools import partial
from typing import Any, Unpack

from ... import _native
from ..._client import Client
from ..._columns import is_arrow_stream, is_spark_frame, reading_once, repeatable
from ..._consequences import kinds_of
from ..._group import Group
from ..._loads import Mode, recording
from ..._program import ProcessResult
from ..._progress import Meter, Progress
from ..._reports import BadRow, CheckResult, WriteReport, check_warnings, describe_bad_rows, describe_checks
from ..._spool import load_stream
from ..._terminal import join_lines, print_text
from ..._write import (
    WriteOptions,
    _bad_rows,
    arguments_of,
    check_table_options,
    options_of,
    report_of,
    time_of,
    to_batch,
)
from ...errors import BadRows, Conflict, Forbidden, InvalidInput, StoaError
from .._engines.duckdb import DuckDB, background_memory
from .._queries.events import event_rows
from .._queries.overlap import BACKFILLED_EVENTS, Overlap, find_overlap, trained_events
from .._tables.backfill_part import BackfillPart as BackfillPart
from .._tables.backfill_part import BackfillToken as BackfillToken
from .._tables.backfill_part import PartWriter, digest_of
from .._tables.files import DataFile
from .._tables.locate import current_tables, is_archiving, statuses_of
from .._tables.pins import overlaps
from .._tables.row_hash import MODULUS
from .._tables.segments import END_US, START_US
from .._tables.state import BLOCK_ROWS, Backfill, State, first_order_of
from .._tables.table import CommitConflict, Table
from .conversion import CommandLineResult, CompletedBefore, Start, convert_file

# How far in the future an event time may be. The limit is the same as for online writes.
_FUTURE_US_MAX = 300 * 10**6
# An erasure forces a backfill to start over.
_ATTEMPTS_MAX = 3
_TIES_NOTE = (
    "these rows do not replace online writes with the same key and event time, including those of a refill; to correct "
    "such rows, load the input instead"
)
_EVENTS_NOTE = "these events replace no earlier ones; an event that the history already had now counts twice"
_DRY_RUN_NOTE = "a dry run does not check whether these events overlap those in the history"

_Convert = Callable[[Start, Callable[[bytes], None]], WriteReport]


@dataclass(frozen=True, repr=False)
class BackfillReport:
    """The result of a backfill. If `backfilled_before` is set, nothing was added and the counts are 0."""

    rows_read: int = 0
    rows_added: int = 0
    rows_bad: int = 0
    rows_erased: int = 0
    """Rows that were left out because `forget` has erased their keys."""
    bad: list[BadRow] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    ignored_columns: list[str] = field(default_factory=list)
    backfilled_before: bool = False
    dry_run: bool = False
    checks: list[CheckResult] = field(default_factory=list)

    def __repr__(self) -> str:
        if self.backfilled_before:
            return "this backfill was completed before, so nothing was added; give it a new name to add the rows again"
        lines = [f"{self.rows_read:,} rows read: {self.rows_added:,} {'can be ' * self.dry_run}added to the history"]
        others = {"rejected": self.rows_bad, "left out because their keys were erased": self.rows_erased}
        lines[0] += "".join(f", {rows:,} {what}" for what, rows in others.items() if rows)
        lines += describe_checks(self.checks) + describe_bad_rows(self.bad)
        lines += [f"note: {note}" for note in self.notes]
        if self.ignored_columns:
            lines.append(f"ignored columns: {', '.join(self.ignored_columns)}")
        if self.rows_added and not self.dry_run:
            lines.append("the online store was not changed; a refill writes the newest values to it")
        return join_lines(lines)


class Target(Group):
    """A feature group whose rows are published in some other way than as a backfill. See `offline_write.py`."""

    mode: Mode
    repeats_rows = False
    """Whether the load added the same rows as the one before it, which does not count for freshness."""

    def attempt(self, native: _native.Group, table: Table, options: WriteOptions) -> "Attempt":
        raise NotImplementedError


def replaces(group: Group) -> bool:
    return isinstance(group, Target) and group.mode == "replace"


def backfill(
    group: Group,
    source: Any,
    *,
    before: datetime | str | None = None,
    progress: Progress = True,
    **options: "Unpack[WriteOptions]",
) -> BackfillReport:
    """`source` and `options` are as for `Group.write`."""
    if arguments_of(options).keys() & {"replace", "max_shrink"}:
        raise InvalidInput("a backfill only adds rows, so it takes neither replace nor max_shrink; use write instead")
    with reading_once(source):
        report = _backfill(group, source, options, Meter(progress), ProcessResult, before)
    if warned := check_warnings(report.checks):
        warnings.warn(f"{group.name}: {warned}", stacklevel=3)
    return report


def run_command(client: Client, job: dict[str, Any]) -> int:
    report = _backfill(
        client.group(job["group"]), job["file"], options_of(job), Meter(True), CommandLineResult, job.get("before")
    )
    print_text(json.dumps(asdict(report)) if job.get("json") else report)
    return 0


def backfill_parts(
    group: Group,
    write: Callable[[BackfillToken], Iterable[BackfillPart]],
    options: WriteOptions,
    meter: Meter,
    *,
    input: str,
    parts: int = 1,
    fingerprint: str | None = None,
    rows: int | None = None,
) -> BackfillReport:
    """`write` calls `BackfillToken.write` for up to `parts` parts, in any processes. An erasure makes it run again.

    `input` describes the input to users. `fingerprint` identifies its rows, if that is possible without reading them.
    With the number of valid `rows` too, a repeat is recognized before `write` is called.
    """
    native = group._reopen()
    timed = _with_load_time(group, native, options)
    arguments, keys = arguments_of(options), ("at", "map", "unit", "dates", "decimal")
    meaning = [sorted(value) if isinstance(value, list) else value for value in map(arguments.get, keys)]
    # The same events must be recognized under any fingerprint.
    is_known = fingerprint and not native.has_aggregates()
    known = f"{digest_of(fingerprint, meaning, native.features()):032x}" if is_known else None

    def fill(attempt: Attempt) -> BackfillPart:
        total = combined(write(attempt.start(known, rows, parts)), options)
        options_given = [None, *meaning[1:]] if attempt.ignores_load_time else meaning
        attempt.name = attempt.name or f"{digest_of(total.digest % MODULUS, options_given):032x}"
        return total

    return run_attempts(group, native, timed, meter, fill, input)


def _backfill(
    group: Group,
    source: Any,
    options: WriteOptions,
    meter: Meter,
    result_type: type[ProcessResult],
    before: datetime | str | None = None,
) -> BackfillReport:
    from .inherit import inherit, is_history

    check_table_options(source, options)
    if is_history(source):
        if options.get("changes") or options.get("table_version") is not None:
            raise InvalidInput(f"{source} is a history, which is inherited whole; leave out the Delta table options")
        if isinstance(group, Target):
            raise InvalidInput(f"{source} is a history table; inherit it with `stoa history backfill`")
        return inherit(group, os.fspath(source), options, meter, before)
    if before is not None:
        raise InvalidInput("before= (--before) applies only to an inherited history; filter this input instead")
    if is_spark_frame(source):
        from ..._spark.load import backfill_spark

        _check_request(group, options)
        with closing(meter):
            return backfill_spark(group, source, options, meter)
    if is_arrow_stream(source):
        _check_request(group, options)
        return load_stream(
            group._open(), source, options, lambda rows: _backfill(group, rows, options, meter, result_type)
        )
    native = group._reopen()
    timed = _with_load_time(group, native, options)
    convert = _converter(group, native, repeatable(source), timed | {"replace": replaces(group)}, result_type)

    def fill(attempt: Attempt) -> BackfillPart:
        writers: list[PartWriter] = []

        def start(dated: str, undated: str, rows: int | None) -> None:
            token = attempt.start(undated if attempt.ignores_load_time else dated, rows)
            writers.append(stack.enter_context(token.writer(native, 0, meter, rows or 0)))

        with ExitStack() as stack:
            read = convert(start, lambda batch: writers[0].add_batch(batch))
            part = writers[0].close() if writers else BackfillPart()
        part.count(read)
        return part

    input = os.fspath(source) if isinstance(source, str | os.PathLike) else "a frame"
    return run_attempts(group, native, timed, meter, fill, input)


def run_attempts(
    group: Group,
    native: _native.Group,
    options: WriteOptions,
    meter: Meter,
    fill: Callable[["Attempt"], BackfillPart],
    input: str,
) -> BackfillReport:
    """`fill` starts the attempt and writes its files."""
    if options.get("dry_run"):
        return _run_attempts(group, native, options, meter, fill)
    mode: Mode = group.mode if isinstance(group, Target) else "backfill"
    with recording(group, mode, input, str(options.get("name") or "")) as record:
        report = _run_attempts(group, native, options, meter, fill)
        record.counts = {"read": report.rows_read, "bad": report.rows_bad, "unchanged": report.rows_erased}
        record.counts["history_only"], record.skipped = report.rows_added, report.backfilled_before
        record.checks, record.repeats_rows = report.checks, isinstance(group, Target) and group.repeats_rows
        return report


def _run_attempts(
    group: Group, native: _native.Group, options: WriteOptions, meter: Meter, fill: Callable[["Attempt"], BackfillPart]
) -> BackfillReport:
    attempt = group.attempt if isinstance(group, Target) else partial(Attempt, group)
    status = statuses_of(group._link, [group.name])[group.name]
    if not status["may_archive"]:
        raise Forbidden(f"a backfill needs permission to write to {group.name}; ask the owner of its project")
    with closing(meter):
        # A backfill needs the archiver only to create the table. If one is running, overlap checks see all events.
        # A target has already waited for it.
        needs_events = _checks_overlap(group, native, options) and not isinstance(group, Target)
        wait = not status["location"] or (needs_events and is_archiving(status))
        table = current_tables(group._link, [group.name], wait=wait, meter=meter)[group.name]
        for _ in range(_ATTEMPTS_MAX):
            erasures = table.state.erasures
            try:
                return attempt(native, table, options).run(fill)
            except CommitConflict:
                table.refresh()
                if table.state.erasures == erasures:
                    raise
    raise CommitConflict(f"erasures kept changing the history of {group.name}; run the backfill again")


def _checks_overlap(group: Group, native: _native.Group, options: WriteOptions) -> bool:
    is_accepted = options.get("force") or "count-twice" in kinds_of(options.get("accept"))
    return native.has_aggregates() and not (native.has_event_id() or replaces(group) or is_accepted)


def _check_request(group: Group, options: WriteOptions) -> None:
    """Raises for a feature group without history, or the wrong `at`, before an expensive input is read."""
    statuses_of(group._link, [group.name])
    _with_load_time(group, group._reopen(), options)


def _with_load_time(group: Group, native: _native.Group, options: WriteOptions) -> WriteOptions:
    """No leader checks these rows, so the limit on future event times is applied here, by the cluster's clock."""
    now_us, at_us = group._link.for_project(group.name).now_us(), arguments_of(options).get("at")
    if at_us is None and not native.event_time():
        raise InvalidInput(f"{group.name} has no event time column; pass at= (--at) to say when the rows were current")
    refuse_second_time(group, native, options)
    if at_us is not None and at_us > now_us + _FUTURE_US_MAX:
        raise InvalidInput(f"at is {options['at']}; expected a datetime in the past")
    # Rows with their own event times are checked against the time of the load.
    return options | {"at": time_of(now_us)} if native.event_time() else options


def refuse_second_time(group: Group, native: _native.Group, options: WriteOptions) -> None:
    """Raises if `at` is given for rows that have their own event times."""
    if options.get("at") is not None and native.event_time():
        raise InvalidInput(f"{group.name} takes its event times from {native.event_time()}; leave out at= (--at)")


def _converter(
    group: Group, native: _native.Group, source: Any, options: WriteOptions, result_type: type[ProcessResult]
) -> _Convert:
    if isinstance(source, str | os.PathLike):
        return partial(convert_file, group._link.settings, group.name, source, options, result_type)
    batch, arguments = to_batch(native, source, options), {"dry_run": False} | arguments_of(options)
    return lambda start, emit: report_of(_native.convert_frame(native, batch, arguments, start, emit), options)


def combined(parts: Iterable[BackfillPart], options: WriteOptions) -> BackfillPart:
    """Combines the parts into one. It raises the errors that a backfill of the whole input in one process would."""
    total = BackfillPart()
    for _, part in sorted({part.index: part for part in parts}.items()):
        if part.error:
            raise part.error
        total.count(part)
        total.files += part.files
        total.rows_added += part.rows_added
        total.digest += part.digest
        total.features |= part.features
    read = _unwritten(total, options)
    message = (
        f"{read.rows_bad} of {read.rows_read} rows are invalid; no rows were written. Fix them or use --on-bad skip"
    )
    failure = (message, True) if read.rows_bad and options.get("on_bad") != "skip" else None
    report_of((vars(read) | {"bad": [(bad.row, bad.reason) for bad in total.bad]}, failure), options)
    return total


def _unwritten(total: BackfillPart, options: WriteOptions) -> WriteReport:
    details, is_dry = (total.rows_bad, total.bad, total.notes, total.ignored_columns), bool(options.get("dry_run"))
    return WriteReport(total.rows_read, 0, 0, 0, 0, 0, *details, False, None, is_dry, checks=total.checks)


class Attempt:
    """The driver's side of a backfill, from the reservation to the commit."""

    def __init__(self, group: Group, native: _native.Group, table: Table, options: WriteOptions) -> None:
        self._link, self.table, self._options = group._link, table, options
        self.spec, self._switches = table.spec.with_definition(native.definition()), len(table.state.switches)
        self.name = str(options["name"]) if options.get("name") else None
        """The caller's name for the backfill, or else the fingerprint of its input."""
        self._applies_once, self._dry_run = bool(self.name or self.spec.aggregates), bool(options.get("dry_run"))
        self.ignores_load_time = False
        """Whether the same input with another load time is a repeat."""
        self.record: Callable[[State, Backfill], State] | None = None
        """Replaces the usual way of adding the backfill to the state. It is called even if there are no rows."""
        self.remedy: Callable[[Overlap], str] = lambda _: "Leave out that period, including both ends"
        self._checks_overlap = _checks_overlap(group, native, options)
        self._checked: tuple[Backfill, ...] | None = None
        self._replaces = replaces(group)
        self._block = 0
        self._prefix = secrets.token_hex(8) + "-"
        self._may_have_strays = False
        self._committed: set[str] = set()

    def run(self, fill: Callable[["Attempt"], BackfillPart]) -> BackfillReport:
        try:
            read = fill(self)
            self._check(self.table.state, read.rows_added)
            self._refuse_failed_checks(_unwritten(read, self._options))
            if read.files or (self.record and not self._dry_run):
                self._commit(read)
        except CompletedBefore:
            return BackfillReport(backfilled_before=True, dry_run=self._dry_run)
        except BadRows as error:
            # A failed check takes precedence, because this error's message would suggest skipping the invalid rows.
            self._refuse_failed_checks(error.report)
            raise
        finally:
            if self._may_have_strays:
                self._delete_strays()
        state, added = self.table.state, read.rows_added
        may_correct_refill = added and not self.record and state.order and len(state.backfills) > (not self._dry_run)
        notes = [_EVENTS_NOTE if self.spec.aggregates else _TIES_NOTE] * bool(may_correct_refill)
        if self._checks_overlap or self.spec.event_id:
            notes = [_DRY_RUN_NOTE] * bool(self._checks_overlap and self._dry_run and self.table.files)
        details = read.bad, read.notes + notes, read.ignored_columns
        erased = read.rows_read - read.rows_bad - added
        return BackfillReport(
            read.rows_read, added, read.rows_bad, erased, *details, dry_run=self._dry_run, checks=read.checks
        )

    def start(self, fingerprint: str | None, rows: int | None = None, parts: int = 1, blocks: int = 1) -> BackfillToken:
        """Reserves blocks, unless the fingerprint and the number of rows already show that this is a repeat."""
        self.name = self.name or fingerprint
        self._check(self.table.state, rows)
        if not self._dry_run:
            self.table.update(partial(self._reserve, blocks))
            self._may_have_strays = True
        reservation = self._block, parts, self.table.state.erasures, self._prefix
        return BackfillToken(self._link, self.table.storage, self.spec, self._options, *reservation)

    def is_repeat(self, state: State, name: str | None, rows: int | None) -> bool:
        # The number differs if rows that were skipped as invalid have become valid.
        same = (done for done in state.backfills if done.name == name)
        return any(self._applies_once or (done.rows == rows and _is_in_effect(self.table, done)) for done in same)

    def _refuse_failed_checks(self, read: WriteReport) -> None:
        if why := _native.check_refusal(read.checks, self._replaces):
            raise _bad_rows(why, read) from None

    def _reserve(self, blocks: int, state: State) -> State:
        self._block = state.blocks
        return replace(state, blocks=state.blocks + blocks)

    def _commit(self, total: BackfillPart) -> None:
        def publish(state: State) -> State:
            self._check(state, total.rows_added)
            done = Backfill(self._block, str(self.name), total.rows_added)
            state = self.record(state, done) if self.record else replace(state, backfills=(*state.backfills, done))
            self._check_overlap(state, total.files)
            return state.with_definition(self.spec.definition)

        paths = {file.path for file in total.files}
        stored = self._stored_files()
        self.table.refresh()
        if missing := paths - stored:
            raise CommitConflict(
                f"{len(missing)} files of the backfill are not in {self.table.storage}; every process that writes a "
                "part must see the same storage there"
            )
        # After any other error the commit may have succeeded, so the files must stay.
        self._committed = paths
        try:
            self.table.update(publish, total.files)
        except Conflict, CompletedBefore:
            self._committed = set()
            raise
        self._may_have_strays = stored != paths

    def _check_overlap(self, state: State, files: list[DataFile]) -> None:
        """`state` is about to be committed. The check is repeated if another backfill gets there first."""
        if not self._checks_overlap or self._checked == state.backfills:
            return
        self._checked, table = state.backfills, self.table
        bounds = [time for file in files for time in file.bounds.get("_event_time", (START_US, END_US))]
        period = [(min(bounds), max(bounds))] if bounds else []
        if others := [file for file in table.files if overlaps(file, "_event_time", period)]:
            with closing(DuckDB(background_memory())) as engine:
                self._compare_events(engine, state, files, others)

    def _compare_events(self, engine: DuckDB, state: State, new: list[DataFile], others: list[DataFile]) -> None:
        """Raises if the events of the new files could count twice."""
        added = event_rows(engine, self.table, BACKFILLED_EVENTS, files=new)
        existing = event_rows(engine, self.table, trained_events(state), files=others)
        if found := find_overlap(engine, self.spec.keys, added, existing):
            raise found.refusal(self.spec.name, self.remedy(found))

    def _stored_files(self) -> set[str]:
        return {entry.path for entry in self.table.storage.list() if f"/{self._prefix}" in entry.path}

    def _delete_strays(self) -> None:
        """If this fails, the archiver's cleanup deletes them."""
        with suppress(StoaError):
            for path in self._stored_files() - self._committed:
                self.table.storage.delete(path)

    def _check(self, state: State, rows: int | None) -> None:
        if len(state.switches) != self._switches or not (
            self.spec.extends(state.spec) or state.spec.extends(self.spec)
        ):
            raise CommitConflict(
                f"{self.spec.name} was recreated, replaced or restored during the backfill; run it again"
            )
        if self.is_repeat(state, self.name, rows):
            raise CompletedBefore


def _is_in_effect(table: Table, done: Backfill) -> bool:
    """Whether no switch can have undone a backfill, and no later backfill can have rows with the same event times."""
    if any(switch.blocks > done.block for switch in table.state.switches):
        return False
    first = first_order_of(done.block)
    own = [file for file in table.files if overlaps(file, "_order", [(first, first + BLOCK_ROWS - 1)])]
    times = [file.bounds.get("_event_time", (-(1 << 63), 1 << 63)) for file in own]
    later = [first_order_of(one.block) for one in table.state.backfills if one.block > done.block]
    orders = [(first, first + BLOCK_ROWS - 1) for first in later]
    # Retention removes rows that a later backfill has superseded.
    if later and table.state.retained_from_us is not None:
        return False
    return not any(overlaps(file, "_order", orders) and overlaps(file, "_event_time", times) for file in table.files)
