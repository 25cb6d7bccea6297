"""Encodes Python objects for Json features. connectors/files/src/convert/json.rs encodes Arrow values the same way."""

import base64
import json
import math
import uuid
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any

import numpy as np

from ._values import is_a, to_python
from ._variants import CONVERT_VARIANT, is_variant

# Strict, so that anything beyond plain dicts, lists, strings and finite numbers raises.
_encode_plain = json.JSONEncoder(ensure_ascii=False, allow_nan=False).encode


def document(value: Any) -> str | None:
    """The text for a Json column. Strings and UTF-8 bytes are taken to be JSON already."""
    if isinstance(value, str):
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).decode()
    return None if (text := to_json(value)) == "null" else text


def to_json(value: Any) -> str:
    """Raises `ValueError` if the value has no JSON form."""
    try:
        try:
            return _encode_plain(value)
        except TypeError, ValueError:
            return _encode(value)
    except RecursionError:
        raise ValueError("the value is nested too deeply for JSON, or contains itself") from None


def _encode(value: Any) -> str:
    if isinstance(value, np.generic):
        value = _of_numpy(value)
    elif _needs_conversion(value):
        value = to_python(value)
    if value is None:
        return "null"
    if isinstance(value, str | int):
        return _encode_plain(value)
    if isinstance(value, float):
        return float.__repr__(value) if math.isfinite(value) else "null"
    if isinstance(value, Mapping):
        if is_variant(value):
            raise ValueError(f"the value is of the variant type; {CONVERT_VARIANT}")
        return "{" + ", ".join([f"{_name(key)}: {_encode(item)}" for key, item in value.items()]) + "}"
    if isinstance(value, np.ndarray) and (value.dtype.kind in "biu" or value.dtype == np.float64):
        return to_json(value.tolist())
    if isinstance(value, np.ndarray) and value.ndim == 0:
        return _encode(value[()])
    if isinstance(value, list | np.ndarray):
        return "[" + ", ".join([_encode(item) for item in value]) + "]"
    if isinstance(value, Decimal):
        return f"{value:f}" if value.is_finite() else "null"
    return f'"{_text(value)}"'


def _needs_conversion(value: Any) -> bool:
    """Most iterables are left to be refused: as a list, a Series would lose its labels, and a model become pairs."""
    if value is np.ma.masked or isinstance(value, tuple | bytearray | memoryview) or not isinstance(value, Iterable):
        return True
    return is_a(value, "pyarrow", "Scalar") or is_a(value, "pyarrow", "Array")


def _of_numpy(value: Any) -> Any:
    # `to_python` would turn a date into a time, and a float32 of 0.1 into 0.10000000149011612.
    if value.dtype == "datetime64[D]":
        return value.item()
    if value.dtype.kind == "f":
        return float(str(np.float32(value))) if value.itemsize < 8 else float(value)
    return {name: value[name] for name in value.dtype.names} if value.dtype.names else to_python(value)


def _name(key: Any) -> str:
    name = _encode(key)
    if name[0] in "[{" or (name == "null" and key is not None):
        raise ValueError(f"{key!r:.40} cannot be a JSON key")
    return name if name[0] == '"' else f'"{name}"'


def _text(value: Any) -> str:
    if isinstance(value, datetime):
        utc = value.astimezone(UTC) if value.tzinfo else value
        return f"{utc.date().isoformat()}T{_text(utc.time())}Z"
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, time):
        return value.isoformat().rstrip("0") if value.microsecond and not value.tzinfo else value.isoformat()
    if isinstance(value, timedelta):
        us = value // timedelta(microseconds=1)
        seconds = f"{abs(us) // 10**6}.{abs(us) % 10**6:06}".rstrip("0").rstrip(".")
        return f"{'-' if us < 0 else ''}PT{seconds}S"
    if isinstance(value, uuid.UUID):
        return str(value)
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    raise ValueError(f"a {type(value).__name__} cannot be converted to JSON")
