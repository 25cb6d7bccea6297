"""The result of `View.scoring_set`."""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import chain
from typing import Any

import pyarrow as pa
from numpy.typing import DTypeLike, NDArray

from ..._terminal import join_lines
from .._tables.schema import TIME
from .._tables.state import HistoryGap
from .._training.export import with_pandas_types
from .._training.join import TrainingReport, names_by_value
from .._training.spooled_rows import SpooledRows
from .._training.training_set import feature_matrix


@dataclass(frozen=True)
class ScoringReport:
    view: str
    at: datetime
    """The time of the values, in UTC."""
    keys_from: list[str]
    """The feature groups whose keys were listed."""
    rows: int
    missing: dict[str, int]
    """By feature: in how many rows its feature group had no row, or a deleted or expired one."""
    gaps: dict[str, list[HistoryGap]]
    """By feature group: the accepted gaps, in which keys and values may have been lost."""

    @staticmethod
    def of(
        view: str, at_us: int, keys_from: list[str], joined: TrainingReport, gaps: dict[str, list[HistoryGap]]
    ) -> ScoringReport:
        return ScoringReport(view, pa.scalar(at_us, TIME).as_py(), keys_from, joined.rows, joined.missing, gaps)

    def __str__(self) -> str:
        lines = [
            f"scoring set of {self.view} at {self.at:%Y-%m-%dT%H:%M:%SZ}: {self.rows:,} row{'s' * (self.rows != 1)}",
            f"  keys from {', '.join(self.keys_from)}",
        ]
        for count, names in sorted(names_by_value(self.missing).items(), reverse=True):
            lines.append(f"  {count:,} ({count / self.rows:.1%}) without a feature row: {names}")
        lines += [f"  gap in {group} {gap}" for group, gaps in self.gaps.items() for gap in gaps]
        return join_lines(lines)


class ScoringSet(SpooledRows):
    """The view's keys, inputs and features, sorted by the listed keys.

    The rows are in a temporary file until this is garbage collected.
    """

    def __init__(
        self,
        parts: Iterator[pa.Table],
        features: Mapping[str, pa.DataType],
        report: ScoringReport,
        on_export: Callable[[str], None] | None,
    ) -> None:
        first = next(parts)
        super().__init__(first.schema, chain([first], parts), on_export)
        self.report, self._feature_types = report, features

    def to_numpy(
        self, columns: Sequence[str] | None = None, *, dtype: DTypeLike | None = None, missing: float = math.nan
    ) -> NDArray[Any]:
        """Returns the matrix that `Answer.to_numpy` gives for these features. It has no keys or inputs."""
        return feature_matrix(self.report.view, self._feature_types, self._parts(), columns, dtype, missing)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yields the rows in order, about 32 MiB at a time. Their `to_pandas` has nullable integers and booleans."""
        metadata = with_pandas_types(self.schema, {}).metadata
        for part in self._parts():
            yield from filter(len, part.replace_schema_metadata(metadata).to_batches())

    def __repr__(self) -> str:
        return str(self.report)
