"""Feast's response with a faster `to_dict`, which `to_df`, `to_arrow` and `to_tensor` also use."""

from typing import Any

from feast import ValueType
from feast.online_response import TIMESTAMP_POSTFIX, OnlineResponse
from feast.type_map import feast_value_type_to_python_type

# Feast returns these members unchanged, but only after it has tested each value for every other type.
_SCALARS = {ValueType[name]: f"{name.lower()}_val" for name in ("BOOL", "INT32", "INT64", "FLOAT", "DOUBLE", "STRING")}


class Response(OnlineResponse):  # type: ignore[misc]
    def __init__(self, response: OnlineResponse) -> None:
        self.__dict__.update(vars(response))

    def to_dict(self, include_event_timestamps: bool = False) -> dict[str, Any]:
        columns = {}
        for name, vector in zip(self.proto.metadata.feature_names.val, self.proto.results, strict=False):
            kind = self._feature_types.get(name)
            member = _SCALARS.get(kind)
            columns[name] = [
                getattr(value, member)
                if member and value.HasField(member)
                else feast_value_type_to_python_type(value, kind)
                for value in vector.values
            ]
            if include_event_timestamps:
                columns[name + TIMESTAMP_POSTFIX] = [time.seconds for time in vector.event_timestamps]
        return columns
