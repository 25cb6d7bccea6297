"""Finds, creates, changes and drops the feature group of each Feast feature view.

Feast manages the feature groups that list a Feast view among their sources. It reads and writes others as they are.
"""

import traceback
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from feast import FeatureService, FeatureStore, FeatureView, OnDemandFeatureView, RepoConfig

import stoa

from ._columns import Column, columns_ever_of, has_keys_of, keys_of
from ._definitions import SOURCE_PREFIX, empty_group, entity_of, live_features, source_of, updated
from ._names import hashed, name_for, spellings
from ._snapshot import Snapshot

PRECOMPUTED = "__precomputed__"
# Feature groups that earlier releases created have this description, followed by the view's name, and no sources.
_MANAGED = "Kept by Feast: "


def group_name(config: RepoConfig, table: FeatureView) -> str:
    """Identifies a version of a feature view. Its feature group can be spelled differently; see `open_group`."""
    return f"{hashed(config.project)}/{hashed(table.name)}@{_version(config, table)}"


def is_versioned(config: RepoConfig) -> bool:
    return bool(getattr(config.registry, "enable_online_feature_view_versioning", False))


def open_group(client: stoa.Client, config: RepoConfig, table: FeatureView) -> stoa.Group:
    *others, last = _group_names(config, table)
    for name in others:
        try:
            return client.group(name)
        except stoa.NotFound:
            continue
    return client.group(last)


def update(
    client: stoa.Client, config: RepoConfig, to_delete: Sequence[FeatureView], to_keep: Sequence[FeatureView]
) -> None:
    deleted = {*(table.name for table in to_delete), *_other_deleted_views()}
    if deleted or to_keep:
        _change(client, config, deleted.__contains__, to_keep)


def teardown(client: stoa.Client, config: RepoConfig) -> None:
    """Drops all the feature groups of the project, since Feast passes neither stream views nor on-demand views."""
    _change(client, config, lambda _: True, [])


def _change(
    client: stoa.Client, config: RepoConfig, is_deleted: Callable[[str], bool], tables: Sequence[FeatureView]
) -> None:
    """Checks everything before it drops anything: Feast keeps its old registry if this fails."""
    snapshot = Snapshot(client)
    groups = {name: one for project in spellings(config.project) for name, one in snapshot.groups(project).items()}
    dropped = [name for name, one in groups.items() if (view := _view_of(config, one)) and is_deleted(view)]
    for name in dropped:
        if views := sorted({view for view, _ in snapshot.readers(name)}):
            raise stoa.Conflict(
                f"{name} cannot be dropped because Stoa views read it: {', '.join(views)}. Drop them with "
                f"`stoa drop view`, or remove {SOURCE_PREFIX}... from its sources to keep it without Feast"
            )
        del groups[name]
    # New feature groups join the existing ones, whose access rules they should share.
    has_hashed = any(one.project == hashed(config.project) for one in groups.values())
    project = hashed(config.project) if has_hashed else name_for(config.project)
    changed, entities = [], {}
    for table in filter(lambda table: table.features, tables):
        if not (group := _find(config, table, groups)):
            group, entity = empty_group(config, table, project, _version(config, table)), entity_of(table)
            _check_name(config, table, groups.get(group.full_name))
            _warn_of_earlier_version(group, snapshot)
            entities[entity.name] = entity
        keys = snapshot.keys(str(group.entity)) or keys_of(table)
        if _view_of(config, group):
            _check_keys(table, group, keys)
            group = groups[group.full_name] = updated(config, table, group, keys)
            changed.append(group)
        _check_readers(config, table, group, keys, snapshot.readers(group.full_name))
    for name in dropped:
        client.drop("group", name)
    if changed:
        projects = [stoa.Project(project)] if entities and not snapshot.has_project(project) else []
        client.apply(projects, [one for name, one in entities.items() if not snapshot.keys(name)], changed)


def _find(config: RepoConfig, table: FeatureView, groups: dict[str, stoa.FeatureGroup]) -> stoa.FeatureGroup | None:
    """The feature group that `open_group` finds, unless it belongs to another view."""
    found = [groups[name] for name in _group_names(config, table) if name in groups]
    found = [group for group in found if _managers(config, group) in ([], [source_of(config, table.name)])]
    for other in found[1:]:
        warnings.warn(
            f"the feature view {table.name} uses {found[0].full_name}, so {other.full_name} gets no rows from Feast. "
            f"To switch, run `stoa drop group {found[0].full_name}`, then `feast apply` and `feast materialize`",
            stacklevel=1,
        )
    return found[0] if found else None


