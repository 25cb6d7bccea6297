"""Compares logged values with those that an as-served training set has for the same requests."""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.compute as pc

from ..._progress import Meter
from ..._terminal import join_lines, print_text
from ..._values import to_python
from ...errors import InvalidInput, NotFound
from .._erasure.pending_erasures import hide_erased
from .._queries.visibility import Visibility
from .._tables.locate import current_tables
from .._tables.pins import Pin
from .._tables.schema import TIME as TIME_TYPE
from .._training.build import _check_retention, _groups_of, authorize
from .._training.compare import (
    DIFFERENCES_FOUND,
    EXAMPLES_PER_CAUSE,
    KEYS_MAX,
    _changed,
    _differing,
    _plain,
    _sources_of,
    print_json,
)
from .._training.duckdb_job import DuckDBJob
from .._training.on_demand import Evaluator, outputs_of
from .._training.served_ttls import with_earlier_ttls
from .logged_rows import NOW, POSITION, REQUEST_ID, TIME, LoggedRows, Options

if TYPE_CHECKING:
    from ..._client import Client

# A read can miss an earlier write on a lagging replica, or see a later one. The caller's clock can also be off.
_IN_FLIGHT_US = 2 * 10**6

EXPECTED = {
    "unavailable": "the read timed out, so the model got no value",
    "stale": "the read was answered by a lagging replica, and marked stale",
    "in_flight": f"the row changed within {_IN_FLIGHT_US // 10**6} s of the read",
}
CAUSES = EXPECTED | {
    "gap": "the history has a gap, in which a write may have been lost",
    "stored_feature": "a stored feature that this on-demand feature or chained lookup uses differs",
    "missing_online": "the history has a row that the read did not find; `stoa compare` without --log checks the store",
    "missing_in_history": "the history lacks the served row; it may have been erased, or be older than the history",
    "expression": "the stored features agree; the expression has changed, or other inputs were logged than were used",
    "unexplained": "both sides have the row, with different values",
}


@dataclass(frozen=True)
class LoggedDifference:
    request_id: str
    log_position: int
    log_time: datetime
    key: dict[str, Any]
    feature: str
    logged: Any
    history: Any
    cause: str
    """A key of `CAUSES`."""

    def __str__(self) -> str:
        key = " ".join(f"{name}={value!r}" for name, value in {REQUEST_ID: self.request_id, **self.key}.items())
        return f"{key} {self.feature}: logged {self.logged!r:.60}, history {self.history!r:.60}"


@dataclass(frozen=True, repr=False)
class Skew:
    view: str
    rows: int
    """The size of the sample."""
    logged: int
    """The rows that it was drawn from."""
    shares: dict[str, float]
    """By feature: the share of the sample that differs, for any cause."""
    differences: list[LoggedDifference]

    @property
    def skewed(self) -> list[LoggedDifference]:
        """The differences that normal operation does not explain."""
        return [one for one in self.differences if one.cause not in EXPECTED]

    def __repr__(self) -> str:
        skewed = Counter(one.feature for one in self.skewed)
        outcome = f"skew in {len(skewed):,} of {len(self.shares):,} features" if skewed else "no skew"
        lines = [f"{self.view}: compared {self.rows:,} of {self.logged:,} logged rows with history; {outcome}"]
        for name, share in sorted(self.shares.items(), key=lambda item: -item[1]):
            lines += [f"  {name}: {share:.1%} differ, {skewed[name] / self.rows:.1%} unexpectedly"] * bool(share)
        for cause, count in Counter(one.cause for one in self.differences).most_common():
            examples = [one for one in self.differences if one.cause == cause][:EXAMPLES_PER_CAUSE]
            lines.append(f"{count:,} {cause}{' (expected)' * (cause in EXPECTED)}: {CAUSES[cause]}")
            lines += [f"  {one}" for one in examples]
        return join_lines(lines)


def compare(logged: LoggedRows, count: int) -> Skew:
    if not 1 <= count <= KEYS_MAX:
        raise InvalidInput(f"the sample has {count} rows; expected 1 to {KEYS_MAX:,}")
    definition = authorize(logged.require_view(), as_served=True)
    sample, total = logged.sample(count)
    if not total:
        raise NotFound(logged.no_rows_message)
    differences = list(_Recomputation(logged, definition, sample.to_arrow()).differences())
    counts = Counter(one.feature for one in differences)
    shares = {name: counts[name] / len(sample) for name in logged.features}
    return Skew(logged.name, len(sample), total, shares, differences)


def run_command(client: "Client", job: Mapping[str, Any]) -> int:
    options = Options.recent(job["start"], job["end"], job["model"])
    skew = compare(LoggedRows(client._link, job["view"], options), job["keys"])
    if job["json"]:
        print_json(vars(skew) | {"skewed": len(skew.skewed), "differences": list(map(vars, skew.differences))})
    else:
        print_text(skew)
    return DIFFERENCES_FOUND if skew.skewed else 0


