"""Compares what a view serves with what a training set for the present would hold."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from ..._answer import Answer, Status
from ..._arrow import type_of
from ..._progress import Meter, Progress
from ..._terminal import join_lines, print_line, print_text
from ...errors import InvalidInput
from .._engines.duckdb import DuckDB
from .._erasure.pending_erasures import hide_erased
from .._queries.duplicates import warn_about_copies
from .._queries.visibility import Visibility
from .._tables.locate import current_tables
from .._tables.pins import Pin
from .._tables.schema import GroupSpec
from .._tables.table import Table
from .duckdb_job import join_labels
from .join import LabelTable, join
from .roles import Column, Role, direct_definition, direct_view, roles_of
from .sample import sample_keys

if TYPE_CHECKING:
    from ..._client import Client
    from ..._view import View

KEYS_MAX = 100_000
DIFFERENCES_FOUND = 3
EXAMPLES_PER_CAUSE = 3
_TIMEOUT_S = 30.0
# A sum of floats depends on the order of its terms.
_TOLERANCE = 1e-9
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

CAUSES = {
    "backfill": "the history has a backfilled event that is not online; run `stoa history refill`",
    "future_event": "the served event is in the future, so training uses it only from then on or with as_served",
    "expired_tombstone": "an event older than a delete that is dated ahead arrived after the late horizon",
    "awaiting_removal": "the row expired more than the late horizon ago, and is served until it is removed",
    "added_feature": "a feature that was added after the key's delete was written with an event from before it",
    "missing_online": "the store has lost the row, or removed it under a shorter TTL; run `stoa history refill`",
    "missing_events": "the store has lost or skipped events; run `stoa rebuild`",
    "unchecked_events": "the store may have counted duplicates whose IDs it had forgotten; run `stoa rebuild`",
    "gap": "the history has a gap, in which this write or delete was lost",
    "missing_in_history": "the history lacks the served event",
    "stored_feature": "a stored feature that this on-demand feature or chained lookup uses differs",
    "unexplained": "both sides have the row, with different values",
}


@dataclass(frozen=True)
class Difference:
    key: dict[str, Any]
    feature: str
    online: Any
    history: Any
    cause: str
    """A key of `CAUSES`."""

    def __str__(self) -> str:
        key = " ".join(f"{name}={value!r}" for name, value in self.key.items())
        return f"{key} {self.feature}: online {self.online!r:.60}, history {self.history!r:.60}"


@dataclass(frozen=True, repr=False)
class Comparison:
    view: str
    keys: int
    values: int
    changing: int
    """Values that changed during the comparison and were not compared."""
    differences: list[Difference]

    def __repr__(self) -> str:
        outcome = f"{len(self.differences):,} differ" if self.differences else "all agree with history"
        lines = [f"{self.view}: compared {self.values:,} values of {self.keys:,} keys; {outcome}"]
        lines += [f"{self.changing:,} more changed during the comparison"] * bool(self.changing)
        for cause, count in Counter(one.cause for one in self.differences).most_common():
            examples = [one for one in self.differences if one.cause == cause][:EXAMPLES_PER_CAUSE]
            lines += [f"{count:,} {cause}: {CAUSES[cause]}", *(f"  {one}" for one in examples)]
        return join_lines(lines)


def compare(view: View, keys: int, progress: Progress) -> Comparison:
    """Reads online three times, so that concurrent writes are not differences.

    Two reads surround the time of the comparison. The third follows the snapshot of the history, which can include
    events from before that time that were still in flight.
    """
    if not 1 <= keys <= KEYS_MAX:
        raise InvalidInput(f"keys is {keys}; expected 1 to {KEYS_MAX:,}")
    view.get(_placeholders(view, 1), inputs=_sample_inputs(view), timeout=_TIMEOUT_S)
    link, definition = view._link, view._open().definition()
    names = {group["id"]: group["name"] for group in definition["groups"]}
    with closing(Meter(progress)) as meter:
        tables = current_tables(link, names.values(), meter=meter)
        hide_erased(link, tables.values())
        specs = [GroupSpec(group).with_aggregates_of(tables[group["name"]].spec) for group in definition["groups"]]
        definition = {**definition, "groups": [spec.definition for spec in specs]}
        roles = roles_of(definition)
        parts = [
            _Part(view, definition, role, columns, sample_keys(link, tables[names[role.group]], keys))
            for role, columns in roles.items()
        ]
        before = [part.read() for part in parts]
        has_derived = definition["on_demand"] or any(role.links for role in roles)
        computed = _DerivedPart(view, definition, parts) if has_derived else None
        now_us = link.for_project(view.name).now_us()
        if computed:
            computed.read_again(now_us)
        after = [part.read() for part in parts]
        pins = {name: Pin.of(table) for name, table in current_tables(link, names.values(), meter=meter).items()}
        hide_erased(link, (pin.table for pin in pins.values()))
        last = [part.read() for part in parts]
        if computed:
            computed.read_again(now_us)
        differences, changing = [], 0
        for part, *reads in zip(parts, before, after, last, strict=True):
            for found in part.compare(pins[part.spec.name], now_us, reads, meter):
                differences += [found] if found else []
                changing += found is None
        for found in computed.compare(pins, meter) if computed else ():
            differences += [found] if found else []
            changing += found is None
    values = sum(len(part.keys) * len(part.columns) for part in parts) - changing
    values += computed.values if computed else 0
    return Comparison(view.name, sum(len(part.keys) for part in parts), values, changing, differences)


class _Part:
    """The columns of one feature group in one role, and a sample of its keys."""

    def __init__(
        self, view: View, definition: Mapping[str, Any], role: Role, columns: Sequence[Column], keys: pa.Table
    ) -> None:
        self.role, self.spec = role, GroupSpec(role.group_in(definition))
        self.is_direct = bool(role.links) or any(column.get("hidden") for column in columns)
        """Whether it is read by its own key columns, because the view does not take its keys or return its values."""
        self._view = direct_view(view, columns) if self.is_direct else view
        self.keys = keys if self.is_direct else keys.rename_columns(role.keys)
        self.columns = [column["name"] for column in columns]
        self.aggregates = {column["name"] for column in columns if column["feature"] in self.spec.aggregates}
        self._definition = direct_definition(self.spec.definition, {one["name"]: one["feature"] for one in columns})

    def read(self) -> pa.Table:
        """The columns, and the row's `_status` and `_event` time."""
        keys = _placeholders(self._view, len(self.keys)) | {name: self.keys[name] for name in self.keys.column_names}
        answer = _read_newest(self._view, pa.table(keys), inputs=_sample_inputs(self._view))
        group = answer._group(self.columns[0])
        statuses = [status.value.replace("null", "present") for status in answer.status(self.columns[0])]
        rows = answer.to_arrow().select(self.columns).append_column("_status", pa.array(statuses, pa.string()))
        return rows.append_column("_event", pa.array(answer._found.event_times(group), pa.int64()))

    def read_by(self, keys: Sequence[pa.ChunkedArray]) -> pa.Table:
        """A direct read with details. A link's value that is not a valid key finds no row."""
        try:
            rows = pa.table(keys, list(self._view.keys))
            return _read_newest(self._view, rows).to_arrow(details=True)
        except InvalidInput:
            if half := len(keys[0]) // 2:
                parts = [key[:half] for key in keys], [key[half:] for key in keys]
                return pa.concat_tables(map(self.read_by, parts))
            nulls = {name: [None] for name in self._view.keys}
            return self._view.get(nulls, timeout=_TIMEOUT_S).to_arrow(details=True)

    def compare(self, pin: Pin, now_us: int, reads: list[pa.Table], meter: Meter) -> Iterator[Difference | None]:
        """Yields None for a value that was changing."""
        expected, served = self._recompute(pin, now_us, meter, as_served=False), None
        after, moved = reads[1], _changed(reads, ["_event", "_status"])
        for name in self.columns:
            changed = moved | _changed(reads, [name])
            for row in sorted(_differing(after[name], expected[name], rounded=name in self.aggregates)):
                if row in changed:
                    yield None
                    continue
                served = served or self._recompute(pin, now_us, meter, as_served=True)
                online = after.select([name, "_status", "_event"]).slice(row, 1)
                cause = self._cause(pin.table, now_us, name, online, expected.slice(row, 1), served.slice(row, 1))
                key = {key: _plain(self.keys[key].slice(row, 1)) for key in self.keys.column_names}
                yield Difference(key, name, _plain(online[name]), _plain(expected[name].slice(row, 1)), cause)

    def _recompute(self, pin: Pin, now_us: int, meter: Meter, *, as_served: bool) -> pa.Table:
        count = len(self.keys)
        labels = {"_row": pa.array(range(count), pa.int64()), "_time": pa.array([now_us] * count, pa.int64())}
        labels |= {f"_key_{at}": column for at, column in enumerate(self.keys.columns)}
        with closing(DuckDB(meter=meter)) as engine:
            loaded = LabelTable.of(engine, engine.load([pa.table(labels)], count))
            joined = join(engine, self._definition, {self.spec.name: pin}, loaded, Visibility(as_served), details=True)
            warn_about_copies(joined.copies)
            return pa.concat_tables(engine.read(f"SELECT * FROM {joined.relation} ORDER BY _row", KEYS_MAX))

    def _cause(
        self, table: Table, now_us: int, name: str, online: pa.Table, expected: pa.Table, served: pa.Table
    ) -> str:
        def detail(rows: pa.Table, which: str) -> Any:
            return rows[f"{name}.{which}"][0].as_py()

        status, event_us = online["_status"][0].as_py(), online["_event"][0].as_py()
        head_us, was_backfilled = (
            detail(served, "head_event_time"),
            "backfill"
            in (
                detail(expected, "source"),
                detail(expected, "head_source"),
            ),
        )
        if not _differing(online[name], served[name], rounded=name in self.aggregates):
            if max(head_us or now_us, event_us or now_us) > now_us:
                return "future_event"
            if name in self.aggregates:
                return "backfill" if table.state.backfills else "missing_events"
            return "backfill" if was_backfilled else "expired_tombstone"
        if status == "expired" and event_us == head_us and self.spec.serve_last:
            return "awaiting_removal"
        if status == "present" and event_us == head_us and detail(served, "deleted") and self.spec.schema_version > 1:
            return "added_feature"
        if table.state.gaps:
            return "gap"
        if status == "not_found" or (head_us is not None and event_us < head_us):
            return "missing_events" if table.spec.aggregates else "missing_online"
        if self.spec.event_id:
            return "unchecked_events"
        return "missing_in_history" if head_us is None or event_us > head_us else "unexplained"


