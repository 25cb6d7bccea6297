"""Recognizes the encoding of a variant by its fields, as connectors/files/src/convert/variant.rs does in loads."""

from collections.abc import Mapping
from typing import Any

import pyarrow as pa

CONVERT_VARIANT = "convert it to JSON text with to_json in DuckDB or Spark"
_FIELDS = ({"metadata", "value"}, {"metadata", "typed_value"}, {"metadata", "value", "typed_value"})


def is_variant(value: Mapping[Any, Any]) -> bool:
    """Whether a dict is a variant that pyarrow or pandas has read without decoding it."""
    return (
        isinstance(value.get("metadata"), bytes)
        and isinstance(value.get("value"), bytes | None)
        and value.keys() in _FIELDS
    )


def has_variant(kind: pa.DataType) -> bool:
    """Whether a type is a variant, or has one at any depth."""
    fields = [kind.field(at) for at in range(kind.num_fields)]
    is_binary = (pa.types.is_binary, pa.types.is_large_binary, pa.types.is_binary_view)
    sample = {field.name: b"" if any(test(field.type) for test in is_binary) else field.type for field in fields}
    return is_variant(sample) or any(has_variant(field.type) for field in fields)
