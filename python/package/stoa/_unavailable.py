"""The answer to a partial read that timed out before its view was open, as after a fork while the cluster is down."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from . import _native
from ._answer import Answer, Status
from ._imports import importing, prepare_conversions

if TYPE_CHECKING:
    import pyarrow as pa

_NARROW_TYPES = ("Bool", "Int8", "Int16", "Float32", "FixedArray")


class UnavailableAnswer(Answer):
    """All values are `unavailable`. `features` has their names and types."""

    __slots__ = ("_types",)

    def __init__(
        self, name: str, features: Mapping[str, str], rows: int, cause: str, index: Any, key_index: Any
    ) -> None:
        super().__init__(name, cast(_native.Answer, _NoValues(features, rows, cause)), index, key_index)
        self._types = features

    def to_arrow(self, *, details: bool = False) -> pa.Table:
        with importing:
            import pyarrow as pa

            from ._arrow import type_of

        if self._table is None:
            prepare_conversions()
            self._table = pa.table({name: pa.nulls(len(self), type_of(kind)) for name, kind in self._types.items()})
        return super().to_arrow(details=details)


class _NoValues:
    """What `Answer` needs from the extension's answer, apart from the values."""

    def __init__(self, features: Mapping[str, str], rows: int, cause: str) -> None:
        self._features, self._rows, self._cause = features, rows, cause

    def rows(self) -> int:
        return self._rows

    def columns(self) -> list[tuple[str, int]]:
        return [(name, 0) for name in self._features]

    def failure(self) -> str:
        return self._cause

    def is_narrow(self, places: Sequence[int] | None) -> bool:
        kinds = list(self._features.values())
        return all(kinds[at].startswith(_NARROW_TYPES) for at in (range(len(kinds)) if places is None else places))

    def matrix(self, places: Sequence[int] | None, missing: float) -> None:
        """`Answer` then converts its Arrow table."""

    def statuses(self, group: int) -> list[int]:
        return [list(Status).index(Status.UNAVAILABLE)] * self._rows

    def event_times(self, group: int) -> list[None]:
        return [None] * self._rows

    ages = event_times
