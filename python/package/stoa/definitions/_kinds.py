"""The kinds of definitions. Fields that are None are omitted. Other definitions are given as objects or by name."""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from datetime import date, datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, Unpack

from .._imports import importing
from ..errors import InvalidInput
from ..types import FeatureType, KeyType

if TYPE_CHECKING:
    from .._file_options import FileOptions

Unit = Literal["s", "ms", "us", "ns", "date"]


@dataclass(frozen=True)
class Deprecated:
    """A deprecation notice: the removal date and the replacement."""

    on: date | str
    use: "str | FeatureGroup | FeatureView | None" = None


@dataclass(frozen=True, kw_only=True)
class Access:
    """A project's access rules."""

    owners: Sequence[str] | None = None
    writers: Sequence[str] | None = None
    readers: Sequence[str] | None = None
    personal: Sequence[str] | None = None
    audit_reads: float | None = None


@dataclass(frozen=True, kw_only=True)
class Quota:
    """A project's resource limits per node."""

    requests_per_s: int | None = None
    rows_per_s: int | None = None
    mib_per_s: int | None = None
    at_once: int | None = None
    memory_mib: int | None = None


@dataclass(frozen=True)
class _Named:
    name: str
    _: KW_ONLY
    description: str | None = None
    owner: str | None = None
    tags: Sequence[str] | None = None
    deprecated: Deprecated | None = None

    @property
    def full_name(self) -> str:
        """The name that other definitions use to refer to this one."""
        return self.name


@dataclass(frozen=True, kw_only=True)
class Project(_Named):
    """A team's namespace."""

    access: Access | None = None
    quota: Quota | None = None
    pool: str | None = None
    cluster: str | None = None
    mirrors: Sequence[str] | None = None
    documentation: str | None = None


@dataclass(frozen=True, kw_only=True)
class Entity(_Named):
    """The thing that features describe: `Entity("product", keys={"product_id": Int64})`."""

    keys: Mapping[str, KeyType]
    partition_by: Sequence[str] | None = None


@dataclass(frozen=True)
class Feature:
    """A column of a feature group."""

    name: str
    type: FeatureType
    _: KW_ONLY
    description: str | None = None
    default: object = None
    aliases: Sequence[str] | None = None
    unit: Unit | None = None
    storage: Literal["float16", "int8_scaled"] | None = None
    dropped: bool | None = None
    freshness: timedelta | str | None = None
    freshness_share: float | None = None
    owner: str | None = None
    tags: Sequence[str] | None = None
    personal: bool | None = None


@dataclass(frozen=True)
class Aggregate:
    """A function of a key's recent events: `Aggregate("spend_7d", "sum", of="amount", window="7d")`."""

    name: str
    function: Literal["count", "sum", "mean", "stddev", "min", "max", "last", "most_frequent", "distinct"]
    _: KW_ONLY
    window: timedelta | str
    """A duration, or `"lifetime"`."""
    of: str | None = None
    limit: int | None = None
    among: int | None = None
    """The number of newest values that `most_frequent` considers, which a new one must state."""
    align: str | None = None
    """`last` lists with the same label hold the same events in the same order."""
    hop: timedelta | str | None = None
    filter: str | None = None
    description: str | None = None
    owner: str | None = None
    tags: Sequence[str] | None = None
    personal: bool | None = None


@dataclass(frozen=True)
class Check:
    """A condition that written rows must meet: `Check("price_range", "price BETWEEN 0 AND 500")`."""

    name: str
    expression: str
    _: KW_ONLY
    mostly: float | None = None
    """The share of a load's rows that must pass. Failing rows are then written."""
    on_failure: Literal["reject", "warn"] | None = None


@dataclass(frozen=True)
class EventId:
    """The features that identify an event. A key remembers its newest `limit` IDs within the `horizon`."""

    columns: str | Sequence[str]
    _: KW_ONLY
    horizon: timedelta | str | None = None
    limit: int | None = None


@dataclass(frozen=True)
class EventTime:
    """The event time column and the unit of its numeric values."""

    column: str
    unit: Unit | None = None


@dataclass(frozen=True, kw_only=True)
class _Versioned(_Named):
    project: Project | str
    version: int = 1
    documentation: str | None = None
    ignore_drift: Sequence[str] | None = None
    """Features whose drift is not reported as a problem."""

    @property
    def full_name(self) -> str:
        """PROJECT/NAME@VERSION."""
        return f"{name_of(self.project)}/{self.name}@{self.version}"


@dataclass(frozen=True, kw_only=True)
class FeatureGroup(_Versioned):
    """Features of one entity that are written together. `group["price"]` selects one for a view."""

    entity: Entity | str
    features: Sequence[Feature]
    aggregates: Sequence[Aggregate] | None = None
    checks: Sequence[Check] | None = None
    event_id: str | Sequence[str] | EventId | None = None
    """The features that identify an event, or `"none"`. A new feature group with aggregates must state it."""
    event_time: str | EventTime | None = None
    ttl: timedelta | str | None = None
    on_expired: Literal["expire", "serve_last"] | None = None
    late_horizon: timedelta | str | None = None
    sources: Sequence[str] | None = None
    freshness: timedelta | str | None = None
    freshness_share: float | None = None
    """The share of the rows that must meet `freshness`. With 0, one row is enough."""
    history: bool | timedelta | str | None = None
    """`True` or a retention period archives the changes, and `False` stops that. `None` keeps the current setting."""
    online: bool | None = None
    """`False` keeps the rows only in the history."""

    @staticmethod
    def from_frame(
        frame: Any,
        name: str,
        *,
        project: Project | str,
        entity: Entity | str | None = None,
        keys: str | Sequence[str] | None = None,
        event_time: str | None = None,
        types: Mapping[str, FeatureType] | None = None,
        history: bool | timedelta | str | None = None,
        **options: "Unpack[FileOptions]",
    ) -> "FeatureGroup":
        """Infers a definition that accepts the frame. Apply it together with its `entity`. A warning lists the guesses.

        frame: anything that `Group.write` takes, or an Arrow or Spark schema. A Spark DataFrame stands for its schema.
        entity: an `Entity`, which sets the keys and their types, or the name for the inferred one.
        keys, event_time: columns of the frame, guessed by default. `event_time="none"` means that there is none.
        types: the types of columns that should not be inferred.
        """
        with importing:
            from .._infer import infer_group

        group = infer_group(frame, name, project, entity, keys, event_time, types or {}, options)
        return replace(group, history=history)

    def __getitem__(self, feature: str) -> "ViewFeature":
        names = [name for one in self.features if not one.dropped for name in (one.name, *(one.aliases or ()))]
        names += [one.name for one in self.aggregates or ()]
        if feature not in names:
            raise InvalidInput(f"{self.full_name} has no feature {feature}; available: {', '.join(names)}")
        return ViewFeature(self.full_name, feature)


