"""Building a training set on Spark. Only counts and other summaries reach the driver."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pyspark.sql import functions

from . import _statistics
from ._join import Joined, LabelTable, join
from ._join_history import Pin
from ._labels import SavedLabels
from ._spark import Spark, hadoop_uri
from ._spark_labels import ROW, keys_and_times
from ._storage import Storage


class SparkJob:
    """A `Job`. `labels` is a DataFrame of `session`, or `SavedLabels`."""

    def __init__(self, session: Any, view: Mapping[str, Any], labels: Any, time: str) -> None:
        self._engine = engine = Spark(session)
        if isinstance(labels, SavedLabels):
            labels = engine.read(labels.storage, labels.paths).orderBy("_metadata.file_name", "_metadata.row_index")
        self._names = [engine.quote(name) for name in labels.columns]
        try:
            # Evaluated once, since both the numbers and a sample or limit before them could come out differently.
            self._labels = labels.withColumn(ROW, functions.monotonically_increasing_id()).localCheckpoint()
            relation = keys_and_times(engine, engine.register(self._labels), labels.dtypes, view, time)
            self.table = LabelTable.of(engine, relation)
        except BaseException:
            self.close()
            raise

    def join(self, view: Mapping[str, Any], pins: Mapping[str, Pin], as_served: bool) -> Joined:
        self._view, self._joined = view, join(self._engine, view, pins, self.table, as_served=as_served)
        return self._joined

    def profile(self) -> str:
        keys = [f"l._key_{at} AS {self._engine.quote(name)}" for at, (name, _) in enumerate(self._view["keys"])]
        joined = f"{self.table.relation} l JOIN {self._joined.relation} r ON l._row = r._row"
        relation = self._engine.store(f"SELECT {', '.join(keys)}, r.* FROM {joined}")
        return _statistics.profile(self._engine.session.table(relation), self._view)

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
        joined = f"{engine.register(self._labels)} l JOIN {self._joined.relation} r ON l.{ROW} = r._row"
        frame = engine.session.sql(f"SELECT {', '.join(columns)} FROM {joined} ORDER BY l.{ROW}")
        frame.training_report = self._joined.report
        self.close()
        return frame

    def close(self) -> None:
        self._engine.close()
