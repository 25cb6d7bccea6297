"""Converts between the model and definitions. Each feature has its own view, and the project `ads` receives grants."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import yaml

import documents
from documents import Document

from .model import HOME, MEMBER, PERSONAL, PROJECTS, PURCHASES, STREAMED, Group, Model, other, project_of

ACCESS = {"owners": ["admin"]}
CHECK = {"name": "n_is_positive", "expression": "n > 0"}
TOPIC = "orders"
PURCHASES_TOPIC = "purchases"


def view_of(group: str, feature: str) -> str:
    return f"{group}_{feature}"


def granted_view(group: str) -> str:
    return f"ads/{group.replace('/', '_')}"


def definitions(model: Model) -> Iterator[Document]:
    yield documents.CUSTOMER
    yield documents.project("ads", access=ACCESS, cluster=MEMBER)
    yield from (project_definition(model, project) for project in model.owner)
    yield from purchase_definitions(model)
    for name, group in model.groups.items():
        yield from group_definitions(model, name, group)
        if name in model.granted:
            yield documents.grant(name, "ads")
            yield documents.view(granted_view(name), f"{name}.n")


def project_definition(model: Model, project: str) -> Document:
    owner = model.owner[project]
    mirrors = [other(owner)] if project in model.mirrored else []
    return documents.project(project, access=ACCESS, cluster=owner, mirrors=mirrors)


def standalone_definitions(model: Model, groups: Iterable[tuple[str, Group]]) -> Iterator[Document]:
    """For a cluster that has not joined yet."""
    by_name = dict(groups)
    yield documents.CUSTOMER
    for project in sorted(set(map(project_of, by_name))):
        yield documents.project(project, access=ACCESS)
    for name, group in by_name.items():
        yield from group_definitions(model, name, group)


def group_definitions(model: Model, name: str, group: Group) -> Iterator[Document]:
    features = [
        {"name": feature, "type": "Int64"}
        | ({"dropped": True} if feature in group.dropped else {"personal": feature == PERSONAL})
        for feature in group.features
    ]
    checks = {"checks": [CHECK]} if "quality" in model.themes else {}
    yield documents.group(name, features, ttl=group.ttl, history=model.has_history(name), **checks)
    for feature in group.live:
        yield documents.view(view_of(name, feature), f"{name}.{feature}")
    if name == STREAMED and "kafka" in model.themes:
        yield _source(name, TOPIC)


def purchase_definitions(model: Model) -> Iterator[Document]:
    if "events" in model.themes:
        fields = [documents.N, {"name": "order_id", "type": "String"}]
        yield from documents.table(
            PURCHASES, features=fields, aggregates=documents.SUMS, event_id="order_id", history=True
        )
        if "kafka" in model.themes:
            yield _source(PURCHASES, PURCHASES_TOPIC)


def _source(group: str, topic: str) -> Document:
    source = {"name": topic, "topic": topic, "format": "json", "group": f"{group}@1"}
    return {"kind": "source", "project": project_of(group)} | source


class Exported(NamedTuple):
    groups: dict[str, Group]
    owner: dict[str, str]
    mirrored: set[str]
    granted: set[str]


def parse(export: str) -> Exported:
    found = Exported({}, {}, set(), set())
    for document in filter(None, yaml.safe_load_all(export)):
        match document:
            case {"kind": "project", "name": name} if name in PROJECTS:
                found.owner[name] = document.get("cluster", HOME)
                found.mirrored.update([name] if document.get("mirrors") else [])
            case {"aggregates": _}:
                pass
            case {"kind": "feature_group", "project": project, "name": name, "features": features, "ttl": ttl}:
                dropped = frozenset(feature["name"] for feature in features if feature.get("dropped"))
                found.groups[f"{project}/{name}"] = Group(tuple(feature["name"] for feature in features), dropped, ttl)
            case {"kind": "grant", "project": project, "group": group}:
                found.granted.add(f"{project}/{group.removesuffix('@1')}")
    return found
