"""Pins the rows that a table has at one time, and selects the files that a query must read."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from .files import DataFile
from .schema import decode_supplied
from .segments import Segments, Span
from .table import Table

_UNBOUNDED = (-(1 << 63), 1 << 63)
_ATTEMPTS_MAX = 5


@dataclass(frozen=True)
class Pin:
    """The rows that a table had at one time. Unlike a Delta version, it survives compaction and vacuum."""

    table: Table
    order: int
    blocks: tuple[int, ...]
    """The blocks of completed backfills."""
    keeps_deletes: bool = False
    """Whether a delete hides older events by event time for ever, as in the named training sets of earlier releases."""

    @staticmethod
    def of(table: Table) -> Pin:
        return Pin(table, table.state.order, tuple(backfill.block for backfill in table.state.backfills))

    def lost_files(self) -> bool:
        """Refreshes the table, and returns whether a file that it had is gone."""
        before = {file.path for file in self.table.files}
        self.table.refresh()
        gone = before - {file.path for file in self.table.files}
        return bool(gone and gone - {entry.path for entry in self.table.storage.list()})

    @property
    def segments(self) -> Segments:
        return Segments(self.table.state, self.order, self.blocks)


@dataclass(frozen=True)
class FeatureSet:
    """Features that are always written together, so that one row has the values of all of them."""

    positions: tuple[int, ...]
    is_in: tuple[bool, ...]
    """For each value of `_supplied`, whether it includes them."""


def retry_lost_files[Result](pins: Mapping[str, Pin], read: Callable[[], Result]) -> Result:
    """If compaction or an erasure removes a file meanwhile, the pins' tables are refreshed and `read` runs again."""
    for _ in range(_ATTEMPTS_MAX - 1):
        try:
            return read()
        except Exception as error:
            # Each engine has its own errors for a file that is gone.
            if isinstance(error, InterruptedError) or not any([pin.lost_files() for pin in pins.values()]):
                raise
    return read()


def files_of_span(files: Iterable[DataFile], span: Span) -> list[DataFile]:
    orders, times = [(span.first, span.last)], [(span.since_us or _UNBOUNDED[0], span.until_us or _UNBOUNDED[1])]
    return [file for file in files if overlaps(file, "_order", orders) and overlaps(file, "_arrival_time", times)]


def files_by_event_time(files: Iterable[DataFile], first_us: int | None, last_us: int) -> list[DataFile]:
    span = (_UNBOUNDED[0] if first_us is None else first_us, last_us)
    return [file for file in files if overlaps(file, "_event_time", [span])]


def files_by_arrival(files: Sequence[DataFile], last_us: int) -> list[DataFile]:
    """A row that arrived later is still needed if it precedes an earlier one, which it delays."""
    early = [file for file in files if overlaps(file, "_arrival_time", [(_UNBOUNDED[0], last_us)])]
    last_order = max((file.bounds.get("_order", _UNBOUNDED)[1] for file in early), default=0)
    return [file for file in files if overlaps(file, "_order", [(1, last_order)])]


def overlaps(file: DataFile, column: str, ranges: Iterable[tuple[int, int]]) -> bool:
    low, high = file.bounds.get(column, _UNBOUNDED)
    return any(first <= high and low <= last for first, last in ranges)


def is_within(file: DataFile, column: str, ranges: Iterable[tuple[int, int]]) -> bool:
    low, high = file.bounds.get(column, _UNBOUNDED)
    return any(first <= low and high <= last for first, last in ranges)


def may_have_deletes(files: Iterable[DataFile]) -> bool:
    """Deletes supply no features."""
    return any(file.bounds.get("_supplied", ("",))[0] == "" for file in files)


def constants_of(files: Iterable[DataFile], column: str) -> set[object] | None:
    """The values of a column, if the statistics show that each file has only one."""
    bounds = [file.bounds.get(column, _UNBOUNDED) for file in files]
    return {low for low, _ in bounds} if all(low == high for low, high in bounds) else None


def feature_sets(positions: Mapping[int, int], patterns: Sequence[str]) -> list[FeatureSet]:
    """Groups the features that are always written together.

    The first set has those that every row supplies, and may be empty. Features that no row supplies are in no set.

    `positions` maps each feature's position in its definition to that in `_supplied`.
    """
    supplied = [set(decode_supplied(pattern)) for pattern in patterns]
    sets: dict[tuple[bool, ...], list[int]] = {(True,) * len(patterns): []}
    for position in sorted(positions):
        if any(is_in := tuple(positions[position] in features for features in supplied)):
            sets.setdefault(is_in, []).append(position)
    return [FeatureSet(tuple(members), is_in) for is_in, members in sets.items()]


def replaces(number: int) -> str:
    """The condition that an event replaces the values of a set. Events have a column for each set but the first."""
    return f"_replaces_{number}" if number else "TRUE"
