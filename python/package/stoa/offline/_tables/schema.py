"""The columns of a history table."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import groupby
from typing import Any, Literal

import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import record_batch, type_of

TIME = pa.timestamp("us", "UTC")
MONTH = "_month"
"""The partition column. It is in the table's schema but not in its files."""

ORIGIN = "_aggregates"
"""In a feature group with aggregates: the stream and offset of an event, if its writer gave them."""

LOG_ENTITY = "stoa_log_row"
"""The entity of the logs of views."""

# Longer than the range of event times, and small enough to subtract from one.
_LIFETIME_US = 1 << 61

_EXACT_SQL = "aggregates_exact_sql"

Source = Literal["stream", "baseline", "backfill"]

_DETAILS = [
    ("_supplied", pa.string()),
    ("_deleted", pa.bool_()),
    ("_sequence", pa.int64()),
    ("_arrival_time", TIME),
    ("_order", pa.int64()),
    ("_source", pa.string()),
]


@dataclass(frozen=True)
class FeatureSpec:
    position: int
    name: str
    type: str
    quantized: bool
    dropped: bool
    default: str | None
    """The encoded value, in hexadecimal."""

    @property
    def declared_type(self) -> pa.DataType:
        """The type that reads return."""
        return type_of(self.type)

    @property
    def stored_type(self) -> pa.DataType:
        """The widest type that the feature can be given, so that widening it rewrites no files."""
        declared = self.declared_type
        if pa.types.is_integer(declared):
            return pa.int64()
        if pa.types.is_floating(declared) and not self.quantized:
            return pa.float64()
        return pa.list_(pa.field("element", declared.value_type)) if declared.num_fields else declared

    @cached_property
    def identity(self) -> tuple[str, str]:
        """Features of different generations share a column if this is equal."""
        return self.name, str(self.stored_type) if self.type.startswith(("Int", "Float")) else self.type

    def default_value(self) -> pa.Array | None:
        """The default as an array of one value of the declared type."""
        if self.default is None:
            return None
        return record_batch(_native.decode_value(self.type, bytes.fromhex(self.default))).column(0)


@dataclass(frozen=True)
class AggregateSpec:
    position: int
    function: str
    of: int | None
    limit: int | None
    window_us: int
    hop_us: int
    filter_sql: str | None
    """See `Filter::sql` and `Filter::exact_sql` in protocol/src/expression/filter.rs."""
    inputs: list[int]
    """The positions of the features that it depends on."""
    among: int | None = None
    """For `most_frequent`: how many of the newest values it considers."""
    aligned: Sequence[int] = ()
    """For `last`: the inputs of all lists that are aligned with it, including its own."""

    @property
    def span_us(self) -> int:
        """The greatest age at which an event counts. A lifetime aggregate has a window and hop of 0."""
        return self.window_us + self.hop_us or _LIFETIME_US


