"""Definitions in Python. They have the same kinds and fields as in YAML, and are converted to YAML for validation."""

from ._kinds import (
    Access,
    Aggregate,
    Definition,
    Deprecated,
    Entity,
    EventTime,
    Feature,
    FeatureGroup,
    FeatureView,
    Grant,
    OnDemandFeature,
    Project,
    Quota,
    Role,
    Source,
    Unit,
    ViewFeature,
)
from ._yaml import to_yaml

__all__ = [
    "Access",
    "Aggregate",
    "Definition",
    "Deprecated",
    "Entity",
    "EventTime",
    "Feature",
    "FeatureGroup",
    "FeatureView",
    "Grant",
    "OnDemandFeature",
    "Project",
    "Quota",
    "Role",
    "Source",
    "Unit",
    "ViewFeature",
    "to_yaml",
]
