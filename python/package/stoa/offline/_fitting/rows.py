"""The rows that encoders are fitted on. The engine that holds them counts their values."""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import compress
from typing import Any, Protocol

import numpy as np
import pandas as pd
import pyarrow as pa

from ... import _native
from ..._arrow import record_batch, type_of
from ..._columns import is_spark_frame
from ..._inputs import input_values
from ..._link import Link
from ...errors import InvalidInput
from .._training.label_values import find_inputs
from .._training.on_demand import BATCH_ROWS, inputs_of
from .._training.training_set import TrainingSet
from .distribution import Distribution
from .erased_rows import erased_rows, warn_of_erased_rows


class FitRows(Protocol):
    """The selected rows of a training set."""

    name: str | None
    view: Mapping[str, Any]
    count: int

    def has_values(self, column: str) -> bool:
        """Whether `distribution` can read the column. It cannot read a key, nor a feature that a log omits."""

    def distribution(self, column: str, kind: str, limit: int | None = None) -> Distribution:
        """The values of a feature or input. With a `limit`, it may stop at that many distinct ones."""

    def distinct_keys(self, keys: Sequence[str], column: str) -> int:
        """How many different keys have a value in the column."""


def fit_rows(link: Link, training: Any, rows: Any) -> FitRows:
    if isinstance(training, TrainingSet):
        return _DuckDBRows(link, training, rows)
    if is_spark_frame(training) and "training_definition" in vars(training):
        warn_of_erased_rows(vars(training).get("_erased_groups", ()), stacklevel=5)
        return _SparkRows(training, rows)
    raise InvalidInput(
        f"expected the unchanged result of training_set(), got {type(training).__name__}; select a part with rows="
    )


class _DuckDBRows:
    def __init__(self, link: Link, training: TrainingSet, rows: Any) -> None:
        self._training, self.name, self.view = training, training.name, training._view
        self.view = self.view.get("logged_view") or self.view
        self._mask = np.ones(len(training), bool) if rows is None else np.asarray(rows)
        if self._mask.dtype != bool or self._mask.shape != (len(training),):
            raise InvalidInput(f"rows must have True or False for each of the {len(training):,} labels")
        if isinstance(rows, pd.Series) and not rows.index.equals(training._labels.to_pandas().index):
            raise InvalidInput(
                "rows and the labels have different indexes; compute it from the labels as they were given"
            )
        self._mask = self._mask & ~erased_rows(link, training)
        self.count = int(self._mask.sum())

    def has_values(self, column: str) -> bool:
        return column in self._training._joined.columns or column in inputs_of(self._training._view)

    def distribution(self, column: str, kind: str, limit: int | None = None) -> Distribution:
        if column in inputs_of(self._training._view):
            values = input_values(column, kind, compress(self._training._labels.values(column), self._mask))
            return _of_input(column, kind, Counter(values))
        found = self._query(f'SELECT "{column}", count(*) FROM data GROUP BY 1 LIMIT {limit or "NULL"}')
        return Distribution.of(found[0].combine_chunks().cast(type_of(kind)), found[1].combine_chunks())

    def distinct_keys(self, keys: Sequence[str], column: str) -> int:
        names = ", ".join(f'"{key}"' for key in keys)
        has_value = f'isfinite(CAST("{column}" AS DOUBLE))'
        return int(self._query(f"SELECT count(DISTINCT row({names})) FROM data WHERE {has_value}")[0][0].as_py())

    def _query(self, sql: str) -> pa.Table:
        data = f"SELECT * FROM ({self._training._with_keys}) POSITIONAL JOIN mask WHERE _selected"
        with self._training._engine.connection.cursor() as cursor:
            cursor.register("mask", pa.table({"_selected": self._mask}))
            return cursor.sql(f"WITH data AS ({data}) {sql}").to_arrow_reader().read_all()


class _SparkRows:
    def __init__(self, frame: Any, rows: Any) -> None:
        self.name, self.view = frame.training_name, frame.training_definition
        self._frame = frame if rows is None else frame.where(rows)
        self.count = int(self._frame.count())

    def has_values(self, column: str) -> bool:
        return column not in dict(self.view["keys"])

    def distribution(self, column: str, kind: str, limit: int | None = None) -> Distribution:
        source = find_inputs(self._frame.columns, self.view).get(column)
        values = self._frame.select(self._frame["`" + (source or column).replace("`", "``") + "`"].alias("value"))
        counts = values.groupBy("value").count()
        found = counts.take(limit) if limit else counts.collect()
        if source:
            return _of_input(column, kind, dict(found))
        return Distribution.of(
            pa.array([row[0] for row in found], type_of(kind)), pa.array([row[1] for row in found], pa.int64())
        )

    def distinct_keys(self, keys: Sequence[str], column: str) -> int:
        if missing := [key for key in keys if key not in self._frame.columns]:
            raise InvalidInput(
                f"{column} is personal, so the Spark frame needs a column {missing[0]} to count its keys"
            )
        has_value = f"abs(CAST(`{column}` AS DOUBLE)) < double('inf')"
        return int(self._frame.where(has_value).select(*keys).distinct().count())


def _of_input(name: str, kind: str, counts: Mapping[Any, int]) -> Distribution:
    """Labels can have an input in any form that reads accept, so the evaluator converts it."""
    feature = {"name": "output" if name == "value" else "value", "type": "", "expression": f'"{name}"', "stored": ()}
    definition, given = {"inputs": [[name, kind]], "features": [feature]}, input_values(name, kind, counts)
    batches = (given[start : start + BATCH_ROWS] for start in range(0, len(given), BATCH_ROWS))
    parts = [record_batch(_native.evaluate(definition, [], [batch], [0] * len(batch)))[0] for batch in batches]
    return Distribution.of(pa.concat_arrays(parts), pa.array(list(counts.values())))
