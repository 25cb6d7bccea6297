"""How names, keys and values of Feast lie in a group. Rows that were written rest on this: it must not change."""

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from feast import FeatureView, Field
from feast.feature_view import DUMMY_ENTITY_ID, DUMMY_ENTITY_VAL
from feast.infra.key_encoding_utils import serialize_entity_key
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value

import stoa
from stoa.types import KeyType

# Feast's value type: that of Stoa, and the member of a Value. Any other is kept as the bytes of its Value.
_TYPED = {
    "BOOL": ("Bool", "bool_val"),
    "INT32": ("Int32", "int32_val"),
    "INT64": ("Int64", "int64_val"),
    "FLOAT": ("Float32", "float_val"),
    "DOUBLE": ("Float64", "double_val"),
    "STRING": ("String", "string_val"),
    "BYTES": ("Binary", "bytes_val"),
    "UNIX_TIMESTAMP": ("Timestamp", "unix_timestamp_val"),
    "BOOL_LIST": ("Array<Bool>", "bool_list_val"),
    "INT32_LIST": ("Array<Int32>", "int32_list_val"),
    "INT64_LIST": ("Array<Int64>", "int64_list_val"),
    "FLOAT_LIST": ("Array<Float32>", "float_list_val"),
    "DOUBLE_LIST": ("Array<Float64>", "double_list_val"),
    "STRING_LIST": ("Array<String>", "string_list_val"),
}
_KEYS: dict[str, KeyType] = {"INT32": "Int64", "INT64": "Int64", "STRING": "String", "BYTES": "Binary"}
_KEY_COLUMNS_MAX = 8
# For all other keys, and for none.
_PACKED: dict[str, KeyType] = {"feast_entity_key": "Binary"}
_NO_TIME = -(2**63)
_SECOND_US = 1_000_000

KeyColumns = Mapping[str, Sequence[Value]]


def name_for(name: str, variant: str = "") -> str:
    """The same name if Stoa allows it, else a like one that no other leads to."""
    if not variant and re.fullmatch(r"[a-z][a-z0-9_]{0,63}", name):
        return name
    like = re.sub(r"[^a-z0-9]+", "_", name.lower()).lstrip("_0123456789")[:55] or "x"
    return like + "_" + hashlib.sha256(f"{name}\0{variant}".encode()).hexdigest()[:8]


@dataclass(frozen=True)
class Column:
    """One feature."""

    name: str
    kind: str
    member: str | None

    @staticmethod
    def of(field: Field, features: Mapping[str, str], keys: Mapping[str, str]) -> "Column":
        """Types never change in a group, so a feature that Feast gives another one goes on in a new column."""
        kind, member = _TYPED.get(field.dtype.to_value_type().name, ("Binary", None))
        name = name_for(field.name, "" if member else field.dtype.to_value_type().name)
        is_free = features.get(name, kind) == kind and name not in keys
        return Column(name if is_free else name_for(field.name, kind), kind, member)

    def encode(self, value: Value) -> Any:
        plain = _plain(value)
        if plain is None:
            return None
        if self.member is None:
            return value.SerializeToString()
        if self.kind == "Timestamp" and isinstance(plain, int):
            return None if plain == _NO_TIME else plain * _SECOND_US
        return list(plain.val) if hasattr(plain, "val") else plain

    def decode(self, column: Any, shown: Sequence[bool], out: Any) -> None:
        """Adds a Value for each row of a column of Arrow to a repeated field; in place, which saves half the time."""
        add, member, is_list = out.add, self.member, self.kind.startswith("Array")
        if self.kind == "Timestamp":
            values = [time and time // _SECOND_US for time in column.cast("int64").to_pylist()]
        else:
            values = column.to_pylist()
        for value, is_shown in zip(values, shown, strict=True):
            if value is None or not is_shown:
                add()
            elif member is None:
                add().ParseFromString(value)
            elif is_list:
                add(**{member: {"val": value}})
            else:
                setattr(add(), member, value)


def keys_of(table: FeatureView) -> dict[str, KeyType]:
    kinds = {field.name: field.dtype.to_value_type().name for field in table.entity_columns}
    if 0 < len(kinds) <= _KEY_COLUMNS_MAX and DUMMY_ENTITY_ID not in kinds and set(kinds.values()) <= set(_KEYS):
        return {name_for(name): _KEYS[kinds[name]] for name in sorted(kinds)}
    return _PACKED


def key_columns(keys: Sequence[EntityKey]) -> KeyColumns:
    # For a view without entities Feast pushes an empty key, and asks for this one.
    dummy = {DUMMY_ENTITY_ID: Value(string_val=DUMMY_ENTITY_VAL)}
    rows = [dict(zip(key.join_keys, key.entity_values, strict=True)) or dummy for key in keys]
    return {name: [row[name] for row in rows] for name in rows[0]}


def key_lists(group: stoa.Group, given: KeyColumns) -> list[list[Any]]:
    """A list for each key column of the group, with None for nulls."""
    if group.keys == _PACKED and given:
        return [[_packed(list(given), row) for row in zip(*given.values(), strict=True)]]
    named = {name_for(name): values for name, values in given.items()}
    if named.keys() != group.keys.keys():
        # As Feast does for its other stores.
        raise KeyError(f"Missing join key values: {group.name} has the keys {list(group.keys)}, not {list(given)}")
    return [[_plain(value) for value in named[name]] for name in group.keys]


def _packed(names: list[str], values: Sequence[Value]) -> Any:
    if any(_plain(value) is None for value in values):
        return None
    return serialize_entity_key(EntityKey(join_keys=names, entity_values=values), 3)


def _plain(value: Value) -> Any:
    member = value.WhichOneof("val")
    return None if member in (None, "null_val") else getattr(value, member)
