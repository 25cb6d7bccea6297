"""How inputs and on-demand features are sampled for drift. Unlike stored features, they belong to no one entity."""

import json
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from ... import _native
from ..._link import Link
from .on_demand import inputs_of, outputs_of

Units = tuple[tuple[str, ...], ...]
"""Keys, each a tuple of columns. A sample has at most one row for each value of each."""


def request_columns(link: Link, view: Mapping[str, Any]) -> dict[str, Units]:
    """The units of each input and on-demand feature. Empty if the nodes are too old to say what each one uses.

    A profile keeps values that 10 sampled rows share. One person with many labels must not be enough for that, so each
    key of stored features gives one row. So does each key that an expression uses.
    """
    if not view.get("on_demand"):
        return {}
    source = json.loads(_native.Catalog(link.connection().for_project_or_mirror(view["name"])).fit_source(view["name"]))
    if source["personal"] is None:
        return {}
    entities = {tuple(column["keys"]) for column in view["columns"]}
    keys = dict(view["keys"])
    return {
        name: tuple(sorted(entities | {(one,) for one in source["sources"].get(name, ()) if one in keys}))
        for name in (*inputs_of(view), *outputs_of(view))
    }


def in_log(requests: Mapping[str, Units], keys: Iterable[str], columns: Collection[str]) -> dict[str, Units]:
    """The units in a log, whose `columns` lack hidden links. The request and each of `keys` are units too."""
    added = {(key,) for key in ("request_id", *keys)}
    return {
        name: tuple(sorted(unit for unit in {*units, *added} if all(key in columns for key in unit)))
        for name, units in requests.items()
        if name in columns
    }
