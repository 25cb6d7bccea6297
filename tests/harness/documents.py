"""Definitions for `stoa apply`. Names are PROJECT/NAME, every version is 1, and the only entity is `customer`."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

Document = dict[str, Any]

CUSTOMER: Document = {"kind": "entity", "name": "customer", "keys": [{"name": "customer_id", "type": "Int64"}]}
N: Document = {"name": "n", "type": "Int64"}
WIDE = [N, {"name": "text", "type": "String"}]
SUMS = [
    {"name": "events", "function": "count", "window": "1d"},
    {"name": "total", "function": "sum", "of": "n", "window": "1d"},
]


def ago(seconds: float = 0) -> str:
    return (datetime.now(UTC) - timedelta(seconds=seconds)).isoformat()


def project(name: str, **fields: Any) -> Document:
    return {"kind": "project", "name": name, **fields}


def group(name: str, features: Sequence[Document] = (N,), **fields: Any) -> Document:
    fields = {"event_id": "none"} | fields if "aggregates" in fields else fields
    return _named("feature_group", name, entity="customer", event_time="at", features=list(features)) | fields


def view(name: str, *features: str) -> Document:
    """Features are PROJECT/GROUP[@VERSION].FEATURE[:ALIAS]. The default is `n` of the group with the view's name."""
    columns = []
    for reference in features or [f"{name}.n"]:
        source, column = reference.split(".")
        source += "" if "@" in source else "@1"
        feature, _, alias = column.partition(":")
        columns.append({"group": source, "feature": feature} | ({"as": alias} if alias else {}))
    return _named("feature_view", name, entities=["customer"], features=columns)


def table(name: str, **fields: Any) -> list[Document]:
    """A feature group, and a view of the same name with its aggregates, or else `n`."""
    aggregates = [f"{name}.{aggregate['name']}" for aggregate in fields.get("aggregates", [])]
    return [group(name, **fields), view(name, *aggregates)]


def grant(name: str, to: str, *features: str) -> Document:
    owner, name = name.split("/")
    return {"kind": "grant", "project": owner, "group": f"{name}@1", "features": list(features or ["n"]), "to": to}


def _named(kind: str, name: str, **fields: Any) -> Document:
    owner, name = name.split("/")
    return {"kind": kind, "project": owner, "name": name, "version": 1, **fields}