class _DerivedPart:
    """On-demand features and chained lookups, for rows that combine the sampled keys of all parts.

    Creating it makes the first read.
    """

    def __init__(self, view: View, definition: Mapping[str, Any], parts: list[_Part]) -> None:
        self._view, self._definition, self._inputs = view, definition, _sample_inputs(view)
        self._aggregates = {name for part in parts for name in part.aggregates}
        count = max(len(part.keys) for part in parts)
        keys = _placeholders(view, count)
        # Composite keys come last, so that their combinations stay intact.
        for part in sorted(
            (part for part in parts if len(part.keys)), key=lambda one: len(one.role.keys) - len(one.role.links)
        ):
            keys |= _given_keys(part, [row % len(part.keys) for row in range(count)])
        self._parts, self._keys, self._now = parts, pa.table(keys), _EPOCH
        for part in parts:
            if part.role.links and len(part.keys) and set(part.role.keys) != set(part.role.links):
                keys |= _given_keys(part, self._matching_rows(part))
                self._keys = pa.table(keys)
        self._sources = _sources_of(definition)
        self.values = count * len(self._sources)
        self._reads = [self._read()]

    def read_again(self, now_us: int) -> None:
        self._now = _EPOCH + timedelta(microseconds=now_us)
        self._reads.append(self._read())

    def compare(self, pins: Mapping[str, Pin], meter: Meter) -> Iterator[Difference | None]:
        """Yields None for a value that was changing."""
        labels = self._keys
        for name, value in (self._inputs | {"_now": self._now}).items():
            labels = labels.append_column(name, pa.repeat(value, len(labels)))
        shown = {**self._definition, "columns": [one | {"hidden": False} for one in self._definition["columns"]]}
        expected = join_labels(shown, pins, labels, "_now", meter=meter).to_arrow()
        online = self._reads[1]
        for name, stored in self._sources.items():
            served = online[f"{name}.served"]
            watched = [one + detail for one in stored for detail in ("", ".event_time", ".status")]
            changed = _changed(self._reads, watched)
            inherited = {row for one in stored for row in _differing(online[one], expected[one])}
            for row in sorted(_differing(served, expected[name], rounded=not self._aggregates.isdisjoint(stored))):
                key = {key: _plain(self._keys[key].slice(row, 1)) for key in self._keys.column_names}
                ours, theirs = _plain(served.slice(row, 1)), _plain(expected[name].slice(row, 1))
                cause = "stored_feature" if row in inherited else "unexplained"
                yield None if row in changed else Difference(key, name, ours, theirs, cause)

    def _matching_rows(self, part: _Part) -> list[int]:
        """For each row, a sampled key of the part that has its links, if any. Random combinations rarely exist."""
        links, online = part.role.links, self._read()
        sampled = zip(*(_values(part.keys.column(part.role.keys.index(name))) for name in links), strict=True)
        rows = {values: row for row, values in enumerate(sampled)}
        wanted = zip(*(_values(online[name]) for name in links), strict=True)
        return [rows.get(values, row % len(part.keys)) for row, values in enumerate(wanted)]

    def _read(self) -> pa.Table:
        """Every stored feature with its details, and what the view returns as NAME.served."""
        answer = _read_newest(self._view, self._keys, inputs=self._inputs, now=self._now)
        columns = _columns_of(answer.to_arrow(details=True))
        columns |= {f"{name}.served": columns[name] for name in self._view.features}
        for part in (part for part in self._parts if part.is_direct):
            keys = [columns[name] if name in part.role.links else self._keys[name] for name in part.role.keys]
            columns |= _columns_of(part.read_by(keys))
        return pa.table(columns)


