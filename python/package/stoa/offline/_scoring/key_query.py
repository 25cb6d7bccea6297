"""Lists the rows of a scoring set without their features, as SQL for any `Engine`. It needs no cluster."""

from collections.abc import Iterable, Mapping
from typing import Any

import pyarrow as pa

from ..._arrow import type_of
from ...errors import InvalidInput
from .._engines.engine import Engine
from .._queries.visibility import Visibility, find_group
from .._tables.pins import Pin
from .._tables.schema import TIME
from .._training.join import live_keys
from .._training.on_demand import inputs_of, outputs_of
from .._training.roles import Role, roles_of

TIME_COLUMN = "_scoring_time"


class KeyQuery:
    """Combines each of the `given` rows with each value of the view's remaining keys, the *listed* ones."""

    groups: list[str]
    """The feature groups whose keys are listed."""
    fields: dict[str, pa.Field]
    """The label's field for each column that `run` stores."""
    order: list[str]
    """The columns that sort the rows by the listed keys, and then as given."""

    def __init__(self, view: Mapping[str, Any], given: Mapping[str, pa.Array], keys_from: Any) -> None:
        keys = dict(view["keys"])
        self._listed = {name: type_of(kind) for name, kind in keys.items() if name not in given}
        self._roles = _source_roles(view, list(self._listed), keys_from)
        self.groups = list(dict.fromkeys(self._roles.values()))
        self._listed_columns = [f"_listed_{at}" for at in range(len(self._listed))]
        self._given = {f"_given_{at}": values for at, values in enumerate(given.values())}
        self.order = [*self._listed_columns, "_position"]
        columns = dict(zip([*self._listed, *given], [*self._listed_columns, *self._given], strict=True))
        types = self._listed | {name: values.type for name, values in given.items()}
        taken = {*(column["name"] for column in view["columns"]), *outputs_of(view)}
        self.fields = {columns[name]: pa.field(_unused(name, taken), types[name]) for name in (*keys, *inputs_of(view))}
        self.fields["_time"] = pa.field(TIME_COLUMN, TIME)

    def run(
        self, engine: Engine, view: Mapping[str, Any], pins: Mapping[str, Pin], at_us: int, visibility: Visibility
    ) -> str:
        """Stores the rows, in `order` if the engine keeps one."""
        live = {group: live_keys(engine, view, pins, group, at_us, visibility) for group in self.groups}
        none = pa.schema(zip(self._listed_columns, self._listed.values(), strict=True)).empty_table()
        parts = [f"SELECT * FROM {engine.constant(none)} n"]
        for role, group in self._roles.items():
            if live[group]:
                columns = (f"_key_{role.keys.index(name)}" for name in self._listed)
                parts.append(f"SELECT {', '.join(columns)} FROM {live[group]} k")
        rows = max(map(len, self._given.values()), default=1)
        given = pa.table({"_position": range(rows), "_time": pa.array([at_us] * rows, TIME), **self._given})
        query = f"SELECT * FROM ({' UNION '.join(parts)}) k CROSS JOIN {engine.constant(given)} g"
        return engine.store(f"{query} ORDER BY {', '.join(self.order)}" if engine.in_row_order else query)


def _source_roles(view: Mapping[str, Any], listed: list[str], keys_from: Any) -> dict[Role, str]:
    """The roles whose keys are listed, with the names of their feature groups."""
    if not listed:
        raise InvalidInput(
            f"other_keys has all keys of {view['name']}; leave out those to list, or pass them to training_set"
        )
    groups = {role: role.group_in(view)["name"] for role in roles_of(view)}
    usable = {role: group for role, group in groups.items() if set(listed) <= set(role.keys) - set(role.links)}
    if not usable:
        first = next((role for role in groups if set(listed) & set(role.keys) - set(role.links)), None)
        others = dict.fromkeys(name for name in listed if not (first and name in first.keys))
        raise InvalidInput(
            f"no feature group of {view['name']} has {' and '.join(listed)} in one key; pass the keys of all entities "
            f"but one, as in other_keys={others}, with a value, a list or None for each"
        )
    if keys_from is None:
        # A wider key, such as that of a customer and a product, can outlive the row of the product itself.
        return {role: group for role, group in usable.items() if len(role.keys) == len(listed)} or usable
    several = isinstance(keys_from, Iterable) and not isinstance(keys_from, str | Mapping)
    chosen = [find_group(view, one, "keys_from") for one in (keys_from if several else [keys_from])]
    if not chosen or set(chosen) - set(usable.values()):
        raise InvalidInput(
            f"keys_from must name feature groups that are read by {' and '.join(listed)}; expected "
            f"{' or '.join(dict.fromkeys(usable.values()))}"
        )
    return {role: group for role, group in usable.items() if group in chosen}


def _unused(name: str, taken: set[str]) -> str:
    """A key can have the name of a feature. With an underscore, a column of labels still matches the key."""
    return _unused(f"{name}_", taken) if name in taken else name
