"""The key columns and feature columns of a Feast feature view.

`stoa import feast` maps types in the same way (connectors/definitions/src/import/feast). Stored rows are found by these
rules, so every layout that is recognized here must stay so.
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from feast import FeatureView, Field, ValueType
from feast.feature_view import DUMMY_ENTITY_ID, DUMMY_ENTITY_VAL
from feast.infra.key_encoding_utils import serialize_entity_key
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value

import stoa
from stoa.types import KeyType

from . import _values
from ._names import hashed, name_for, simplified, spellings

# The Feast types that Stoa also has.
_PLAIN = {
    "BOOL": "Bool",
    "INT32": "Int32",
    "INT64": "Int64",
    "FLOAT": "Float32",
    "DOUBLE": "Float64",
    "STRING": "String",
    "BYTES": "Binary",
    "UNIX_TIMESTAMP": "Timestamp",
    "BOOL_LIST": "Array<Bool>",
    "INT32_LIST": "Array<Int32>",
    "INT64_LIST": "Array<Int64>",
    "FLOAT_LIST": "Array<Float32>",
    "DOUBLE_LIST": "Array<Float64>",
    "STRING_LIST": "Array<String>",
}
_TEXTS = {"UUID", "TIME_UUID", "DECIMAL", "ZONED_TIMESTAMP"}
_DOCUMENTS = {"MAP", "SCALAR_MAP", "STRUCT", "JSON", "VALUE"}
_FILES = {"PDF_BYTES", "IMAGE_BYTES"}
_MEMBERS = {"VALUE_LIST": "list_val", "VALUE_SET": "set_val", "PDF_BYTES": "bytes_val", "IMAGE_BYTES": "bytes_val"}
_WIDER = {"Int32": "Int64", "Float32": "Float64"}
_NARROWER = {wide: narrow for narrow, wide in _WIDER.items()}
_VECTOR_ITEMS_MAX = 4096

_KEYS: dict[str, KeyType] = {
    "BOOL": "Bool",
    "INT32": "Int64",
    "INT64": "Int64",
    "STRING": "String",
    "UUID": "String",
    "TIME_UUID": "String",
    "BYTES": "Binary",
    "UNIX_TIMESTAMP": "Timestamp",
}
_KEY_COLUMNS_MAX = 8
# A single serialized key column. It is used for all other join keys, and for a view without any.
_PACKED: dict[str, KeyType] = {"feast_entity_key": "Binary"}

KeyColumns = Mapping[str, Sequence[Value]]


@dataclass(frozen=True)
class Column:
    """Where a feature is stored. `member` is that of its Values, or None if the column holds serialized Values."""

    name: str
    kind: str
    member: str | None

    @staticmethod
    def of(field: Field, features: Mapping[str, str], keys: Mapping[str, str]) -> Column:
        """The column among `features` that can hold the field. If none can, a new one with an unused name."""
        feast_type = field.dtype.to_value_type().name
        kind = _kind_of(feast_type, field.vector_length)
        serialized = Column(hashed(field.name, feast_type), "Binary", None)
        if not kind or (feast_type not in _PLAIN and serialized.name in features):
            return serialized
        member = _MEMBERS.get(feast_type) or f"{feast_type.lower()}_val"
        wider = "Array<Float32>" if kind.startswith("FixedArray") else _WIDER.get(kind, kind)
        for name in _candidates(field.name, [kind, _NARROWER.get(kind, wider)], features):
            if features.get(name) in (kind, wider):
                return Column(name, features[name], member)
        name = name_for(field.name)
        is_taken = name in features or name in keys or hashed(field.name) in features
        return Column(hashed(field.name, kind) if is_taken else name, kind, member)

    @property
    def is_plain(self) -> bool:
        """Whether the column has exactly the Feast type, so that values need no conversion except for time units."""
        return self.member is not None and _PLAIN.get(self.member.removesuffix("_val").upper()) == self.kind

    def narrower(self, field: Field, features: Mapping[str, str]) -> str | None:
        """The field's column among `features` that could be widened to this one's type."""
        narrow = _NARROWER.get(self.kind)
        names = _candidates(field.name, [narrow, self.kind], features) if narrow else []
        return next((name for name in names if features.get(name) == narrow), None)

    def encode(self, value: Value) -> Any:
        if self.member is None:
            return value.SerializeToString() if _values.member_of(value) else None
        return _values.to_json(value) if self.kind == "Json" else _values.to_plain(value)

    def decoder(self) -> Callable[[Any], Value]:
        """Converts non-null values of the column, with times in microseconds."""
        return _values.decoder(self.member, self.kind) if self.member else Value.FromString

    def decode(self, column: Any, shown: Sequence[bool], out: Any) -> None:
        """Appends a Value for each row of an Arrow column to a repeated field."""
        if "Timestamp" in self.kind:
            import pyarrow

            column = column.cast(pyarrow.int64() if self.kind == "Timestamp" else pyarrow.large_list(pyarrow.int64()))
        decode, null = self.decoder(), Value()
        rows = zip(column.to_pylist(), shown, strict=True)
        out.extend(decode(stored) if is_shown and stored is not None else null for stored, is_shown in rows)


def hashed_column(field: Field, taken: Container[str]) -> tuple[str, str]:
    """The name and type that earlier releases give to a new column, and by which their servers find it."""
    feast_type = field.dtype.to_value_type().name
    if not (kind := _PLAIN.get(feast_type)):
        return hashed(field.name, feast_type), "Binary"
    return hashed(field.name, kind if hashed(field.name) in taken else ""), kind


def columns_ever_of(field: Field, features: Mapping[str, str]) -> list[str]:
    """The columns among `features` that the field has had with any of its types."""
    variants = {*features.values(), *_WIDER, *ValueType.__members__}
    names = {hashed(field.name), simplified(field.name), *(hashed(field.name, variant) for variant in variants)}
    return sorted(names & features.keys())


def keys_of(table: FeatureView) -> dict[str, KeyType]:
    """The key columns of a new feature group."""
    fields = table.entity_columns
    keys = {name_for(field.name): kind for field in fields if (kind := _KEYS.get(field.dtype.to_value_type().name))}
    has_entity = all(field.name != DUMMY_ENTITY_ID for field in fields)
    return dict(sorted(keys.items())) if has_entity and 0 < len(keys) == len(fields) <= _KEY_COLUMNS_MAX else _PACKED


def has_keys_of(keys: Mapping[str, str], table: FeatureView) -> bool:
    """Whether a feature group with these key columns can hold the rows of a feature view."""
    types = {field.name: field.dtype.to_value_type().name for field in table.entity_columns}
    if is_packed(keys):
        return is_packed(keys_of(table)) or not set(types.values()) <= {"INT32", "INT64", "STRING", "BYTES"}
    try:
        pairs = zip(join_keys(keys, types), keys.values(), strict=True)
    except KeyError:
        return False
    return all(kind in (_KEYS.get(types[name]), _PLAIN.get(types[name])) for name, kind in pairs)


def is_packed(keys: Mapping[str, str]) -> bool:
    """Whether all join keys are serialized into one key column."""
    return keys == _PACKED


def join_keys(keys: Mapping[str, str], names: Iterable[str]) -> list[str]:
    """For each key column, the join key in `names` that it stores."""
    names = list(names)
    found = {next((column for column in spellings(name) if column in keys), None): name for name in names}
    if len(names) != len(keys) or found.keys() != keys.keys():
        # Feast raises the same exception for its other stores.
        raise KeyError(f"Missing join key values: the feature group has the keys {list(keys)}, not {names}")
    return [found[column] for column in keys]


def key_columns(keys: Sequence[EntityKey]) -> KeyColumns:
    # For a view without entities, Feast writes an empty key but reads this dummy key.
    dummy = {DUMMY_ENTITY_ID: Value(string_val=DUMMY_ENTITY_VAL)}
    rows = [dict(zip(key.join_keys, key.entity_values, strict=True)) or dummy for key in keys]
    return {name: [row[name] for row in rows] for name in rows[0]}


def key_lists(group: stoa.Group, given: KeyColumns) -> list[list[Any]]:
    """A list for each key column of the group, with None for nulls."""
    if is_packed(group.keys) and given:
        return [[_packed(list(given), row) for row in zip(*given.values(), strict=True)]]
    return [list(map(_values.to_plain, given[name])) for name in join_keys(group.keys, given)]


def _kind_of(feast_type: str, vector_length: int) -> str | None:
    """The Stoa type, or None for a type of a later Feast."""
    item = feast_type.removesuffix("_LIST").removesuffix("_SET")
    is_collection = item != feast_type
    kind = "String" if item in _TEXTS else "Binary" if item in _FILES else _PLAIN.get(item)
    if item in _DOCUMENTS or (is_collection and kind == "Binary"):
        return "Json"
    if is_collection and kind == "Float32" and 0 < vector_length <= _VECTOR_ITEMS_MAX:
        return f"FixedArray<Float32, {vector_length}>"
    return f"Array<{kind}>" if kind and is_collection else kind


def _candidates(name: str, kinds: Sequence[str], features: Mapping[str, str]) -> list[str]:
    """A feature's first column has its name. After a change to another type, it has one that is named for that type."""
    first = next((column for column in spellings(name) if column in features), name)
    return [hashed(name, kinds[0]), first, hashed(name, kinds[1])]


def _packed(names: list[str], values: Sequence[Value]) -> Any:
    if not all(map(_values.member_of, values)):
        return None
    return serialize_entity_key(EntityKey(join_keys=names, entity_values=values), 3)
