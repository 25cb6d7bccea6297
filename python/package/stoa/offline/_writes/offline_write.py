"""Writes and deletes of offline-only feature groups. Each is a backfill that also records its commit time."""

import json
import math
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from datetime import datetime
from functools import partial
from os import PathLike
from pathlib import Path
from typing import Any, cast
from uuid import uuid4

import pyarrow.compute as pc

from ... import _native
from ..._client import Client
from ..._consequences import kinds_of, require
from ..._group import Group
from ..._program import ProcessResult
from ..._progress import Meter
from ..._reports import Consequence, WriteReport
from ..._terminal import print_text
from ..._write import WriteOptions, arguments_of, is_direct, options_of, time_of
from ...errors import BadRows, Conflict, InvalidInput, Unavailable
from .._engines.duckdb import DuckDB
from .._queries.events import IS_EVENT, event_rows
from .._queries.live_rows import count_live, count_with_values
from .._queries.overlap import BACKFILLED_EVENTS, find_copies, find_overlap
from .._tables.files import DataFile
from .._tables.locate import current_tables, is_archiving, statuses_of
from .._tables.pins import files_of_span, overlaps
from .._tables.row_hash import MODULUS, hash_rows
from .._tables.schema import ORIGIN
from .._tables.segments import END_US, START_US, Segments, span_of_block
from .._tables.state import Backfill, State
from .._tables.switch import has_later_rows, last_change_us, with_load
from .._tables.table import Table
from .._tables.unarchived import has_unarchived_rows, with_streamed_rows
from .backfill import (
    Attempt,
    BackfillPart,
    BackfillReport,
    Target,
    _backfill,
    _unwritten,
    refuse_second_time,
    run_attempts,
)
from .conversion import CommandLineResult, CompletedBefore, convert_file
from .offline_json import FileReport, load_json
from .offline_table import DIFFERS, difference_warning, holding, tracking
from .reinserts import check_reinserts

_MAX_SHRINK = 0.5
# How long the cluster may take to delete the online rows once they are archived.
_EMPTYING_S = 30.0
# The exit statuses of `stoa load`.
_ROWS_LEFT_OUT, _NOTHING_READABLE = 3, 4
_TIES_NOTE = (
    "Kafka records and other rows with a sequence win over these if they have the same key and event time; to correct "
    "such rows, use a later event time or replace all rows"
)
_UNARCHIVED_NOTE = (
    "earlier rows from other writers are not archived yet, and win over these if they have the same key and event time"
)
_SKIPPED_KEYS_NOTE = "keys that had only invalid rows were removed; `stoa rollback` undoes the replacement"
_OVERWRITTEN_NOTE = (
    f"{DIFFERS}this load applies only once, and later loads have changed its rows. To write them again, use a new "
    "name or none"
)
_SKIPPED = WriteReport(0, 0, 0, 0, 0, 0, 0, [], [], [], loaded_before=True, warning=None, dry_run=False)

_Fill = Callable[[Attempt], BackfillPart]


def write(group: Group, source: Any, options: WriteOptions, meter: Meter) -> WriteReport:
    """`Group.write` for an offline-only feature group."""
    target = _OfflineGroup(group, options, meter)
    target.is_load = not is_direct(source, options)
    target.is_export = isinstance(source, str | PathLike) and target.mode != "changes"
    # As online, a small write to aggregates is never a retry.
    target.is_new = not target.is_load and target._open().has_aggregates()
    if isinstance(source, list | tuple) and not source:
        return target.run(partial(_add_batches, target, []), "a frame")
    return target.load(source, ProcessResult)


