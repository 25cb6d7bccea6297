"""Options that take a time or an age, such as the start of `History.read`."""

import re
from datetime import date, timedelta

from ...errors import InvalidInput
from .._tables.segments import START_US
from .label_values import convert_time

Time = date | timedelta | str | float | None

_AGE = re.compile(r"(\d+) *(s|seconds?|m|min|minutes?|h|hours?|d|days?) *(ago)?")
_UNIT_S = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


def parse_time(name: str, given: Time, now_us: int) -> int:
    """In microseconds. `name` is the option's, for errors."""
    if isinstance(given, str) and (age := _AGE.fullmatch(given.strip())):
        return max(now_us - int(age[1]) * _UNIT_S[age[2][0]] * 10**6, START_US)
    if isinstance(given, timedelta) and given >= timedelta(0):
        return max(now_us - given // timedelta(microseconds=1), START_US)
    try:
        return int(convert_time(name, [given])[0].as_py())
    except InvalidInput:
        raise InvalidInput(
            f'{name} is {given!r}; expected a time such as 2027-03-01T02:00:00Z, or an age such as "30d ago"'
        ) from None
