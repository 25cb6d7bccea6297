"""Which events a label may use: `as_served`, `strictly_before`, `delay` and `current_values`."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from ...errors import InvalidInput

INSTANT_US = 1
"""The delay that leaves out exactly the events at a label's own time."""

_OTHERS = "*"
_UNITS_US = {"us": 1, "ms": 10**3, "s": 10**6, "m": 60 * 10**6, "h": 3600 * 10**6, "d": 86_400 * 10**6}
# Keeps sums of times and delays far from overflow.
_DELAY_DAYS_MAX = 36_500


@dataclass(frozen=True)
class Visibility:
    """A label reads a feature group at its *read time*, which anchors windows and TTLs, and uses the events up to its
    *cutoff*. As served, the cutoff applies to their arrival. Feature groups are given by their full names.
    """

    as_served: bool = False
    strictly_before: bool = False
    delays_us: dict[str, int] = field(default_factory=dict)
    current: list[str] = field(default_factory=list)
    """The feature groups whose read time and cutoff are `now_us` for all labels."""
    now_us: int = field(default=0, compare=False)

    @staticmethod
    def of(
        view: Mapping[str, Any],
        *,
        as_served: bool = False,
        strictly_before: bool = False,
        delay: Any = None,
        current_values: Any = False,
    ) -> Visibility:
        """Parses the options of `View.training_set`. Different ways to write the same options give equal results."""
        current = _current_groups(view, current_values)
        return Visibility(bool(as_served), bool(strictly_before), _delays_us(view, delay, current), current)

    def before_own_events(self, groups: Iterable[str]) -> Visibility:
        """Leaves out the events of these feature groups at a label's own time, unless an option decides that.

        It is a delay, so that a recipe records it in a form that every release joins in the same way.
        """
        if self.as_served or self.strictly_before:
            return self
        delays_us = {group: INSTANT_US for group in groups if group not in self.current}
        return replace(self, delays_us=delays_us | self.delays_us)

    def lag_us(self, group: str) -> int:
        """How long before the read time the cutoff is."""
        return 0 if group in self.current else self.delays_us.get(group, 0) + self.strictly_before

    def read_time_us(self, group: str, label_us: int) -> int:
        return self.now_us if group in self.current else label_us

    def cutoff_us(self, group: str, label_us: int) -> int:
        return self.read_time_us(group, label_us) - self.lag_us(group)

    def __str__(self) -> str:
        options = {
            "strictly_before": self.strictly_before,
            "delay": {group: format_duration(us) for group, us in self.delays_us.items()} or None,
            "current_values": self.current or False,
        }
        return ", ".join(f"{name}={value}" for name, value in ({"as_served": self.as_served} | options).items())


def delay_of_flags(flags: Sequence[str]) -> dict[str, str]:
    """The `delay` for the values of `--delay`."""
    delays: dict[str, str] = {}
    for group, _, duration in (flag.rpartition("=") for flag in flags):
        if (group or _OTHERS) in delays:
            raise InvalidInput(f"--delay is given twice for {group or 'all feature groups'}; remove one")
        delays[group or _OTHERS] = duration
    return delays


def format_duration(duration_us: int) -> str:
    return next(f"{duration_us // us}{unit}" for unit, us in reversed(_UNITS_US.items()) if not duration_us % us)


def _current_groups(view: Mapping[str, Any], given: Any) -> list[str]:
    if isinstance(given, bool | None):
        return sorted(group["name"] for group in view["groups"] if given and group["event_time"] is None)
    listed = given if isinstance(given, Iterable) and not isinstance(given, str | Mapping) else [given]
    return sorted({find_group(view, one, "current_values") for one in listed})


def _delays_us(view: Mapping[str, Any], given: Any, current: Sequence[str]) -> dict[str, int]:
    if given is None:
        return {}
    delays: dict[str, int] = {}
    for one, duration in given.items() if isinstance(given, Mapping) else [(_OTHERS, given)]:
        group = _OTHERS if one == _OTHERS else find_group(view, one, "delay")
        if group in delays:
            raise InvalidInput(f"delay names {group} twice; remove one")
        if group in current:
            raise InvalidInput(f"both delay and current_values apply to {group}; choose one")
        delays[group] = parse_duration("delay", duration)
    groups = (group["name"] for group in view["groups"] if group["name"] not in current)
    return {group: us for group in groups if (us := delays.get(group, delays.get(_OTHERS, 0)))}


def parse_duration(what: str, given: Any) -> int:
    """In microseconds. `what` is the option's name, for errors."""
    delay_us = -1
    if isinstance(given, timedelta):
        delay_us = given // timedelta(microseconds=1)
    elif isinstance(given, str) and (found := re.fullmatch(r"([0-9]{1,20})(us|ms|[smhd])", given)):
        delay_us = int(found[1]) * _UNITS_US[found[2]]
    elif str(given) == "0":
        delay_us = 0
    if not 0 <= delay_us <= _DELAY_DAYS_MAX * _UNITS_US["d"]:
        raise InvalidInput(
            f"the {what} is {given!r}; expected a duration from 0s to {_DELAY_DAYS_MAX}d as a whole number with one "
            f"unit ({', '.join(_UNITS_US)}), such as 90m"
        )
    return delay_us


def find_group(view: Mapping[str, Any], given: Any, option: str) -> str:
    """`given` is a definition, a handle or a name. The project and the version can be left out if that is unique."""
    name = str(getattr(given, "full_name", None) or getattr(given, "name", given))
    groups: list[str] = [group["name"] for group in view["groups"]]
    found = [one for one in groups if re.fullmatch(rf"(.*/)?{re.escape(name)}(@.*)?", one)]
    if len(found) != 1:
        why = "is ambiguous" if found else f"is not a feature group of {view['name']}"
        raise InvalidInput(f"{option} names {name}, which {why}; expected {' or '.join(found or groups)}")
    return found[0]
