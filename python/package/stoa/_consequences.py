"""What an operation would destroy or break. It is refused unless the caller accepts each kind."""

from collections.abc import Iterable, Mapping
from typing import Any, Literal, get_args

from ._reports import Consequence
from .errors import InvalidInput, Unaccepted

Kind = Literal[
    "delete-rows",
    "expire-rows",
    "clear-features",
    "delete-checkpoints",
    "break-readers",
    "delete-training-sets",
    "undo-writes",
    "label-leak",
    "rebuild",
    "change-model-inputs",
    "count-twice",
]
Accept = Kind | Iterable[Kind]
KINDS: tuple[Kind, ...] = get_args(Kind)


def kinds_of(accept: Accept | None) -> list[Kind]:
    """The kinds in an `accept=` argument."""
    given = [accept] if isinstance(accept, str) or not isinstance(accept, Iterable | None) else list(accept or ())
    if unknown := [kind for kind in given if kind not in KINDS]:
        raise InvalidInput(f"accept has {unknown[0]!r}; expected some of {', '.join(KINDS)}")
    return [kind for kind in KINDS if kind in given]


def require(consequences: Iterable[Consequence], accept: Accept | None) -> None:
    """Raises `Unaccepted` unless each consequence is harmless or of an accepted kind."""
    accepted = kinds_of(accept)
    if unaccepted := [one for one in consequences if one.count != 0 and one.kind not in accepted]:
        needed = {*accepted, *(one.kind for one in unaccepted)}
        raise Unaccepted(unaccepted, [kind for kind in KINDS if kind in needed])


def consequences_of(listed: Iterable[Mapping[str, Any]]) -> tuple[Consequence, ...]:
    """Converts the JSON of the program and of the extension."""
    return tuple(Consequence(**one) for one in listed)
