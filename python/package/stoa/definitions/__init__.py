"""Definitions in Python: the kinds and fields of the YAML, which they are turned into and checked as."""

from ._kinds import (
    Access,
    Definition,
    Deprecated,
    Entity,
    EventTime,
    Feature,
    FeatureGroup,
    FeatureView,
    Grant,
    Project,
    Quota,
    Role,
    Unit,
    ViewFeature,
)
from ._yaml import to_yaml

__all__ = [
    "Access",
    "Definition",
    "Deprecated",
    "Entity",
    "EventTime",
    "Feature",
    "FeatureGroup",
    "FeatureView",
    "Grant",
    "Project",
    "Quota",
    "Role",
    "Unit",
    "ViewFeature",
    "to_yaml",
]
