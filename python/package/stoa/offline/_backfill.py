"""Adds past rows to a history table without sending them to the cluster.

1. Reserve a block of `_order`.
2. Write the rows to new files, which nobody can see yet.
3. Publish the files and a `Backfill` record in one commit.
"""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from .. import _native
from .._client import Client
from .._group import Group
from .._program import Ended
from .._progress import Meter, Progress
from .._reports import BadRow, WriteReport, describe_bad_rows
from .._write import WriteOptions, arguments_of, report_of, to_batch
from ..errors import Forbidden, InvalidInput, StoaError
from ._conversion import EndedWithFlags, convert_file
from ._files import FileWriter
from ._locate import current_tables, statuses_of
from ._schema import rows_of
from ._state import Backfill, State, first_order_of
from ._table import CommitConflict, Table

if TYPE_CHECKING:
    from typing_extensions import Unpack

# As for writes.
_FUTURE_US_MAX = 300 * 10**6
# An erasure forces a backfill to start over.
_ATTEMPTS_MAX = 3
_TIES_NOTE = (
    "these rows do not replace online writes with the same key and event time, including those of a refill; to correct "
    "such rows, load the input instead"
)
_EVENTS_NOTE = "these events replace no earlier ones; an event that the history already had now counts twice"

_Start = Callable[[str, int | None], None]
_Convert = Callable[[_Start, Callable[[bytes], None]], WriteReport]


@dataclass(frozen=True, repr=False)
class BackfillReport:
    """The result of a backfill. If `backfilled_before` is set, the input was not read again and the counts are 0."""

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

    def __repr__(self) -> str:
        if self.backfilled_before:
            return "this backfill was completed before, so nothing was added; give it a new name to add the rows again"
        lines = [f"{self.rows_read:,} rows read: {self.rows_added:,} {'can be ' * self.dry_run}added to the history"]
        others = {"rejected": self.rows_bad, "left out because their keys were erased": self.rows_erased}
        lines[0] += "".join(f", {rows:,} {what}" for what, rows in others.items() if rows)
        lines += describe_bad_rows(self.bad)
        lines += [f"note: {note}" for note in self.notes]
        if self.ignored_columns:
            lines.append(f"ignored columns: {', '.join(self.ignored_columns)}")
        if self.rows_added and not self.dry_run:
            lines.append("the online store was not changed; a refill writes the newest values to it")
        return "\n".join(lines)


def backfill(
    group: Group, source: Any, *, progress: Progress = True, **options: "Unpack[WriteOptions]"
) -> BackfillReport:
    """`source` and `options` are as for `Group.write`."""
    return _backfill(group, source, options, Meter(progress), Ended)


def run_command(client: Client, job: dict[str, Any]) -> int:
    options = cast(WriteOptions, {name: value for name, value in job.items() if name in WriteOptions.__annotations__})
    report = _backfill(client.group(job["group"]), job["file"], options, Meter(True), EndedWithFlags)
    print(json.dumps(asdict(report)) if job.get("json") else report)
    return 0


def _backfill(group: Group, source: Any, options: WriteOptions, meter: Meter, ended: type[Ended]) -> BackfillReport:
    link, native = group._link, group._reopen()
    status = statuses_of(link, [group.name])[group.name]
    if not status["may_archive"]:
        raise Forbidden(f"a backfill needs permission to write to {group.name}; ask the owner of its project")
    convert = _converter(group, native, source, _with_load_time(group, native, options), ended)
    try:
        # A backfill needs the archiver only to create the table.
        table = current_tables(link, [group.name], wait=not status["location"], meter=meter)[group.name]
        for _ in range(_ATTEMPTS_MAX):
            erasures = table.state.erasures
            try:
                return _Attempt(table, native, options, meter).run(convert)
            except CommitConflict:
                if table.state.erasures == erasures:
                    raise
        raise CommitConflict(f"erasures kept changing the history of {group.name}; run the backfill again")
    finally:
        meter.close()