class GroupSpec:
    """A feature group's definition, from `_native.Group.definition`. `definition` can be stored as JSON.

    `earlier` has the features that its table has columns for, which can be those of other generations.
    """

    def __init__(self, definition: Mapping[str, Any], earlier: Sequence[Mapping[str, Any]] = ()) -> None:
        self._earlier = earlier
        self.definition = {**portable(definition), "keys": [list(key) for key in definition["keys"]]}
        self.id: int = definition["id"]
        self.name: str = definition["name"]
        self.keys: dict[str, str] = dict(definition["keys"])
        self.schema_version: int = definition["schema_version"]
        self.ttl_us: int | None = definition["ttl_us"]
        self.serve_last: bool = definition["serve_last"]
        self.late_horizon_us: int = definition["late_horizon_us"]
        self.features = _features_of(definition["features"])
        self.aggregates = {one["position"]: AggregateSpec(**one) for one in definition.get("aggregates", ())}
        for position, sql in definition.get(_EXACT_SQL, {}).items():
            self.aggregates[int(position)] = replace(self.aggregates[int(position)], filter_sql=sql)
        self.span_us: int = max((one.span_us for one in self.aggregates.values()), default=0)
        """The greatest age at which an event counts in an aggregate."""
        self.has_lifetime = self.span_us == _LIFETIME_US
        self.event_id: list[int] = definition.get("event_id", [])
        """The positions of the features that identify an event of a key."""
        self.is_log: bool = definition.get("entity") == LOG_ENTITY
        self.logged_columns = [(name, self.features[at]) for name, at in definition.get("logged_columns", ())]
        """In a log: each name and alias of a feature that can hold keys."""

    def with_aggregates_of(self, archived: GroupSpec) -> GroupSpec:
        """A grant hides aggregates and their inputs. `archived` is the same definition from the history table."""
        if self.aggregates or not archived.aggregates:
            return self
        parts = [part for part in archived.definition if part.startswith(("features", "aggregates", "event_id"))]
        return GroupSpec(self.definition | {part: archived.definition[part] for part in parts})

    def with_definition(self, definition: Mapping[str, Any]) -> GroupSpec:
        """Another definition for the same table."""
        return GroupSpec(definition, self.stored_columns)

    def extends(self, older: GroupSpec) -> bool:
        """Whether schema changes can have led from that definition to this one."""
        ours, theirs = ([one.identity for one in spec.features] for spec in (self, older))
        return self.id == older.id and self.schema_version >= older.schema_version and ours[: len(theirs)] == theirs

    @cached_property
    def columns(self) -> dict[tuple[str, str], FeatureSpec]:
        """By a feature's identity: the name of its column, and its position in `_supplied`."""
        columns: dict[tuple[str, str], FeatureSpec] = {}
        names = set()
        for one in (*_features_of(self._earlier), *self.features):
            if one.identity not in columns:
                name = f"_{len(columns)}_{one.name}" if one.name in names else one.name
                columns[one.identity] = replace(one, position=len(columns), name=name)
                names.add(name)
        return columns

    @property
    def stored_columns(self) -> list[dict[str, Any]]:
        """For `State.columns`."""
        return [{"name": name, "type": one.type, "quantized": one.quantized} for (name, _), one in self.columns.items()]

    @property
    def erasable_columns(self) -> list[tuple[str, str]]:
        """The names and types by which erasures find keys."""
        return [*self.keys.items(), *((name, one.type) for name, one in self.logged_columns)]

    @property
    def span_columns(self) -> list[str]:
        """The columns that decide whether a row is in a `Span`."""
        return ["_order", "_arrival_time", *[ORIGIN] * (ORIGIN in self.schema.names)]

    @cached_property
    def schema(self) -> pa.Schema:
        """The columns of new files. Older files lack the features that were added since."""
        keys = [(name, type_of(kind)) for name, kind in self.keys.items()]
        features = [(one.name, one.stored_type) for one in self.columns.values()]
        return pa.schema([*keys, ("_event_time", TIME), *features, *_DETAILS])


def portable(definition: Mapping[str, Any]) -> dict[str, Any]:
    """The definition without unused options of aggregates, which readers of history format 3 would fail on."""
    aggregates = [
        {name: value for name, value in one.items() if value or name not in ("among", "aligned")}
        for one in definition.get("aggregates", ())
    ]
    stored = {name: value for name, value in definition.items() if name not in ("logged_columns", _EXACT_SQL)}
    if exact_sql := definition.get(_EXACT_SQL):
        stored[_EXACT_SQL] = exact_sql
    if logged := definition.get("logged_columns"):
        stored["logged_columns"] = [list(column) for column in logged]
    return {**stored, "aggregates": aggregates} if aggregates else stored


def _features_of(features: Iterable[Mapping[str, Any]]) -> list[FeatureSpec]:
    return [
        FeatureSpec(position, one["name"], one["type"], one["quantized"], one.get("dropped", False), one.get("default"))
        for position, one in enumerate(features)
    ]


def rows_of(spec: GroupSpec, chunk: tuple[list[int], _native.NamedBuffers], source: Source) -> pa.Table:
    """The rows of a native chunk, for `FileWriter.write`. Only the supplied features have columns."""
    positions, buffers = chunk
    rows = pa.Table.from_batches([record_batch(buffers)])
    columns = {spec.features[at].name: spec.columns[spec.features[at].identity] for at in positions}
    rows = rows.rename_columns([columns[name].name if name in columns else name for name in rows.column_names])
    supplied = encode_supplied(column.position for column in columns.values())
    rows = rows.append_column("_supplied", pc.if_else(rows["_deleted"], "", supplied))
    rows = rows.append_column("_source", pa.repeat(source, len(rows)))
    return rows.cast(pa.schema([spec.schema.field(name) for name in rows.column_names]))


def conform(rows: pa.Table, schema: pa.Schema) -> pa.Table:
    """The rows with exactly the columns of `schema`. Missing ones are null."""
    present = dict(zip(rows.column_names, rows.columns, strict=True))
    nulls = {kind: pa.nulls(len(rows), kind) for kind in {one.type for one in schema if one.name not in present}}
    return pa.table([present[one.name] if one.name in present else nulls[one.type] for one in schema], schema=schema)


def encode_supplied(positions: Iterable[int]) -> str:
    """For example, `0-2,5` for 0, 1, 2 and 5."""
    runs = ([one for _, one in run] for _, run in groupby(enumerate(sorted(positions)), lambda at: at[1] - at[0]))
    return ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)


def decode_supplied(text: str) -> list[int]:
    runs = (run.split("-") for run in text.split(",") if run)
    return [position for run in runs for position in range(int(run[0]), int(run[-1]) + 1)]
