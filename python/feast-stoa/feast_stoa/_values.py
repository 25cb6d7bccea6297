"""Converts between Feast values and the values of Stoa columns."""

import base64
import json
import math
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from feast.protos.feast.types.Value_pb2 import Value
from google.protobuf import json_format

# Feast's null timestamp. Arrays cannot hold nulls, so there it is stored as it is; NumPy reads it as NaT.
_NO_TIME = -(2**63)
_SECOND_US = 1_000_000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# A value that JSON has no type for is an object with this one member, which holds the Value in protobuf's JSON form.
_ESCAPE = "$feast"
_JSON_SCALARS = {"bool_val", "int32_val", "int64_val", "float_val", "double_val", "string_val"}
_JSON_LISTS = {member.replace("_val", "_list_val") for member in _JSON_SCALARS}
_MEMBERS = {bool: "bool", int: "int64", float: "double", str: "string"}


def member_of(value: Value) -> str | None:
    """The member that is set, or None for a null."""
    member = value.WhichOneof("val")
    return None if member == "null_val" else member


def to_plain(value: Value) -> Any:
    """The value for a column of any type but Json."""
    if not (member := member_of(value)):
        return None
    held = getattr(value, member)
    if member == "unix_timestamp_val":
        return None if held == _NO_TIME else held * _SECOND_US
    if member == "zoned_timestamp_val":
        return None if held.unix_timestamp == _NO_TIME else _zoned_text(held)
    if member.startswith("unix_timestamp"):
        return [time if time == _NO_TIME else time * _SECOND_US for time in held.val]
    return list(held.val) if hasattr(held, "val") else held


def to_json(value: Value) -> str | None:
    """The value for a Json column."""
    if not (member := member_of(value)):
        return None
    held = getattr(value, member)
    if member == "json_val":
        return str(held)
    if member == "json_list_val":
        return f"[{', '.join(held.val)}]"
    document: Any
    if member in ("bytes_list_val", "bytes_set_val"):
        document = [base64.b64encode(item).decode() for item in held.val]
    elif member == "scalar_map_val" and all(entry.key.HasField("int64_key") for entry in held.val):
        document = {entry.key.int64_key: _document(entry.value) for entry in held.val}
    elif member == "set_val":
        document = [_document(item) for item in held.val]
    else:
        document = _document(value)
    return json.dumps(document, ensure_ascii=False)


def decoder(member: str, kind: str) -> Callable[[Any], Value]:
    """Converts the non-null values of a column of type `kind`, with times in microseconds, to Values with `member`.

    A value that was written as another Feast type and does not fit `member` gets the type that it has, as it would in
    Feast's own stores.
    """
    as_declared = _from_json if kind == "Json" else _from_plain

    def decode(stored: Any) -> Value:
        try:
            return as_declared(member, stored)
        except ValueError, TypeError, AttributeError, ArithmeticError:
            return _inferred(_parsed(stored) if kind == "Json" else stored)

    return decode


