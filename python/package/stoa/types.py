"""Feature and key types. Each is the string used for that type in YAML."""

from typing import Final, Literal, NewType

Bool: Final = "Bool"
Int8: Final = "Int8"
Int16: Final = "Int16"
Int32: Final = "Int32"
Int64: Final = "Int64"
Float32: Final = "Float32"
Float64: Final = "Float64"
Date: Final = "Date"
Timestamp: Final = "Timestamp"
String: Final = "String"
Binary: Final = "Binary"
Json: Final = "Json"

_Composed = NewType("_Composed", str)
_Discrete = Literal["Bool", "Int8", "Int16", "Int32", "Int64", "Date", "Timestamp", "String"]
KeyType = Literal[_Discrete, "Binary"]
ItemType = Literal[_Discrete, "Float32", "Float64"]
FeatureType = Literal[ItemType, "Binary", "Json"] | _Composed


def Decimal128(scale: int) -> FeatureType:
    """An exact number with `scale` digits after the decimal point."""
    return _Composed(f"Decimal128({scale})")


def Array(item: ItemType) -> FeatureType:
    """A list of any length, without nulls."""
    return _Composed(f"Array<{item}>")


def FixedArray(item: Literal["Float32"], items: int) -> FeatureType:
    """A vector, such as an embedding."""
    return _Composed(f"FixedArray<{item}, {items}>")