def delete(group: Group, batches: Callable[[_native.Group], list[bytes]]) -> WriteReport:
    """`batches` encodes the deletes."""
    target = _OfflineGroup(group, {}, Meter(False))
    if target._open().has_aggregates():
        raise InvalidInput(f"{group.name} has aggregates, so its events cannot be deleted; use forget to erase a key")
    target.is_new = True
    return target.run(partial(_add_batches, target, batches(target._open())), "deletes")


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    group = client.group(job["group"])
    if job["command"] == "delete":
        rows = delete(group, lambda _: list(map(bytes.fromhex, job["batches"]))).rows_written
        text = f"{group.name} is offline-only; deletes added to its history: {rows:,}"
        print_text(json.dumps({"group": group.name, "rows_history_only": rows}) if job["json"] else text)
        return 0
    options = options_of(job)
    options["on_bad"] = "abort" if job["on_bad"] == "abort" else "skip"
    target, files = _OfflineGroup(group, options, Meter(not job["json"])), job["files"]
    target.is_load, target.is_export = True, target.mode != "changes"
    if len(files) > 1 and (job.get("changes") or job.get("table_version") is not None):
        raise InvalidInput("--changes and --table-version take a single Delta table")
    started, each = time.monotonic(), [FileReport(file, _SKIPPED, 0.0) for file in files if len(files) > 1]

    def as_json(report: WriteReport, error: str | None = None) -> str:
        report = replace(report, dry_run=bool(job.get("dry_run")))
        return json.dumps(load_json(FileReport(files[0], report, time.monotonic() - started, error), each))

    try:
        if len(files) == 1:
            report = target.load(files[0], CommandLineResult)
        else:
            report = target.run(partial(_add_files, target, files, each), ", ".join(files))
    except BadRows as error:
        if job["json"]:
            print_text(as_json(error.report, str(error)))
        raise
    print_text(as_json(report) if job["json"] else report)
    if 0 < report.rows_read == report.rows_bad:
        return _NOTHING_READABLE
    return _ROWS_LEFT_OUT if report.rows_bad and job["on_bad"] == "report" else 0


class _OfflineGroup(Target):
    """The target of one write."""

    def __init__(self, group: Group, options: WriteOptions, meter: Meter) -> None:
        self.max_shrink: float = arguments_of(options).get("max_shrink", _MAX_SHRINK)
        refuse_second_time(group, group._open(), options)
        table = _await_switches(group, meter)
        self.earlier_loads = {one.block for one in table.state.backfills}
        self.has_unarchived_rows = _await_streamed_rows(group, table, options, meter)
        super().__init__(group._link, group.name, group._opener)
        self.mode = "replace" if options.get("replace") else "changes" if options.get("changes") else "merge"
        self.meter, self.is_new, self.is_overwritten, self.is_load = meter, False, False, False
        self.is_export = False
        """Whether the input has the events of a period. Any other may be part of a stream, which has late events."""
        self.replaced: dict[str, int] | None = None
        # The conversion checks how many rows a load of changes removes.
        own = ("replace", "at") if self.mode == "changes" else ("replace", "max_shrink", "at")
        rest = {name: value for name, value in options.items() if name not in own}
        if not self._open().event_time():
            rest["at"] = options.get("at") or self.now()
        self.options = cast(WriteOptions, rest)
        self.has_load_time = "at" in rest and options.get("at") is None

    def now(self) -> datetime:
        return time_of(self._open().now_us())

    def attempt(self, native: _native.Group, table: Table, options: WriteOptions) -> Attempt:
        return _Load(self, native, table, options)

    def load(self, source: Any, result_type: type[ProcessResult]) -> WriteReport:
        def write(source: Any) -> WriteReport:
            return self.report(_backfill(self, source, self.options, self.meter, result_type))

        if self.options.get("changes") and self.options.get("name"):
            raise InvalidInput("a named load applies only once, so later changes would be skipped; leave out the name")
        if self.mode != "changes" or self.options.get("dry_run"):
            return tracking(self, source, self.options | {"replace": self.mode == "replace"}, write)
        with holding(self, result_type):
            if self.has_load_time:
                # It must be later than that of a load which had the lease first.
                self.options = self.options | {"at": self.now()}
            return tracking(self, source, self.options, write)

    def run(self, fill: _Fill, input: str) -> WriteReport:
        return self.report(run_attempts(self, self._open(), self.options, self.meter, fill, input))

    def report(self, done: BackfillReport) -> WriteReport:
        if not done.dry_run and self.online:
            raise Conflict(
                f"{self.name} went online during the write, which reached only its history; to serve the rows, run "
                f"`stoa history refill {self.name}`"
            )
        notes = [f"{self.name} is offline-only, so its rows are in its history and are not served", *done.notes]
        notes += [_UNARCHIVED_NOTE] * self.has_unarchived_rows
        notes += [_OVERWRITTEN_NOTE] * (done.backfilled_before and self.is_overwritten)
        return WriteReport(
            rows_read=done.rows_read,
            rows_written=done.rows_added,
            rows_unchanged=done.rows_erased,
            rows_before=0,
            rows_deleted=0,
            rows_expired=0,
            rows_bad=done.rows_bad,
            bad=done.bad,
            checks=done.checks,
            notes=notes + ["this load was completed before, so nothing was added"] * done.backfilled_before,
            ignored_columns=done.ignored_columns,
            loaded_before=done.backfilled_before,
            warning="all rows were rejected" if 0 < done.rows_read == done.rows_bad else difference_warning(notes),
            dry_run=done.dry_run,
            rows_history_only=0 if done.dry_run else done.rows_added,
            replaced=None if done.backfilled_before else self.replaced,
        )


