"""The definition of the feature group for a Feast feature view.

A new one equals what `stoa import feast` prints (connectors/definitions/src/import/feast), so either can come first.
"""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, cast

from feast import FeatureView, Field, RepoConfig

import stoa
from stoa.types import FeatureType

from ._columns import Column, hashed_column, keys_of
from ._names import hashed, name_for, spellings

# Stoa's maximum TTL. Feast users write longer ones to mean "never".
_TTL_S_MAX = 3650 * 86_400
_DESCRIPTION_BYTES_MAX = 1024
_TAG_BYTES_MAX = 64
_TAGS_MAX = 32
# For an owner, a source and an alias.
_TEXT_BYTES_MAX = 256
# For the project and the view in a source, so that together they stay within that limit.
_SOURCE_PART_BYTES_MAX = 120

# The entry in `sources` that lets Feast change and drop a feature group.
SOURCE_PREFIX = "feast:"
# Feature groups that earlier releases created have this description, followed by the view's name.
KEPT_PREFIX = "Kept by Feast: "


def source_of(project: str, view: str) -> str:
    parts = (name if _is_line(name, _SOURCE_PART_BYTES_MAX) else hashed(name) for name in (project, view))
    return SOURCE_PREFIX + "/".join(parts)


def entity_of(table: FeatureView) -> stoa.Entity:
    """Entities belong to all projects, so the name depends on the keys alone."""
    keys = keys_of(table)
    return stoa.Entity(hashed("_".join(keys), ",".join(f"{name} {kind}" for name, kind in keys.items())), keys=keys)


def empty_group(config: RepoConfig, table: FeatureView, project: str, version: int) -> stoa.FeatureGroup:
    """A new feature group, to which `updated` adds the features."""
    sources = [_batch_source(table), getattr(table, "stream_source", None)]
    time = getattr(table, "timestamp_field", "") or getattr(sources[0], "timestamp_field", "") or "event_timestamp"
    names = [source.name for source in sources if source and _is_line(source.name, _TEXT_BYTES_MAX)]
    names = [name for name in names if name.strip() and not name.startswith(SOURCE_PREFIX)]
    return stoa.FeatureGroup(
        name_for(table.name),
        project=project,
        version=version,
        entity=entity_of(table).name,
        event_time=stoa.EventTime(_source_columns(table).get(time, time)),
        sources=sorted({source_of(config.project, table.name), *names}),
        owner=table.owner if table.owner and _is_line(table.owner, _TEXT_BYTES_MAX) else None,
        features=[],
        **_metadata(table),
    )


def updated(
    config: RepoConfig, table: FeatureView, group: stoa.FeatureGroup, keys: Mapping[str, str]
) -> stoa.FeatureGroup:
    """The feature group with the view's TTL and a column for each of its features. Everything else stays.

    That includes features that Feast no longer has, which servers with an older registry still read.
    """
    features = {feature.name: feature for feature in group.features}
    live = live_features(group)
    taken = {*keys, *(name.lower() for one in group.features for name in (one.name, *(one.aliases or ())))}
    name_counts = Counter(name_for(field.name) for field in table.features)
    columns: dict[str, str] = {}
    is_hashed = (group.description or "").startswith(KEPT_PREFIX)
    for field in table.features:
        # Among hashed names, the column `rate` is never that of the feature `Rate`.
        foreign = live.keys() & spellings(field.name)[1:] if is_hashed else ()
        usable = {name: kind for name, kind in live.items() if name not in foreign} if foreign else live
        column = Column.of(field, usable, keys)
        name, kind = column.name, column.kind
        if name not in usable and (narrower := column.narrower(field, usable)):
            name = narrower
            features[name] = replace(features[name], type=cast(FeatureType, kind))
        elif name not in usable:
            if is_hashed:
                name, kind = hashed_column(field, taken)
            else:
                name = hashed(field.name) if name_counts[name] > 1 else name
                name = hashed(field.name, kind) if name in taken else name
            features[name] = stoa.Feature(name, cast(FeatureType, kind), **_metadata(field))
        if name in columns:
            raise stoa.Conflict(
                f"the features {columns[name]} and {field.name} of the feature view {table.name} would share the "
                f"column {name} of {group.full_name}; rename the new one"
            )
        columns[name] = field.name
    taken |= features.keys()
    sources = _source_columns(table)
    # `stoa load` finds columns by their aliases. The releases that created groups without sources cannot keep them.
    for name, feast_name in columns.items() if not is_hashed else []:
        for alias in (sources.get(feast_name, feast_name), feast_name):
            if alias.lower() not in taken and len(alias.encode()) <= _TEXT_BYTES_MAX:
                taken.add(alias.lower())
                features[name] = replace(features[name], aliases=[*(features[name].aliases or ()), alias])
    if (own := source_of(config.project, table.name)) not in (group.sources or ()):
        # Otherwise a feature group that is imported later would be preferred to this one.
        group = replace(group, sources=[*(group.sources or ()), own])
    ttl = _ttl(config, table)
    return replace(group, features=list(features.values()), ttl=ttl, on_expired=group.on_expired if ttl else None)


def live_features(group: stoa.FeatureGroup) -> dict[str, str]:
    return {feature.name: feature.type for feature in group.features if not feature.dropped}


def _ttl(config: RepoConfig, table: FeatureView) -> str | None:
    ttl = getattr(table, "ttl", None) if config.online_store.enforce_ttl else None
    seconds = math.ceil(ttl.total_seconds()) if ttl else 0
    return f"{seconds}s" if 0 < seconds <= _TTL_S_MAX else None


def _batch_source(table: FeatureView) -> Any:
    return getattr(table, "batch_source", None)


def _source_columns(table: FeatureView) -> dict[str, str]:
    """The column of the batch source for each field that has another name there."""
    mapping = getattr(_batch_source(table), "field_mapping", None) or {}
    return {field: column for column, field in sorted(mapping.items())}


def _metadata(of: FeatureView | Field) -> dict[str, Any]:
    description = (of.description or "").encode()[:_DESCRIPTION_BYTES_MAX].decode(errors="ignore")
    tags = [f"{key}={value}" for key, value in sorted((of.tags or {}).items()) if not key.startswith("feast:")]
    tags = [tag for tag in tags if _is_line(tag, _TAG_BYTES_MAX)]
    return {"description": description or None, "tags": tags[:_TAGS_MAX] or None}


def _is_line(text: str, bytes_max: int) -> bool:
    return len(text.encode()) <= bytes_max and not any(map(_is_control, text))


def _is_control(character: str) -> bool:
    return character < " " or "\x7f" <= character <= "\x9f"
