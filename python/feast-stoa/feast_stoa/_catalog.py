"""Finds, creates, changes and drops the feature group of each Feast feature view.

Feast manages the feature groups that list a Feast view among their sources. It reads and writes others as they are.
"""

import traceback
import warnings
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import replace

from feast import FeatureService, FeatureStore, FeatureView, OnDemandFeatureView, RepoConfig

import stoa
from stoa._consequences import KINDS, Accept, require

from ._columns import Column, columns_ever_of, has_keys_of, keys_of
from ._definitions import KEPT_PREFIX, SOURCE_PREFIX, empty_group, entity_of, live_features, source_of, updated
from ._names import hashed, name_for, spellings
from ._snapshot import Snapshot

PRECOMPUTED = "__precomputed__"
# Stoa cannot tell a feature that this `feast apply` removes from one that was removed before, so it records acceptance.
UNWRITTEN_TAG = "feast:unwritten"


def group_name(config: RepoConfig, table: FeatureView) -> str:
    """Identifies a version of a feature view. Its feature group can be spelled differently; see `open_group`."""
    return f"{hashed(config.project)}/{hashed(table.name)}@{_version(config, table)}"


def is_versioned(config: RepoConfig) -> bool:
    return bool(getattr(config.registry, "enable_online_feature_view_versioning", False))


def open_group(client: stoa.Client, config: RepoConfig, table: FeatureView) -> stoa.Group:
    """The feature group of a view, never one that another view manages.

    One whose sources name the view comes first, since `feast apply` with an earlier release creates an empty duplicate.
    """
    own, names = source_of(config.project, table.name), _group_names(config, table)
    first: stoa.Group | None = None
    refusal: stoa.StoaError | None = None
    for name in names:
        try:
            group = client.group(name)
        except (stoa.NotFound, stoa.Forbidden) as error:
            refusal = error if not refusal or isinstance(refusal, stoa.NotFound) else refusal
            continue
        sources = _sources(client, name)
        managers = _managers_in(config, name, group._open().description(), sources)
        if managers not in ([], [own]):
            refusal = _shared(own, managers, name)
        elif own in sources:
            return group
        else:
            first = first or group
    if first:
        return first
    assert refusal
    raise refusal


def update(
    client: stoa.Client, config: RepoConfig, to_delete: Sequence[FeatureView], to_keep: Sequence[FeatureView]
) -> None:
    names = [*(table.name for table in to_delete), *_other_deleted_views()]
    deleted = {source_of(config.project, name) for name in names}
    try:
        if deleted or to_keep:
            _change(client, config, deleted.__contains__, to_keep, config.online_store.accept)
    except stoa.Unaccepted as refusal:
        raise stoa.Conflict(
            f"{refusal._summary()}. If that is intended, run this once with `accept: [{', '.join(refusal.accept)}]` "
            "under online_store in feature_store.yaml"
        ) from None


def teardown(client: stoa.Client, config: RepoConfig) -> None:
    """Drops all the feature groups of the project, since Feast passes neither stream views nor on-demand views."""
    _change(client, config, lambda _: True, [], KINDS)