class _Load(Attempt):
    def __init__(self, target: _OfflineGroup, native: _native.Group, table: Table, options: WriteOptions) -> None:
        super().__init__(target, native, table, options)
        self._target, self._applied_checks = target, native.checks_fingerprint()
        self._is_named, self._began_after_us = bool(options.get("name")), last_change_us(table.state)
        self._began_after_order = table.state.order
        self._repeats_us: int | None = None
        self._has_named_rows, self._counts_events = False, bool(self.spec.aggregates) and not self._replaces
        self.ignores_load_time = self._counts_events and target.has_load_time
        if target.is_new:
            self.name = str(uuid4())

    def run(self, fill: _Fill) -> BackfillReport:
        def checked(attempt: Attempt) -> BackfillPart:
            total = fill(attempt)
            self._recognize_retry(total)
            self._compare_with_named(total)
            # Only a version that was never committed may be refused, because it then stops being pending.
            if self._target.mode == "changes" and all(one.name != self.name for one in self.table.state.backfills):
                check_reinserts(self.table, self.spec, total.files)
            if self._replaces:
                self._refuse_failed_checks(_unwritten(total, self._options))
                total.notes += [_SKIPPED_KEYS_NOTE] * bool(total.rows_bad and not self._dry_run)
                require([*self._cleared(total), *self._shrink(total)], self._options.get("accept"))
            elif self._may_tie(total):
                total.notes.append(_TIES_NOTE)
            if total.rows_added or self._replaces:
                self.record = partial(self._publish, total, self.table.state.backfills)
            return total

        return super().run(checked)

    def is_repeat(self, state: State, name: str | None, rows: int | None) -> bool:
        same = [one for one in state.backfills if name in [one.name, *one.name.split("\n") * self._counts_events]]
        if self._is_named and self._replaces:
            same = same[-1:] * self._has_named_rows
        if same and (self._is_named or self._counts_events):
            # A replacement removes events, but only a rollback frees a name.
            segments = Segments(state)
            spans = [span for period in segments.by_event_time() for span in period.spans]
            kept = spans if self._is_named else segments.recoverable()
            return any(span.first <= span_of_block(one.block).first <= span.last for one in same for span in kept)
        # This run has lost its lease, and another one has completed its version.
        if self._target.mode == "changes" and any((one.at_us or 0) > self._began_after_us for one in same):
            return True
        last_us = last_change_us(state)
        has_same_effect = not self._replaces or any(switch.at_us == last_us for switch in state.switches[-1:])
        has_same_effect &= not has_later_rows(state)
        return has_same_effect and any((one.at_us, one.rows) == (last_us, rows) for one in same)

    def _compare_events(self, engine: DuckDB, state: State, new: list[DataFile], others: list[DataFile]) -> None:
        spec, counted = self.spec, {IS_EVENT: Segments(state).recoverable()}
        written = (one for one in spec.features if one.position not in spec.aggregates and one.name != ORIGIN)
        fields = [spec.columns[one.identity].name for one in written]
        added = event_rows(engine, self.table, BACKFILLED_EVENTS, fields, new)
        existing = event_rows(engine, self.table, counted, fields, others)
        if self._target.is_export:
            found = find_overlap(engine, spec.keys, added, existing)
        else:
            found = find_copies(engine, spec.keys, fields, added, existing)
        if found:
            message = (
                f"it already has events from {found.first} to {found.last}, and {found.events:,} more from that period "
                "would count twice. Leave them out, load all events with --replace, or add an event_id with "
                "`stoa rebuild`. Accept this only if they are different events"
            )
            require(
                [Consequence("count-twice", f"group {spec.name}", found.events, message)], self._options.get("accept")
            )

    def _recognize_retry(self, total: BackfillPart) -> None:
        """Compares the rows with the last load's, because a new load time or a compaction changes the fingerprint."""
        state = self.table.state
        last = next((one for one in reversed(state.backfills) if one.at_us), None)
        if not (last and total.files) or last.rows != total.rows_added:
            return
        stored = files_of_span(self.table.files, span_of_block(last.block))

        def are_equal(*ignored: str) -> bool:
            return self._hash(stored, last.block, ignored) == self._hash(total.files, self._block, ignored)

        if self._target.is_load:
            if self._target._open().event_time():
                self._target.repeats_rows = _newest_ms(stored) == _newest_ms(total.files) and are_equal("_row")
            else:
                self._target.repeats_rows = are_equal("_row", "_event_time")
            if not self._target.repeats_rows:
                return
        if self._target.has_load_time and not self._is_named and are_equal("_event_time"):
            self._repeats_us = last.at_us
            has_effect = self._applies_once or self.spec.ttl_us or self.spec.schema != state.spec.schema
            is_concurrent = self._target.is_load and last.block not in self._target.earlier_loads
            if (is_concurrent or not has_effect) and self.is_repeat(state, last.name, last.rows):
                raise CompletedBefore

    def _compare_with_named(self, total: BackfillPart) -> None:
        """As online, a named replacement is a repeat only if the last load with its name had the same rows."""
        state = self.table.state
        last = next((one for one in reversed(state.backfills) if one.name == self.name), None)
        if not (self._is_named and self._replaces and last and last.rows == total.rows_added):
            return
        stored = files_of_span(self.table.files, span_of_block(last.block))
        rows_hash = partial(self._hash, ignored=["_event_time"] * self._target.has_load_time)
        # A dry run has no files to compare.
        self._has_named_rows = self._dry_run or rows_hash(stored, last.block) == rows_hash(total.files, self._block)
        self._target.is_overwritten = last.at_us != last_change_us(state) or has_later_rows(state)
        if self.is_repeat(state, self.name, total.rows_added):
            raise CompletedBefore

    def _hash(self, files: Iterable[DataFile], block: int, ignored: Iterable[str]) -> int:
        span, total = span_of_block(block), 0
        for rows in (rows.filter(span.expression()) for file in files for rows in self.table.read(file)):
            rows = rows.append_column("_row", pc.subtract(rows["_order"], span.first))
            total += sum(map(hash_rows, rows.drop_columns([*ignored, "_arrival_time", "_order"]).to_batches()))
        return total % MODULUS

    def _publish(self, total: BackfillPart, compared: tuple[Backfill, ...], state: State, done: Backfill) -> State:
        """`compared` has the loads that the rows have been compared with."""
        if state.backfills != compared:
            self._recognize_retry(total)
        if self._replaces and self._was_written_meanwhile(state):
            raise Conflict(f"{self.spec.name} was written meanwhile, so nothing was replaced; run the load again")
        if self._counts_events and any(self.is_repeat(state, name, None) for name in done.name.split("\n")):
            raise Conflict(f"another load has added some of these files to {self.spec.name}; run this one again")
        if self._replaces and self._target._reopen().checks_fingerprint() not in (0, self._applied_checks):
            raise Conflict(f"the checks of {self.spec.name} have changed, so nothing was replaced; run the load again")
        done = replace(done, repeats_us=self._repeats_us)
        return with_load(state, done, self._target._open().now_us(), replaces=self._replaces)

    def _was_written_meanwhile(self, state: State) -> bool:
        has_new_load = any(one.at_us and one.block not in self._target.earlier_loads for one in state.backfills)
        return has_new_load or (last_change_us(state), state.order) != (self._began_after_us, self._began_after_order)

    def _cleared(self, total: BackfillPart) -> list[Consequence]:
        """As `check_features` in connectors/load/src/consequences.rs. An empty input deletes rows instead."""
        writable = self.spec.features[: min(self.spec.aggregates, default=None)]
        absent = [one for one in writable if not one.dropped and one.position not in total.features]
        if not (absent and total.rows_added) or "clear-features" in kinds_of(self._options.get("accept")):
            return []
        rows = count_with_values(self.table, absent)
        message = (
            f"the input has no values for {', '.join(one.name for one in absent)}, which clears them in {rows} rows"
        )
        return [Consequence("clear-features", f"group {self.spec.name}", rows, message)]

    def _shrink(self, total: BackfillPart) -> list[Consequence]:
        before = count_live(self.table)
        after = total.rows_added if self._dry_run else count_live(self.table, [span_of_block(self._block)], total.files)
        self._target.replaced = {"rows_before": before, "rows_after": after}
        if not before or (shrink := (before - after) / before) <= self._target.max_shrink:
            return []
        enough = math.ceil(shrink * 100) / 100
        message = f"the input replaces {before} live rows with {after} (--max-shrink {enough} allows that)"
        return [Consequence("delete-rows", f"group {self.spec.name}", before - after, message)]

    def _may_tie(self, total: BackfillPart) -> bool:
        times = [file.bounds.get("_event_time", (START_US, END_US)) for file in total.files]
        streamed = (span for span in Segments(self.table.state).recoverable() if 0 < span.first <= span.last)
        files = (file for span in streamed for file in files_of_span(self.table.files, span))
        sequenced = (file for file in files if file.bounds.get("_sequence") != (0, 0))
        return not self.spec.aggregates and any(overlaps(file, "_event_time", times) for file in sequenced)