def _from_plain(member: str, stored: Any) -> Value:
    if member == "zoned_timestamp_val":
        return _zoned_value(stored)
    if member == "unix_timestamp_val":
        return Value(unix_timestamp_val=stored // _SECOND_US)
    if member.startswith("unix_timestamp"):
        stored = [time if time == _NO_TIME else time // _SECOND_US for time in stored]
    is_list = isinstance(stored, list)
    if parse := UUID if "uuid" in member else Decimal if "decimal" in member else None:
        # Feast would fail on text that does not parse. In its lists, the empty string is a null.
        for text in filter(None, stored) if is_list else [stored]:
            parse(text)
    value = Value(**{member: {"val": stored} if is_list else stored})
    return Value(double_val=stored) if member == "float_val" and value.float_val != stored == stored else value


def _from_json(member: str, text: str) -> Value:
    if member == "json_val":
        return Value(json_val=text)
    document = json.loads(text)
    if _is_escaped(document) or isinstance(document, dict) != (member in ("map_val", "struct_val", "scalar_map_val")):
        return _inferred(document)
    items: Any
    if member in ("map_val", "struct_val"):
        items = _members(document)
    elif member == "scalar_map_val":
        items = [{"key": {"int64_key": int(key)}, "value": _inferred(item)} for key, item in document.items()]
    elif not isinstance(document, list):
        return _inferred(document)
    elif member == "json_list_val":
        items = [json.dumps(item) for item in document]
    elif member in ("bytes_list_val", "bytes_set_val"):
        items = [base64.b64decode(item, validate=True) for item in document]
    elif member in ("map_list_val", "struct_list_val"):
        items = [{"val": _members(item)} for item in document]
    else:
        items = [_inferred(item) for item in document]
    return Value(**{member: {"val": items}})


def _document(value: Value) -> Any:
    """JSON from which `_inferred` restores an equal value."""
    if not (member := member_of(value)):
        return None
    held = getattr(value, member)
    if member in _JSON_SCALARS and _is_finite(held):
        return held
    if member in _JSON_LISTS and all(map(_is_finite, held.val)):
        return list(held.val)
    if member == "list_val":
        return [_document(item) for item in held.val]
    if member in ("map_val", "struct_val") and _ESCAPE not in held.val:
        return _object(held)
    if member in ("map_list_val", "struct_list_val") and all(_ESCAPE not in item.val for item in held.val):
        return [_object(item) for item in held.val]
    return {_ESCAPE: json_format.MessageToDict(value)}


def _object(of: Any) -> dict[str, Any]:
    # Protobuf maps have no order.
    return {key: _document(of.val[key]) for key in sorted(of.val)}


def _inferred(document: Any) -> Value:
    if document is None:
        return Value()
    if _is_escaped(document):
        try:
            return json_format.ParseDict(document[_ESCAPE], Value())
        except json_format.ParseError:
            pass
    if isinstance(document, dict):
        return Value(map_val={"val": _members(document)})
    if not isinstance(document, list):
        member = _scalar_member(document)
        return Value(**{f"{member}_val": str(document) if member == "decimal" else document})
    members = {_scalar_member(item) for item in document}
    if len(members) == 1 and (member := members.pop()) in _MEMBERS.values():
        return Value(**{f"{member}_list_val": {"val": document}})
    if document and all(isinstance(item, dict) and not _is_escaped(item) for item in document):
        return Value(map_list_val={"val": [{"val": _members(item)} for item in document]})
    return Value(list_val={"val": [_inferred(item) for item in document]})


def _members(document: dict[str, Any]) -> dict[str, Value]:
    return {key: _inferred(item) for key, item in document.items()}


def _scalar_member(item: Any) -> str | None:
    return "decimal" if type(item) is int and not -(2**63) <= item < 2**63 else _MEMBERS.get(type(item))


def _parsed(text: str) -> Any:
    """Stoa does not validate the text of a Json column."""
    try:
        return json.loads(text)
    except ValueError:
        return text


def _is_escaped(document: Any) -> bool:
    return isinstance(document, dict) and len(document) == 1 and isinstance(document.get(_ESCAPE), dict)


def _is_finite(item: Any) -> bool:
    return not isinstance(item, float) or math.isfinite(item)


def _zoned_text(zoned: Any) -> str:
    """As in RFC 9557: 2026-03-01T09:00:00Z[Europe/Oslo]."""
    instant = (_EPOCH + timedelta(seconds=zoned.unix_timestamp)).isoformat().replace("+00:00", "Z")
    return f"{instant}[{zoned.zone}]" if zoned.zone else instant


def _zoned_value(text: str) -> Value:
    instant, _, zone = text.removesuffix("]").partition("[")
    time = datetime.fromisoformat(instant)
    if not zone and time.utcoffset():
        zone = str(time.tzinfo)
    # Feast keeps whole seconds.
    seconds = (time.replace(tzinfo=time.tzinfo or UTC) - _EPOCH) // timedelta(seconds=1)
    return Value(zoned_timestamp_val={"unix_timestamp": seconds, "zone": zone})