class _Recomputation:
    """The values that history has for logged rows at their time, and shortly before and after it."""

    def __init__(self, logged: LoggedRows, view: dict[str, Any], rows: pa.Table) -> None:
        self._logged, self._view, self._rows = logged, view, rows
        groups = {group["id"]: group for group in view["groups"]}
        self._groups = {one["name"]: groups[one["group"]]["name"] for one in view["columns"]}
        self._with_gaps: set[str] = set()
        self._aggregates: set[str] = set()
        joined = self._join()
        self._times = [joined.slice(at * len(rows), len(rows)) for at in range(3)]
        self._expected = self._times[1]
        self._computed = self._evaluate() if view["on_demand"] else self._expected
        self._sources = {name: {name} for name in self._groups} | _sources_of(view)

    def differences(self) -> Iterator[LoggedDifference]:
        rows, keys = self._rows, list(dict(self._view["keys"]))
        differing = {name: self._differing(name) for name in self._logged.features}
        for name in (name for name, found in differing.items() if found):
            for row, cause in self._causes(name, differing):
                one = rows.slice(row, 1)
                request = _plain(one[REQUEST_ID]), _plain(one[POSITION]), _plain(one[TIME])
                values = _plain(one[name]), _plain(self._values(name).slice(row, 1))
                yield LoggedDifference(*request, {key: _plain(one[key]) for key in keys}, name, *values, cause)

    def _join(self) -> pa.Table:
        link, rows, times = self._logged.link, self._rows, self._rows[TIME].cast(pa.int64())
        keys = rows.select(list(dict(self._view["keys"])))
        shifted = (pc.add(times, shift).cast(TIME_TYPE) for shift in (-_IN_FLIGHT_US, 0, _IN_FLIGHT_US))
        labels = pa.concat_tables(keys.append_column("_at", one) for one in shifted)
        columns = [one | {"hidden": False} for one in self._view["columns"]]
        stored = self._view | {"on_demand": None, "columns": columns}
        visibility = Visibility(as_served=True)
        with closing(Meter(self._logged.options.progress)) as meter:
            tables = current_tables(link, _groups_of(stored), meter=meter)
            hide_erased(link, tables.values())
            self._with_gaps = {group for group, table in tables.items() if table.state.gaps}
            for one in columns:
                if one["feature"] in tables[self._groups[one["name"]]].spec.aggregates:
                    self._aggregates.add(one["name"])
            with closing(DuckDBJob(stored, labels, "_at", None, meter)) as job:
                _check_retention(tables, job, visibility)
                stored = with_earlier_ttls(stored, tables, job, visibility)
                job.join(stored, {group: Pin.of(table) for group, table in tables.items()}, visibility, details=True)
                return job.result(None, None).to_arrow()

    def _evaluate(self) -> pa.Table:
        rows, evaluator = self._rows, Evaluator(self._view)
        now = pc.coalesce(rows[NOW], rows[TIME]) if NOW in rows.column_names else rows[TIME]
        given = self._expected.append_column("_time", now.cast(pa.int64()))
        given = given.append_column("_row", pa.array(range(len(rows)), pa.int64()))
        return pa.concat_tables(evaluator.evaluate(given, [iter(to_python(rows[name])) for name in evaluator.inputs]))

    def _values(self, name: str) -> pa.ChunkedArray:
        return (self._computed if name in outputs_of(self._view) else self._expected)[name]

    def _differing(self, name: str) -> set[int]:
        is_sum = not self._aggregates.isdisjoint(self._sources[name])
        return _differing(self._rows[name], self._values(name), rounded=is_sum)

    def _causes(self, name: str, differing: Mapping[str, set[int]]) -> Iterator[tuple[int, str]]:
        sources, statuses = self._sources[name], self._logged.statuses(self._rows, name).to_pylist()
        changed = _changed(self._times, [one + detail for one in sources for detail in ("", ".order", ".found")])
        inherited = {row for one in sources - {name} for row in differing.get(one, ())}
        for row in sorted(differing[name]):
            is_served = statuses[row] in ("present", "null")
            if statuses[row] in EXPECTED:
                yield row, statuses[row]
            elif row in changed:
                yield row, "in_flight"
            elif any(self._groups[one] in self._with_gaps for one in sources):
                yield row, "gap"
            elif row in inherited:
                yield row, "stored_feature"
            elif name not in self._groups:
                # Hidden features are not logged, so they may be the cause.
                yield row, "expression" if sources <= set(differing) else "unexplained"
            elif is_served == self._expected[f"{name}.found"][row].as_py():
                yield row, "unexplained"
            else:
                yield row, "missing_in_history" if is_served else "missing_online"
