"""Finds rows that are dated by the start of a period, such as daily snapshots, and that labels take within it.

Such a row usually covers its whole period, and with it the label's outcome. The period is inferred from the event
times, in any time zone. Arrival times, or the evidence of `snapshot_evidence`, can show that the rows are known from
the start of their period.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from datetime import date, timedelta
from math import gcd
from typing import NamedTuple

from .snapshot_evidence import SnapshotEvidence
from .taken_rows import TakenRows

_SECOND_US = 10**6
_MINUTE_US = 60 * _SECOND_US
_HOUR_US = 60 * _MINUTE_US
_DAY_US = 24 * _HOUR_US
# All time zones are a multiple of this from UTC, and none is further ahead than the maximum.
_ZONE_STEP_US, _ZONE_US_MAX = 15 * _MINUTE_US, 14 * _HOUR_US
# Fewer labels are a spot check.
_LABELS_MIN = 30
# One in 60 times in seconds is a whole minute by chance.
_ROUND_SHARE_MIN = 0.1
_SAME_OFFSET_SHARE_MIN = 0.9
_GAP_KEYS_MAX = 200
_GAPS_MAX = 1000
_EPOCH = date(1970, 1, 1)
# The Gregorian calendar repeats after this many days.
_CALENDAR_DAYS = 146_097


class _Period(NamedTuple):
    longest_us: int
    """Without daylight saving time."""
    months: int = 0

    def length_us(self, start_us: int) -> int:
        """The least length of the period that starts at a time, or 0 if none does."""
        if start_us % gcd(self.longest_us, _ZONE_STEP_US):
            return 0
        length_us = self.longest_us
        if self.months:
            start = _local_date(start_us)
            years, month = divmod(start.month - 1 + self.months, 12)
            length_us = (date(start.year + years, month + 1, 1) - start).days * _DAY_US
        may_lose_hour = length_us >= _DAY_US and start_us % _DAY_US != 0
        return length_us - _HOUR_US * may_lose_hour


_DAY = _Period(_DAY_US)
_PERIODS_BY_DAYS = {
    1: _DAY,
    7: _Period(7 * _DAY_US),
    **dict.fromkeys(range(28, 32), _Period(31 * _DAY_US, months=1)),
    **dict.fromkeys(range(89, 93), _Period(92 * _DAY_US, months=3)),
    **dict.fromkeys(range(365, 367), _Period(366 * _DAY_US, months=12)),
}


class _Label(NamedTuple):
    time_us: int
    event_us: int
    arrival_us: int | None


def is_round(event: str, time: str) -> str:
    """SQL for whether a label may be within a period that starts at the time of its row."""
    in_second = f"{event} % {_SECOND_US} = 0 AND {event} > {time} - {_SECOND_US}"
    return f"{event} < {time} AND ({event} % {_MINUTE_US} = 0 OR ({in_second}))"


def has_many_round(round_labels: int, labels_with_rows: int) -> bool:
    """Whether `leaking_period_us` is worth its queries."""
    return round_labels >= max(_LABELS_MIN, _ROUND_SHARE_MIN * labels_with_rows)


def leaking_period_us(taken: TakenRows, chosen: str, condition: str, columns: Sequence[str] | None) -> int:
    """The delay that keeps labels out of the periods of their rows, or 0 if none is needed.

    `condition` selects the joined rows for which `is_round` holds. `columns` are the features in the history, or None
    if the rows are aggregated events, which are never known from the start of their period.
    """
    sample = taken.store_sample(chosen, condition)
    labels = [_Label(*row) for row in taken.engine.fetch(f"SELECT _time, _event, _arrival FROM {sample} s")]
    starts = [one.event_us for one in labels if not one.event_us % _MINUTE_US]
    period, delay_us, is_periodic = _Period(_SECOND_US), _SECOND_US, False
    if has_minutes := 2 * len(starts) > len(labels):
        period, delay_us, is_periodic = _period_of(_gaps(taken, sample), set(starts))
    within = [one for one in labels if one.time_us - one.event_us < period.length_us(one.event_us)]
    leaks = len(within) >= _LABELS_MIN and not _arrive_first(within, period)
    if leaks and has_minutes and columns is not None:
        with closing(SnapshotEvidence(taken, sample, period.longest_us)) as evidence:
            is_chance = not is_periodic and evidence.labels_meet_rows_by_chance()
            leaks = not (is_chance or evidence.rows_precede_outcomes(columns))
    taken.engine.drop(sample)
    return delay_us if leaks else 0


def _arrive_first(labels: Sequence[_Label], period: _Period) -> bool:
    """Whether rows usually arrive before the labels of their period. Old rows that were loaded in bulk do not count."""
    waits_us = [
        one.arrival_us - one.time_us
        for one in labels
        if one.arrival_us is not None and one.arrival_us < one.event_us + 2 * period.longest_us
    ]
    early = sum(wait_us <= 0 for wait_us in waits_us)
    return 2 * early > len(waits_us) and early >= min(_LABELS_MIN, len(labels) / 2)


def _gaps(taken: TakenRows, sample: str) -> dict[int, int]:
    """How often each distance occurs between a key's consecutive rows."""
    keys = ", ".join(taken.keys)
    some = f"(SELECT {keys} FROM {sample} s ORDER BY hash(_row) LIMIT {_GAP_KEYS_MAX})"
    times = f"""
        SELECT DISTINCT {keys}, _event FROM {taken.history()} h SEMI JOIN {some} s USING ({keys})
        WHERE _event % {_MINUTE_US} = 0"""
    gaps = f"SELECT _event - lag(_event) OVER (PARTITION BY {keys} ORDER BY _event) AS _gap FROM ({times}) t"
    counts = f"SELECT _gap, count(*) AS _count FROM ({gaps}) g WHERE _gap IS NOT NULL GROUP BY _gap"
    return dict(taken.engine.fetch(f"{counts} ORDER BY _count DESC, _gap LIMIT {_GAPS_MAX}"))


