"""Writes rows to a feature group. Data that Stoa cannot store stops the write, unless `on_bad` is "skip"."""

import logging
import time
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value

import stoa
from stoa._values import microseconds

from ._columns import Column, KeyColumns, key_columns, key_lists

Event = tuple[EntityKey, dict[str, Value], datetime, datetime | None]

# Enough rows to fill a batch for each of a few partitions, but few enough to report progress.
BATCH_ROWS = 8192

_VALUE_BYTES_MAX = 64 << 10
# A row must fit a batch of 2 MiB, with its key, its fixed-width values and the headers of its columns.
_ROW_BYTES_MAX = 1792 << 10
_INVALID_KEY = "their key is null, empty, too long or of the wrong type"
_ITEM_BYTES = {"Bool": 1, "Int8": 1, "Int16": 2, "Int32": 4, "Float32": 4, "Date": 4}

# This uses `logging`, because `warnings` would show each message only once in the life of a server.
_log = logging.getLogger("feast_stoa")


class Rows(NamedTuple):
    """Rows by columns. Times are in microseconds, and values are as `Column.encode` gives them."""

    keys: KeyColumns
    event_times: list[int | None]
    created_times: list[int | None]
    values: list[list[Any]]

    @staticmethod
    def of_events(events: Sequence[Event], features: list[str], columns: list[Column]) -> Rows:
        keys, values, event_times, created_times = zip(*events, strict=True)
        return Rows(
            key_columns(keys),
            list(map(_microseconds, event_times)),
            list(map(_microseconds, created_times)),
            [[column.encode(row[name]) for row in values] for name, column in zip(features, columns, strict=True)],
        )


class Writer:
    """Writes the rows of one call from Feast. On exit it logs one warning for each kind of problem."""

    def __init__(self, view: str, on_bad: str) -> None:
        self._view, self._skips = view, on_bad == "skip"
        self._problems: Counter[str] = Counter()
        self._rows = self._written = self._expired = 0

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, *_: object) -> None:
        for problem, rows in self._problems.items():
            _log.warning("feature view %s: %d of %d rows were %s", self._view, rows, self._rows, problem)
        if self._written and self._expired == self._written:
            _log.warning(
                "feature view %s: all %d written rows have already expired, so none is served. Use a longer `ttl`, or "
                "set `enforce_ttl: false` for the online store. Then run `feast apply`, and `feast materialize` for "
                "the full time range",
                self._view,
                self._written,
            )

    def write(self, group: stoa.Group, columns: list[Column], rows: Rows) -> None:
        native, keys = group._open(), key_lists(group, rows.keys)
        skipped, problems = _screen(native.invalid_keys(keys), columns, rows)
        # No read can ask for an invalid key, so nothing is lost with its row.
        if not self._skips and (lost := [problem for problem in problems if _INVALID_KEY not in problem]):
            raise stoa.InvalidInput(
                f"feature view {self._view}: stopped, since {problems[lost[0]]} rows would be {lost[0]}. Earlier rows "
                "may have been written. Correct the rows, or set `on_bad: skip` for the online store"
            )
        # Of two rows with one event time, the one that was created later wins.
        sequences = [max(0, created or 0) for created in rows.created_times]
        values = zip(*rows.values, strict=True) if columns else [()] * len(sequences)
        events: list[Any] = list(zip(rows.event_times, sequences, values, strict=True))
        if skipped:
            events, *keys = ([one for row, one in enumerate(of) if row not in skipped] for of in (events, *keys))
        try:
            # Not `Group._put`: it would send these columns to a new group of the same name, whose columns may differ.
            native.put([column.name for column in columns], keys, events)
        except stoa.InvalidInput as error:
            error.args = (f"feature view {self._view}: {error}{_hint(error)}",)
            raise
        group._link.note_write()
        self._problems += problems
        self._rows += len(sequences)
        self._written += len(events)
        if ttl := native.ttl_us():
            expiry = time.time_ns() // 1000 - ttl
            self._expired += sum(event[0] < expiry for event in events)


def _screen(invalid_keys: list[int], columns: list[Column], rows: Rows) -> tuple[set[int], Counter[str]]:
    """The rows to skip, and how many rows have each problem. Replaces invalid values in `rows` with nulls."""
    skipped = dict.fromkeys(invalid_keys, _INVALID_KEY)
    skipped |= {row: "they have no event time" for row, at in enumerate(rows.event_times) if at is None}
    problems: Counter[str] = Counter()
    sizes = []
    for column, values in zip(columns, rows.values, strict=True):
        of_column = _sizes(column.kind, values)
        cause, invalid = "is over 64 KiB", [row for row, size in enumerate(of_column) if size > _VALUE_BYTES_MAX]
        if column.kind.startswith("FixedArray"):
            length = int(column.kind.rstrip(">").rpartition(",")[2])
            cause = f"does not have {length} items"
            invalid = [row for row, value in enumerate(values) if value is not None and len(value) != length]
        for row in set(invalid) - skipped.keys():
            # Skipping the row would keep its outdated values in service.
            values[row] = None
            problems[f"written with a null for {column.name} because the value {cause}"] += 1
        sizes.append(_sizes(column.kind, values) if invalid else of_column)
    for row, of_row in enumerate(zip(*filter(None, sizes), strict=True)):
        if sum(of_row) > _ROW_BYTES_MAX:
            skipped.setdefault(row, "their values total more than 1.75 MiB")
    problems.update(f"skipped because {cause}" for cause in skipped.values())
    return set(skipped), problems


def _sizes(kind: str, values: list[Any]) -> list[int]:
    """The stored size of each value. Empty for a fixed-width type."""
    if kind in ("String", "Json"):
        return [len(value.encode()) if value else 0 for value in values]
    if kind == "Array<String>":
        return [4 * len(value) + len("".join(value).encode()) if value else 0 for value in values]
    if kind == "Binary" or kind.startswith("Array"):
        width = 1 if kind == "Binary" else _ITEM_BYTES.get(kind[len("Array<") : -1], 8)
        return [width * len(value) if value else 0 for value in values]
    return []


def _hint(error: stoa.StoaError) -> str:
    if " of the batch fails check " in str(error):
        return ". The check is new, so other rows may have been written"
    if error.code != "EventInFuture":
        return ""
    return ". Check the time zone: Feast reads a time without one, such as `datetime.now()`, as UTC"


def _microseconds(at: datetime | None) -> int | None:
    # NaT differs from itself.
    return microseconds(at) if at is not None and at == at else None
