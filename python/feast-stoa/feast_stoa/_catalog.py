"""A group for each feature view. Groups that Feast has not made are used as they are, and never changed or dropped."""

from collections.abc import Sequence
from typing import cast

from feast import FeatureView, RepoConfig

import stoa
from stoa.types import FeatureType

from ._columns import Column, keys_of, name_for

PRECOMPUTED = "__precomputed__"
_MARK = "Kept by Feast: "
# Stoa's longest; Feast's users write such times for "never".
_TTL_S_MAX = 3650 * 86_400


def group_name(config: RepoConfig, table: FeatureView) -> str:
    return f"{name_for(config.project)}/{name_for(table.name)}@{_version(config, table)}"


def is_versioned(config: RepoConfig) -> bool:
    return bool(getattr(config.registry, "enable_online_feature_view_versioning", False))


def define(client: stoa.Client, config: RepoConfig, tables: Sequence[FeatureView]) -> None:
    project, groups, entities = name_for(config.project), [], {}
    for table in tables:
        keys, stands = keys_of(table), _find(client, group_name(config, table))
        if not table.features or (stands and not _made_for(stands)):
            continue
        if stands and stands.keys != keys:
            raise stoa.Conflict(
                f"{stands.name} is keyed by {stands.keys}, but the feature view now has the keys {keys}; give it "
                f"another name, or delete the rows with `stoa drop group {stands.name}`"
            )
        # Entities belong to all projects, so their names tell their keys.
        entity = name_for("_".join(keys), ",".join(f"{name} {kind}" for name, kind in keys.items()))
        entities[entity] = stoa.Entity(entity, keys=keys)
        groups.append(_group(config, table, entities[entity], stands.features if stands else {}))
    if groups:
        projects = [] if project in client.names("project") else [stoa.Project(project)]
        client.apply(projects, [entities[name] for name in entities.keys() - client.names("entity")], groups)


def drop(client: stoa.Client, config: RepoConfig, tables: set[str]) -> None:
    """All versions of the feature views of these names; PRECOMPUTED stands for all precomputed vectors."""
    for name in client.names("group") if tables else []:
        if name.startswith(f"{name_for(config.project)}/") and (group := _find(client, name)):
            table = _made_for(group)
            if (PRECOMPUTED if table.startswith(PRECOMPUTED) else table) in tables:
                client.drop("group", name)


def _group(config: RepoConfig, table: FeatureView, entity: stoa.Entity, standing: dict[str, str]) -> stoa.FeatureGroup:
    columns = [Column.of(field, standing, entity.keys) for field in table.features]
    # Features that Feast no longer has keep their place: servers with an older registry still read them.
    features = standing | {column.name: column.kind for column in columns}
    ttl = getattr(table, "ttl", None) if config.online_store.enforce_ttl else None
    seconds = ttl.total_seconds() if ttl else 0
    time = "event_timestamp"
    return stoa.FeatureGroup(
        name_for(table.name),
        project=name_for(config.project),
        version=_version(config, table),
        description=_MARK + table.name,
        entity=entity,
        event_time=name_for(time, "event") if time in features or time in entity.keys else time,
        ttl=f"{max(1, round(seconds))}s" if 0 < seconds <= _TTL_S_MAX else None,
        features=[stoa.Feature(name, cast(FeatureType, kind)) for name, kind in features.items()],
    )


def _version(config: RepoConfig, table: FeatureView) -> int:
    """Feast counts from 0."""
    if not is_versioned(config):
        return 1
    asked = table.projection.version_tag
    return 1 + int((table.current_version_number or 0) if asked is None else asked)


def _find(client: stoa.Client, name: str) -> stoa.Group | None:
    try:
        return client.group(name)
    except stoa.NotFound:
        return None


def _made_for(group: stoa.Group) -> str:
    description = group._open().description()
    return description.removeprefix(_MARK) if description.startswith(_MARK) else ""
