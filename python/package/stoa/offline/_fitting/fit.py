"""Derives a view version with encoders from a view and its training set."""

import json
import warnings
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, cast

from ... import _native
from ..._view import View
from ...definitions import FeatureView, FittedOn, Lookup, OnDemandFeature, Role, ViewFeature
from ...encoders import Buckets, Encoder, Hash, Impute, MinMaxScale, OneHot, Ordinal, RobustScale, StandardScale
from ...errors import InvalidInput, Unavailable
from ...types import FeatureType
from .columns import Columns
from .constant import is_constant
from .expressions import Expressions, suffixed
from .rows import fit_rows

_SUFFIXES: dict[type, str] = {
    Impute: "imputed",
    StandardScale: "scaled",
    MinMaxScale: "scaled",
    RobustScale: "scaled",
    Buckets: "bucket",
    Hash: "hash",
    Ordinal: "code",
    OneHot: "one_hot",
}


def fit(view: View, training: Any, encoders: Iterable[Encoder], rows: Any, version: int | None) -> FeatureView:
    selected = fit_rows(view._link, training, rows)
    if selected.view["name"] != view.name:
        raise InvalidInput(f"the training set is of {selected.view['name']}, not of {view.name}")
    if selected.name is None:
        raise InvalidInput("lineage records the training set of a fit; pass name= to training_set()")
    if not selected.count:
        raise InvalidInput("no rows are selected")
    source = _source_of(view)
    stored = [ViewFeature(**fields) for fields in source["features"]]
    on_demand = [OnDemandFeature(**fields) for fields in source["on_demand"]]
    types = view.keys | view.inputs | view.features
    taken = {*types, *source["tables"], *map(_name_in_view, stored), *(one.name for one in on_demand)}
    named = _by_name(encoders, taken)

    columns = Columns(selected, types, source["sources"], source["personal"])
    expressions = Expressions(columns, taken | set(named))
    encoded = []
    for name, encoder in named.items():
        earlier = set(expressions.tables)
        encoded.append(feature := OnDemandFeature(name, expressions.of(encoder)))
        tables = {table: values for table, values in expressions.tables.items() if table not in earlier}
        if is_constant(feature, tables, columns[_feature_of(encoder)]):
            warnings.warn(
                f"{name} is constant: apart from nulls, {type(encoder).__name__} encodes {_feature_of(encoder)} as the "
                "same value in all selected rows. Leave it out, or check the rows and the encoder's arguments",
                stacklevel=3,
            )

    replaced = set(map(_feature_of, named.values()))
    project, _, rest = view.name.partition("/")
    name, _, current = rest.partition("@")
    return FeatureView(
        name,
        project=project,
        version=int(current) + 1 if version is None else version,
        description=source["description"] or None,
        owner=source["owner"] or None,
        entities=list(map(_entity, source["entities"])),
        features=[one.hidden() if _name_in_view(one) in replaced else one for one in stored],
        inputs=cast(dict[str, FeatureType], view.inputs) or None,
        on_demand=[replace(one, hidden=True) if one.name in replaced else one for one in on_demand] + encoded,
        tables=source["tables"] | expressions.tables or None,
        fitted_on=FittedOn(selected.name, selected.count, sorted(columns.values_of) or None),
    )


def _source_of(view: View) -> dict[str, Any]:
    connection = view._link.connection().for_project_or_mirror(view.name)
    source: dict[str, Any] = json.loads(_native.Catalog(connection).fit_source(view.name))
    if source["personal"] is None:
        raise Unavailable("encoders need cluster version 24; upgrade the nodes")
    if source["fitted_on"]:
        raise InvalidInput(f"{view.name} is already fitted; fit the version without encoders, and pass version=")
    return source


def _by_name(encoders: Iterable[Encoder], taken: set[str]) -> dict[str, Encoder]:
    named: dict[str, Encoder] = {}
    for encoder in encoders if isinstance(encoders, Iterable) else [encoders]:
        if not isinstance(encoder, Encoder):
            raise InvalidInput(f"expected an encoder from stoa.encoders, got {encoder!r:.60}")
        name = encoder.name or suffixed(str(_feature_of(encoder)), _SUFFIXES[type(encoder)])
        if name in taken or name in named:
            raise InvalidInput(f"the view would have two columns named {name}; pass name= to {type(encoder).__name__}")
        named[name] = encoder
    if not named:
        raise InvalidInput("no encoders specified")
    return named


def _feature_of(encoder: Encoder) -> str:
    return _feature_of(encoder.feature) if isinstance(encoder.feature, Encoder) else encoder.feature


def _name_in_view(feature: ViewFeature) -> str:
    return feature.as_ or feature.feature


def _entity(fields: Mapping[str, Any]) -> Role | str:
    keys = {key: Lookup(link) if link else given for key, given, link in fields["keys"]}
    if not keys and not fields["as_"]:
        return str(fields["entity"])
    return Role(entity=fields["entity"], as_=fields["as_"], keys=keys or None)