def _change(
    client: stoa.Client,
    config: RepoConfig,
    is_deleted: Callable[[str], bool],
    tables: Sequence[FeatureView],
    accept: Accept,
) -> None:
    """Checks everything before it changes anything. `is_deleted` takes the source that names a view."""
    snapshot = Snapshot(client)
    groups = {name: one for project in spellings(config.project) for name, one in snapshot.groups(project).items()}
    dropped = [name for name, one in groups.items() if (view := _view_of(config, one)) and is_deleted(view)]
    for name in dropped:
        if users := snapshot.users(name):
            raise stoa.Conflict(
                f"{name} cannot be dropped because it is used by {', '.join(users)}. Drop these with `stoa drop`, or "
                f"remove {SOURCE_PREFIX}... from its sources to keep it without Feast"
            )
        del groups[name]
    # New feature groups join the existing ones, whose access rules they should share.
    has_hashed = any(one.project == hashed(config.project) for one in groups.values())
    project = hashed(config.project) if has_hashed else name_for(config.project)
    changed, entities, consequences = [], {}, []
    for table in filter(lambda table: table.features, tables):
        if not (group := _find(config, table, groups)):
            group, entity = empty_group(config, table, project, _version(config, table)), entity_of(table)
            if other := groups.get(group.full_name):
                raise _shared(source_of(config.project, table.name), _managers(config, other), other.full_name)
            _check_earlier_version(group, snapshot, accept)
            entities[entity.name] = entity
        keys = snapshot.keys(str(group.entity)) or keys_of(table)
        if _view_of(config, group):
            _check_keys(table, group, keys)
            group = updated(config, table, group, keys)
        unwritten = _check_readers(config, table, group, keys, snapshot.readers(group.full_name))
        if _view_of(config, group):
            consequences += _abandoned(group, unwritten)
            group = groups[group.full_name] = _tagged(group, unwritten)
            changed.append(group)
    projects = [stoa.Project(project)] if entities and not snapshot.has_project(project) else []
    new_entities = [one for name, one in entities.items() if not snapshot.keys(name)]
    unused_version = 1 + max((one.version for one in [*snapshot.groups(project).values(), *changed]), default=0)
    reused = {group.full_name for group in changed}.intersection(dropped)
    # Rows are dropped last, so that a failure loses none. A reused name must be freed first, so its new definition
    # is checked under another version.
    if dropped or consequences:
        trial = [replace(one, version=unused_version) if one.full_name in reused else one for one in changed]
        planned = client.plan(projects, new_entities, trial).consequences if trial else ()
        consequences += [*planned, *(one for name in dropped for one in client.drop("group", name, dry_run=True))]
        require(consequences, accept)
    for name in reused:
        client.drop("group", name, accept=accept)
    if changed:
        client.apply(projects, new_entities, changed, accept=accept)
    for name in dropped:
        if name not in reused:
            client.drop("group", name, accept=accept)


def _find(config: RepoConfig, table: FeatureView, groups: dict[str, stoa.FeatureGroup]) -> stoa.FeatureGroup | None:
    """The feature group among `groups` that `open_group` finds."""
    own = source_of(config.project, table.name)
    found = [groups[name] for name in _group_names(config, table) if name in groups]
    found = [group for group in found if _managers(config, group) in ([], [own])]
    found.sort(key=lambda group: own not in (group.sources or ()))
    for other in found[1:]:
        warnings.warn(
            f"the feature view {table.name} uses {found[0].full_name}, so {other.full_name} gets no rows from Feast. "
            f"Drop one with `stoa drop group`. If you drop {found[0].full_name}, then run `feast apply` and "
            "`feast materialize`",
            stacklevel=1,
        )
    return found[0] if found else None


def _shared(own: str, managers: list[str], group: str) -> stoa.Conflict:
    return stoa.Conflict(
        f"{own} and {', '.join(managers)} would share the feature group {group}; rename the feature view or the project"
    )


def _check_earlier_version(group: stoa.FeatureGroup, snapshot: Snapshot, accept: Accept) -> None:
    earlier = replace(group, version=group.version - 1).full_name
    views = sorted({view for view, _ in snapshot.readers(earlier)})
    message = f"Feast would write {group.full_name} instead, so {', '.join(views)} would keep reading old values"
    require([stoa.Consequence("break-readers", f"group {earlier}", len(views), message)], accept)


def _check_keys(table: FeatureView, group: stoa.FeatureGroup, keys: Mapping[str, str]) -> None:
    if not has_keys_of(keys, table):
        raise stoa.Conflict(
            f"{group.full_name} is keyed by {keys}, but the feature view now has the keys {keys_of(table)}; give it "
            f"another name, or delete the rows with `stoa drop group {group.full_name} --yes`"
        )


