"""The state that Stoa records with each commit to a history table."""

import json
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, get_args

from ...errors import StoaError
from .files import DataFile
from .schema import GroupSpec, portable
from .state_position import decode_position, encode_position

FORMAT = 5
# A state that needs none of these is written in format 1, which earlier releases read.
_FORMAT_2_FIELDS = ("switches", "columns", "switched_us", "anchor", "skip_before_us", "merged")
# Likewise for format 2, which also lacks `Backfill.at_us` and the switches of loads.
_FORMAT_3_FIELDS = ("fill", "inherited", "refills_us")

LOAD_CAUSES = ("replace", "history", "rebuild")
"""The switches of a replacing load, a rollback to a time, and a rebuild."""

BLOCK_ROWS = 1 << 40
"""A backfill or a baseline numbers its rows within one block of `_order`."""
_FIRST_BLOCK_ORDER = -(1 << 62)

_CAUSES = {
    "overflow": "changes were lost before they were archived",
    "late_start": "archiving began after the feature group had rows",
    "adopted": "the table was continued for another cluster or a recreated feature group",
    "recovered": "the feature group was recovered after its cluster had lost or dropped it",
    "moved": "the project moved to another cluster",
    "unrecorded": "the feature group switched to values or events that could not all be archived",
    "inherited": "the history that was inherited from another feature group lacks writes",
    "rebuild": "a rebuild could not decode these events again, so they lack its corrections and new fields",
}

LossyCause = Literal["adopted", "recovered", "moved"]


@dataclass(frozen=True)
class HistoryGap:
    """Writes that arrived between `since_us` (None: any time) and `until_us` may be missing."""

    cause: Literal["overflow", "late_start", "adopted", "recovered", "moved", "unrecorded", "inherited", "rebuild"]
    since_us: int | None
    until_us: int
    repaired: bool = False
    """Whether a baseline of the current rows has been appended. Overwritten values are still missing."""
    accepted: bool = False

    def overlaps(self, first_us: int, last_us: int) -> bool:
        return (self.since_us is None or self.since_us <= last_us) and (first_us <= self.until_us or not self.repaired)

    def __str__(self) -> str:
        since = "" if self.since_us is None else f"from {format_time(self.since_us)} "
        status = self._status() + (", accepted" if self.accepted else "")
        return f"{since}until {format_time(self.until_us)}: {_CAUSES[self.cause]} ({status})"

    def _status(self) -> str:
        return "repaired" if self.repaired else "being repaired"


@dataclass(frozen=True)
class Backfill:
    """A completed backfill."""

    block: int
    name: str
    rows: int
    at_us: int | None = None
    """For a write to an offline-only feature group: when it was committed. Switches treat it as a streamed write."""
    repeats_us: int | None = None
    """The `at_us` of the write before it, if their rows differ only in having the time of each load."""
    order: int | None = None
    """For such a write, if its segment already had streamed rows: the highest `_order` at its commit."""


@dataclass(frozen=True)
class Inherited:
    """A backfill's block that holds one `Period` of another table, and counts only for the labels of that period."""

    block: int
    since_us: int | None
    until_us: int | None
    era_us: int
    table: str
    """The ID of that table."""
    order: int
    """Its highest `_order` at the time."""
    basis: str
    """A hash of everything else that determined the rows. While it is the same, only newer rows need copying."""


@dataclass(frozen=True)
class Fill:
    """The rows of a staged generation so far. They are above `State.order`, so readers ignore them until the switch."""

    generation: int
    position: str | None
    """Where its change stream continues. None if changes were lost."""
    base: int
    """The `_order` before its first row."""
    rows: int = 0


@dataclass(frozen=True)
class Rebuilt:
    """A generation whose fill has all events again. By event time, it supersedes the earlier segments of its era.

    After a switch with the cause `offline`, it records only a change of the definition, and supersedes nothing.
    """

    cluster: str
    group: dict[str, Any]
    """Its definition."""
    before: dict[str, Any]
    """The definition that it replaces."""
    blocks: list[int]
    """The backfills that it includes."""
    incomplete_us: int | None
    """The end of the gap that its switch adds."""


