"""Evidence that rows which look like snapshots hold only what was known at their time, such as effective dates.

Backfilled rows have no arrival times to show that. Without evidence, they count as a leak.
"""

from collections.abc import Sequence
from itertools import batched
from math import sqrt

from .._engines.engine import same_keys
from .taken_rows import TakenRows

_SIGMAS = 3
# Large samples also show small effects, such as that of the day of the week.
_EXCESS_RATIO_MIN = 1.1
# If more labels are within a period by chance, a few that are there for their own event would not stand out.
_CHANCE_SHARE_MAX = 0.2
# Labels at a few fixed times of the period are a schedule, whose times say nothing about their outcomes.
_OFFSETS_MIN = 30
# A label's row, with the two before it and the one after it, oldest first.
_EVENTS = ("_before_2", "_before", "_event", "_after")


def exceeds(count: int, control: int) -> bool:
    """Whether a count is greater than one with the same expected value would be by chance."""
    return count > _EXCESS_RATIO_MIN * control and count - control > _SIGMAS * sqrt(count + control)


class SnapshotEvidence:
    """`sample` is from `TakenRows.store_sample`. Close it after use."""

    def __init__(self, taken: TakenRows, sample: str, period_us: int) -> None:
        self._taken, self._period_us, keys = taken, period_us, ", ".join(taken.keys)
        times = f"SELECT DISTINCT {keys}, _event FROM {taken.history()} h SEMI JOIN {sample} s USING ({keys})"
        neighbors = f"""
            SELECT {keys}, _event, lag(_event, 2) OVER w AS _before_2, lag(_event) OVER w AS _before,
                lead(_event) OVER w AS _after
            FROM ({times}) t WINDOW w AS (PARTITION BY {keys} ORDER BY _event)"""
        same = same_keys([*taken.keys, "_event"], "s", "n")
        self._labels = taken.engine.store(f"SELECT s._time, n.* FROM {sample} s JOIN ({neighbors}) n ON {same}")

    def labels_meet_rows_by_chance(self) -> bool:
        """For rows that are rare: whether labels are no more frequent in a row's period than in the adjacent ones."""
        period_us, is_within = self._period_us, f"_time - _event < {self._period_us}"
        [(labels, offsets, within, *adjacent)] = self._taken.engine.fetch(f"""
            SELECT count(*), count(DISTINCT CASE WHEN {is_within} THEN _time - _event END), count_if({is_within}),
                count_if(_time - _event BETWEEN {period_us} AND {2 * period_us - 1}),
                count_if(_after - _time BETWEEN 1 AND {period_us})
            FROM {self._labels} l""")
        control = max(count or 0 for count in adjacent)
        return offsets >= _OFFSETS_MIN and within <= _CHANCE_SHARE_MAX * labels and not exceeds(within, control)

    def rows_precede_outcomes(self, columns: Sequence[str]) -> bool:
        """Whether the labels' rows repeat the earlier ones, or the labels show up only in the rows that follow."""
        if not columns:
            return False
        counts = self._count_changes(columns)
        if not any(changed for changed, *_ in counts):
            return True
        is_in_own = any(exceeds(own, earlier) for _, own, earlier, _, _ in counts)
        return not is_in_own and any(exceeds(later, own) for _, _, _, later, own in counts)

    def close(self) -> None:
        self._taken.engine.drop(self._labels)

    def _count_changes(self, columns: Sequence[str]) -> list[tuple[int, ...]]:
        """Five counts per column, over the rows that have a label within their period.

        They are: the row changes the value; it does but the previous row does not, and the reverse; the next row does
        but it does not, and the reverse.
        """
        engine, keys = self._taken.engine, self._taken.keys
        names = ", ".join([*keys, *_EVENTS])
        rows = f"(SELECT DISTINCT {names} FROM {self._labels} l WHERE _time - _event < {self._period_us})"
        values, counts = self._store_hashes(rows, columns), []
        for at in range(len(columns)):
            earlier, own, later = (f"(v{n}._hash_{at} IS DISTINCT FROM v{n + 1}._hash_{at})" for n in range(3))
            counts += [own, *_only_one(own, earlier, "r._before_2 IS NOT NULL")]
            counts += _only_one(later, own, "r._before IS NOT NULL AND r._after IS NOT NULL")
        joins = (
            f"LEFT JOIN {values} v{n} ON {same_keys(keys, 'r', f'v{n}')} AND r.{event} = v{n}._event"
            for n, event in enumerate(_EVENTS)
        )
        totals = ", ".join(f"count_if({condition})" for condition in counts)
        [found] = engine.fetch(f"SELECT {totals} FROM {rows} r {' '.join(joins)}")
        engine.drop(values)
        return list(batched((count or 0 for count in found), 5, strict=True))

    def _store_hashes(self, rows: str, columns: Sequence[str]) -> str:
        """For each key and event time, a hash of all values that were written to each column."""
        engine, keys = self._taken.engine, ", ".join(self._taken.keys)
        wanted = " UNION ALL ".join(f"SELECT {keys}, {event} AS _event FROM {rows} r" for event in _EVENTS)
        names = [f"_value_{at}" for at in range(len(columns))]
        history = self._taken.values(dict(zip(names, columns, strict=True)))
        hashes = (
            f"bit_or(CASE WHEN {one} IS NOT NULL THEN hash({one}) END) AS _hash_{at}" for at, one in enumerate(names)
        )
        return engine.store(f"""
            SELECT {keys}, _event, {", ".join(hashes)}
            FROM {history} h SEMI JOIN ({wanted}) w USING ({keys}, _event) GROUP BY {keys}, _event""")


def _only_one(first: str, second: str, given: str) -> list[str]:
    return [f"{given} AND {first} AND NOT {second}", f"{given} AND {second} AND NOT {first}"]
