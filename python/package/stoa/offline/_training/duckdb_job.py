"""Building a training set on DuckDB."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any

import duckdb
import pyarrow.parquet as pq

from ..._progress import Meter
from ..._temporary import using_temporary_space
from .._engines.duckdb import DuckDB, parquet_relation
from .._queries.visibility import Visibility
from .._tables.pins import Pin
from .._tables.storage import Storage
from . import statistics
from .export import decode_categoricals
from .join import Joined, LabelTable, TrainingReport, join
from .labels import SavedLabels, download, open_labels
from .null_causes import with_null_causes
from .on_demand import BATCH_ROWS, Evaluator
from .request_columns import Units
from .roles import named_keys
from .training_set import TrainingSet


def join_labels(
    view: Mapping[str, Any],
    pins: Mapping[str, Pin],
    labels: Any,
    time: str,
    *,
    as_served: bool = False,
    details: bool = False,
    memory_limit: int | str | None = None,
    meter: Meter | None = None,
) -> TrainingSet:
    """The whole job, without a cluster. See `join.join`."""
    job = DuckDBJob(view, labels, time, memory_limit, meter)
    job.join(view, pins, Visibility(as_served), details)
    return job.result(None, None)


class DuckDBJob:
    """The `Job` that runs on DuckDB."""

    keeps_inputs = False

    def __init__(
        self, view: Mapping[str, Any], labels: Any, time: str, memory_limit: int | str | None, meter: Meter | None
    ) -> None:
        self._engine = engine = DuckDB(memory_limit, meter)
        self._labels = open_labels(labels, view, time, engine.directory)
        self.table = LabelTable.of(engine, engine.load(self._labels.keys_and_times(), self._labels.rows))

    def join(
        self, view: Mapping[str, Any], pins: Mapping[str, Pin], visibility: Visibility, details: bool = False
    ) -> Joined:
        self._view = view
        self._joined = join(self._engine, view, pins, self.table, visibility, details=details)
        if view.get("on_demand"):
            self._joined = self._with_on_demand(Evaluator(view, keeps_inputs=self.keeps_inputs))
        return self._joined

    def diagnose(self, pins: Mapping[str, Pin], visibility: Visibility) -> TrainingReport:
        self._joined = with_null_causes(self._engine, self._view, pins, self.table, visibility, self._joined)
        return self._joined.report

    def count_labels(self, after_us: int, before_us: int) -> int:
        return self.table.count_between(self._engine, after_us, before_us)

    def profile(self, online_rows: Mapping[int, Sequence[int]], requests: Mapping[str, Units]) -> str:
        return statistics.profile(self._engine.connection.sql(self._with_keys()), self._view, online_rows, requests)

    def save_labels(self, storage: Storage, stem: str) -> list[str]:
        with (local := self._write_labels()).open("rb") as file:
            storage.write(path := f"{stem}.parquet", file)
        local.unlink()
        return [path]

    def has_labels(self, storage: Storage, paths: Sequence[str]) -> bool:
        saved, given = download(SavedLabels(storage, paths), self._engine.directory), self._write_labels()
        if pq.read_schema(saved[0]).names != pq.read_schema(given).names:
            return False
        # Unlike Arrow, SQL takes NaN as equal to itself.
        old, new = (f"(SELECT row(*COLUMNS(*)) AS r FROM {parquet_relation(one)})" for one in (saved, [given]))
        try:
            return not self._engine.fetch(
                f"SELECT 1 FROM {old} a POSITIONAL JOIN {new} b WHERE a.r IS DISTINCT FROM b.r LIMIT 1"
            )
        except duckdb.BinderException, duckdb.ConversionException:
            return False
        finally:
            given.unlink()

    def result(self, name: str | None, on_export: Callable[[str], None] | None) -> TrainingSet:
        return TrainingSet(self._engine, self._view, self._labels, self._joined, self._with_keys(), name, on_export)

    def close(self) -> None:
        self._engine.close()

    def _with_on_demand(self, evaluator: Evaluator) -> Joined:
        engine, joined = self._engine, self._joined
        keys = named_keys(engine, self._view, evaluator.keys)
        columns = ", ".join(["l._row", "l._time", *keys, *map(engine.quote, evaluator.stored)])
        rows = engine.read(
            f"SELECT {columns} FROM {self.table.relation} l POSITIONAL JOIN {joined.relation} r", BATCH_ROWS
        )
        inputs = [self._labels.values(name) for name in evaluator.inputs]
        computed = engine.load((one for part in rows for one in evaluator.evaluate(part, inputs)), self.table.rows)
        relation = engine.store(f"SELECT r.*, c.* EXCLUDE (_row) FROM {joined.relation} r POSITIONAL JOIN {computed} c")
        engine.drop(joined.relation, computed)
        return replace(joined, relation=relation, columns=[*joined.columns, *evaluator.outputs])

    def _with_keys(self) -> str:
        keys = named_keys(self._engine, self._view, dict(self._view["keys"]))
        return f"SELECT {', '.join(keys)}, r.* FROM {self.table.relation} l POSITIONAL JOIN {self._joined.relation} r"

    @using_temporary_space()
    def _write_labels(self) -> Path:
        path, parts = self._engine.directory / "labels.parquet", map(decode_categoricals, self._labels.stored_parts())
        first = next(parts)
        with pq.ParquetWriter(path, first.schema, compression="zstd") as writer:
            for part in chain([first], parts):
                writer.write_table(part)
        return path
