"""The distinct values of a column with their counts, from which every constant is computed."""

import math
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray


@dataclass(frozen=True)
class Distribution:
    """`values` are ascending strings, integers or finite floats."""

    values: NDArray[Any]
    counts: NDArray[np.int64]
    nulls: int

    @staticmethod
    def of(values: pa.Array, counts: pa.Array) -> Distribution:
        """Converts values as expressions do, and adds up the counts of equal ones."""
        if pa.types.is_decimal(values.type):
            # Arrow's direct conversion does not always give the nearest float.
            values = values.cast(pa.string()).cast(pa.float64())
        if pa.types.is_floating(values.type):
            values = pc.if_else(pc.is_finite(values), pc.add(values.cast(pa.float64()), 0.0), None)
        elif pa.types.is_integer(values.type) or pa.types.is_boolean(values.type):
            values = values.cast(pa.int64())
        rows = pa.table({"value": values, "count": counts.cast(pa.int64())})
        present = rows.drop_null().group_by("value").aggregate([("count", "sum")]).sort_by("value")
        totals = present["count_sum"].to_numpy()
        return Distribution(present["value"].to_numpy(), totals, int(rows["count"].to_numpy().sum() - totals.sum()))

    def filled(self, value: float | str) -> Distribution:
        """The distribution after the nulls are replaced."""
        if not self.nulls:
            return self
        added = np.array([value], object if isinstance(value, str) else None)
        return Distribution.of(pa.array(np.append(self.values, added)), pa.array(np.append(self.counts, self.nulls)))

    def above(self, limit: float) -> Distribution:
        """The numbers that are greater than `limit` as floats, without nulls."""
        is_kept = self.values.astype(np.float64) > limit
        return Distribution(self.values[is_kept], self.counts[is_kept], 0)

    @property
    def rows(self) -> int:
        """The number of rows with a value."""
        return int(self.counts.sum())

    def moments(self) -> tuple[float, float]:
        """The mean and the population variance. They are not finite if they overflow."""
        numbers, shares = self.values.astype(np.float64), self.counts / self.rows
        with np.errstate(over="ignore", invalid="ignore"):
            mean = np.sum(numbers * shares)
            mean += np.sum((numbers - mean) * shares)
            return float(mean), float(np.sum((numbers - mean) ** 2 * shares))

    def most_frequent(self) -> Any:
        """The smallest one, if there are several."""
        at = int(self.counts.argmax())
        return self.values[at : at + 1].tolist()[0]

    def quantile(self, share: float) -> float:
        """Interpolates linearly between the nearest rows."""
        rank = (self.rows - 1) * share
        low, high = self._at(math.floor(rank)), self._at(math.ceil(rank))
        return low + (high - low) * (rank % 1)

    def cut_point(self, share: float) -> float:
        """The quantile that NumPy calls `averaged_inverted_cdf`."""
        rank = self.rows * share - 1
        low, high = self._at(math.floor(rank)), self._at(math.floor(rank) + 1)
        return high if rank % 1 else high - (high - low) / 2

    def _at(self, rank: int) -> float:
        """The value of a row in sorted order, or of the nearest end."""
        return float(self.values[np.searchsorted(self.counts.cumsum(), min(rank, self.rows - 1), side="right")])
