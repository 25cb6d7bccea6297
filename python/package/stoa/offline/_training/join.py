"""The point-in-time join, as SQL for any `Engine`. It needs no cluster.

1. For each role (a feature group and the view keys that it is read by) and each set of features that are written
   together, an as-of join on keys and times finds the `_order` of the row that each label takes.
2. A join on `_order` fetches the values, so that only those of chosen rows are ever sorted.
3. One projection applies deletes, TTL and defaults, as store/src/read/expiry.rs does.

With chained lookups, the first two steps run in rounds. The same projection gives the links that a round is keyed by.
"""

import textwrap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby, pairwise
from typing import Any, NamedTuple

import pyarrow as pa

from ..._terminal import join_lines
from .._engines.engine import NARROW_TYPES, Engine, bytes_of, same_keys
from .._queries.aggregates import above_marks, aggregate, events_of, needed_events, without_reloaded
from .._queries.arrival_order import replay
from .._queries.duplicates import count_copies, later_copies, warn_if_unchecked
from .._queries.events import IS_EVENT, has_id, id_columns, origin_of
from .._queries.returned_rows import returned_events, with_returned
from .._queries.selection import Selection
from .._queries.visibility import Visibility, format_duration
from .._tables import pins as history
from .._tables.files import DataFile
from .._tables.outages import without_outages
from .._tables.pins import FeatureSet, Pin
from .._tables.schema import FeatureSpec, GroupSpec
from .._tables.segments import condition
from .join_rebuilds import archived_spec, served_views
from .repeated_keys import RepeatedKeys
from .rewritten_rows import rewritten_features
from .roles import Column, Role, hidden_of, roles_of
from .snapshot_evidence import exceeds
from .snapshot_periods import has_many_round, is_round, leaking_period_us
from .taken_rows import TakenRows

# Longer than the range of label times, and small enough to subtract from one.
_DURATION_US_MAX = 1 << 61
# How far an event can be dated ahead of its arrival.
_FUTURE_US_MAX = 300 * 10**6
_INT64_MIN = f"CAST({-(1 << 63)} AS BIGINT)"
# The units that event times are commonly rounded down to: days, hours, minutes, seconds and milliseconds.
_TIME_UNITS_US = (86_400 * 10**6, 3600 * 10**6, 60 * 10**6, 10**6, 10**3)
# With fewer labels, the times could be round by chance.
_ROUNDED_LABELS_MIN = 30
_MILLISECOND_US, _SECOND_US = 1000, 10**6
# An event at a label's time rounded down to milliseconds is rarely chance, so a share of however few labels is enough.
# With aggregates it is small, because often only the positive labels are events.
_SAME_MS_SHARE, _SAME_MS_SHARE_AGGREGATED = 0.5, 0.05
# A time that this many labels or keys share is that of a periodic snapshot, not of a label's own event.
_SNAPSHOT_ROWS_MIN = 10
# The size of a chosen row in a hash join, without its values.
_CHOSEN_ROW_BYTES = 64
_ROW_COLUMNS = ("_event_time", "_sequence", "_supplied", "_deleted")
_DETAILS = {"event_time": "_event", "arrival_time": "_arrival", "order": "_order", "source": "_source"}
_DETAILS |= {"deleted": "_deleted"}


@dataclass(frozen=True)
class LabelTable:
    relation: str
    """Has a unique `_row`, `_time` in microseconds, and the view's keys as `_key_0` and so on."""
    rows: int
    first_us: int
    last_us: int

    @staticmethod
    def of(engine: Engine, relation: str) -> LabelTable:
        [(rows, first, last)] = engine.fetch(f"SELECT count(*), min(_time), max(_time) FROM {relation} l")
        return LabelTable(relation, rows, first or 0, last or 0)

    def count_between(self, engine: Engine, after_us: int, before_us: int) -> int:
        query = f"SELECT count(*) FROM {self.relation} l WHERE _time > {after_us} AND _time < {before_us}"
        return int(engine.fetch(query)[0][0])


@dataclass(frozen=True)
class TrainingReport:
    rows: int
    missing: dict[str, int]
    """By feature: for how many labels its feature group had no row, or a deleted or expired one."""
    late: dict[str, int]
    """By feature: how many of its values arrived after their label's time. Backfilled values are not counted."""
    same_time: dict[str, int] = field(default_factory=dict)
    """By feature: how many labels used a row at exactly their own time. A feature group counts only if most labels
    did, and its rows are not periodic snapshots."""
    mostly_null: dict[str, str] = field(default_factory=dict)
    """For each feature that is null for nearly all labels: the cause and the remedy."""
    rounded_times: dict[str, str] = field(default_factory=dict)
    """By feature: the precision of its event times or the period of its snapshots, if too coarse for the labels."""
    changed: dict[str, str] = field(default_factory=dict)
    """By feature: its feature group, if `current_values` applies to it although it has changed since the labels."""
    rewritten: dict[str, str] = field(default_factory=dict)
    """By feature: its feature group, if labels take values that later replaced others under the same event time."""

    def __str__(self) -> str:
        lines = [f"{self.rows:,} {'row' if self.rows == 1 else 'rows'}"]
        for counts, what in (
            (self.missing, "without a feature row"),
            (self.late, "with values that arrived later"),
            (self.same_time, "with an event at the label's own time"),
        ):
            for count, names in sorted(names_by_value(counts).items(), reverse=True):
                lines.append(f"  {count:,} ({count / self.rows:.1%}) {what}: {names}")
        for values, what in (
            (self.rounded_times, "event times that look rounded down to {}"),
            (self.changed, "current values of {}, which has changed"),
            (self.rewritten, "rows of {} that were updated in place"),
        ):
            lines += [f"  {what.format(value)}: {names}" for value, names in names_by_value(values).items()]
        return join_lines([*lines, *(f"  {line}" for line in self._null_warnings())])

    def _null_warnings(self) -> list[str]:
        return [
            f"nearly all values of {names} are null: {why}" for why, names in names_by_value(self.mostly_null).items()
        ]


