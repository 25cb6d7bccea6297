"""The stored columns of a view, grouped by how they are read.

The recipes of earlier releases lack a column's `links`, `round` and `hidden`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from ... import _native
from ..._view import View
from .._engines.engine import NARROW_TYPES, Engine

Column = Mapping[str, Any]


class Role(NamedTuple):
    """A feature group, and for each of its key columns the view key or link that supplies it."""

    group: int
    keys: tuple[str, ...]
    links: tuple[str, ...]
    """Those of `keys` that are columns of an earlier round."""
    round: int

    @staticmethod
    def of(column: Column) -> Role:
        return Role(column["group"], tuple(column["keys"]), tuple(column.get("links", ())), column.get("round", 0))

    def key_values(self, view: Mapping[str, Any], links: Mapping[str, str]) -> list[str]:
        """SQL for the key of a label `l`, given SQL for its links. An integer that does not fit becomes null."""
        given, values = list(dict(view["keys"])), []
        for name, (_, kind) in zip(self.keys, self.group_in(view)["keys"], strict=True):
            if name not in self.links:
                values.append(f"l._key_{given.index(name)}")
            elif kind.startswith("Int"):
                # Buckets need the exact type, because it affects the hash.
                values.append(f"try_cast({links[name]} AS {NARROW_TYPES.get(kind, 'BIGINT')})")
            else:
                values.append(links[name])
        return values

    def group_in(self, view: Mapping[str, Any]) -> Any:
        return next(group for group in view["groups"] if group["id"] == self.group)


def roles_of(view: Mapping[str, Any]) -> dict[Role, list[Column]]:
    """In the order of their rounds."""
    roles: dict[Role, list[Column]] = {}
    for column in view["columns"]:
        roles.setdefault(Role.of(column), []).append(column)
    return dict(sorted(roles.items(), key=lambda item: item[0].round))


def named_keys(engine: Engine, view: Mapping[str, Any], names: Iterable[str]) -> list[str]:
    """SQL that selects these keys of a label `l` under their names."""
    keys = list(dict(view["keys"]))
    return [f"l._key_{keys.index(name)} AS {engine.quote(name)}" for name in names]


def hidden_of(view: Mapping[str, Any]) -> list[str]:
    return [column["name"] for column in view["columns"] if column.get("hidden")]


def direct_definition(group: Mapping[str, Any], features: Mapping[str, int]) -> dict[str, Any]:
    """A view of one feature group by its own key columns. `features` has the position for each column name."""
    keys = list(dict(group["keys"]))
    columns = [{"name": name, "group": group["id"], "feature": at, "keys": keys} for name, at in features.items()]
    return {"keys": group["keys"], "groups": [group], "columns": columns}


def direct_view(view: View, columns: Sequence[Column]) -> View:
    """The online counterpart of `direct_definition`: one role's columns, hidden or not, with `view`'s permissions."""

    def open_part(connection: _native.Connection) -> _native.View:
        return connection.for_project_or_mirror(view.name).view_part(view._open(), [one["name"] for one in columns])

    return View(view._link, view.name, open_part)
