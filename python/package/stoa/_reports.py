"""The results of plans, catalog changes, writes and erasures."""

import difflib
import re
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, TypedDict

from . import _native
from ._terminal import join_lines

_BAD_ROWS_SHOWN = 20


@dataclass(frozen=True)
class Consequence:
    """Something that an operation destroys or breaks. It is refused unless `accept=` has this `kind`."""

    kind: str
    subject: str
    """What it happens to, such as `group shop/prices@1`."""
    count: int | None
    """The number of rows, checkpoints, readers or training sets, or `None` if it is unknown."""
    message: str

    def __str__(self) -> str:
        return f"{self.subject}: {self.message}"


@dataclass(frozen=True)
class KeptDrop:
    """A dropped feature group or view that `Client.undo_drop` can bring back."""

    kind: Literal["group", "view"]
    name: str
    dropped: datetime
    kept_until: datetime


@dataclass(frozen=True)
class Loss:
    """The rows or Kafka checkpoints that a change deletes. `count` is `None` if they could not be counted."""

    kind: Literal["rows", "expired_rows", "checkpoints"]
    count: int | None
    message: str


@dataclass(frozen=True)
class Applied:
    """The result of `apply`: definition counts and the resulting catalog version."""

    defined: int
    unchanged: int
    deleted: int
    version: int
    unconfirmed_clusters: tuple[str, ...] = field(default=(), repr=False)
    """The members of a federation that may still have the previous definitions."""
    losses: dict[str, Loss] = field(default_factory=dict, repr=False, compare=False)
    """What was deleted, by the name of its definition."""
    consequences: tuple[Consequence, ...] = field(default=(), repr=False, compare=False)


@dataclass(frozen=True)
class Change:
    """One definition that would change; `before` and `after` are YAML."""

    action: Literal["create", "change", "delete"]
    name: str
    before: str | None
    after: str | None
    loss: Loss | None = None
    consequences: tuple[Consequence, ...] = ()

    def __str__(self) -> str:
        lines = difflib.unified_diff((self.before or "").splitlines(), (self.after or "").splitlines())
        effects = "; ".join(one.message for one in self.consequences)
        title = f"{self.action} {self.name}" + f": {effects}" * bool(effects)
        return join_lines([title, *(f"  {line}" for line in list(lines)[2:] if line[0] != "@")])


class Plan(list[Change]):
    """The changes that `apply` would make."""

    @property
    def consequences(self) -> tuple[Consequence, ...]:
        """What they would destroy or break."""
        return tuple(one for change in self for one in change.consequences)

    def __repr__(self) -> str:
        return "\n".join(map(str, self)) or "nothing would change"


@dataclass(frozen=True)
class BadRow:
    """An invalid row. `row` is the 0-based position in a frame, as for `iloc`, or the line number in a file."""

    row: int
    reason: str


def _describe_memory(memory: dict[str, Any]) -> str:
    line = f"memory: the rows need about {memory['needed_bytes'] / 2**20:.1f} MiB on node {memory['node']}"
    if memory["free_bytes"] is None:
        return line
    limit = "the project's quota" if memory["limited_by"] == "quota" else "the node's limit"
    suffixes = {True: "", False: "; they do not fit", None: "; they fit only if they overwrite existing rows"}
    return f"{line}, and {memory['free_bytes'] / 2**20:.1f} MiB of {limit} are free{suffixes[memory['fits']]}"


class CheckResult(TypedDict):
    """How many rows have failed a check. It is "skipped" if no row was checked."""

    name: str
    checked: int
    failed: int
    mostly: float | None
    on_failure: Literal["reject", "warn"]
    outcome: Literal["passed", "warned", "failed", "skipped"]


def describe_checks(results: list[CheckResult]) -> list[str]:
    return _native.describe_checks([one for one in results if one["failed"] or not one["checked"]])


def check_warnings(results: list[CheckResult]) -> str:
    return "; ".join(describe_checks([one for one in results if one["outcome"] == "warned"]))


def describe_bad_rows(rows: list[BadRow]) -> list[str]:
    """One line for each cause. The reason of a Delta table's row ends with its key."""
    causes: dict[tuple[str, str], list[str]] = {}
    for bad in rows[:_BAD_ROWS_SHOWN]:
        keyed = re.fullmatch(r"(.*) \(key (.*)\)", bad.reason, re.DOTALL)
        noun, name, cause = ("key", keyed[2], keyed[1]) if keyed else ("row", str(bad.row), bad.reason)
        causes.setdefault((noun, cause), []).append(name)
    lines = [f"{noun}{'s' * (len(names) > 1)} {', '.join(names)}: {cause}" for (noun, cause), names in causes.items()]
    more = len(rows[_BAD_ROWS_SHOWN:])
    return [*lines, f"… and {more:,} more in report.bad"] if more else lines