def names_by_value(values: Mapping[str, Any]) -> dict[Any, str]:
    """Leaves out zeros."""
    names: dict[Any, list[str]] = {}
    for name, value in values.items():
        names.setdefault(value, []).append(name)
    return {value: textwrap.shorten(", ".join(of), 80, placeholder=" ...") for value, of in names.items() if value}


@dataclass(frozen=True)
class Joined:
    relation: str
    """Has `_row`, `columns` and the hidden features."""
    columns: list[str]
    report: TrainingReport
    checksum: int
    """A checksum of which rows were chosen. It is the same on every engine."""
    nulls: dict[str, int]
    """By stored feature."""
    copies: dict[str, int] = field(default_factory=dict)
    """By feature group: how many events probably count twice. As-served values have no backfilled events."""


def join(
    engine: Engine,
    view: Mapping[str, Any],
    pins: Mapping[str, Pin],
    labels: LabelTable,
    visibility: Visibility,
    *,
    details: bool = False,
) -> Joined:
    """`view` is from `_native.View.definition`, and `pins` are by feature group name.

    With `details`, each column NAME is followed by NAME.event_time, .arrival_time (both in microseconds), .order,
    .source and .deleted of its newest event, expired or not, and by the key's as NAME.head_event_time and so on.
    NAME.found is whether the key has a row, and NAME.used whether the value is from that event.
    """
    return history.retry_lost_files(pins, lambda: _join(engine, view, pins, labels, visibility, details))


def live_keys(
    engine: Engine, view: Mapping[str, Any], pins: Mapping[str, Pin], group: str, at_us: int, visibility: Visibility
) -> str | None:
    """Stores the keys for which `join` finds a row in a feature group at a time, as `_key_0` and so on.

    Returns None if no file can have one.
    """
    if visibility.as_served:
        view = served_views(view, pins, visibility, at_us, at_us)[at_us]
    pin, definition = pins[group], next(one for one in view["groups"] if one["name"] == group)
    spec = GroupSpec(definition).with_aggregates_of(archived_spec(pin))
    # It stands for the labels until they are known. Only its times are used.
    labels = LabelTable("", 1, at_us, at_us)
    return history.retry_lost_files(
        {group: pin}, lambda: _Source(engine, spec, pin, set(), labels, visibility, False).live_keys()
    )


def _join(
    engine: Engine,
    view: Mapping[str, Any],
    pins: Mapping[str, Pin],
    labels: LabelTable,
    visibility: Visibility,
    details: bool,
) -> Joined:
    """As served, each label gets the definitions of its time, which a rebuild or a new TTL may have changed since."""
    views = {labels.first_us: view}
    if visibility.as_served:
        views = served_views(view, pins, visibility, labels.first_us, labels.last_us)
    if len(views) == 1:
        return _join_view(engine, views[labels.first_us], pins, labels, visibility, details)
    parts = []
    for since_us, until_us in pairwise([*views, labels.last_us + 1]):
        own = f"(SELECT * FROM {labels.relation} l WHERE _time >= {since_us} AND _time < {until_us})"
        parts.append(_join_view(engine, views[since_us], pins, LabelTable.of(engine, own), visibility, details))
    names = ", ".join(["_row", *map(engine.quote, parts[0].columns + hidden_of(view))])
    rows = " UNION ALL ".join(f"SELECT {names} FROM {part.relation}" for part in parts)
    relation = engine.store(f"SELECT * FROM ({rows}) j {engine.in_row_order}")
    engine.drop(*(part.relation for part in parts))
    counts = zip(
        *((one.report.missing, one.report.late, one.report.same_time, one.nulls) for one in parts), strict=True
    )
    missing, late, same_time, nulls = ({name: sum(one[name] for one in of) for name in of[0]} for of in counts)
    changed = {name: group for part in parts for name, group in part.report.changed.items()}
    report = TrainingReport(labels.rows, missing, late, same_time, changed=changed)
    return Joined(relation, parts[0].columns, report, sum(part.checksum for part in parts), nulls)


def _join_view(
    engine: Engine,
    view: Mapping[str, Any],
    pins: Mapping[str, Pin],
    labels: LabelTable,
    visibility: Visibility,
    details: bool,
) -> Joined:
    roles, sources = roles_of(view), {}
    for group in view["groups"]:
        if wanted := {column["feature"] for column in view["columns"] if column["group"] == group["id"]}:
            pin = pins[group["name"]]
            spec = GroupSpec(group).with_aggregates_of(archived_spec(pin))
            sources[spec.id] = _Source(engine, spec, pin, wanted, labels, visibility, details)
    chosen: dict[Role, _Chosen] = {}
    for members in (list(of) for _, of in groupby(roles, lambda role: role.round)):
        links = [one for one in view["columns"] if any(one["name"] in role.links for role in members)]
        keyed = _Projection(engine, labels, chosen, links).store_links(len(view["keys"])) if links else labels.relation
        for role in members:
            key = role.key_values(view, {name: f"l.{engine.quote(name)}" for name in role.links})
            positions = [column["feature"] for column in roles[role]]
            chosen[role] = sources[role.group].look_up(keyed, key, positions, 0.9 / len(roles))
        if links:
            engine.drop(keyed)
    joined = _Projection(engine, labels, chosen, view["columns"], details=details).run(view)
    return replace(joined, copies={source.name: source.copies for source in sources.values()})


