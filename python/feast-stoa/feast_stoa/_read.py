"""One multi-get over several feature views, and its answer in Feast's terms."""

from collections.abc import Sequence
from datetime import datetime, timezone
from typing import Any, NamedTuple

from feast import FeatureView
from feast.protos.feast.serving.ServingService_pb2 import FieldStatus, GetOnlineFeaturesResponse
from feast.protos.feast.types.Value_pb2 import Value

import stoa

from ._columns import Column, KeyColumns, key_lists

Row = tuple[datetime | None, dict[str, Value] | None]

# No row has such a key. Another one is asked in its place, and the answer passed over.
_NO_KEYS = (None, "", b"")
_STAND_INS = {"String": "-", "Binary": b"-", "Bool": False}


class Part(NamedTuple):
    """What is asked of one feature view. All parts of a read have as many keys."""

    table: FeatureView
    features: list[str]
    keys: KeyColumns


class Joined:
    """The groups and columns that a kind of request reads."""

    def __init__(self, parts: list[tuple[stoa.Group, list[Column]]]) -> None:
        self.parts = parts
        names = [(group, list(dict.fromkeys(column.name for column in columns))) for group, columns in parts]
        self.view = stoa.View(
            parts[0][0]._link,
            ", ".join(group.name for group, _ in parts),
            lambda connection: connection.join([(group._open(), features) for group, features in names]),
        )


class Read:
    def __init__(self, joined: Joined, parts: Sequence[Part]) -> None:
        self._parts = joined.parts
        self._keyless: list[set[int]] = [set() for _ in parts]
        self.keys = {}
        for place, ((group, _), part) in enumerate(zip(joined.parts, parts, strict=True)):
            for (name, kind), values in zip(group.keys.items(), key_lists(group, part.keys), strict=True):
                for row in [row for row, value in enumerate(values) if value in _NO_KEYS]:
                    self._keyless[place].add(row)
                    values[row] = _STAND_INS.get(kind, 0)
                self.keys[f"{place}.{name}"] = values

    def fill(self, answer: stoa.Answer, place: int, vectors: Sequence[Any]) -> int:
        """Fills an empty FeatureVector for each feature of a part, and says how many rows are present."""
        columns = self._parts[place][1]
        common = self._of_rows(answer, place, f"{place}.{columns[0].name}")
        present = FieldStatus.PRESENT
        shown = [status == present for status in common.statuses]
        for column, vector in zip(columns, vectors, strict=True):
            vector.CopyFrom(common)
            column.decode(answer.to_arrow()[f"{place}.{column.name}"], shown, vector.values)
        return sum(shown)

    def rows(self, answer: stoa.Answer, features: list[str]) -> list[Row]:
        """The first part, as `online_read` gives it."""
        vectors = [GetOnlineFeaturesResponse.FeatureVector() for _ in features]
        self.fill(answer, 0, vectors)
        rows = zip(vectors[0].statuses, vectors[0].event_timestamps, *(of.values for of in vectors), strict=True)
        return [
            (time.ToDatetime(timezone.utc), dict(zip(features, values, strict=True)))
            if status == FieldStatus.PRESENT
            else (None, None)
            for status, time, *values in rows
        ]

    def _of_rows(self, answer: stoa.Answer, place: int, column: str) -> Any:
        vector = GetOnlineFeaturesResponse.FeatureVector()
        present, expired, absent = FieldStatus.PRESENT, FieldStatus.OUTSIDE_MAX_AGE, FieldStatus.NOT_FOUND
        times = answer._found.event_times(answer._group(column))
        for row, (status, time) in enumerate(zip(answer.status(column), times, strict=True)):
            if time is None or row in self._keyless[place]:
                vector.statuses.append(absent)
                vector.event_timestamps.add()
            else:
                vector.statuses.append(expired if status == "expired" else present)
                vector.event_timestamps.add(seconds=time // 1_000_000, nanos=time % 1_000_000 * 1000)
        return vector
