"""What schemathesis finds in the cluster, with enough said of it that answers have their optional parts.

The project is not the `shop` of the document's examples: applied with `delete`, those would empty it.
"""

import json
from typing import Any

PROJECT = "lab"
# Of the group and of the view.
NAME = "items@1"
SOURCE = "items"
FEATURES = {
    "title": ("String", "Wool scarf"),
    "price": ("Decimal128(2)", "24.90"),
    "rate": ("Float32", "NaN"),
    "count": ("Int64", None),
    "day": ("Date", "2026-03-01"),
    "tags": ("Array<String>", ["warm"]),
    "vector": ("FixedArray<Float32, 2>", [0.5, -2.0]),
}


def row(key: int) -> dict[str, Any]:
    return {"id": key, **{name: value for name, (_, value) in FEATURES.items()}}


def group(name: str) -> dict[str, Any]:
    features = [{"name": feature, "type": of} for feature, (of, _) in FEATURES.items()]
    return {**named("feature_group", name), "entity": "item", "event_time": "none", "features": features}


def view(name: str) -> dict[str, Any]:
    features = [{"group": f"{PROJECT}/{NAME}", "feature": feature} for feature in FEATURES]
    return {**named("feature_view", name), "entities": ["item"], "features": features}


def source(name: str) -> dict[str, Any]:
    return {"kind": "source", "project": PROJECT, "name": name, "topic": "items", "format": "json", "group": NAME}


def named(kind: str, name: str) -> dict[str, Any]:
    return {"kind": kind, "project": PROJECT, "name": name, "version": 1, "owner": "team", "tags": ["web"]}


GRANT = {"kind": "grant", "project": PROJECT, "group": NAME, "features": ["title"], "to": "partner"}
CATALOG = "\n---\n".join(
    json.dumps(definition)
    for definition in (
        {"kind": "project", "name": PROJECT},
        {"kind": "project", "name": "partner"},
        {"kind": "entity", "name": "item", "keys": [{"name": "id", "type": "Int64"}]},
        {**group("items"), "ttl": "30d", "freshness": "15m", "sources": ["kafka:items"]},
        {**view("items"), "models": ["ranker@3"], "logging": True},
        source(SOURCE),
        GRANT,
    )
)