@dataclass(frozen=True)
class Lookup:
    """Takes a key column from a stored feature, named as in the view: `keys={"brand_id": Lookup("brand_id")}`."""

    feature: str


@dataclass(frozen=True, kw_only=True)
class Role:
    """A role of an entity in a view. `keys` renames its key columns, or takes them from features."""

    entity: Entity | str
    as_: str | None = None
    keys: Mapping[str, str | Lookup] | None = None


@dataclass(frozen=True)
class ViewFeature:
    """A feature in a view, renamed to `as_` and looked up by the key of the role `of`."""

    group: FeatureGroup | str
    feature: str
    _: KW_ONLY
    of: str | None = None
    as_: str | None = None
    hidden_: bool | None = None

    def hidden(self) -> "ViewFeature":
        """The same feature, which the view reads for a key or an expression but does not return."""
        return replace(self, hidden_=True)


@dataclass(frozen=True)
class OnDemandFeature:
    """A feature that a SQL expression computes from a view's stored features and request inputs."""

    name: str
    expression: str
    _: KW_ONLY
    description: str | None = None
    hidden: bool | None = None
    """Later expressions can use it, but reads do not return it."""


@dataclass(frozen=True)
class FittedOn:
    """The training set that a view's constants come from, as `View.fit` records it."""

    training_set: str
    rows: int
    values_of: Sequence[str] | None = None
    """The stored features of which the constants contain values."""


@dataclass(frozen=True, kw_only=True)
class Logging:
    """The options of a view's log."""

    sample: float | None = None
    """The share of requests that are logged. The default is all."""
    retention: timedelta | str | None = None
    predictions: Sequence[str] | Mapping[str, FeatureType] | None = None
    """The names of Float64 columns for the model's outputs, or names with types. The default is `prediction`."""
    entities: Sequence[Entity | str] | None = None
    """Entities whose keys callers log besides those of the view."""


@dataclass(frozen=True, kw_only=True)
class FeatureView(_Versioned):
    """The features that a model reads. A feature group in `features` expands to all its features."""

    entities: Sequence[Entity | Role | str]
    features: Sequence[ViewFeature | FeatureGroup]
    models: Sequence[str] | None = None
    inputs: Mapping[str, FeatureType] | None = None
    on_demand: Sequence[OnDemandFeature] | None = None
    drift_interval: timedelta | str | None = None
    """How often it is compared with its newest named training set, or `"never"`. The default is 10 minutes."""
    tables: Mapping[str, Sequence[str | float | None]] | None = None
    """Named lists of constants for expressions, such as vocabularies."""
    fitted_on: FittedOn | None = None
    logging: bool | Logging | None = None


@dataclass(frozen=True, kw_only=True)
class Grant:
    """Permission for another project's views to read features of a feature group (PROJECT/NAME@VERSION)."""

    group: FeatureGroup | str
    features: Sequence[str]
    to: Project | str

    @property
    def full_name(self) -> str:
        """The feature group and the project that it is granted to."""
        return f"{name_of(self.group)} to {name_of(self.to)}"


@dataclass(frozen=True)
class Source:
    """A Kafka topic that `stoa ingest` writes to a feature group. `project` defaults to that of the feature group."""

    name: str
    _: KW_ONLY
    topic: str
    format: Literal["json", "avro", "protobuf", "debezium", "hopsworks"]
    group: FeatureGroup | str
    project: Project | str | None = None
    description: str | None = None
    key_format: Literal["auto", "string", "json", "integer", "registry", "bytes"] | None = None
    schema: str | Mapping[str, object] | None = None
    message: str | None = None
    fields: Mapping[str, str] | None = None
    event_time: str | None = None
    start: datetime | str | None = None
    deletes: Literal["tombstones", "ignore"] | Mapping[str, str | int | bool] | None = None
    stream: str | None = None
    allow_overlap: bool | None = None
    dead_letter_topic: str | None = None
    hopsworks_group_id: int | None = None
    filter: str | None = None
    explode: str | None = None
    computed: Mapping[str, str | int | bool] | None = None
    absent: Literal["keep", "null"] | None = None
    documentation: str | None = None

    @property
    def full_name(self) -> str:
        """PROJECT/NAME."""
        project = name_of(self.project) if self.project else name_of(self.group).rpartition("/")[0]
        return f"{project}/{self.name}"


Definition = Project | Entity | FeatureGroup | Grant | FeatureView | Source


def name_of(named: Definition | str) -> str:
    return named if isinstance(named, str) else named.full_name
