"""Finds the newest events that each label may use, in time proportional to the size of the result.

Events have a `_position`, which numbers those of a key from 1, oldest first. Each result has the keys, `_row` and
`_time` of a label, once for each `_position` that it takes.
"""

from collections.abc import Sequence

from .._engines.engine import Engine, same_keys, top

_FAN_IN = 4


def newest_by_event_time(engine: Engine, keys: Sequence[str], labels: str, events: str, count: int) -> str:
    """Events become usable in the order of their positions, so a label takes a range of them."""
    names = ", ".join(keys)
    ends = f"SELECT *, count(_position) {_so_far(names)} AS _end FROM {_merged(names, labels, events)} m"
    positions = engine.explode(engine.series(f"greatest(_end - {count - 1}, 1)", "_end"))
    return engine.store(f"""
        SELECT {names}, _row, _time, {positions} AS _position FROM ({ends}) m WHERE _row IS NOT NULL AND _end > 0""")


def newest_as_served(engine: Engine, keys: Sequence[str], labels: str, events: str, count: int) -> str:
    """Events arrive in any order. `_step` numbers a key's labels, and an event has that of the first one after it."""
    names = ", ".join(keys)
    steps = engine.store(f"""
        SELECT *, count(_row) {_so_far(names)} - CASE WHEN _row IS NULL THEN 0 ELSE 1 END AS _step,
            count(_row) OVER (PARTITION BY {names}) - 1 AS _last
        FROM {_merged(names, labels, events)} m""")
    [(last,)] = engine.fetch(f"SELECT max(_last) FROM {steps} s")
    arrivals = f"(SELECT {names}, _step, _last, _position FROM {steps} s WHERE _row IS NULL)"
    highest = _running_top(engine, names, arrivals, count, last or 0)
    result = engine.store(f"""
        SELECT {", ".join(f"l.{key}" for key in keys)}, l._row, l._time, h._position
        FROM {steps} l JOIN {highest} h ON {same_keys([*keys, "_step"], "l", "h")} WHERE l._row IS NOT NULL""")
    engine.drop(steps, highest)
    return result


def _running_top(engine: Engine, names: str, rows: str, count: int, last: int) -> str:
    """For each step from 0 to `_last`, the highest positions so far. `last` bounds `_last`.

    This is a parallel prefix scan: a step combines the rows of its own block of steps with the result for the blocks
    before it, which is the same problem at a fraction of the size.
    """

    def highest(query: str) -> str:
        return engine.store(f"SELECT * FROM {top(f'({query})', f'{names}, _step', '_position DESC', count)} t")

    def spread(relation: str, first: str) -> str:
        steps = engine.explode(engine.series(first, f"({first}) | {_FAN_IN - 1}"))
        return f"SELECT {names}, _position, {steps} AS _step FROM {relation} r"

    stored = [own := highest(f"SELECT * FROM {rows} r WHERE _step <= _last")]
    candidates = spread(own, "r._step")
    if last >= _FAN_IN:
        block, blocks = (f"CAST(floor(r.{name} / {_FAN_IN}) AS BIGINT)" for name in ("_step", "_last"))
        coarse = f"(SELECT {names}, {block} AS _step, {blocks} - 1 AS _last, _position FROM {own} r)"
        stored.append(earlier := _running_top(engine, names, coarse, count, last // _FAN_IN - 1))
        candidates += f" UNION ALL {spread(earlier, f'(r._step + 1) * {_FAN_IN}')}"
    ends = f"SELECT DISTINCT {names}, _last FROM {own} r"
    result = highest(f"SELECT * FROM ({candidates}) c JOIN ({ends}) e USING ({names}) WHERE _step <= _last")
    engine.drop(*stored)
    return result


def _merged(names: str, labels: str, events: str) -> str:
    return f"""(
        SELECT {names}, _clock AS _time, CAST(NULL AS BIGINT) AS _row, _position FROM {events} e
        UNION ALL SELECT {names}, _time, _row, NULL FROM {labels} l)"""


def _so_far(names: str) -> str:
    return f"OVER (PARTITION BY {names} ORDER BY _time, _row NULLS FIRST ROWS UNBOUNDED PRECEDING)"
