"""Materialization that passes Arrow columns to Stoa, where Feast's local engine builds a message for every value."""

import functools
from typing import Any, Literal

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
from feast import FeatureView, Field, utils
from feast.infra.common.materialization_job import MaterializationJobStatus, MaterializationTask
from feast.infra.compute_engines.dag.context import ExecutionContext
from feast.infra.compute_engines.local.arrow_table_value import ArrowTableValue
from feast.infra.compute_engines.local.compute import LocalComputeEngine, LocalComputeEngineConfig
from feast.infra.compute_engines.local.feature_builder import LocalFeatureBuilder
from feast.infra.compute_engines.local.job import LocalMaterializationJob
from feast.infra.compute_engines.local.nodes import LocalOutputNode
from feast.infra.registry.base_registry import BaseRegistry
from feast.protos.feast.types.EntityKey_pb2 import EntityKey

from ._columns import Column, key_columns
from ._store import StoaOnlineStore
from ._write import BATCH_ROWS, Rows, Writer

# For each member of Feast's Value: the Arrow types that are converted without Feast, and the type that they are cast
# to. Feast has rules of its own for all other combinations.
_INTEGERS = (pa.int8(), pa.int16(), pa.int32(), pa.uint8(), pa.uint16())
_DIRECT = {
    "bool_val": ((pa.bool_(),), pa.bool_()),
    "int32_val": (_INTEGERS, pa.int32()),
    "int64_val": ((*_INTEGERS, pa.uint32(), pa.int64()), pa.int64()),
    "float_val": ((pa.float32(), pa.float64()), pa.float32()),
    "double_val": ((pa.float64(),), pa.float64()),
    "string_val": ((pa.string(), pa.large_string()), pa.large_string()),
}


class StoaComputeEngineConfig(LocalComputeEngineConfig):  # type: ignore[misc]
    """The options of Feast's local engine."""

    type: Literal["feast_stoa.StoaComputeEngine"] = "feast_stoa.StoaComputeEngine"


class StoaComputeEngine(LocalComputeEngine):  # type: ignore[misc]
    """Feast's local engine, with a faster last step if the online store is Stoa."""

    def _materialize_one(self, registry: BaseRegistry, task: MaterializationTask, **_: Any) -> LocalMaterializationJob:
        job = f"{task.feature_view.name}-{task.start_time}-{task.end_time}"
        context = self.get_execution_context(registry, task)
        try:
            _Builder(registry, task, backend=self._get_backend(context)).build().execute(context)
        except Exception as error:
            return LocalMaterializationJob(job_id=job, status=MaterializationJobStatus.ERROR, error=error)
        return LocalMaterializationJob(job_id=job, status=MaterializationJobStatus.SUCCEEDED)


class _Builder(LocalFeatureBuilder):  # type: ignore[misc]
    def build_output_nodes(self, view: FeatureView, input_node: Any) -> LocalOutputNode:
        node = _Output("output", self.dag_root.view, inputs=[input_node])
        self.nodes.append(node)
        return node


class _Output(LocalOutputNode):  # type: ignore[misc]
    def execute(self, context: ExecutionContext) -> ArrowTableValue:
        view, config, store = self.feature_view, context.repo_config, context.online_store
        rows = self.get_single_table(context).data
        if not (isinstance(store, StoaOnlineStore) and view.online and view.batch_source and rows.num_rows):
            return super().execute(context)
        utils._validate_vector_field_lengths(rows, view)
        features = [field.name for field in view.features]
        with Writer(view.name, config.online_store.on_bad) as writer:
            for batch in rows.to_batches(BATCH_ROWS):
                if batch.num_rows:
                    store._write(config, view, features, writer, functools.partial(_rows, view, batch))
        if view.offline:
            context.offline_store.offline_write_batch(
                config=config, feature_view=view, table=rows, progress=lambda _: None
            )
        context.node_outputs[self.name] = output = ArrowTableValue(data=rows)
        return output


def _rows(view: FeatureView, batch: pa.RecordBatch, columns: list[Column]) -> Rows:
    keys = {field.name: _converted_by_feast(batch, field) for field in view.entity_columns}
    source = view.batch_source
    return Rows(
        keys or key_columns([EntityKey()] * batch.num_rows),
        _times(batch, source.timestamp_field),
        _times(batch, source.created_timestamp_column) if source.created_timestamp_column else [None] * batch.num_rows,
        [_values(batch, field, column) for field, column in zip(view.features, columns, strict=True)],
    )


def _values(batch: pa.RecordBatch, field: Field, column: Column) -> list[Any]:
    given = batch.column(field.name) if field.name in batch.column_names else None
    accepted, stored = _DIRECT.get(column.member or "", ((), None))
    if given is None or not column.is_plain or given.type not in accepted:
        return [column.encode(value) for value in _converted_by_feast(batch, field)]
    if pa.types.is_floating(stored):
        # Feast stores NaN as null.
        given = pc.if_else(pc.is_nan(given), None, given)
    given = given.cast(stored)
    return list(given.to_pylist() if given.null_count else given.to_numpy(zero_copy_only=False).tolist())


def _converted_by_feast(batch: pa.RecordBatch, field: Field) -> list[Any]:
    return list(utils._columns_to_proto_values(batch, [(field.name, field.dtype.to_value_type())])[field.name])


def _times(batch: pa.RecordBatch, name: str) -> list[int | None]:
    times = pd.to_datetime(batch.column(name).to_numpy(zero_copy_only=False), utc=True).tz_localize(None)
    return list(pa.array(times.to_numpy().astype("datetime64[us]"), from_pandas=True).cast(pa.int64()).to_pylist())
