"""The cluster's records of loads."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Literal

from . import _native
from ._reports import CheckResult, WriteReport
from .errors import BadRows, StoaError

if TYPE_CHECKING:
    from ._group import Group

Mode = Literal["merge", "replace", "changes", "backfill"]
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Load:
    """One run of a load, from `Group.loads`. The fields match `stoa loads --json`."""

    id: str
    principal: str
    input: str
    name: str | None
    identity: str | None
    mode: Mode
    generation: int
    started_us: int
    ended_us: int | None
    outcome: Literal["running", "finished", "skipped", "failed", "interrupted", "rolled_back"]
    counts: dict[str, int]
    checks: list[CheckResult] = field(default_factory=list)

    @property
    def started(self) -> datetime:
        """A time before its first write."""
        return _EPOCH + timedelta(microseconds=self.started_us)

    @property
    def ended(self) -> datetime | None:
        """None while it is running."""
        return None if self.ended_us is None else _EPOCH + timedelta(microseconds=self.ended_us)


@dataclass
class Record:
    """The outcome that `recording` stores when the load ends. `counts` overrides the counts of `report`."""

    report: WriteReport | None = None
    counts: dict[str, int] = field(default_factory=dict)
    generation: int | None = None
    skipped: bool = False
    repeats_rows: bool = False
    checks: list[CheckResult] = field(default_factory=list)


def list_loads(group: Group) -> list[Load]:
    return [Load(**fields) for fields in _native.list_loads(group._link.for_project(group.name), group.name)]


def mark_rolled_back(group: Group, is_undone: Callable[[Load], bool]) -> None:
    """Updates the records after a rollback of an offline-only feature group."""
    undone = {int(load.id, 16): is_undone(load) for load in list_loads(group)}
    _native.revise_loads(group._link.for_project(group.name), group.name, undone)


@contextmanager
def recording(group: Group, mode: Mode, input: str, name: str = "", identity: int = 0) -> Iterator[Record]:
    """Records a load that the Rust loader does not record itself."""
    running, record = _native.RunningLoad(group._open(), mode, input, name, identity), Record()

    def end(outcome: str, report: WriteReport | None) -> None:
        fields = vars(report) if report else {}
        counts = {key.removeprefix("rows_"): rows or 0 for key, rows in fields.items() if key.startswith("rows_")}
        if record.repeats_rows:
            running.mark_repeat()
        running.end(outcome, counts | record.counts, record.generation, report.checks if report else record.checks)

    try:
        yield record
    except BaseException as error:
        with suppress(StoaError):
            report = getattr(error, "report", None) if isinstance(error, BadRows) else record.report
            end("failed" if isinstance(error, Exception) else "interrupted", report)
        raise
    try:
        is_skipped = record.skipped or (record.report and record.report.loaded_before)
        end("skipped" if is_skipped else "finished", record.report)
    except StoaError as error:
        warnings.warn(f"{group.name}: the load succeeded, but could not be recorded: {error}", stacklevel=3)