@dataclass(frozen=True, repr=False)
class WriteReport:
    """The result of a write. Field names match `stoa load --json`, but `bad` has more than the first 20 rows."""

    rows_read: int
    rows_written: int
    rows_unchanged: int
    rows_before: int
    rows_deleted: int
    rows_expired: int
    rows_bad: int
    bad: list[BadRow]
    notes: list[str]
    ignored_columns: list[str]
    loaded_before: bool
    warning: str | None
    dry_run: bool
    rows_history_only: int = 0
    replaced: dict[str, int] | None = None
    """For a replacement, the number of live rows as `rows_before` and `rows_after`."""
    table_version: int | None = None
    rows_removed: int = 0
    """Keys that the changes of a Delta table removed. They also count as read and written."""
    memory: dict[str, Any] | None = field(default=None, compare=False)
    """A dry run's estimate for the fullest node: `node`, `needed_bytes`, `free_bytes`, `limited_by` and `fits`."""
    checks: list[CheckResult] = field(default_factory=list)

    def __repr__(self) -> str:
        others = {
            "unchanged or older": self.rows_unchanged,
            "superseded by a delete": self.rows_deleted,
            "expired": self.rows_expired,
            "rejected": self.rows_bad,
        }
        lines = [f"{self.rows_read:,} rows read: {self.rows_written:,} {'can be ' if self.dry_run else ''}written"]
        lines[0] += "".join(f", {rows:,} {what}" for what, rows in others.items() if rows)
        if self.table_version is not None:
            removed = f"; keys removed: {self.rows_removed:,}" * bool(self.rows_removed)
            lines.append(f"table version {self.table_version}{removed}")
        if self.replaced:
            counts = "{rows_before:,} live rows with {rows_after:,}".format(**self.replaced)
            lines.append(f"{'would replace' if self.dry_run else 'replaced'} {counts}")
        if self.memory:
            lines.append(_describe_memory(self.memory))
        if self.rows_history_only:
            lines.append(f"{self.rows_history_only:,} rows are not served; history keeps such rows for training sets")
        lines += describe_checks(self.checks) + describe_bad_rows(self.bad)
        lines += [f"note: {note}" for note in self.notes]
        if self.ignored_columns:
            lines.append(f"ignored columns: {', '.join(self.ignored_columns)}")
        if self.warning:
            lines.append(self.warning)
        return join_lines(lines)


@dataclass(frozen=True)
class ErasureStatus:
    """The state of an erasure in the online store, history tables and node files. Times are in RFC 3339 format."""

    id: str
    state: str
    """`pending`, `complete`, or `incomplete` if it has finished with `problems`."""
    entity: str | None
    """None if the keys came from a restore, another cluster or an older client."""
    keys: int | None
    requested_by: str | None
    requested_at: str
    deadline: str
    finished_at: str | None
    overdue: bool
    waiting_for: list[dict[str, Any]]
    """Each has a `part` (`online`, `history`, `nodes` or `member`), a `cluster`, a `name` and a `reason`."""
    problems: list[str]
    key_features: list[str] = field(default_factory=list)
    """Features whose values are keys of the entity. The rows of other keys keep these values, whatever the state."""


@dataclass(frozen=True)
class Receipt:
    """The result of `Client.forget`. It has no keys or values. After a dry run, it only names the feature groups."""

    entity: str
    erased_at: str | None
    key_hashes: list[str]
    groups: dict[str, int]
    """The number of rows deleted from each feature group."""
    history: list[dict[str, Any]]
    """Each history table, with the number of stored rows erased from it. Those include deletes and repeated writes."""
    remaining: dict[str, list[dict[str, Any]]]
    """What may still hold the keys or values, by kind."""
    problems: list[str]
    recorded_in: list[str] = field(default_factory=list)
    """The backup and history destinations where a restore will find the erasure, even if the cluster is lost."""
    warnings: list[str] = field(default_factory=list)
    """Why it could not be recorded at other backup destinations of the cluster."""
    id: str | None = None
    """For `Client.erasure`, from cluster version 18 on."""
    status: ErasureStatus | None = None
    """The state when the call returned."""
