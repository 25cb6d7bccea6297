"""The definition of the feature group for a Feast feature view.

A new one equals what `stoa import feast` prints (metadata/definitions/src/import/feast), so either can come first.
"""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, cast

from feast import FeatureView, Field, RepoConfig

import stoa
from stoa.types import FeatureType

from ._columns import Column, keys_of
from ._names import hashed, name_for

# Stoa's longest; Feast's users write such times for "never".
_TTL_S_MAX = 3650 * 86_400
_DESCRIPTION_BYTES_MAX = 1024
_TAG_BYTES_MAX = 64
_TAGS_MAX = 32

# The entry in `sources` that lets Feast change and drop a feature group.
SOURCE_PREFIX = "feast:"


def source_of(config: RepoConfig, view_name: str) -> str:
    return f"{SOURCE_PREFIX}{config.project}/{view_name}"


def entity_of(table: FeatureView) -> stoa.Entity:
    """Entities belong to all projects, so the name depends on the keys alone."""
    keys = keys_of(table)
    return stoa.Entity(hashed("_".join(keys), ",".join(f"{name} {kind}" for name, kind in keys.items())), keys=keys)


def empty_group(config: RepoConfig, table: FeatureView, project: str, version: int) -> stoa.FeatureGroup:
    """A new feature group, to which `updated` adds the features."""
    sources = [_batch_source(table), getattr(table, "stream_source", None)]
    time = getattr(table, "timestamp_field", "") or getattr(sources[0], "timestamp_field", "") or "event_timestamp"
    return stoa.FeatureGroup(
        name_for(table.name),
        project=project,
        version=version,
        entity=entity_of(table).name,
        event_time=stoa.EventTime(_source_columns(table).get(time, time)),
        sources=sorted({source_of(config, table.name), *(source.name for source in sources if source)}),
        owner=table.owner or None,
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
    wishes = Counter(name_for(field.name) for field in table.features)
    columns: dict[str, str] = {}
    for field in table.features:
        column = Column.of(field, live, keys)
        name, kind = column.name, cast(FeatureType, column.kind)
        if name not in live and (narrower := column.narrower(field, live)):
            name = narrower
            features[name] = replace(features[name], type=kind)
        elif name not in live:
            if wishes[name] > 1:
                name = hashed(field.name)
            if name in taken:
                name = hashed(field.name, kind)
            features[name] = stoa.Feature(name, kind, **_metadata(field))
        if name in columns:
            raise stoa.Conflict(
                f"the features {columns[name]} and {field.name} of the feature view {table.name} would share the "
                f"column {name} of {group.full_name}; rename the new one"
            )
        columns[name] = field.name
    taken |= features.keys()
    sources = _source_columns(table)
    # `stoa load` finds columns by their aliases. The releases that created groups without sources cannot keep them.
    for name, feast_name in columns.items() if source_of(config, table.name) in (group.sources or ()) else []:
        for alias in (sources.get(feast_name, feast_name), feast_name):
            if alias.lower() not in taken:
                taken.add(alias.lower())
                features[name] = replace(features[name], aliases=[*(features[name].aliases or ()), alias])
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
    tags = [tag for tag in tags if len(tag.encode()) <= _TAG_BYTES_MAX and not any(map(_is_control, tag))]
    return {"description": description or None, "tags": tags[:_TAGS_MAX] or None}


def _is_control(character: str) -> bool:
    return character < " " or "\x7f" <= character <= "\x9f"