def _check_readers(
    config: RepoConfig,
    table: FeatureView,
    group: stoa.FeatureGroup,
    keys: Mapping[str, str],
    readers: list[tuple[str, str]],
) -> dict[str, list[str]]:
    """Returns the readers of each column that Feast does not write. They may show old values with new event times."""
    live, is_managed = live_features(group), _view_of(config, group)
    columns = {field.name: Column.of(field, live, keys) for field in table.features}
    written = {column.name for column in columns.values()}
    own = source_of(config.project, table.name)
    advice = f"To let `feast apply` change {group.full_name}, add {own} to its sources"
    unwritten = {
        feature.name: sorted({view for view, name in readers if name in (feature.name, *(feature.aliases or ()))})
        for feature in group.features
        if feature.name in live and feature.name not in written
    }
    for field in table.features if any(unwritten.values()) else []:
        for name in columns_ever_of(field, live):
            if unwritten.get(name):
                raise stoa.Conflict(
                    f"the feature {field.name} of {table.name} needs the type {columns[field.name].kind}, but these "
                    f"Stoa views or grants read it as {live[name]} and would keep old values: "
                    f"{', '.join(unwritten[name])}. Restore its type, rename it or drop them"
                    f"{'' if is_managed else f'. {advice}'}"
                )
    if missing := [name for name, column in columns.items() if column.name not in live]:
        warnings.warn(f"{group.full_name} has no column of the right type for {missing}. {advice}", stacklevel=1)
    return unwritten


def _abandoned(group: stoa.FeatureGroup, unwritten: Mapping[str, list[str]]) -> list[stoa.Consequence]:
    """The columns that have readers, and that nobody has yet accepted to get no values from Feast."""
    return [
        stoa.Consequence(
            "break-readers",
            f"group {group.full_name}",
            len(views),
            f"Feast would not write {feature.name}, so {', '.join(views)} would keep reading old values unless "
            "another job writes it",
        )
        for feature in group.features
        if (views := unwritten.get(feature.name)) and UNWRITTEN_TAG not in (feature.tags or ())
    ]


def _tagged(group: stoa.FeatureGroup, unwritten: Container[str]) -> stoa.FeatureGroup:
    def tagged(feature: stoa.Feature) -> stoa.Feature:
        tags = list(feature.tags or ())
        if (UNWRITTEN_TAG in tags) == (feature.name in unwritten):
            return feature
        others = [tag for tag in tags if tag != UNWRITTEN_TAG]
        return replace(feature, tags=[*tags, UNWRITTEN_TAG] if feature.name in unwritten else others or None)

    return replace(group, features=list(map(tagged, group.features)))


def _view_of(config: RepoConfig, group: stoa.FeatureGroup) -> str | None:
    """The source that names the feature view of this project that manages a feature group."""
    return next((one for one in _managers(config, group) if one.startswith(source_of(config.project, ""))), None)


def _managers(config: RepoConfig, group: stoa.FeatureGroup) -> list[str]:
    return _managers_in(config, group.full_name, group.description or "", group.sources or ())


def _managers_in(config: RepoConfig, group: str, description: str, sources: Sequence[str]) -> list[str]:
    if description.startswith(KEPT_PREFIX):
        project = group.partition("/")[0]
        project = config.project if project == hashed(config.project) else project
        return [source_of(project, description.removeprefix(KEPT_PREFIX))]
    return [source for source in sources if source.startswith(SOURCE_PREFIX)]


def _sources(client: stoa.Client, group: str) -> list[str]:
    """The sources of a feature group. It is empty if the caller has only a grant, or if the nodes are too old."""
    try:
        return client._link.connection().group_sources(group)
    except stoa.Unavailable:
        raise
    except stoa.StoaError:
        return []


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
    """The Stoa version for a feature view. Feast counts versions from 0, and Stoa from 1."""
    if not is_versioned(config):
        return 1
    asked = table.projection.version_tag
    return 1 + int((table.current_version_number or 0) if asked is None else asked)