def features_of(view: Mapping[str, Any]) -> dict[str, FeatureSpec]:
    """By the view's column names."""
    specs = {group["id"]: GroupSpec(group) for group in view["groups"]}
    return {column["name"]: specs[column["group"]].features[column["feature"]] for column in view["columns"]}


class _Chosen(NamedTuple):
    """The rows and aggregates that the labels take from one role."""

    source: _Source
    rows: list[tuple[FeatureSet, str]]
    """For each set of features, a relation with the `_row` of labels and the columns of the rows that they take."""
    aggregates: tuple[str, list[int]] | None
    """A result of `aggregates.aggregate`, and the positions that it has."""


class _Source:
    """The eligible rows of one feature group."""

    def __init__(
        self,
        engine: Engine,
        spec: GroupSpec,
        pin: Pin,
        wanted: set[int],
        labels: LabelTable,
        visibility: Visibility,
        details: bool,
    ) -> None:
        self._engine, self._spec, self._pin, self._labels = engine, spec, pin, labels
        self._visibility, self._details = visibility, details
        self._as_served = as_served = visibility.as_served
        self._lag_us, is_current = visibility.lag_us(spec.name), spec.name in visibility.current
        self.features, self.copies = spec.features, 0
        self._read_time = f"CAST({visibility.now_us} AS BIGINT)" if is_current else "l._time"
        self.name, self.has_aggregates, self.is_current = spec.name, bool(spec.aggregates), is_current
        self.may_leak = (self.has_aggregates or not self._lag_us) and not (as_served or is_current)
        self.may_share_ms = self._lag_us < _MILLISECOND_US and not (as_served or is_current)
        self.checks_times = not (as_served or is_current or details)
        self._keys = [f"_key_{at}" for at in range(len(spec.keys))]
        self._horizon_us = min(spec.late_horizon_us, _DURATION_US_MAX)
        # The greatest age of a live value. Online, it expires at the microsecond of its TTL. By event time that
        # microsecond is included, as in pandas and Feast, which matters for data with whole days.
        self.value_age_us = None if spec.ttl_us is None else spec.ttl_us - as_served
        self.row_age_us = self.value_age_us
        if self.value_age_us is not None and spec.serve_last:
            self.row_age_us = self.value_age_us + self._horizon_us
        self.serves_last = spec.serve_last

        segments = pin.segments
        self._all_periods = all_periods = (
            Selection(without_outages(segments.as_served(), pin.table))
            if as_served
            else Selection(segments.by_event_time(), segments.backdated())
        )
        first_us, last_us = (visibility.cutoff_us(spec.name, at_us) for at_us in (labels.first_us, labels.last_us))
        self._selection = selection = all_periods.for_labels(first_us, last_us)
        # A period is joined like a part of the key.
        self._keys += ["_period"] * (len(selection.periods) > 1)
        self._repeated = segments.repeated()
        self._write_order = "_order" if as_served else segments.write_order()
        files = selection.files(pin.table.files)
        # Whether a deleted row returns depends on all events that have arrived.
        self._may_return = not (as_served or spec.aggregates or pin.keeps_deletes) and history.may_have_deletes(files)
        self._files = self._prune(files, first_us, last_us + _FUTURE_US_MAX * self._may_return)
        if not self._files:
            return
        self._table, aggregates = pin.table, [one for at, one in spec.aggregates.items() if at in wanted]
        wanted = wanted.union(*(one.inputs for one in aggregates))
        stored = pin.table.spec
        self._columns = {at: column for at in wanted if (column := stored.columns.get(spec.features[at].identity))}
        features = [column.name for column in self._columns.values()]
        columns = [
            *spec.keys,
            *features,
            *_ROW_COLUMNS,
            *stored.span_columns,
            *["_source"] * bool(aggregates or details),
        ]
        self._scan = engine.scan(pin.table, self._files, columns)
        ranges = selection.ranges
        takes_all = not (pin.table.state.switches or pin.table.state.inherited) and all(
            history.is_within(one, "_order", ranges) for one in self._files
        )
        self._rows = self._scan if takes_all and selection.is_simple else selection.rows(engine, self._scan)
        self._all_rows = self._rows
        self._size = labels.rows + selection.copies * sum(file.rows for file in self._files)
        self._has_sequences = len(history.constants_of(self._files, "_sequence") or ()) != 1
        self._patterns, self._has_deletes = self._survey()
        self._may_return &= self._has_deletes

    def look_up(self, relation: str, key: Sequence[str], positions: Sequence[int], share: float) -> _Chosen:
        """`key` has SQL for the key columns of the labels `l` in `relation`."""
        if not self._files:
            return _Chosen(self, [], None)
        labels, has_one_time = self._labels_by(relation, key), self._labels.first_us == self._labels.last_us
        if not (has_one_time and (repeated := RepeatedKeys.find(self._engine, labels, self._keys))):
            return self._look_up(labels, positions, share)
        _, rows, aggregates = self._look_up(repeated.distinct, positions, share)
        rows = [(one, repeated.copy_to_all(chosen, list(self._value_columns(one)))) for one, chosen in rows]
        if aggregates:
            columns = [f"_{name}_{at}" for at in aggregates[1] for name in ("value", "count", "arrival")]
            aggregates = repeated.copy_to_all(aggregates[0], columns), aggregates[1]
        self._engine.drop(repeated.distinct)
        return _Chosen(self, rows, aggregates)

    def live_keys(self) -> str | None:
        """Looks up every key that has been written, at the time of the first label."""
        if not self._files:
            return None
        engine, keys = self._engine, self._keys[: len(self._spec.keys)]
        columns = list(map(engine.quote, self._spec.keys))
        renamed = ", ".join(f"{column} AS {key}" for column, key in zip(columns, keys, strict=True))
        written = engine.store(f"""
            SELECT min(_order) AS _row, CAST({self._labels.first_us} AS BIGINT) AS _time, {renamed}
            FROM {self._rows} h WHERE NOT _deleted GROUP BY {", ".join(columns)}""")
        self._size += LabelTable.of(engine, written).rows
        [(_, newest)] = self._look_up(self._labels_by(written, keys), [], 0).rows
        live = engine.store(f"""
            SELECT {", ".join(keys)} FROM {written} l JOIN {newest} r ON l._row = r._row
            WHERE NOT r._deleted AND {self.is_younger("r", self.row_age_us)}""")
        engine.drop(written, newest)
        return live

    def is_younger(self, alias: str, age_us: int | None) -> str:
        return "TRUE" if age_us is None else f"({alias}._event >= {self._read_time} - {age_us})"

    def keys_at(self, time_us: int) -> int:
        """How many keys have a row with this event time."""
        engine, keys = self._engine, ", ".join(map(self._engine.quote, self._spec.keys))
        rows = f"SELECT DISTINCT {keys} FROM {self._rows} h WHERE {engine.microseconds('_event_time')} = {time_us}"
        return int(engine.fetch(f"SELECT count(*) FROM ({rows}) k")[0][0])

    def taken_rows(self, joined: str, key: list[str]) -> TakenRows:
        return TakenRows(self._engine, self._pin, self._all_rows, self._labels.relation, joined, key)

    def written_columns(self, rows: Sequence[tuple[FeatureSet, str]]) -> list[str]:
        """The names in the history of the chosen features."""
        return [self._columns[at].name for features, _ in rows for at in features.positions]

    def rewritten(self, taken: TakenRows, features: FeatureSet, chosen: str, is_late: str) -> list[int]:
        """See `rewritten_features`."""
        patterns = [pattern for pattern, is_in in zip(self._patterns, features.is_in, strict=True) if is_in]
        columns = {at: self._columns[at].name for at in features.positions}
        return rewritten_features(taken, chosen, is_late, patterns, columns) if patterns and columns else []

    def has_changes(self) -> bool:
        """Whether a key that was written after the first label has had different values for a feature of the view."""
        engine, table, first_us = self._engine, self._table, self._labels.first_us
        if not (features := [column.name for column in self._columns.values()]):
            return False
        selection = self._all_periods.for_labels(min(first_us, self._visibility.now_us), self._visibility.now_us)
        columns = [*self._spec.keys, *features, *_ROW_COLUMNS, *table.spec.span_columns]
        rows = selection.rows(engine, engine.scan(table, selection.files(table.files), columns))
        keys, values = (", ".join(map(engine.quote, names)) for names in (self._spec.keys, features))
        query = f"""
            SELECT 1 FROM {rows} h WHERE NOT _deleted GROUP BY {keys}
            HAVING max({engine.microseconds("_event_time")}) > {first_us}
                AND min(hash({values})) < max(hash({values}))"""
        return bool(engine.fetch(f"{query} LIMIT 1"))

    def _look_up(self, labels: str, positions: Sequence[int], share: float) -> _Chosen:
        if self._spec.event_id:
            self._skip_duplicates(labels)
        rows, aggregates = self._choose(labels, positions, share), sorted(self._spec.aggregates.keys() & positions)
        return _Chosen(self, rows, (self._aggregate(labels, aggregates), aggregates) if aggregates else None)

    def _skip_duplicates(self, labels: str) -> None:
        """From now on, each event ID of the labels' keys has one row."""
        engine, spec, table, keys = self._engine, self._spec, self._table, self._keys
        # The first copy can have any event time.
        files, columns = self._files if self._as_served else self._selection.files(table.files), id_columns(table, spec)
        scan = engine.scan(
            table, files, [*spec.keys, *columns, *table.spec.span_columns, "_event_time", "_deleted", "_source"]
        )
        ids = {f"_id_{at}": engine.quote(name) for at, name in enumerate(columns)}
        values = self._key_columns() | ids | {"_order": "_order", "_write_order": self._write_order}
        if self._as_served:
            values |= {name: engine.microseconds(f"{name}_time") for name in ("_event", "_arrival")}
            values["_origin"] = origin_of(table)
        names = ", ".join(keys)
        rows = f"""
            SELECT {", ".join(f"{value} AS {name}" for name, value in values.items())}
            FROM {self._selection.rows(engine, scan)} h WHERE {IS_EVENT} AND {has_id(list(ids.values()))}"""
        events, parts = f"(SELECT * FROM ({rows}) e SEMI JOIN {labels} l USING ({names}))", []
        for _, bucket in engine.buckets(labels, events, keys, self._selection.copies * sum(one.rows for one in files)):
            parts.append(f"SELECT * FROM {engine.store(later_copies(keys, list(ids), bucket))}")
            if self._as_served and not self._details:
                warn_if_unchecked(engine, spec, keys, list(ids), bucket)
        same = same_keys(["_order", *["_period"] * ("_period" in keys)], "h", "d")
        self._rows = f"(SELECT h.* FROM {self._all_rows} h ANTI JOIN ({' UNION ALL '.join(parts)}) d ON {same})"

    def _choose(self, labels: str, positions: Sequence[int], share: float) -> list[tuple[FeatureSet, str]]:
        engine, keys = self._engine, self._keys
        sets = history.feature_sets(
            {at: one.position for at, one in self._columns.items() if at in positions}, self._patterns
        )
        if self._lag_us:
            labels = f"(SELECT _row, l._time - {self._lag_us} AS _time, {', '.join(keys)} FROM {labels} l)"
        buckets = engine.buckets(labels, self._events(labels, sets), keys, self._size)
        by_bucket = [self._winners(*bucket, len(sets), 0.8 * share / len(buckets)) for bucket in buckets]
        chosen = []
        for one, parts in zip(sets, zip(*by_bucket, strict=True), strict=True):
            winners = " UNION ALL ".join(f"SELECT * FROM {part}" for part in parts)
            query = f"SELECT w._row, h.* FROM {self._values(one)} h JOIN ({winners}) w ON h._order = w._order"
            chosen.append((one, engine.store(query, 0.2 * share / len(sets))))
            engine.drop(*parts)
        return chosen

    def _aggregate(self, all_labels: str, positions: Sequence[int]) -> str:
        engine, spec, aggregates = self._engine, self._spec, [self._spec.aggregates[at] for at in positions]
        # Eight aggregates take about as much memory as the rest of a row.
        size, rows = self._size * (2 + len(positions) // 8), self._rows
        # So do four items of a list.
        size += self._labels.rows * max(one.among or one.limit or 0 for one in aggregates) // 4
        if self._selection.backdated and not spec.event_id:
            rows = without_reloaded(engine, spec, rows)
        events = events_of(engine, spec, self._table, rows, self._key_columns(), aggregates, self._visibility)
        buckets = engine.buckets(all_labels, events, self._keys, size)
        if self._as_served:
            buckets = [(labels, above_marks(self._keys, labels, events)) for labels, events in buckets]
        parts, has_backfills = [], any(not one.at_us for one in self._table.state.backfills)
        for labels, events in buckets:
            needed = needed_events(engine, self._keys, labels, events, max(one.span_us for one in aggregates))
            if has_backfills and not (spec.event_id or self._as_served):
                self.copies += count_copies(engine, self._keys, needed)
            parts.append(aggregate(engine, spec, self._keys, aggregates, labels, needed, as_served=self._as_served))
            engine.drop(needed)
        relation = engine.store(" UNION ALL ".join(f"SELECT * FROM {part}" for part in parts))
        engine.drop(*parts)
        return relation

    def _labels_by(self, relation: str, key: Sequence[str]) -> str:
        """Leaves out null keys, which match nothing and would all go to one bucket or Spark task."""
        values = [*key, self._selection.period_of(f"{self._read_time} - {self._lag_us}")]
        renamed = ", ".join(f"{value} AS {name}" for value, name in zip(values, self._keys, strict=False))
        is_whole = " AND ".join(f"{value} IS NOT NULL" for value in key)
        return f"(SELECT _row, {self._read_time} AS _time, {renamed} FROM {relation} l WHERE {is_whole})"

    def _key_columns(self) -> dict[str, str]:
        """For each key of the join, its column in the history."""
        return dict(zip(self._keys, [*map(self._engine.quote, self._spec.keys), "_period"], strict=False))

    def _prune(self, files: list[DataFile], first_us: int, last_us: int) -> list[DataFile]:
        """The times are the first and the last cutoff."""
        if not self._labels.rows:
            return []
        if self._as_served:
            return history.files_by_arrival(files, last_us)
        if self.value_age_us is None or self.serves_last or self._details:
            return history.files_by_event_time(files, None, last_us)
        return history.files_by_event_time(files, first_us + self._lag_us - self.value_age_us, last_us)

    def _survey(self) -> tuple[list[str], bool]:
        """The values of `_supplied` in updates, and whether there are deletes."""
        known = history.constants_of(self._files, "_supplied")
        if known is not None and "" not in known:
            return list(map(str, known)), False
        found = self._engine.fetch(f"SELECT DISTINCT _supplied, _deleted FROM {self._scan} h")
        return [pattern for pattern, deleted in found if not deleted], any(deleted for _, deleted in found)

    def _events(self, labels: str, sets: Sequence[FeatureSet]) -> str:
        """The rows of the labels' keys, without their values."""
        engine, keys = self._engine, ", ".join(self._keys)
        columns = [f"{column} AS {key}" for key, column in self._key_columns().items()]
        columns += [f"{engine.microseconds('_event_time')} AS _event", "_order"]
        if self._write_order != "_order":
            columns.append(f"{self._write_order} AS _write_order")
        if self._has_sequences:
            # The value is shifted, so that a signed comparison gives the unsigned order.
            moved = f"CASE WHEN _sequence < 0 THEN _sequence - {_INT64_MIN} ELSE _sequence + {_INT64_MIN} END"
            columns.append(f"{moved} AS _sequence")
        elif self._as_served or self._may_return:
            columns.append("0 AS _sequence")
        if self._as_served or self._may_return:
            columns.append(f"{engine.microseconds('_arrival_time')} AS _arrival")
            columns += ["_deleted"] * self._has_deletes
        source = f"{self._rows} h"
        if includes := {f"_in_{at}": one.is_in for at, one in enumerate(sets) if at}:
            patterns = engine.constant(pa.table({"_pattern": self._patterns, **includes}))
            source += f" LEFT JOIN {patterns} p ON _supplied = _pattern"
            columns += [f"_deleted OR _in_{at} AS {history.replaces(at)}" for at in range(1, len(sets))]
        rows = f"SELECT {', '.join(columns)} FROM {source}"
        wanted = f"SELECT {keys}, max(_time) AS _last FROM {labels} l GROUP BY {keys}"
        early = "" if self._as_served else f"WHERE e._event <= w._last + {_FUTURE_US_MAX * self._may_return}"
        return f"(SELECT e.* FROM ({rows}) e JOIN ({wanted}) w ON {same_keys(self._keys, 'e', 'w')} {early})"

    def _winners(self, labels: str, events: str, sets: int, share: float) -> list[str]:
        engine, keys, stored = self._engine, self._keys, []
        ties = ["_sequence", "_order"] if self._has_sequences and not self._as_served else ["_order"]
        if self._write_order != "_order":
            ties.insert(-1, "_write_order")
        if self._as_served:
            share /= 2
            events = replay(engine, events, keys, sets, self._horizon_us if self._has_deletes else None, share)
            stored.append(events)
            candidates = [f"(SELECT * FROM {events} e WHERE _wins_{at})" for at in range(sets)]
        else:
            if sets > 1 or self._may_return:
                stored.append(events := engine.store(f"SELECT * FROM {events} e"))
            conditions = map(history.replaces, range(sets))
            candidates = [f"(SELECT *, _event AS _clock FROM {events} e WHERE {one})" for one in conditions]
            if self._may_return and (returned := returned_events(engine, events, keys, sets, self._horizon_us)):
                stored.append(returned)
                candidates = [with_returned(one, returned, at, keys, ties) for at, one in enumerate(candidates)]
        winners = [engine.store(engine.as_of(labels, one, keys, ties), share / sets) for one in candidates]
        engine.drop(*stored)
        return winners

    def _values(self, features: FeatureSet) -> str:
        columns = (f"{value} AS {name}" for name, value in self._value_columns(features).items())
        return f"(SELECT {', '.join(columns)} FROM {self._scan} h)"

    def _value_columns(self, features: FeatureSet) -> dict[str, str]:
        """SQL for each column of a chosen row."""
        engine = self._engine
        arrival = engine.microseconds("_arrival_time")
        if self._repeated and not self._details:
            # A value is not late because a rollback has written it again.
            arrival = f"CASE WHEN NOT {condition(engine, self._repeated)} THEN {arrival} END"
        return {
            "_order": "_order",
            "_event": engine.microseconds("_event_time"),
            "_arrival": arrival,
            "_deleted": "_deleted" if self._has_deletes else "FALSE",
            **({"_source": "_source"} if self._details else {}),
            **{f"_value_{at}": engine.quote(self._columns[at].name) for at in features.positions},
        }


class _Projection:
    """The query that turns the chosen rows into columns of the view."""

    def __init__(
        self,
        engine: Engine,
        labels: LabelTable,
        chosen: Mapping[Role, _Chosen],
        columns: Sequence[Column],
        *,
        details: bool = False,
    ) -> None:
        self._engine, self._labels, self._details = engine, labels, details
        self._chosen = chosen
        self._relations: list[str] = []
        self._roles: dict[Role, tuple[str | None, dict[int, str]]] = {}
        self._inner: list[str] = []
        self._columns: dict[str, str] = {}
        self._defaults: dict[str, pa.Array] = {}
        self._origins: dict[str, tuple[str | None, str | None]] = {}
        self._may_leak: dict[str, _Source] = {}
        self._may_share_ms: dict[str, _Source] = {}
        self._current: dict[str, _Source] = {}
        self._checked: dict[str, Role] = {}
        self._features: dict[tuple[Role, int], list[str]] = {}
        self._value_bytes = 0
        for role in dict.fromkeys(map(Role.of, columns)):
            source, rows, aggregates = chosen[role]
            self._add_role(role, source, rows)
            if aggregates:
                self._add_aggregates(role, source, *aggregates)
        for column in columns:
            role = Role.of(column)
            self._add_column(column["name"], role, chosen[role].source.features[column["feature"]])

    def store_links(self, keys: int) -> str:
        """Stores the labels, which have this many keys, together with the columns."""
        return self._store(["_time", *(f"_key_{at}" for at in range(keys))], "", 0)

    def run(self, view: Mapping[str, Any]) -> Joined:
        """Drops the chosen rows."""
        engine, origins, hidden = self._engine, self._origins, hidden_of(view)
        totals = {f"_found_{head}": "count_if({})" for head, _ in origins.values() if head}
        totals |= {f"_same_{head}": "count_if({})" for head in self._may_leak}
        totals |= {f"_same_ms_{head}": "count_if({})" for head in self._may_share_ms}
        totals |= {f"_after_{head}": "count_if({})" for head in self._current}
        totals |= {f"_round_{head}": "count_if({})" for head in self._checked}
        aggregated = [head for head, source in self._may_leak.items() if source.has_aggregates]
        totals |= {f"_unit_{head}": "min({})" for head in aggregated}
        for alias in (alias for _, alias in origins.values() if alias):
            totals |= {f"_late_{alias}": "count_if({})", f"_used_{alias}": "sum({} % 2147483647)"}
        result = self._store([*totals, *(f"_age_{head}" for head in aggregated)], engine.in_row_order, 0.1)
        totals |= dict.fromkeys(map(engine.quote, origins), "count({})")
        sums = ", ".join(["count(*)", *(total.format(column) for column, total in totals.items())])
        [(rows, *found)] = engine.fetch(f"SELECT {sums} FROM {result} j")
        counts = {column: int(value or 0) for column, value in zip(totals, found, strict=True)}
        missing = {name: rows - counts.get(f"_found_{head}", 0) for name, (head, _) in origins.items()}
        late = {name: counts.get(f"_late_{alias}", 0) for name, (_, alias) in origins.items()}
        own = [head for head in self._may_leak if self._has_own_events(result, head, counts[f"_same_{head}"])]
        same_time = {name: counts[f"_same_{head}"] if head in own else 0 for name, (head, _) in origins.items()}
        nulls = {name: rows - counts[engine.quote(name)] for name in origins}
        checksum = sum(counts.get(f"_used_{alias}", 0) for _, alias in origins.values()) + sum(missing.values())
        columns = [name for name in self._columns if name not in hidden]
        taken = {head: self._taken_rows(view, role, result) for head, role in self._checked.items()}
        rounded, rewritten = self._rounded_times(result, taken, counts), self._rewritten(taken, counts)
        engine.drop(*self._relations)
        report = TrainingReport(rows, missing, late, same_time, {}, rounded, self._changed(counts), rewritten)
        return Joined(result, columns, report, checksum, nulls)

    def _has_own_events(self, result: str, head: str, matches: int) -> bool:
        """Whether the rows that `matches` labels take at exactly their time may be those labels' own events."""
        source = self._may_leak[head]
        if source.has_aggregates:
            # Only the named sets of earlier releases have such matches.
            return True
        if matches * 2 <= self._labels.rows:
            return False
        labels = f"{self._labels.relation} l JOIN {result} j ON l._row = j._row WHERE _same_{head}"
        [(times, last_us)] = self._engine.fetch(f"SELECT count(DISTINCT l._time), max(l._time) FROM {labels}")
        return bool(matches < times * _SNAPSHOT_ROWS_MIN and source.keys_at(last_us) < _SNAPSHOT_ROWS_MIN)

    def _changed(self, totals: Mapping[str, int]) -> dict[str, str]:
        groups = {
            head: source.name
            for head, source in self._current.items()
            if totals[f"_after_{head}"] and (source.has_aggregates or source.has_changes())
        }
        return {name: groups[head] for name, (head, _) in self._origins.items() if head in groups}

    def _taken_rows(self, view: Mapping[str, Any], role: Role, result: str) -> TakenRows:
        key = role.key_values(view, {name: f"j.{self._engine.quote(name)}" for name in role.links})
        return self._chosen[role].source.taken_rows(result, key)

    def _rewritten(self, taken: Mapping[str, TakenRows], totals: Mapping[str, int]) -> dict[str, str]:
        groups: dict[str, str] = {}
        for head, role in self._checked.items():
            (source, rows, _), is_offline = self._chosen[role], bool(taken[head].offline_writes)
            # With aggregates, rows with the same time are separate events.
            for features, chosen in () if source.has_aggregates else rows:
                alias = f"r{self._relations.index(chosen)}"
                if features.positions and (is_offline or totals[f"_late_{alias}"]):
                    is_late = f"_late_{alias}" + f" OR _used_{alias} < 0" * is_offline
                    for at in source.rewritten(taken[head], features, chosen, is_late):
                        groups |= dict.fromkeys(self._features[role, at], source.name)
        return groups

    def _rounded_times(self, result: str, taken: Mapping[str, TakenRows], totals: Mapping[str, int]) -> dict[str, str]:
        units = self._millisecond_units(totals) | self._common_units(result, totals)
        for head, role in self._checked.items():
            if has_many_round(totals[f"_round_{head}"], totals[f"_found_{head}"]):
                source, rows, _ = self._chosen[role]
                columns = None if source.has_aggregates else source.written_columns(rows)
                period_us = leaking_period_us(taken[head], rows[0][1], f"_round_{head}", columns)
                if period_us > units.get(head, 0):
                    units[head] = period_us
        return {name: format_duration(units[head]) for name, (head, _) in self._origins.items() if head in units}

    def _millisecond_units(self, totals: Mapping[str, int]) -> dict[str, int]:
        """The roles in which labels take events at their own time in milliseconds, however precise other events are."""
        units = {}
        for head, source in self._may_share_ms.items():
            share = _SAME_MS_SHARE_AGGREGATED if source.has_aggregates else _SAME_MS_SHARE
            if totals[f"_same_ms_{head}"] > share * self._labels.rows:
                units[head] = _MILLISECOND_US
        return units

    def _common_units(self, result: str, totals: Mapping[str, int]) -> dict[str, int]:
        """The roles whose aggregated events are all rounded to a unit, and within that unit of many labels."""
        units = {head: unit for head in self._may_leak if (unit := totals.get(f"_unit_{head}", 0)) > 1}
        if not units or self._labels.rows < _ROUNDED_LABELS_MIN:
            return {}
        return {head: unit for head, unit in units.items() if self._has_many_within(result, head, unit)}

    def _has_many_within(self, result: str, head: str, unit_us: int) -> bool:
        """Among many labels, some are within a second of an event by chance, and as many within the next second."""
        spans = (f"count_if(_age_{head} BETWEEN {start + 1} AND {start + unit_us - 1})" for start in (0, unit_us))
        within, after = (count or 0 for count in self._engine.fetch(f"SELECT {', '.join(spans)} FROM {result} j")[0])
        return within >= _ROUNDED_LABELS_MIN and (unit_us > _SECOND_US or exceeds(within, after))

    def _add_role(self, role: Role, source: _Source, chosen: Sequence[tuple[FeatureSet, str]]) -> None:
        head = f"r{len(self._relations)}"
        aliases: dict[int, str] = {}
        has_row = f"NOT {head}._deleted AND {source.is_younger(head, source.row_age_us)}"
        for features, relation in chosen:
            alias = f"r{len(self._relations)}"
            self._relations.append(relation)
            is_live = source.is_younger(alias, source.value_age_us)
            if source.serves_last:
                is_live = f"({is_live} OR NOT {source.is_younger(head, source.value_age_us)})"
            is_used = f"{has_row} AND NOT {alias}._deleted AND {is_live}"
            self._inner += [
                f"CASE WHEN {is_used} THEN {alias}._order END AS _used_{alias}",
                f"{is_used} AND {alias}._arrival > l._time AS _late_{alias}",
                *(f"{alias}._value_{at} AS _value_{alias}_{at}" for at in features.positions),
                *(f"{alias}.{column} AS {column}_{alias}" for column in _DETAILS.values() if self._details),
            ]
            aliases |= dict.fromkeys(features.positions, alias)
        if chosen:
            self._inner.append(f"{has_row} AS _found_{head}")
        if chosen and source.is_current:
            self._inner.append(f"{head}._event > l._time AS _after_{head}")
            self._current[head] = source
        if chosen and source.may_leak:
            self._inner.append(f"NOT {head}._deleted AND {head}._event = l._time AS _same_{head}")
            self._may_leak[head] = source
        if chosen and source.checks_times:
            self._inner.append(f"{has_row} AND {is_round(f'{head}._event', 'l._time')} AS _round_{head}")
            self._checked[head] = role
        if chosen and source.may_share_ms:
            # Periodic snapshots are at whole seconds.
            is_rounded = f"{head}._event % {_MILLISECOND_US} = 0 AND {head}._event % {_SECOND_US} <> 0"
            is_close = f"{head}._event > l._time - {_MILLISECOND_US} AND {head}._event < l._time"
            self._inner.append(f"NOT {head}._deleted AND {is_rounded} AND {is_close} AS _same_ms_{head}")
            self._may_share_ms[head] = source
        if chosen and source.may_leak and source.has_aggregates:
            units = " ".join(f"WHEN {head}._event % {unit} = 0 THEN {unit}" for unit in _TIME_UNITS_US)
            is_recent = f"{head}._event > l._time - {_TIME_UNITS_US[0]}"
            self._inner += [
                f"CASE WHEN NOT {head}._deleted AND {is_recent} THEN l._time - {head}._event END AS _age_{head}",
                f"CASE WHEN NOT {head}._deleted THEN CASE {units} ELSE 1 END END AS _unit_{head}",
            ]
        self._roles[role] = head if chosen else None, aliases

    def _add_aggregates(self, role: Role, source: _Source, relation: str, positions: Sequence[int]) -> None:
        """Their details are those of the key's newest event, and the checksum covers how many events they count."""
        (head, aliases), table = self._roles[role], f"r{len(self._relations)}"
        self._relations.append(relation)
        has_row = f"NOT {head}._deleted AND {source.is_younger(str(head), source.row_age_us)}"
        for at in positions:
            aliases[at] = alias = f"{table}_{at}"
            self._inner += [
                f"CASE WHEN {has_row} THEN {table}._count_{at} END AS _used_{alias}",
                f"{has_row} AND {table}._arrival_{at} > l._time AS _late_{alias}",
                f"{table}._value_{at} AS _value_{alias}_{at}",
                *(f"{head}.{column} AS {column}_{alias}" for column in _DETAILS.values() if self._details),
            ]

    def _add_column(self, name: str, role: Role, feature: FeatureSpec) -> None:
        head, aliases = self._roles[role]
        alias = aliases.get(feature.position)
        self._origins[name] = head, alias
        self._value_bytes += bytes_of(feature.stored_type)
        self._features.setdefault((role, feature.position), []).append(name)
        cases = [f"WHEN _used_{alias} IS NOT NULL THEN _value_{alias}_{feature.position}"] if alias else []
        if feature.default is not None or not alias:
            # Without a default this is a null, which gives the column its type.
            value, column = feature.default_value(), f"_default_{len(self._defaults)}"
            self._defaults[column] = (pa.nulls(1) if value is None else value).cast(feature.stored_type)
            cases.append(f"WHEN {f'_found_{head}' if head else 'FALSE'} THEN {column}")
        value = f"CASE {' '.join(cases)} END"
        self._columns[name] = f"CAST({value} AS {kind})" if (kind := NARROW_TYPES.get(feature.type)) else value
        for prefix, origin in (("", alias), ("head_", head)) if self._details else ():
            for detail, column in _DETAILS.items():
                self._columns[f"{name}.{prefix}{detail}"] = f"{column}_{origin}" if origin else "NULL"
        if self._details:
            self._columns[f"{name}.found"] = f"_found_{head}" if head else "FALSE"
            self._columns[f"{name}.used"] = f"_used_{alias} IS NOT NULL" if alias else "FALSE"

    def _store(self, more: Iterable[str], order: str, share: float) -> str:
        engine, labels = self._engine, self._labels
        defaults = f"CROSS JOIN {engine.constant(pa.table(self._defaults))} d" if self._defaults else ""
        columns = ["_row", *(f"{value} AS {engine.quote(name)}" for name, value in self._columns.items()), *more]

        def query(rows: str) -> str:
            own, *chosen = (f"(SELECT * FROM {one} r WHERE {rows})" for one in (labels.relation, *self._relations))
            joins = [f"LEFT JOIN {one} r{at} ON l._row = r{at}._row" for at, one in enumerate(chosen)]
            inner = f"SELECT {', '.join(['l.*', *self._inner])} FROM {own} l {' '.join(joins)}"
            return f"SELECT {', '.join(columns)} FROM ({inner}) j {defaults} {order}"

        row_bytes = self._value_bytes + _CHOSEN_ROW_BYTES * len(self._relations)
        return engine.store_by_rows(query, labels.relation, labels.rows * row_bytes, share)
