"""What the platform should hold. It imports nothing from Stoa, and knows no IDs, logs or partitions."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

HOME, MEMBER = CLUSTERS = "home", "ranking"
PROJECTS = "crm", "shop"
GROUPS = "crm/scores", "crm/people", "shop/orders", "shop/carts"
FEATURES = "n", "visits", "salary"
PERSONAL = "salary"
KEYS = range(6)
STREAMED = "shop/orders"
PURCHASES = "crm/purchases"
TTLS = {"30d": timedelta(days=30), "2h": timedelta(hours=2)}
LONG_TTL, SHORT_TTL = TTLS
# Within the long TTL, and beyond the short one plus the late horizon, when rows are removed.
LATE = timedelta(days=10)
EPOCH, NEVER = (datetime(year, 1, 1, tzinfo=UTC) for year in (1970, 9999))
# Makes values rare enough to search files for them.
VALUE_PREFIX = 7 * 10**15

Column = list[int | None]


def now() -> datetime:
    return datetime.now(UTC)


def project_of(group: str) -> str:
    return group.split("/")[0]


def other(cluster: str) -> str:
    return MEMBER if cluster == HOME else HOME


def encode(serial: int, group: str, feature: str, key: int) -> int:
    """In decimal: the serial number of the write, then one digit each for the group, the feature and the key."""
    return VALUE_PREFIX + serial * 1000 + GROUPS.index(group) * 100 + FEATURES.index(feature) * 10 + key


def origin(value: int) -> tuple[str, str, int]:
    return GROUPS[value // 100 % 10], FEATURES[value // 10 % 10], value % 10


@dataclass(frozen=True)
class Event:
    """A write of one value. Without a feature, it deletes the row."""

    at: datetime
    key: int
    feature: str | None = None
    value: int | None = None
    until: datetime = NEVER
    """When a replacing load ended it. Labels from before then still see it."""


@dataclass(frozen=True)
class Group:
    features: tuple[str, ...] = ("n",)
    dropped: frozenset[str] = frozenset()
    ttl: str = LONG_TTL
    events: frozenset[Event] = frozenset()
    created: datetime = field(default_factory=now)

    @property
    def live(self) -> list[str]:
        return [feature for feature in self.features if feature not in self.dropped]

    @property
    def definition(self) -> object:
        return self.features, self.dropped, self.ttl

    @property
    def stored(self) -> list[Event]:
        """What nodes and backups hold: the newest event of each key and feature, unless a delete followed it."""
        events = self.seen_at(now())
        return [
            event
            for event in events
            if not any(e.key == event.key and e.feature in (event.feature, None) and e.at > event.at for e in events)
        ]

    def extends(self, earlier: Group) -> bool:
        return self.features[: len(earlier.features)] == earlier.features and earlier.dropped <= self.dropped

    def is_restored_whole(self, ttl: str | None = None) -> bool:
        """A restore skips and reports long-expired rows. History keeps them, which the model cannot express."""
        return all(event.at > now() - TTLS[ttl or self.ttl] for event in self.stored if event.feature)

    def seen_at(self, at: datetime) -> list[Event]:
        """The events between the replacements around a time, and later ones dated after the first of the two."""
        bounds = {EPOCH, NEVER, *(event.until for event in self.events)}
        since, until = max(bound for bound in bounds if bound <= at), min(bound for bound in bounds if bound > at)
        return [event for event in self.events if event.until == until or (event.until > until and event.at >= since)]

    def replaced_by(self, events: Iterable[Event]) -> Group:
        # The delete records the replacement even if there were no rows.
        at, old = now(), {*self.events, Event(EPOCH, 0)}
        return self.with_events({*(replace(event, until=min(event.until, at)) for event in old), *events})

    def restored_from(self, saved: Group) -> Group:
        """A group that was dropped and created again has a new history, in which an older backup is a replacement."""
        if saved.created == self.created:
            return saved
        return replace(saved, created=self.created).with_events(self.replaced_by([]).events | {*saved.stored})

    def with_events(self, events: Iterable[Event]) -> Group:
        return replace(self, events=frozenset(event for event in events if event.feature in (None, *self.live)))


@dataclass(frozen=True)
class Snapshot:
    """The state when a backup was taken or volumes were saved."""

    groups: dict[str, Group]
    owner: dict[str, str]
    counted: frozenset[Event]
    started: datetime
    at: datetime = field(default_factory=now)

    def groups_in(self, cluster: str) -> list[tuple[str, Group]]:
        return [(name, group) for name, group in self.groups.items() if self.owner[project_of(name)] == cluster]


@dataclass
class Takeover:
    """The operator's confirmation at a restore or a forced promotion."""

    scope: str
    """A project or a group."""
    as_of: datetime
    """When the backup or the promotion began."""
    started: datetime = field(default_factory=now)
    finished: datetime = NEVER