def _with_load_time(group: Group, native: _native.Group, options: WriteOptions) -> WriteOptions:
    """No leader checks these rows, so the limit on future event times is applied here, by the cluster's clock."""
    now_us, at_us = group._link.for_project(group.name).now_us(), arguments_of(options).get("at")
    if at_us is None and not native.event_time():
        raise InvalidInput(f"{group.name} has no event time column; pass at= (--at) to say when the rows were current")
    if at_us is not None and native.event_time():
        raise InvalidInput(f"{group.name} takes its event times from {native.event_time()}; leave out at= (--at)")
    if at_us is not None and (not isinstance(at_us, int) or at_us > now_us + _FUTURE_US_MAX):
        raise InvalidInput(f"at is {options['at']}; expected a datetime in the past")
    # Rows with their own event times are checked against the time of the load.
    return cast(WriteOptions, {**options, "at": now_us if native.event_time() else at_us})


def _converter(group: Group, native: _native.Group, source: Any, options: WriteOptions, ended: type[Ended]) -> _Convert:
    if isinstance(source, str | os.PathLike):
        return partial(convert_file, group._link.settings, group.name, os.path.expanduser(source), options, ended)
    batch, arguments = to_batch(native, source, options), {"dry_run": False} | arguments_of(options)
    return lambda start, emit: report_of(_native.convert_frame(native, batch, arguments, start, emit), options)


class _CompletedBefore(Exception):
    pass


class _Attempt:
    def __init__(self, table: Table, native: _native.Group, options: WriteOptions, meter: Meter) -> None:
        self._table, self._native, self._meter = table, native, meter
        self._spec, self._switches = table.spec.with_definition(native.definition()), len(table.state.switches)
        self._name, self._dry_run = options.get("name"), bool(options.get("dry_run"))
        self._writer: FileWriter | None = None
        self._block = self._added = self._total = 0

    def run(self, convert: _Convert) -> BackfillReport:
        try:
            read = convert(self._start, self._add)
            if self._writer and self._added:
                self._commit(self._writer)
        except _CompletedBefore:
            return BackfillReport(backfilled_before=True, dry_run=self._dry_run)
        finally:
            if self._writer:
                with suppress(StoaError):
                    self._writer.discard()
        erased = read.rows_read - read.rows_bad - self._added
        state = self._table.state
        may_correct_refill = self._added and state.order and len(state.backfills) > (not self._dry_run)
        note = _EVENTS_NOTE if self._spec.aggregates else _TIES_NOTE
        details = read.bad, read.notes + [note] * bool(may_correct_refill), read.ignored_columns
        return BackfillReport(read.rows_read, self._added, read.rows_bad, erased, *details, dry_run=self._dry_run)

    def _start(self, fingerprint: str, rows: int | None) -> None:
        self._name, self._total = str(self._name or fingerprint), rows or 0
        self._check(self._table.state)
        if not self._dry_run:
            self._table.update(self._reserve)
            self._writer = self._table.writer(self._spec)
        # This fetches the erasure list after the writer has noted `State.erasures`, so no erasure escapes both.
        self._rows = _native.BackfillRows(self._native, first_order_of(self._block))

    def _reserve(self, state: State) -> State:
        self._block = state.blocks
        return replace(state, blocks=state.blocks + 1)

    def _add(self, batch: bytes) -> None:
        for chunk in self._rows.convert(batch):
            rows = rows_of(self._spec, chunk, "backfill")
            self._added += len(rows)
            if self._writer:
                self._writer.write(rows)
            self._meter.show(("loading", self._added, max(self._total, self._added)))

    def _commit(self, writer: FileWriter) -> None:
        def publish(state: State) -> State:
            self._check(state)
            backfills = (*state.backfills, Backfill(self._block, str(self._name), self._added))
            return replace(state, backfills=backfills).with_definition(self._spec.definition)

        files = writer.close()
        self._table.refresh()
        # After any other error the commit may have succeeded, so the files must stay.
        self._writer = None
        try:
            self._table.update(publish, files)
        except (CommitConflict, _CompletedBefore):
            self._writer = writer
            raise

    def _check(self, state: State) -> None:
        if len(state.switches) != self._switches or not (
            self._spec.extends(state.spec) or state.spec.extends(self._spec)
        ):
            raise CommitConflict(f"{self._spec.name} was recreated or restored during the backfill; run it again")
        if any(done.name == self._name for done in state.backfills):
            raise _CompletedBefore