def _period_of(gaps: dict[int, int], starts: set[int]) -> tuple[_Period, int, bool]:
    """The period between most of a key's rows, or else the precision of the times.

    Also returns its greatest length, and whether it is the former.
    """
    counts: Counter[_Period | None] = Counter()
    for gap_us, count in gaps.items():
        counts[_period_of_gap(gap_us)] += count
    usual = next((one for one, count in counts.items() if 2 * count > counts.total()), None)
    period = usual or _precision_of(starts)
    if period.months and 2 * sum(_local_date(one).day == 1 for one in starts) <= len(starts):
        # A row that is dated by the last day of its month covers only the rest of that day.
        period = _DAY
    longest_us = max([period.longest_us, *(gap_us for gap_us in gaps if _period_of_gap(gap_us) == period)])
    return period, longest_us, period == usual


def _period_of_gap(gap_us: int) -> _Period | None:
    if gap_us < _DAY_US and not _DAY_US % gap_us:
        return _Period(gap_us)
    days = round(gap_us / _DAY_US)
    return _PERIODS_BY_DAYS.get(days) if abs(gap_us - days * _DAY_US) <= _HOUR_US else None


def _precision_of(starts: set[int]) -> _Period:
    """The largest unit in which nearly all times have the same offset, that of a time zone."""
    for unit_us in (_DAY_US, _HOUR_US, _ZONE_STEP_US, 5 * _MINUTE_US):
        offsets = Counter(one % unit_us for one in starts if _Period(unit_us).length_us(one))
        summer = {(offset - _HOUR_US) % unit_us: count for offset, count in offsets.items() if unit_us == _DAY_US}
        most = max((count + summer.get(offset, 0) for offset, count in offsets.items()), default=0)
        if most >= _SAME_OFFSET_SHARE_MIN * len(starts):
            return _Period(unit_us)
    return _Period(_MINUTE_US)


def _local_date(midnight_us: int) -> date:
    """The date that starts at this time in some time zone, with its year moved into the range of `date`."""
    return _EPOCH + timedelta((midnight_us + _ZONE_US_MAX) // _DAY_US % _CALENDAR_DAYS)
