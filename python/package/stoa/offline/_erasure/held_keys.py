"""The columns of a history table that hold the keys of an erasure. A log can have several, such as buyer and seller."""

from collections.abc import Sequence
from dataclasses import dataclass

from ... import _native
from ...errors import StoaError
from .._tables.schema import GroupSpec


@dataclass(frozen=True)
class HeldKey:
    """See `HeldKey` in protocol/src/control/lifecycle/erasure/held_keys.rs."""

    entity: str
    columns: list[str]
    """The table's column for each key column of the erasure."""


def held_keys(spec: GroupSpec, scope: Sequence[tuple[str, str]], excluded: Sequence[str] = ()) -> list[HeldKey]:
    """`scope` has the name and type of each key column of the erasure."""
    if spec.is_log and not spec.logged_columns:
        raise StoaError("an older release has archived this log, so its keys are unknown; upgrade `stoa archive`")
    names = [*spec.keys, *(spec.columns[one.identity].name for _, one in spec.logged_columns)]
    found = _native.held_keys(spec.definition["entity"], spec.erasable_columns, list(scope), list(excluded))
    return [HeldKey(entity, [names[at] for at in positions]) for entity, positions in found]