def _read_newest(view: View, keys: Any, **options: Any) -> Answer:
    """A linearizable read, unless a mirror's source cannot confirm it: `stale` would hide the status of each row."""
    answer = view.get(keys, max_age=0, timeout=_TIMEOUT_S, **options)
    groups = {answer._group(name) for name in view.features}
    is_stale = any(list(Status).index(Status.STALE) in answer._found.statuses(group) for group in groups)
    return view.get(keys, timeout=_TIMEOUT_S, **options) if is_stale else answer


def _sources_of(view: Mapping[str, Any]) -> dict[str, set[str]]:
    """For each returned feature that is chained or on demand, all stored features that it depends on."""
    sources: dict[str, set[str]] = {}
    for role, columns in roles_of(view).items():
        sources |= {one["name"]: {one["name"]}.union(*(sources[link] for link in role.links)) for one in columns}
    derived = {one["name"]: [one["name"]] for one in view["columns"] if one.get("links") and not one["hidden"]}
    if view["on_demand"]:
        derived |= {one["name"]: one["stored"] for one in view["on_demand"]["features"]}
    return {name: {source for one in stored for source in sources[one]} for name, stored in derived.items()}


def _given_keys(part: _Part, rows: list[int]) -> dict[str, pa.ChunkedArray]:
    """The view's keys among these rows of the part's sample."""
    columns = zip(part.role.keys, part.keys.take(rows).columns, strict=True)
    return {name: column for name, column in columns if name not in part.role.links}


