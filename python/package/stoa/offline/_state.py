"""What Stoa records with each commit to a history table."""

import json
from dataclasses import dataclass, replace
from datetime import datetime, timedelta, timezone
from typing import Any, Literal

from ..errors import StoaError

FORMAT = 1

BLOCK_ROWS = 1 << 40
"""A backfill or a baseline numbers its rows within one block of `_order`."""
_FIRST_BLOCK_ORDER = -(1 << 62)

_CAUSES = {
    "overflow": "changes were lost before they were archived",
    "late_start": "history was enabled when the feature group already had rows",
    "adopted": "the table was continued for another cluster or a recreated feature group",
}


@dataclass(frozen=True)
class HistoryGap:
    """Writes that arrived between `since_us` (None: any time) and `until_us` may be missing."""

    cause: Literal["overflow", "late_start", "adopted"]
    since_us: int | None
    until_us: int
    repaired: bool = False
    """Whether a baseline of the current rows has been appended. Overwritten values are still missing."""
    accepted: bool = False

    def __str__(self) -> str:
        since = "" if self.since_us is None else f"from {format_time(self.since_us)} "
        status = ("repaired" if self.repaired else "being repaired") + (", accepted" if self.accepted else "")
        return f"{since}until {format_time(self.until_us)}: {_CAUSES[self.cause]} ({status})"


@dataclass(frozen=True)
class Backfill:
    """A completed backfill."""

    block: int
    name: str
    rows: int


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

    @property
    def open_gaps(self) -> list[HistoryGap]:
        return [gap for gap in self.gaps if not gap.accepted]

    def with_definition(self, definition: dict[str, Any]) -> "State":
        """Another writer may have committed a newer one already."""
        return self if definition["schema_version"] < self.group["schema_version"] else replace(self, group=definition)

    def to_json(self) -> bytes:
        return json.dumps({"format": FORMAT, **vars(self)}, default=vars).encode()

    @staticmethod
    def from_json(data: bytes) -> "State":
        fields = json.loads(data)
        if (found := fields.pop("format")) > FORMAT:
            raise StoaError(f"the history has format {found}, and this release supports {FORMAT}; upgrade stoa")
        fields["gaps"] = tuple(HistoryGap(**gap) for gap in fields["gaps"])
        fields["backfills"] = tuple(Backfill(**backfill) for backfill in fields["backfills"])
        return State(**fields | {"commits": tuple(fields["commits"])})


def first_order_of(block: int) -> int:
    """Negative, so that a streamed row wins a tie with a backfilled one. A later backfill wins over an earlier one."""
    return _FIRST_BLOCK_ORDER + block * BLOCK_ROWS


def format_time(time_us: int) -> str:
    return f"{datetime(1970, 1, 1, tzinfo=timezone.utc) + timedelta(microseconds=time_us):%Y-%m-%d %H:%M:%S} UTC"
