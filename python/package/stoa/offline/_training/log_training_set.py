"""A training set whose features are logged values.

Its labels identify logged rows by request, position and time. The ordinary join then reads the log as if it were the
only feature group of a view. So a saved set has no copy of the logged values, and erasures and retention reach it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any

import pandas as pd
from numpy.typing import DTypeLike, NDArray

from ..._terminal import join_lines
from ...errors import InvalidInput
from .._queries.visibility import Visibility
from .._tables.pins import Pin
from . import statistics
from .duckdb_job import DuckDBJob
from .history_labels import LabelSource
from .join import TrainingReport
from .on_demand import inputs_of, outputs_of
from .request_columns import Units, in_log
from .roles import direct_definition
from .spooled_rows import SpooledRows
from .training_set import TrainingSet


def log_definition(
    name: str, log: Mapping[str, Any], view: Mapping[str, Any] | None, added_keys: Sequence[str]
) -> dict[str, Any]:
    """A view of all columns of a log. `logged_view` is the definition of the view `name`, or None if it was dropped."""
    positions = {one["name"]: at for at, one in enumerate(log["features"]) if not one["dropped"]}
    # With this TTL, a label whose row was erased does not take an earlier row with the same request ID.
    exact = {**log, "ttl_us": 1, "serve_last": False}
    return direct_definition(exact, positions) | {"name": name, "logged_view": view, "added_keys": list(added_keys)}


def is_log(definition: Mapping[str, Any]) -> bool:
    return "logged_view" in definition


@dataclass(frozen=True)
class OutcomeReport:
    rows: int
    with_outcome: int
    open: int
    """The logged rows that were left out, because their window is still open."""
    after_last_outcome: int
    """The rows that were logged after the newest outcome. There are many if the outcomes are older than the log."""
    unmatched: int
    """The outcomes without a logged row, such as those of requests outside the sample or the period."""
    outside_window: int
    """The outcomes from before their rows were logged, or after their window."""
    repeated: int
    """The outcomes that were ignored, because their rows have an earlier one."""

    def __str__(self) -> str:
        counts = {
            "rows were logged after the newest outcome": self.after_last_outcome,
            "more rows are left out, because their window is still open": self.open,
            "outcomes match no logged row": self.unmatched,
            "outcomes are from before the request, or after its window": self.outside_window,
            "outcomes follow an earlier one for the same row": self.repeated,
        }
        lines = [f"{self.rows:,} logged {'row' if self.rows == 1 else 'rows'}, {self.with_outcome:,} with an outcome"]
        return join_lines([*lines, *(f"  {count:,} {what}" for what, count in counts.items() if count)])

    def _warning(self, keys: Sequence[str]) -> str | None:
        if self.open and not self.rows:
            return f"the window of all {self.open:,} logged rows is still open, so the training set is empty"
        if not self.rows:
            return "the log has no rows for this period and model, so the training set is empty"
        if self.with_outcome:
            return None
        if self.outside_window:
            return "no logged row has an outcome in its window; check the window, and the outcomes' time zone"
        return f"no logged row has an outcome with the same {', '.join(keys)}"


class LogTrainingSet(TrainingSet):
    """One row per logged row, in order of time: its request, position and time, its outcome, and the logged columns.

    `outcomes` counts what was joined when the set was built. It is None if an earlier release has saved it.
    """

    outcomes: OutcomeReport | None = None
    _source: LabelSource | None = None

    def to_numpy(
        self, columns: Sequence[str] | None = None, *, dtype: DTypeLike | None = None, missing: float = math.nan
    ) -> NDArray[Any]:
        """Returns the matrix that `Answer.to_numpy` gave for these requests. `columns` can be any logged columns."""
        if columns is None and not self._view["logged_view"]:
            raise InvalidInput(f"{self.view} was dropped, so its features are unknown; pass them as columns")
        return super().to_numpy(self._logged_features() if columns is None else columns, dtype=dtype, missing=missing)

    def statistics(self) -> pd.DataFrame:
        """Returns one row of statistics per feature, or per logged column if the view was dropped."""
        found = super().statistics()
        return found.loc[self._logged_features()] if self._view["logged_view"] else found

    def __repr__(self) -> str:
        return f"{self.name or 'training set'} from the log of {self.view}: {self.outcomes or self.report}"

    def _logged_features(self) -> list[str]:
        if not (view := self._view["logged_view"]):
            return []
        names = [*(one["name"] for one in view["columns"] if not one["hidden"]), *outputs_of(view)]
        return [name for name in names if name in self._joined.columns]

    def _as_labels(self, view: Mapping[str, Any]) -> SpooledRows:
        """Without the logged features, unless `view` takes them as keys or inputs."""
        omitted = {*self._logged_features(), "log_statuses"} - {*dict(view["keys"]), *inputs_of(view)}
        omitted |= {*(one["name"] for one in view["columns"] if not one["hidden"]), *outputs_of(view)}
        parts = (part.drop_columns([one for one in self._joined.columns if one in omitted]) for part in self._parts())
        first = next(parts)
        return SpooledRows(first.schema, chain([first], parts))


class LogJob(DuckDBJob):
    """The `Job` for a `log_definition`."""

    def diagnose(self, pins: Mapping[str, Pin], visibility: Visibility) -> TrainingReport:
        """Each label takes its own row, and that is no leakage."""
        self._joined = replace(self._joined, report=TrainingReport(self.table.rows, self._joined.report.missing, {}))
        return self._joined.report

    def profile(self, online_rows: Mapping[int, Sequence[int]], requests: Mapping[str, Units]) -> str:
        view, logged = self._view["logged_view"], set(self._joined.columns)
        columns = [one for one in view["columns"] if not one["hidden"] and {one["name"], *one["keys"]} <= logged]
        requests = in_log(requests, self._view["added_keys"], {*logged, "request_id"})
        data = self._engine.connection.sql(self._with_keys())
        return statistics.profile(data, view | {"columns": columns}, online_rows, requests)

    def result(self, name: str | None, on_export: Callable[[str], None] | None) -> LogTrainingSet:
        rows = LogTrainingSet(self._engine, self._view, self._labels, self._joined, self._with_keys(), name, on_export)
        if counts := self._view.get("outcomes"):
            rows.outcomes = OutcomeReport(**counts)
        return rows