@dataclass(frozen=True)
class Switch:
    """The feature group's rows were replaced at `at_us`. It starts a segment; see `segments.py`."""

    cause: str
    """The cause of the cluster's switch, such as `restore` or `rollback`, a lossless `handover`, or a `LossyCause`."""
    at_us: int
    order: int
    """The highest `_order` before it. The next block is for its baseline."""
    blocks: int
    """`State.blocks` before it."""
    from_cluster: str
    from_generation: int
    parent: int | None = None
    """The segment that the new rows came from."""
    as_of_us: int | None = None
    """They include its writes up to this time (None: all), and perhaps those up to `finished_us`."""
    finished_us: int | None = None
    copied_us: int | None = None
    """They include the previous segment's writes from this time on, and perhaps those from `started_us`."""
    started_us: int | None = None
    has_events: bool = False
    """Whether events with an offset were replayed instead of copied."""
    inherits: bool = False
    """Whether readers use the parent's rows. If not, the baseline has all rows, and other keys count as deleted."""
    pending: Literal["all", "uncertain"] | None = None
    """The keys whose baseline has yet to be appended."""

    @property
    def is_lossy(self) -> bool:
        """Whether the writes that the new rows lack were lost, as opposed to undone or replaced."""
        return self.cause in get_args(LossyCause)

    @property
    def keeps_lost_writes(self) -> bool:
        """Whether the parent's rows still count by event time, although only the baseline tells what was served."""
        return self.is_lossy and self.parent is not None and self.as_of_us is None and not self.inherits


@dataclass(frozen=True)
class State:
    cluster: str
    group: dict[str, Any]
    """The feature group's definition, at least as new as every row."""
    position: str | None = None
    """Where the change stream continues, in hexadecimal."""
    order: int = 0
    """The highest `_order` so far."""
    complete_us: int | None = None
    """A time by which every acknowledged write had been archived or recorded as a gap."""
    gaps: tuple[HistoryGap, ...] = ()
    blocks: int = 0
    """How many blocks of `_order` backfills have reserved."""
    backfills: tuple[Backfill, ...] = ()
    erasures: int = 0
    """Incremented by each erasure. Files written before one cannot be committed after it."""
    retained_from_us: int | None = None
    """Retention has removed values that were superseded before this time."""
    commits: tuple[int, ...] = ()
    """The numbers of the last commits, so that a writer can tell whether its own succeeded."""
    switches: tuple[Switch, ...] = ()
    columns: list[dict[str, Any]] = field(default_factory=list)
    """After a switch: the features of all generations, in the order of their columns."""
    switched_us: int = 0
    """The time of the cluster's last switch that the table accounts for."""
    anchor: str | None = None
    """While retired generations are being archived: a position before the first of their switches."""
    skip_before_us: int | None = None
    """Until the stream has caught up after a switch: its earlier writes belong to another segment."""
    merged: dict[str, str] = field(default_factory=dict)
    """The IDs and directory names of the tables that were appended to this one."""
    fill: Fill | None = None
    inherited: tuple[Inherited, ...] = ()
    refills_us: tuple[int, ...] = ()
    """When refills made the feature group serve reads after it had been offline-only."""
    rebuilds: tuple[Rebuilt, ...] = ()

    @property
    def spec(self) -> GroupSpec:
        return GroupSpec(self.group, self.columns)

    @property
    def awaits_baseline(self) -> bool:
        return bool(self.switches and self.switches[-1].pending)

    @property
    def is_switching(self) -> bool:
        """Whether rows that the newest segment began with may still be missing."""
        return self.awaits_baseline or (self.skip_before_us is not None and self.switches[-1].cause in LOAD_CAUSES)

    @property
    def open_gaps(self) -> list[HistoryGap]:
        return [gap for gap in self.gaps if not gap.accepted]

    @property
    def needs_format_4(self) -> bool:
        """Whether readers of format 3 would miscount its events."""
        spec = self.spec
        has_variants = any(one.among or one.aligned or one.function == "stddev" for one in spec.aggregates.values())
        is_rebuilt = self.rebuilds or any(one.cause == "rebuild" for one in self.switches)
        return bool(spec.event_id or is_rebuilt) or spec.has_lifetime or has_variants

    @property
    def has_streamed_rows(self) -> bool:
        """Whether rows have been streamed since the last switch."""
        return self.order > (self.switches[-1].order + BLOCK_ROWS if self.switches else 0)

    def rebuilt(self, cluster: str, generation: int) -> Rebuilt | None:
        return next(
            (one for one in self.rebuilds[::-1] if (one.cluster, one.group["id"]) == (cluster, generation)), None
        )

    def is_staged(self, file: DataFile) -> bool:
        """Whether a file belongs to a `Fill`, which may have been abandoned. It then has no other rows."""
        return bool(file.bounds.get("_order", (0,))[0] > self.order)

    def with_definition(self, definition: dict[str, Any]) -> State:
        """Adopts a definition, unless another writer has already committed a newer one."""
        if definition["schema_version"] < self.group["schema_version"]:
            return self
        columns = self.columns and self.spec.with_definition(definition).stored_columns
        return replace(self, group=definition, columns=columns)

    def with_last_switch(self, **changes: Any) -> State:
        return replace(self, switches=(*self.switches[:-1], replace(self.switches[-1], **changes)))

    def to_json(self) -> bytes:
        fields = {"format": 4 if self.needs_format_4 else 3, **vars(self), "group": portable(self.group)}
        if not self.rebuilds:
            del fields["rebuilds"]
        # Earlier releases would report an erasure as done without searching the features of a log.
        if self.spec.is_log or any(one.order for one in self.backfills):
            return json.dumps(fields | {"format": 5}, default=vars).encode()
        fields["backfills"] = [
            {name: of for name, of in vars(one).items() if name != "order"} for one in self.backfills
        ]
        has_loads = any(one.cause in LOAD_CAUSES for one in self.switches) or any(one.at_us for one in self.backfills)
        if self.needs_format_4 or has_loads or any(fields[name] for name in _FORMAT_3_FIELDS):
            return json.dumps(fields, default=vars).encode()
        fields = {name: value for name, value in fields.items() if name not in _FORMAT_3_FIELDS} | {"format": 2}
        fields["backfills"] = [{"block": one.block, "name": one.name, "rows": one.rows} for one in self.backfills]
        if not any(fields[name] for name in _FORMAT_2_FIELDS):
            fields = {name: value for name, value in fields.items() if name not in _FORMAT_2_FIELDS} | {"format": 1}
            fields = encode_position(fields)
        return json.dumps(fields, default=vars).encode()

    @staticmethod
    def from_json(data: bytes) -> State:
        fields = json.loads(data)
        if (found := fields.pop("format")) > FORMAT:
            raise StoaError(f"the history has format {found}, and this release supports {FORMAT}; upgrade stoa")
        fields = decode_position(fields)
        fields["gaps"] = tuple(HistoryGap(**gap) for gap in fields["gaps"])
        fields["backfills"] = tuple(Backfill(**backfill) for backfill in fields["backfills"])
        fields["switches"] = tuple(Switch(**switch) for switch in fields.get("switches", ()))
        fields["inherited"] = tuple(Inherited(**one) for one in fields.get("inherited", ()))
        fields["refills_us"] = tuple(fields.get("refills_us", ()))
        fields["fill"] = fields.get("fill") and Fill(**fields["fill"])
        fields["rebuilds"] = tuple(Rebuilt(**one) for one in fields.get("rebuilds", ()))
        fields["commits"] = tuple(fields["commits"])
        return State(**fields)


