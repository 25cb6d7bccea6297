"""Exceptions, grouped by how the caller should react."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from ._reports import Consequence, Receipt, WriteReport
from ._terminal import escape_text

# The most consequences that a message describes.
_DESCRIBED_MAX = 10


class StoaError(Exception):
    """Base class. `code` is the error code that a node returned, such as `QuotaExceeded`, or None."""

    code: str | None = None

    def __str__(self) -> str:
        return escape_text(super().__str__())


class InvalidInput(StoaError, ValueError):
    """Keys, rows, definitions or options are wrong: the same call will fail again."""


class BadRows(InvalidInput):
    """Some rows are invalid, so no rows were written. `report.bad` lists them."""

    report: WriteReport


class NotFound(StoaError, LookupError):
    """The definition is not in the catalog. A missing row is reported as a status, not as an error."""


class Forbidden(StoaError):
    """The caller lacks a permission."""


class Conflict(StoaError):
    """The change conflicts with the catalog."""


class Unaccepted(InvalidInput, Conflict):
    """The call has `consequences` that were not accepted, so nothing was changed. To proceed, pass it `accept`."""

    code: str | None = "Unaccepted"

    def __init__(self, consequences: Sequence[Consequence], accept: Sequence[str]) -> None:
        super().__init__(consequences, accept)
        self.consequences = tuple(consequences)
        self.accept = list(accept)

    def __str__(self) -> str:
        return escape_text(f"{_in_python_terms(self._summary(), {})}. If that is intended, pass accept={self.accept}")

    def _summary(self) -> str:
        described = "; ".join(map(str, self.consequences[:_DESCRIBED_MAX]))
        more = len(self.consequences[_DESCRIBED_MAX:])
        return f"nothing was changed, because of these consequences: {described}" + f"; and {more} more" * bool(more)


class IncompleteErasure(StoaError):
    """Part of an erasure failed or was out of reach. `receipt.problems` says what. Repeat the call afterwards."""

    receipt: Receipt


class BufferedWriteError(StoaError):
    """Earlier rows of a buffered writer have failed. `BufferedWriter.take_failed` returns them with their errors."""


class Unavailable(StoaError):
    """The cluster did not complete the request in time. Retry.

    Some rows of a write may have been applied. If they are events for aggregates without an `event_id`, repeat the
    write only if it had a `name`, or was a file or a frame of over 1,000 rows. Otherwise they count twice.
    """


class Overloaded(Unavailable):
    """The cluster is overloaded or the project's quota is exhausted. Wait, then proceed as for `Unavailable`."""


_BY_CODE = {
    "NotFound": NotFound,
    "Forbidden": Forbidden,
    "Conflict": Conflict,
    "Unaccepted": Conflict,
    "Overloaded": Overloaded,
    "QuotaExceeded": Overloaded,
}
_OPTIONS = {
    r"--on-bad (\w+)": r'on_bad="\1"',
    r"--no-wait-for-history": "wait_for_history=False",
    r"--(include|exclude) (\w+)": r'\1="\2"',
    r"--max-shrink ([\d.]+)": r"max_shrink=\1",
    r"(with|without) --replace": r"\1 replace=True",
    r"or --replace": "or replace=True",
    r"with a new --name and --force": "with a new `name` and force=True",
    r"events, use --force": "events, use force=True",
    r"--changes": "changes=True",
    r"leave out --at": "leave out at=",
    r"--(encoding|delimiter)\b": r"`\1`",
    r"--table-version": "table_version",
    r"--ignore-unknown": "ignore_unknown=True",
    r'--(map|unit) "([^"]*)=([^"=]*)"': r'\1={"\2": "\3"}',
    r"--(dates|decimal) (\w+-first|point|comma)": r'\1="\2"',
}


def _in_python_terms(message: str, names: Mapping[str, str]) -> str:
    """Rewrites a message for Python callers: flags become keyword arguments, and `names` replace file names."""
    for name, shown in names.items():
        message = message.replace(name, shown)
    for option, argument in _OPTIONS.items():
        message = re.sub(option, argument, message)
    return message


def _from_code(message: str, code: str | None, otherwise: type[StoaError]) -> StoaError:
    error = _BY_CODE.get(code or "", otherwise)(message)
    error.code = code
    return error


def _from_refusal(refusal: Mapping[str, Any]) -> Unaccepted:
    return Unaccepted([Consequence(**one) for one in refusal["consequences"]], refusal["accept"])


def _from_message(message: str, otherwise: type[StoaError]) -> StoaError:
    """The fallback for errors that arrive as text: a node's error ends with its code, as in `(NotFound 3004)`."""
    codes = re.findall(r"\(([A-Z]\w+) ([1-4])0\d\d\)", message)
    if not codes:
        return otherwise(message)
    code, family = codes[-1]
    return _from_code(message, code, InvalidInput if family == "3" else Unavailable)


def _from_load(message: str, is_input: bool) -> StoaError:
    """Builds the exception for a failure of the loader in this process."""
    message = _in_python_terms(message, {"the file": "the frame"})
    return InvalidInput(message) if is_input else _from_message(message, Unavailable)