class Model:
    def __init__(self, themes: Iterable[str]) -> None:
        self.themes = set(themes)
        self.groups = {name: Group() for name in GROUPS}
        self.previous: dict[str, Group] = {}
        self.owner = {"crm": HOME, "shop": MEMBER}
        self.mirrored = set(PROJECTS if "mirrors" in self.themes else ())
        self.granted: set[str] = set()
        # Groups whose grant was revoked while its view stays, until the next deployment.
        self.revoked: set[str] = set()
        self.erased: dict[int, datetime] = {}
        self.topic: set[Event] = set()
        self.backups: dict[str, list[Snapshot]] = {cluster: [] for cluster in CLUSTERS}
        self.volumes: dict[str, Snapshot] = {}
        # Groups whose history reported a gap. Only their current values can be predicted.
        self.gaps: set[str] = set()
        # Groups that were recovered without a confirmation, so that the operator has yet to accept the gap.
        self.unconfirmed_recoveries: set[str] = set()
        self.takeovers: list[Takeover] = []
        # When the operator last accepted each group's gaps.
        self.gaps_accepted_at: dict[str, datetime] = {}
        # Groups whose history may hold writes that the cluster has lost.
        self.lossy_histories: set[str] = set()
        self.serial = 0
        self.orders = 0
        # All purchases, those in Kafka, those that were backfilled, and those that the aggregates hold.
        self.purchased: set[Event] = set()
        self.produced: set[Event] = set()
        self.backfilled: set[Event] = set()
        self.counted: frozenset[Event] = frozenset()
        # The counted purchases that a training set has shown, and that a confirmed recovery must therefore bring back.
        self.archived: frozenset[Event] = frozenset()

    def owner_of(self, group: str) -> str:
        return self.owner[project_of(group)]

    def groups_in(self, cluster: str) -> list[str]:
        return [group for group in self.groups if self.owner_of(group) == cluster]

    def has_history(self, group: str) -> bool:
        return "history" in self.themes and group in ("crm/scores", "shop/carts")

    @property
    def histories(self) -> list[str]:
        return [*filter(self.has_history, self.groups), *[PURCHASES] * ("events" in self.themes)]

    def snapshot(self, started: datetime | None = None) -> Snapshot:
        if STREAMED in self.groups:
            self.add(STREAMED, self.topic)
        return Snapshot(dict(self.groups), dict(self.owner), self.counted, started or now())

    def move(self, project: str, cluster: str) -> None:
        self.owner[project] = cluster
        self.previous = {name: group for name, group in self.previous.items() if project_of(name) != project}

    def backed_up(self, group: str, age: int) -> Group | None:
        """The group in a backup of its cluster. The newest backup has age 0."""
        cluster = self.owner_of(group)
        for backup in self.backups[cluster][::-1][age : age + 1]:
            if backup.owner[project_of(group)] == cluster:
                return backup.groups.get(group)
        return None

    def change(self, group: str, **fields: object) -> None:
        self.groups[group] = replace(self.groups[group], **fields)

    def add(self, group: str, events: Iterable[Event]) -> None:
        self.groups[group] = self.groups[group].with_events({*self.groups[group].events, *events})

    def new_events(self, group: str, keys: Iterable[int], features: list[str], at: datetime) -> list[Event]:
        self.serial += 1
        return [Event(at, key, name, encode(self.serial, group, name, key)) for key in keys for name in features]

    def is_erased(self, event: Event) -> bool:
        return event.key in self.erased and event.at <= self.erased[event.key]

    def column(self, name: str, feature: str, group: Group | None = None, at: datetime | None = None) -> Column:
        """Each key's value: the newest event wins, unless it is erased or expired."""
        group, at = group or self.groups[name], at or now()
        # A source replays whatever a restore or a disaster removed.
        events = [*group.seen_at(at), *(self.topic if name == STREAMED else ())]
        values: Column = [None for _ in KEYS]
        for event in sorted(events, key=lambda event: event.at):
            if event.feature in (feature, None) and at - TTLS[group.ttl] < event.at <= at and not self.is_erased(event):
                values[event.key] = event.value
        return values

    def totals(self, purchases: Iterable[Event], at: datetime = NEVER) -> list[list[int] | None]:
        """Each key's count and sum of these purchases and those in Kafka."""
        events = [event for event in {*purchases, *self.produced} if event.at <= at and not self.is_erased(event)]
        amounts = [[event.value for event in events if event.key == key] for key in KEYS]
        return [[len(values), sum(values)] if values else None for values in amounts]

    def has_newer_rows(self, name: str, than: Group) -> bool:
        group = self.groups[name]
        return any(
            all(old.at < event.at for old in than.stored if old.key == event.key)
            for event in group.stored
            if event.feature in group.live and self.column(name, event.feature)[event.key] == event.value
        )

    def outcomes(self, name: str, cluster: str, snapshot: Snapshot) -> list[Group | None]:
        """The states that a group may have after a cluster goes back to a snapshot. None means undefined."""
        project, current, saved = project_of(name), self.groups.get(name), snapshot.groups.get(name)
        if not current:
            return [None, saved, saved.with_events([])] if saved else [None]
        if self.owner[project] != cluster:
            return [current]
        mirror = [current] if project in self.mirrored else []
        if saved and snapshot.owner[project] == cluster:
            # If it was dropped and created again since, the drop may be undone or repeated.
            return [saved, *mirror] if saved.created == current.created else [saved, *mirror, None]
        # The snapshot lacks this group's rows, so a mirror is the last copy and must survive.
        return mirror or [saved, current.with_events([]), None]