def with_gap(gaps: tuple[HistoryGap, ...], gap: HistoryGap) -> tuple[HistoryGap, ...]:
    """Losses until a baseline is complete count as one gap."""
    if not gaps or gaps[-1].repaired:
        return (*gaps, gap)
    cause = gap.cause if gaps[-1].cause == "late_start" else gaps[-1].cause
    return (*gaps[:-1], replace(gaps[-1], cause=cause, until_us=gap.until_us, accepted=False))


def with_loss(state: State, cause: LossyCause | Literal["overflow"], until_us: int) -> tuple[HistoryGap, ...]:
    """Adds the gap of a recovery. An earlier one stays separate, so that confirming the recovery does not accept it."""
    gaps, loss = state.gaps, HistoryGap(cause, state.complete_us, until_us)
    if gaps and not (last := gaps[-1]).repaired:
        if last.cause in get_args(LossyCause) and last.since_us == loss.since_us:
            return with_gap(gaps, loss)
        # The new gap continues it, and gets the baseline.
        gaps = (*gaps[:-1], replace(last, repaired=True, until_us=max(last.until_us, loss.since_us or 0)))
    return (*gaps, loss)


def first_order_of(block: int) -> int:
    """The first `_order` of a backfill's block.

    It is negative, so that a streamed row wins a tie with a backfilled one. A later backfill wins over an earlier one.
    """
    return _FIRST_BLOCK_ORDER + block * BLOCK_ROWS


def format_time(time_us: int) -> str:
    return f"{datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time_us):%Y-%m-%d %H:%M:%S} UTC"
