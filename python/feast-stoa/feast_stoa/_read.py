"""One multi-get over several feature views, and the conversion of its result to Feast's types."""

import inspect
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from feast import FeatureView, metrics
from feast.protos.feast.serving.ServingService_pb2 import FieldStatus, GetOnlineFeaturesResponse
from feast.protos.feast.types.Value_pb2 import Value

import stoa

from ._columns import Column, KeyColumns, key_lists

Row = tuple[datetime | None, dict[str, Value] | None]

# From 0.69 on, Feast's own stores serve rows that are older than the ttl with the status OUTSIDE_MAX_AGE.
_FEAST_MARKS_OLD_ROWS = "outside_max_age_count" in inspect.signature(metrics.track_feature_statuses).parameters


class Part(NamedTuple):
    """The request for one feature view. All parts of a read have the same number of keys."""

    table: FeatureView
    features: list[str]
    keys: KeyColumns


class _Selection(NamedTuple):
    """`Selection` in feast.rs."""

    columns: list[tuple[int, int | None]]
    absent: set[int]
    old_before: int | None
    enforce_ttl: bool


class Joined:
    """The groups and columns that a kind of request reads."""

    def __init__(self, parts: list[tuple[stoa.Group, list[Column]]]) -> None:
        self.groups = [group for group, _ in parts]
        names = [(group, list(dict.fromkeys(column.name for column in columns))) for group, columns in parts]
        self.view = stoa.View(
            self.groups[0]._link,
            ", ".join(group.name for group in self.groups),
            lambda connection: connection.join([(group._open(), features) for group, features in names]),
        )
        positions = {name: position for position, name in enumerate(self.view.features)}
        members = {field.name: field.number for field in Value.DESCRIPTOR.fields}
        self.columns = [columns for _, columns in parts]
        self.encodings = [
            [(positions[f"{part}.{column.name}"], members[column.member] if column.is_plain else None) for column in of]
            for part, of in enumerate(self.columns)
        ]


class Read:
    """The keys of one request. Its methods convert the result for those keys."""

    def __init__(self, joined: Joined, parts: Sequence[Part], *, enforce_ttl: bool) -> None:
        self._joined, self._parts, self._enforce_ttl = joined, parts, enforce_ttl
        self._absent: list[set[int]] = []
        self.keys: dict[str, list[Any]] = {}
        for position, (group, part) in enumerate(zip(joined.groups, parts, strict=True)):
            lists = key_lists(group, part.keys)
            self._absent.append(set(group._open().invalid_keys(lists)))
            for name, values in zip(group.keys, lists, strict=True):
                for row in self._absent[position]:
                    values[row] = None
                self.keys[f"{position}.{name}"] = values

    def append(self, answer: stoa.Answer, position: int, response: GetOnlineFeaturesResponse) -> None:
        """Appends a FeatureVector for each feature of a part, and counts the statuses in Feast's metrics."""
        table, features, _ = self._parts[position]
        marks_old_rows = _FEAST_MARKS_OLD_ROWS or self._enforce_ttl
        statuses, _ = self._append(answer, position, _old_before(table) if marks_old_rows else None, response)
        present, expired = statuses.count(FieldStatus.PRESENT), statuses.count(FieldStatus.OUTSIDE_MAX_AGE)
        absent = len(answer) - present - expired
        rows = (present, absent, expired) if _FEAST_MARKS_OLD_ROWS else (present, absent + expired)
        metrics.track_feature_statuses(table.name, *(count * len(features) for count in rows))

    def rows(self, answer: stoa.Answer) -> list[Row]:
        """The first part, as `online_read` gives it."""
        table, features, _ = self._parts[0]
        response = GetOnlineFeaturesResponse()
        _, served = self._append(answer, 0, _old_before(table) if self._enforce_ttl else None, response)
        vectors = response.results
        rows = zip(served, vectors[0].event_timestamps, *(of.values for of in vectors), strict=True)
        return [
            (at.ToDatetime(UTC), dict(zip(features, values, strict=True))) if is_served else (None, None)
            for is_served, at, *values in rows
        ]

    def _append(
        self, answer: stoa.Answer, position: int, old_before: int | None, response: Any
    ) -> tuple[bytes, list[bool]]:
        """Returns the status of each row, and whether its values are served."""
        encodings, first = self._joined.encodings[position], len(response.results)
        selection = _Selection(encodings, self._absent[position], old_before, self._enforce_ttl)
        encoded, statuses, served = answer._found.feast_vectors(selection)
        response.MergeFromString(encoded)
        for at, (column, member) in enumerate(encodings):
            if member is None:
                values = response.results[first + at].values
                self._joined.columns[position][at].decode(answer.to_arrow().column(column), served, values)
        return statuses, served


def _old_before(table: FeatureView) -> int | None:
    """The event time, in microseconds, before which a row has expired. Feast compares whole seconds."""
    ttl = getattr(table, "ttl", None)
    seconds = int(ttl.total_seconds()) if ttl else 0
    return max(-(2**63), (int(time.time()) - seconds) * 1_000_000) if seconds > 0 else None
