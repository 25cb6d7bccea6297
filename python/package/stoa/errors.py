"""What can go wrong, by what the caller should do about it."""

import re

from ._reports import WriteReport


class StoaError(Exception):
    """Any error of Stoa. `code` is that of the node which refused, such as `QuotaExceeded`, if one did."""

    code: str | None = None


class InvalidInput(StoaError, ValueError):
    """Keys, rows, definitions or options are wrong: the same call will fail again."""


class BadRows(InvalidInput):
    """Rows cannot be written, so none was. `report.bad` has the first 20."""

    report: WriteReport


class NotFound(StoaError, LookupError):
    """The catalog has no such thing. A key without a row is no error, but a status."""


class Forbidden(StoaError):
    """The caller lacks a right."""


class Conflict(StoaError):
    """The catalog stands against the change."""


class Unavailable(StoaError):
    """The cluster did not do it in time: try again."""


class Overloaded(Unavailable):
    """The cluster, or the project's quota, has no room: pause, then try again."""


_BY_CODE = {
    "NotFound": NotFound,
    "Forbidden": Forbidden,
    "Conflict": Conflict,
    "Overloaded": Overloaded,
    "QuotaExceeded": Overloaded,
}


def _from_message(message: str, otherwise: type[StoaError]) -> StoaError:
    """The extension and the program both tell a node's refusal as `words (Code 3004)`."""
    codes = re.findall(r"\(([A-Z]\w+) ([1-4])0\d\d\)", message)
    if not codes:
        return otherwise(message)
    code, family = codes[-1]
    error = _BY_CODE.get(code, InvalidInput if family == "3" else Unavailable)(message)
    error.code = code
    return error
