"""Building a training set on Spark. Only counts and other summaries reach the driver."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa
from pyspark.sql import functions

from ..._arrow import type_of
from ..._spark.serverless import explaining_serverless
from .._engines.spark import Spark, hadoop_uri, spark_type
from .._queries.visibility import Visibility
from .._tables.pins import Pin
from .._tables.storage import Storage
from . import statistics
from .join import Joined, LabelTable, TrainingReport, join
from .label_values import find_inputs
from .labels import SavedLabels
from .null_causes import with_null_causes
from .on_demand import Evaluator
from .request_columns import Units
from .roles import named_keys
from .spark_labels import ROW, keys_and_times


class SparkJob:
    """The `Job` that runs on Spark. `labels` is a DataFrame of `session`, or `SavedLabels`."""

    keeps_inputs = False

    def __init__(self, session: Any, view: Mapping[str, Any], labels: Any, time: str) -> None:
        self._engine = engine = Spark(session)
        if isinstance(labels, SavedLabels):
            labels = engine.read(labels.storage, labels.paths).orderBy("_metadata.file_name", "_metadata.row_index")
        self._names = [engine.quote(name) for name in labels.columns]
        try:
            with explaining_serverless():
                # Evaluated once, since both the numbers and a sample or limit before them could come out differently.
                self._labels = labels.withColumn(ROW, functions.monotonically_increasing_id()).localCheckpoint()
            relation = keys_and_times(engine, engine.register(self._labels), labels.dtypes, view, time)
            self.table = LabelTable.of(engine, relation)
        except BaseException:
            self.close()
            raise

    def join(self, view: Mapping[str, Any], pins: Mapping[str, Pin], visibility: Visibility) -> Joined:
        self._view, self._joined = view, join(self._engine, view, pins, self.table, visibility)
        if view.get("on_demand"):
            self._joined = self._with_on_demand(Evaluator(view, keeps_inputs=self.keeps_inputs))
        return self._joined

    def diagnose(self, pins: Mapping[str, Pin], visibility: Visibility) -> TrainingReport:
        self._joined = with_null_causes(self._engine, self._view, pins, self.table, visibility, self._joined)
        return self._joined.report

    def count_labels(self, after_us: int, before_us: int) -> int:
        return self.table.count_between(self._engine, after_us, before_us)

    def profile(self, online_rows: Mapping[int, Sequence[int]], requests: Mapping[str, Units]) -> str:
        keys = named_keys(self._engine, self._view, dict(self._view["keys"]))
        joined = f"{self.table.relation} l JOIN {self._joined.relation} r ON l._row = r._row"
        relation = self._engine.store(f"SELECT {', '.join(keys)}, r.* FROM {joined}")
        return statistics.profile(self._engine.session.table(relation), self._view, online_rows, requests)

    def save_labels(self, storage: Storage, stem: str) -> list[str]:
        # The row numbers rise with the partitions, and so do the names of their files.
        self._labels.drop(ROW).write.option("maxRecordsPerFile", 0).parquet(hadoop_uri(storage, stem))
        return sorted(entry.path for entry in storage.list(stem) if entry.path.endswith(".parquet"))

    def has_labels(self, storage: Storage, paths: Sequence[str]) -> bool:
        saved, given = self._engine.read(storage, paths), self._labels.drop(ROW)
        if saved.columns != given.columns or saved.count() != self.table.rows:
            return False
        # As JSON, because Spark cannot compare maps.
        exact = {"timestampFormat": "yyyy-MM-dd HH:mm:ss.SSSSSSXXX", "timestampNTZFormat": "yyyy-MM-dd HH:mm:ss.SSSSSS"}
        text = functions.to_json(functions.struct(*self._names), exact)
        return bool(saved.select(text).exceptAll(given.select(text)).isEmpty())

    def result(self, name: str | None, on_export: Callable[[str], None] | None) -> Any:
        engine, features = self._engine, map(self._engine.quote, self._joined.columns)
        columns = [*(f"l.{name}" for name in self._names), *(f"r.{name}" for name in features)]
        labels, rows = self._labels.alias("l"), engine.frame(self._joined.relation).alias("r")
        frame = labels.join(rows, functions.expr(f"l.{ROW} = r._row")).orderBy(f"l.{ROW}").selectExpr(*columns)
        frame.training_report = self._joined.report
        frame.training_name, frame.training_definition = name, self._view
        self.close()
        return frame

    def close(self) -> None:
        self._engine.close()

    def _with_on_demand(self, evaluator: Evaluator) -> Joined:
        """Runs the evaluator in Python workers, which must be able to import stoa."""

        def evaluate(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
            for batch in batches:
                inputs = [iter(batch[name].to_pylist()) for name in evaluator.inputs]
                for part in evaluator.evaluate(pa.table(batch), inputs):
                    yield from _with_lists(part).to_batches()

        engine, joined, quote = self._engine, self._joined, self._engine.quote
        columns = ["l._row", "l._time", *(f"r.{quote(name)}" for name in evaluator.stored)]
        columns += named_keys(engine, self._view, evaluator.keys)
        sources = find_inputs(self._labels.drop(ROW).columns, self._view)
        columns += [f"i.{quote(sources[name])} AS {quote(name)}" for name in evaluator.inputs]
        rows = engine.session.sql(f"""
            SELECT {", ".join(columns)} FROM {self.table.relation} l JOIN {joined.relation} r ON l._row = r._row
            JOIN {engine.register(self._labels)} i ON l._row = i.{ROW}""")
        kinds = evaluator.outputs | evaluator.kept_inputs
        schema = ", ".join(f"{quote(name)} {spark_type(type_of(kind))}" for name, kind in kinds.items())
        computed = engine.register(rows.mapInArrow(evaluate, f"_row BIGINT, {schema}"))
        relation = engine.store(f"SELECT * FROM {joined.relation} r JOIN {computed} c USING (_row)")
        engine.drop(joined.relation, computed)
        return replace(joined, relation=relation, columns=[*joined.columns, *evaluator.outputs])


def _with_lists(rows: pa.Table) -> pa.Table:
    """Spark has no arrays of a fixed size."""
    kinds = [pa.list_(kind.value_type) if pa.types.is_fixed_size_list(kind) else kind for kind in rows.schema.types]
    return rows.cast(pa.schema(zip(rows.column_names, kinds, strict=True)))