def _columns_of(rows: pa.Table) -> dict[str, pa.ChunkedArray]:
    return dict(zip(rows.column_names, rows.columns, strict=True))


def _sample_inputs(view: View) -> dict[str, Any]:
    """A value for each request input. Nulls and zeros would hide differences in most expressions."""
    values = {"String": "1", "Bool": True, "Date": _EPOCH.date(), "Timestamp": _EPOCH}
    values |= {kind: [values.get(kind[6:-1], 1)] for kind in view.inputs.values() if kind.startswith("Array")}
    return {
        name: [1.0] * type_of(kind).list_size if kind.startswith("FixedArray") else values.get(kind, 1)
        for name, kind in view.inputs.items()
    }


def _placeholders(view: View, count: int) -> dict[str, pa.Array]:
    """Valid values for the keys of a view."""
    values = {"String": "0", "Binary": b"0", "Bool": False}
    return {name: pa.array([values.get(kind, 0)] * count, type_of(kind)) for name, kind in view.keys.items()}


def _changed(reads: list[pa.Table], names: list[str]) -> set[int]:
    """The rows in which any of these columns differs between reads."""
    return {row for later in reads[1:] for name in names for row in _differing(reads[0][name], later[name])}


def _differing(online: pa.ChunkedArray, other: pa.ChunkedArray, *, rounded: bool = False) -> set[int]:
    """The rows in which two columns differ. NaN equals NaN."""
    other = other.cast(online.type)
    if online.equals(other):
        return set()
    pairs = zip(_values(online), _values(other), strict=True)
    if rounded and pa.types.is_floating(online.type):
        return {row for row, (one, two) in enumerate(pairs) if not _is_close(one, two)}
    return {row for row, (one, two) in enumerate(pairs) if one != two and repr(one) != repr(two)}


def _is_close(one: float | None, two: float | None) -> bool:
    return one is two if one is None or two is None else math.isclose(one, two, rel_tol=_TOLERANCE, abs_tol=_TOLERANCE)


def _values(column: pa.ChunkedArray) -> list[Any]:
    try:
        return list(column.to_pylist())
    except OverflowError:
        # Python has only the years 1 to 9999.
        return list(column.cast(pa.list_(pa.string()) if column.type.num_fields else pa.string()).to_pylist())


def _plain(column: pa.ChunkedArray) -> Any:
    return _values(column)[0]


def print_json(fields: Mapping[str, Any]) -> None:
    # NaN is not JSON, so it becomes a string, like dates and binary values.
    print_line(json.dumps(json.loads(json.dumps(fields, default=str), parse_constant=str)))


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    comparison = compare(client.view(job["view"]), job["keys"], progress=True)
    if job.get("json"):
        print_json(vars(comparison) | {"differences": list(map(vars, comparison.differences))})
    else:
        print_text(comparison)
    return DIFFERENCES_FOUND if comparison.differences else 0
