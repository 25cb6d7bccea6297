"""Handles duplicate events in a join. Those with an event ID are left out, and others are reported."""

import warnings
from collections.abc import Mapping, Sequence

from ..._reports import Consequence
from .._engines.engine import Engine
from .._tables.schema import GroupSpec
from .events import STREAM, over_copies


def later_copies(keys: Sequence[str], ids: Sequence[str], events: str) -> str:
    """A query for the keys and `_order` of the events whose ID has already counted."""
    ranked = f"SELECT *, row_number() {over_copies(keys, ids, '_write_order')} AS _copy FROM {events} e"
    return f"SELECT {', '.join(keys)}, _order FROM ({ranked}) e WHERE _copy > 1"


def warn_if_unchecked(engine: Engine, spec: GroupSpec, keys: Sequence[str], ids: Sequence[str], events: str) -> None:
    """Whether the store had forgotten an ID depends on how events were batched, which history does not record."""
    names, copies = ", ".join(keys), over_copies(keys, ids, "_write_order")
    by_time = f"OVER (PARTITION BY {names} ORDER BY _event)"
    placed = f"SELECT *, rank() {by_time} AS _low, count(*) {by_time} AS _high FROM {events} e"
    firsts = ", ".join(f"first_value({name}) {copies} AS _first{name}" for name in ("_low", "_event", "_origin"))
    reached = f"max(_high) OVER (PARTITION BY {names} ORDER BY _order ROWS UNBOUNDED PRECEDING)"
    [(count,)] = engine.fetch(f"""
        SELECT count(*) FROM (SELECT *, {firsts}, {reached} AS _reached FROM ({placed}) e) e
        WHERE _origin <> _first_origin AND _arrival - _event < {spec.span_us} AND (
            _reached - _first_low >= {spec.definition["event_id_limit"]}
            OR _arrival - _first_event >= {spec.definition["event_id_horizon_us"] or spec.span_us})""")
    if count:
        warnings.warn(
            f"{spec.name}: up to {count:,} duplicates arrived beyond the limit or horizon of its event_id. As-served "
            "values leave them out, but the online store may have counted them",
            stacklevel=2,
        )


def count_copies(engine: Engine, keys: Sequence[str], events: str) -> int:
    """Counts the backfilled events that were also written online, without IDs. `events` has one row per origin.

    A backfill cannot know what is written after it.
    """
    [(count,)] = engine.fetch(f"""
        SELECT count(*) FROM (
            SELECT 1 AS _found FROM {events} e GROUP BY {", ".join(keys)}, _event
            HAVING min(_order) < 0 AND max(_order) > 0 AND min({STREAM}) <> max({STREAM})) e""")
    return int(count)


def counted_twice(copies: Mapping[str, int]) -> list[Consequence]:
    """`copies` has the results of `count_copies` by feature group."""
    return [
        Consequence(
            "count-twice",
            f"group {name}",
            count,
            f"{count:,} backfilled events have the same key and time as events that were written online, and probably "
            f"count twice. Add an event_id with `stoa rebuild {name} -f FILE`, or run `stoa history undo-backfill` and "
            "backfill only the earlier events",
        )
        for name, count in copies.items()
        if count
    ]


def warn_about_copies(copies: Mapping[str, int]) -> None:
    for consequence in counted_twice(copies):
        warnings.warn(str(consequence), stacklevel=2)
