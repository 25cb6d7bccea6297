"""Explains why a feature is null for nearly all labels, by joining a sample of them again with details."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from .._engines.engine import Engine, same_keys
from .._queries.visibility import INSTANT_US, Visibility, format_duration
from .._tables.pins import Pin, retry_lost_files
from .._tables.schema import GroupSpec, decode_supplied
from .._tables.segments import Span, condition, span_of_block
from .._tables.state import format_time
from .join import Joined, LabelTable, join
from .join_rebuilds import archived_spec
from .on_demand import outputs_of
from .roles import Column, Role, direct_definition, roles_of

# Fewer labels are a spot check, whose nulls are easy to see and often intended.
_LABELS_MIN = 30
_NULL_PERCENT_MIN = 95
_SAMPLE_ROWS = 1000
_CAUSE_SHARE_MIN = 0.1


def with_null_causes(
    engine: Engine,
    view: Mapping[str, Any],
    pins: Mapping[str, Pin],
    labels: LabelTable,
    visibility: Visibility,
    joined: Joined,
) -> Joined:
    """Fills in `report.mostly_null`. It reads history only if there is such a feature."""
    if labels.rows < _LABELS_MIN:
        return joined
    nulls = dict(joined.nulls)
    if outputs := outputs_of(view):
        counts = ", ".join(f"count(*) - count({engine.quote(name)})" for name in outputs)
        nulls.update(zip(outputs, engine.fetch(f"SELECT {counts} FROM {joined.relation} j")[0], strict=True))
    causes = {name: "" for name, count in nulls.items() if count * 100 >= labels.rows * _NULL_PERCENT_MIN}
    for role, columns in roles_of(view).items():
        if affected := [column for column in columns if column["name"] in causes]:
            diagnosis = _Diagnosis(engine, view, role, pins, visibility)
            causes |= retry_lost_files(pins, partial(diagnosis.run, labels, joined, affected))
    for feature in view["on_demand"]["features"] if outputs else ():
        if feature["name"] in causes:
            operands = ", ".join(name for name in feature["stored"] if name in causes)
            causes[feature["name"]] = (
                f"the expression uses the null values of {operands}; fix those, or use coalesce()"
                if operands
                else "the expression returns null; check it and its inputs, or use coalesce()"
            )
    return replace(joined, report=replace(joined.report, mostly_null=causes))


class _Label(NamedTuple):
    time_us: int
    null_key: int | None
    """The position of its first null key column."""
    first_event_us: int | None
    first_arrival_us: int | None
    has_row: bool | None
    is_deleted: bool | None
    """None if no event was visible."""


class _Diagnosis:
    """For the columns of one role."""

    def __init__(
        self, engine: Engine, view: Mapping[str, Any], role: Role, pins: Mapping[str, Pin], visibility: Visibility
    ) -> None:
        self._engine, self._view, self._role, self._visibility = engine, view, role, visibility
        spec = GroupSpec(role.group_in(view))
        self._group, self._pin = spec.name, pins[spec.name]
        self._spec = spec.with_aggregates_of(archived_spec(self._pin))
        self._keys = [f"_key_{at}" for at in range(len(role.keys))]

    def run(self, labels: LabelTable, joined: Joined, columns: Sequence[Column]) -> dict[str, str]:
        if not self._pin.table.files:
            cause = f"the history of {self._group} is empty; {self._backfill('values')}"
            return {column["name"]: cause for column in columns}
        sample, writes = self._sample(labels, joined, columns), self._writes()
        found, first_writes = self._inspect(sample, writes, columns), self._first_writes(writes)
        self._engine.drop(sample)
        later_us = [first for one, _ in found if (first := one.first_event_us) is not None and first > one.time_us]
        start_us, causes = min(later_us, default=self._visibility.now_us), {}
        of_rows = [None if label.has_row else self._without_row(label, start_us) for label, _ in found]
        for at, column in enumerate(columns):
            position = column["feature"]
            counts = Counter(
                of_row or self._without_value(label, position, states[at], first_writes.get(position))
                for of_row, (label, states) in zip(of_rows, found, strict=True)
                if states[at]
            )
            causes[column["name"]] = _summary(counts)
        return causes

    def _sample(self, labels: LabelTable, joined: Joined, columns: Sequence[Column]) -> str:
        """Stores labels with the role's key, and as `_null_N` whether they lack column N."""
        quote = self._engine.quote
        values = self._role.key_values(self._view, {name: f"j.{quote(name)}" for name in self._role.links})
        selected = [f"{value} AS {key}" for value, key in zip(values, self._keys, strict=True)]
        selected += [f"j.{quote(column['name'])} IS NULL AS _null_{at}" for at, column in enumerate(columns)]
        return self._engine.store(f"""
            SELECT l._row, l._time, {", ".join(selected)}
            FROM (SELECT * FROM {labels.relation} l ORDER BY hash(_row) LIMIT {_SAMPLE_ROWS}) l
            JOIN {joined.relation} j ON l._row = j._row""")

    def _writes(self) -> str:
        """All pinned writes, whichever labels they count for."""
        engine, pin, names = self._engine, self._pin, self._spec.keys
        columns = [*names, "_event_time", "_arrival_time", "_order", "_supplied", "_deleted"]
        selected = [f"{engine.quote(name)} AS {key}" for name, key in zip(names, self._keys, strict=True)]
        selected += [f"{engine.microseconds(f'{name}_time')} AS {name}" for name in ("_event", "_arrival")]
        is_pinned = condition(engine, [*map(span_of_block, sorted(pin.blocks)), Span(1, pin.order)])
        scan = engine.scan(pin.table, pin.table.files, columns)
        return f"(SELECT {', '.join(selected)}, _supplied FROM {scan} h WHERE NOT _deleted AND {is_pinned})"

    def _first_writes(self, writes: str) -> dict[int, int]:
        """By position, the earliest event time of each feature that has been written."""
        query = f"SELECT _supplied, min(_event) AS _first FROM {writes} w GROUP BY _supplied ORDER BY _first DESC"
        firsts = {at: first for pattern, first in self._engine.fetch(query) for at in decode_supplied(pattern)}
        stored = ((one.position, self._pin.table.spec.columns.get(one.identity)) for one in self._spec.features)
        return {at: firsts[column.position] for at, column in stored if column and column.position in firsts}

    def _inspect(self, sample: str, writes: str, columns: Sequence[Column]) -> list[tuple[_Label, Sequence[str]]]:
        """For each label, the state of each column: `null`, `expired`, `unwritten`, or None if it has a value."""
        engine, spec, keys = self._engine, self._spec, ", ".join(self._keys)
        # For an aggregate, only the row matters, which any stored feature finds at less cost.
        plain = next(one.position for one in spec.features if one.position not in spec.aggregates)
        positions = [plain if one["feature"] in spec.aggregates else one["feature"] for one in columns]
        view = direct_definition(spec.definition, {f"c{at}": position for at, position in enumerate(positions)})
        pins = {self._group: self._pin}
        details = join(engine, view, pins, LabelTable.of(engine, sample), self._visibility, details=True).relation

        def flag(at: int, name: str) -> str:
            return f"CAST({engine.quote(f'c{at}.{name}')} AS BOOLEAN)"

        states = [
            f"""CASE WHEN NOT _null_{at} THEN NULL WHEN {flag(at, "used")} THEN 'null'
                WHEN NOT {flag(at, "deleted")} THEN 'expired' ELSE 'unwritten' END"""
            for at in range(len(columns))
        ]
        null_key = " ".join(f"WHEN l.{key} IS NULL THEN {at}" for at, key in enumerate(self._keys))
        firsts = f"""
            SELECT {keys}, min(_event) AS _event, min(_arrival) AS _arrival
            FROM {writes} w SEMI JOIN {sample} s USING ({keys}) GROUP BY {keys}"""
        rows = engine.fetch(f"""
            SELECT l._time, CASE {null_key} END, f._event, f._arrival, {flag(0, "found")}, {flag(0, "head_deleted")},
                {", ".join(states)}
            FROM {sample} l JOIN {details} d ON l._row = d._row
            LEFT JOIN ({firsts}) f ON {same_keys(self._keys, "l", "f")}""")
        engine.drop(details)
        return [(_Label(*row[: -len(columns)]), row[-len(columns) :]) for row in rows]

    def _without_row(self, label: _Label, start_us: int) -> str:
        group, role, visibility = self._group, self._role, self._visibility
        if label.null_key is not None:
            if (name := role.keys[label.null_key]) in role.links:
                return f"the link {name} is null or does not fit the key of {group}; check the values of that feature"
            return f"the key {name} is null; fill it in, unless these labels are from guests"
        if label.is_deleted:
            return f"the keys had been deleted from {group}; use labels from before the deletes"
        if label.is_deleted is not None:
            return self._expired()
        if label.first_event_us is None:
            return f"the history of {group} does not have these keys; check the values of {', '.join(role.keys)}"
        read_us = visibility.read_time_us(group, label.time_us)
        if label.first_event_us > read_us:
            return self._starts_later("these keys", start_us)
        first_us = label.first_arrival_us if visibility.as_served else label.first_event_us
        if first_us is None or first_us > read_us:
            return f"the rows of {group} arrived after the labels or were backfilled; train without as_served"
        if first_us > visibility.cutoff_us(group, label.time_us):
            if visibility.delays_us.get(group, 0) > INSTANT_US:
                return f"the delay of {group} excludes all events of these keys; shorten it"
            return f"the first event of these keys is at the label's own time; {self._backfill('earlier values')}"
        offline = ", or it was offline" * visibility.as_served
        return (
            f"a replacing load, rollback or restore had removed these keys from {group}{offline}; "
            f"see `stoa loads {group}`"
        )

    def _without_value(self, label: _Label, position: int, state: str, first_us: int | None) -> str:
        group = self._group
        if position in self._spec.aggregates:
            return f"too few events of {group} count in the window; check the aggregate's input, filter and window"
        if state == "null":
            return f"nulls were written to {group}; check its writer"
        if state == "expired":
            return self._expired()
        if first_us is None:
            return f"no write to {group} has included this feature; {self._backfill('values')}"
        if first_us > self._visibility.read_time_us(group, label.time_us):
            return self._starts_later("this feature", first_us)
        return f"the visible writes to these keys of {group} lack this feature; {self._backfill('earlier values')}"

    def _expired(self) -> str:
        ttl = format_duration(self._spec.ttl_us or 0)
        return f"the values were older than the ttl of {self._group} ({ttl}); raise the ttl"

    def _starts_later(self, what: str, start_us: int) -> str:
        group, start = self._group, format_time(start_us)
        if self._spec.definition["event_time"] is None and group not in self._visibility.current:
            return (
                f"{group} has no event time, so its values count from when they were written, which was after the "
                f"labels ({start} or later); if the outcome cannot have changed them, list it as in "
                f"current_values={[group]} (--current-values={group})"
            )
        return (
            f"the history of {what} in {group} starts after the labels ({start} or later); use later labels, or "
            f"{self._backfill('earlier values')}"
        )

    def _backfill(self, what: str) -> str:
        at = " --at TIME" * (self._spec.definition["event_time"] is None)
        mode = " and train without as_served" * self._visibility.as_served
        return f"add {what} with `stoa history backfill {self._group} FILE{at}`{mode}"


def _summary(counts: Counter[str]) -> str:
    shares = sorted(((count / counts.total(), cause) for cause, count in counts.items()), reverse=True)
    main = [one for one in shares if one[0] >= _CAUSE_SHARE_MIN]
    if len(main) <= 1:
        return shares[0][1]
    return "for " + ". For ".join(f"about {share:.0%}, {cause}" for share, cause in main)
