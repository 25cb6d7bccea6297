"""Which rows of a history table are events, and which of those are copies of the same event."""

import hashlib
from collections.abc import Container, Iterable, Mapping, Sequence

import pyarrow as pa

from ...errors import InvalidInput
from .._engines.engine import Engine
from .._tables.files import DataFile
from .._tables.pins import overlaps
from .._tables.schema import ORIGIN, GroupSpec
from .._tables.segments import Segments, Span, condition
from .._tables.table import Table

IS_EVENT = "NOT _deleted AND _source <> 'baseline'"
"""SQL for whether a row is an event. Baseline rows are not, because they only repeat the newest event of each key."""

STREAM = "substr(_origin, 1, 16)"

Wanted = Mapping[str, list[Span]]
"""The rows that meet one of these SQL conditions and are in its spans."""


def origin_of(table: Table) -> str:
    """SQL for an event's stream and offset, as 32 hexadecimal digits.

    Without its own, an event gets one from the table and its `_order`, with a stream for each block of 2^40. A refill
    sends that origin, so the archived copy of a refilled event is recognized as a repeat.
    """
    prefix, order = _prefix_of(table), "lpad(hex(_order), 16, '0')"
    return f"coalesce(hex({ORIGIN}), concat('{prefix}', substr({order}, 1, 6), {order}))"


def has_offset(table: Table) -> str:
    """SQL for whether an event has an origin that was not derived from this table."""
    return f"substr(hex({ORIGIN}), 1, 10) <> '{_prefix_of(table)}'"


def id_columns(table: Table, spec: GroupSpec) -> list[str]:
    """The table's columns for the event ID of one of its definitions."""
    return [table.spec.columns[spec.features[at].identity].name for at in spec.event_id]


def event_rows(
    engine: Engine, table: Table, wanted: Wanted, columns: Iterable[str] = (), files: Sequence[DataFile] | None = None
) -> str:
    """A relation with the keys, `_event_time`, `_sequence`, `_order`, `_source`, `columns` and `_origin`."""
    spec, ranges = table.spec, [(span.first, span.last) for spans in wanted.values() for span in spans]
    kept = list(dict.fromkeys([*spec.keys, "_event_time", "_sequence", "_order", "_source", *columns]))
    read = list(dict.fromkeys([*kept, *spec.span_columns, "_deleted"]))
    if files := [file for file in (table.files if files is None else files) if overlaps(file, "_order", ranges)]:
        scan = engine.scan(table, files, read)
    else:
        scan = engine.constant(pa.schema(map(spec.schema.field, read)).empty_table())
    tests = " OR ".join(f"({test} AND {condition(engine, spans)})" for test, spans in wanted.items() if spans)
    names = ", ".join(map(engine.quote, kept))
    return f"(SELECT {names}, {origin_of(table)} AS _origin FROM {scan} h WHERE {tests or 'FALSE'})"


def distinct_events(
    engine: Engine, table: Table, wanted: Wanted, columns: Iterable[str], ids: Sequence[str] | None = None
) -> str:
    """`event_rows` with one row per origin and per event ID. `ids` are columns that replace the table's own ID."""
    ids, keys = ids or id_columns(table, table.spec), list(map(engine.quote, table.spec.keys))
    rows, order = event_rows(engine, table, wanted, [*columns, *ids]), Segments(table.state).write_order()
    rows = first_copies(rows, keys, ["_event_time", "_origin"], order)
    return first_copies(rows, keys, list(map(engine.quote, ids)), order)


def first_copies(rows: str, keys: Sequence[str], ids: Sequence[str], write_order: str = "_order") -> str:
    """DuckDB SQL for the copy of each event that counts. Names are quoted."""
    if not ids:
        return rows
    return f"(FROM {rows} QUALIFY row_number() {over_copies(keys, ids, write_order)} = 1 OR NOT ({has_id(ids)}))"


def over_copies(keys: Sequence[str], ids: Sequence[str], write_order: str) -> str:
    """A window over the copies of an event. As online, the first to arrive counts; backfilled ones come last."""
    return f"OVER (PARTITION BY {', '.join([*keys, *ids])} ORDER BY {write_order} < 0, {write_order}, _order)"


def has_id(ids: Sequence[str]) -> str:
    """SQL for whether an event has an ID.

    Events from before the ID was defined can lack one, and all of those count.
    """
    return " AND ".join(f"{name} IS NOT NULL" for name in ids)


def check_inputs(source: str, target: GroupSpec, available: Container[int], *, force: bool = False) -> None:
    """Raises unless the fields at the `available` positions are enough for the target's aggregates and event ID."""
    users = {at: target.features[one.position].name for one in target.aggregates.values() for at in one.inputs}
    for at, user in (users | dict.fromkeys(target.event_id, "the event_id")).items():
        if at not in available and (at in target.event_id or not force):
            field = target.features[at]
            remedy = "" if at in target.event_id else "; to treat the field as null, use force=True (--force)"
            raise InvalidInput(
                f"the history of {source} lacks the {field.type} field {field.name}, which {user} of {target.name} "
                f"needs. Fill {target.name} from a source with `start: earliest` or from an export instead{remedy}"
            )


def _prefix_of(table: Table) -> str:
    return hashlib.sha256(table.id.encode()).hexdigest()[:10].upper()