def _check_name(config: RepoConfig, table: FeatureView, other: stoa.FeatureGroup | None) -> None:
    if other:
        raise stoa.Conflict(
            f"{source_of(config, table.name)} and {', '.join(_managers(config, other))} would share the feature group "
            f"{other.full_name}; rename the feature view or the project"
        )


def _warn_of_earlier_version(group: stoa.FeatureGroup, snapshot: Snapshot) -> None:
    earlier = replace(group, version=group.version - 1).full_name
    if views := sorted({view for view, _ in snapshot.readers(earlier)}):
        warnings.warn(f"Feast now writes {group.full_name}, but {', '.join(views)} reads {earlier}", stacklevel=1)


def _check_keys(table: FeatureView, group: stoa.FeatureGroup, keys: Mapping[str, str]) -> None:
    if not has_keys_of(keys, table):
        raise stoa.Conflict(
            f"{group.full_name} is keyed by {keys}, but the feature view now has the keys {keys_of(table)}; give it "
            f"another name, or delete the rows with `stoa drop group {group.full_name}`"
        )


def _check_readers(
    config: RepoConfig,
    table: FeatureView,
    group: stoa.FeatureGroup,
    keys: Mapping[str, str],
    readers: list[tuple[str, str]],
) -> None:
    """A Stoa view that reads a column that Feast no longer writes would show old values with new event times."""
    live, is_managed = live_features(group), _view_of(config, group)
    columns = {field.name: Column.of(field, live, keys) for field in table.features}
    written = {column.name for column in columns.values()}
    advice = f"To let `feast apply` change {group.full_name}, add {source_of(config, table.name)} to its sources"
    unwritten = {
        feature.name: sorted({view for view, name in readers if name in (feature.name, *(feature.aliases or ()))})
        for feature in group.features
        if feature.name not in written
    }
    unwritten = {name: views for name, views in unwritten.items() if views}
    for field in table.features if unwritten else []:
        for name in columns_ever_of(field, live):
            if name in unwritten:
                raise stoa.Conflict(
                    f"the feature {field.name} of {table.name} needs the type {columns[field.name].kind}, but these "
                    f"Stoa views read it as {live[name]} and would keep old values: {', '.join(unwritten[name])}. "
                    f"Restore its type, rename it or drop the views{'' if is_managed else f'. {advice}'}"
                )
    if missing := [name for name, column in columns.items() if column.name not in live]:
        warnings.warn(f"{group.full_name} has no column of the right type for {missing}. {advice}", stacklevel=1)
    for name, views in unwritten.items() if is_managed else []:
        warnings.warn(
            f"Feast does not write {name} of {group.full_name}, but {', '.join(views)} reads it", stacklevel=1
        )


def _view_of(config: RepoConfig, group: stoa.FeatureGroup) -> str | None:
    """The name of the feature view of this project that manages a feature group."""
    prefix = source_of(config, "")
    return next((one.removeprefix(prefix) for one in _managers(config, group) if one.startswith(prefix)), None)


def _managers(config: RepoConfig, group: stoa.FeatureGroup) -> list[str]:
    if (group.description or "").startswith(_MANAGED):
        project = config.project if group.project == hashed(config.project) else group.project
        return [f"{SOURCE_PREFIX}{project}/{str(group.description).removeprefix(_MANAGED)}"]
    return [source for source in group.sources or () if source.startswith(SOURCE_PREFIX)]


def _other_deleted_views() -> list[str]:
    """Feast does not tell an online store of deleted on-demand views and services, so this asks the calling `apply`."""
    for frame, _ in traceback.walk_stack(None):
        if frame.f_code.co_name == "apply" and isinstance(frame.f_locals.get("self"), FeatureStore):
            deleted = [] if frame.f_locals.get("partial") else frame.f_locals.get("objects_to_delete") or []
            views = [one.name for one in deleted if isinstance(one, OnDemandFeatureView)]
            return views + [PRECOMPUTED + one.name for one in deleted if isinstance(one, FeatureService)]
    return []


def _group_names(config: RepoConfig, table: FeatureView) -> list[str]:
    version = _version(config, table)
    return [f"{project}/{name}@{version}" for project in spellings(config.project) for name in spellings(table.name)]


def _version(config: RepoConfig, table: FeatureView) -> int:
    """Feast counts from 0."""
    if not is_versioned(config):
        return 1
    asked = table.projection.version_tag
    return 1 + int((table.current_version_number or 0) if asked is None else asked)
