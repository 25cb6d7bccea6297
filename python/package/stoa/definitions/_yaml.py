"""Writes definitions as YAML. Values use its JSON subset, so that no string is read as a number or a boolean."""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

from ..errors import InvalidInput
from ._kinds import Definition, Entity, Feature, FeatureGroup, FeatureView, Grant, Logging, Project, Source, name_of

_KINDS = {
    Project: "project",
    Entity: "entity",
    FeatureGroup: "feature_group",
    Grant: "grant",
    FeatureView: "feature_view",
    Source: "source",
}


def to_yaml(*definitions: Definition) -> str:
    """Returns the definitions as YAML documents for `stoa apply`."""
    documents = (_document(one, word) for kind, word in _KINDS.items() for one in definitions if isinstance(one, kind))
    return "---\n".join("".join(_lines(name, value) for name, value in document.items()) for document in documents)


def _document(definition: object, kind: str) -> dict[str, Any]:
    mapping = {"kind": kind} | _set_fields(definition)
    if isinstance(definition, Entity) and isinstance(definition.keys, Mapping):
        mapping["keys"] = [{"name": name, "type": of} for name, of in definition.keys.items()]
    elif isinstance(definition, Grant):
        mapping["project"], _, mapping["group"] = name_of(definition.group).rpartition("/")
    elif isinstance(definition, FeatureView):
        mapping["features"] = [feature for given in definition.features for feature in _features(given)]
        if isinstance(definition.inputs, Mapping):
            mapping["inputs"] = [{"name": name, "type": of} for name, of in definition.inputs.items()] or None
        if isinstance(definition.tables, Mapping):
            mapping["tables"] = [{"name": name, "values": of} for name, of in definition.tables.items()] or None
    elif isinstance(definition, Source):
        mapping["project"] = definition.full_name.partition("/")[0]
    return mapping


def _features(given: object) -> list[Any]:
    if isinstance(given, FeatureGroup):
        features = [given[feature.name] for feature in given.features if not feature.dropped]
        return features + [given[one.name] for one in given.aggregates or ()]
    return [given]


def _set_fields(part: Any) -> dict[str, Any]:
    mapping = {
        field.name.rstrip("_"): value for field in fields(part) if (value := getattr(part, field.name)) is not None
    }
    if isinstance(part, Feature) and part.type == "Json" and isinstance(part.default, dict | list):
        mapping["default"] = json.dumps(part.default)
    elif isinstance(part, Logging) and isinstance(part.predictions, Mapping):
        mapping["predictions"] = [{"name": name, "type": of} for name, of in part.predictions.items()]
    return mapping


def _lines(name: str, value: object) -> str:
    if isinstance(value, list | tuple) and value:
        return f"{name}:\n" + "".join(f"  - {_json(item)}\n" for item in value)
    return f"{name}: {_json(value)}\n"


def _json(value: object) -> str:
    # YAML has no surrogate pairs, so only the characters that it does not accept literally are escaped.
    text = json.dumps(value, default=_plain, ensure_ascii=False)
    return re.sub("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]", lambda found: f"\\u{ord(found[0]):04x}", text)


def _plain(value: Any) -> object:
    if isinstance(value, Definition):
        return value.full_name
    if is_dataclass(value):
        return _set_fields(value)
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}".removesuffix(".000000") + "s"
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, bytes):
        return value.hex()
    if hasattr(value, "tolist"):
        return value.tolist()
    if isinstance(value, Iterable):
        return dict(value) if isinstance(value, Mapping) else list(value)
    raise InvalidInput(f"{value!r} is not valid in a definition; use the types in stoa.types")