def _newest_ms(files: Iterable[DataFile]) -> int:
    """The newest event time, rounded up as in the log of a history table."""
    return max((-(-file.bounds["_event_time"][1] // 1000) for file in files if "_event_time" in file.bounds), default=0)


def _await_switches(group: Group, meter: Meter) -> Table:
    """The switch that deletes the online rows would interrupt a write."""
    deadline, open_table = None, partial(current_tables, group._link, [group.name], meter=meter)
    while (found := _native.unserved(group._reopen())) and found[0] == "emptying":
        if deadline is None:
            open_table(wait=True)
            deadline = time.monotonic() + _EMPTYING_S
        elif time.monotonic() > deadline:
            raise Unavailable(f"the online rows of {group.name} have not been deleted yet; see `stoa status`")
        time.sleep(0.1)
    try:
        return open_table(wait=False)[group.name]
    except Unavailable:
        return open_table(wait=True)[group.name]


def _await_streamed_rows(group: Group, table: Table, options: WriteOptions, meter: Meter) -> bool:
    """Orders a write after the rows that nodes have accepted. Returns whether some of them will follow it instead.

    Only a replacement must wait for an archiver that has stopped, because those rows would survive it.
    """
    status = statuses_of(group._link, [group.name])[group.name]
    if not status["may_archive"]:
        # The write will be refused.
        return False
    if options.get("replace") or (status["archiver"] and is_archiving(status)):
        with_streamed_rows(group._link, table, meter)
        return False
    return has_unarchived_rows(group._link, table)


def _add_batches(target: _OfflineGroup, batches: list[bytes], attempt: Attempt) -> BackfillPart:
    with attempt.start("no rows").writer(target._open(), 0, target.meter) as writer:
        for batch in batches:
            writer.add_batch(batch)
        part = writer.close()
    part.rows_read = part.rows_added
    return part


def _add_files(target: _OfflineGroup, files: list[str], each: list[FileReport], attempt: Attempt) -> BackfillPart:
    """The load is named after the fingerprints of all files, so that a later one recognizes the events of each.

    The report of each file that is read replaces its entry in `each`.
    """
    options = cast(WriteOptions, {"at": target.now(), **target.options, "replace": target.mode == "replace"})
    skips_known = bool(attempt.spec.aggregates) and target.mode == "merge" and not attempt.name
    fingerprints: list[str] = []
    reports, listed = [], ""

    def start(dated: str, undated: str, rows: int | None) -> None:
        fingerprint = undated if attempt.ignores_load_time else dated
        if skips_known and (fingerprint in fingerprints or attempt.is_repeat(attempt.table.state, fingerprint, rows)):
            raise CompletedBefore
        fingerprints.append(fingerprint)

    convert = partial(convert_file, target._link.settings, target.name)
    with attempt.start(None).writer(target._open(), 0, target.meter) as writer:
        for at, file in enumerate(files):
            started, before = time.monotonic(), writer.rows_added
            try:
                reports.append(read := convert(file, options, CommandLineResult, start, writer.add_batch))
                added = writer.rows_added - before
                read = replace(read, rows_written=added, rows_unchanged=read.rows_written - added)
            except CompletedBefore:
                read = _SKIPPED
            except BadRows as error:
                each[at:] = [FileReport(file, error.report, time.monotonic() - started, str(error))]
                raise
            each[at] = FileReport(file, read, time.monotonic() - started)
            if path := options.get("bad_rows"):
                listed += Path(path).read_text("utf-8")
                Path(path).write_text(listed, "utf-8")
        total = writer.close()
    if not reports:
        raise CompletedBefore
    for report in reports:
        total.count(report)
    total.bad = [row for report in reports for row in report.bad]
    attempt.name = attempt.name or "\n".join(fingerprints)
    return total
