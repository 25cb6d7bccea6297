"""`FeatureGroup.from_frame`. As for writes, frames go to the extension and files to the `stoa` program."""

import json
import os
import subprocess
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from inspect import signature
from typing import Any

import pandas as pd
import pyarrow as pa

from . import _frames, _native
from ._columns import frame_columns, is_spark_frame, repeatable
from ._encodings import plain_array
from ._file_options import check_options, native_options
from ._imports import importing
from ._keys import key_type
from ._program import PROGRAM
from ._terminal import join_lines
from ._values import STRING_KEY, is_a
from .definitions._kinds import Entity, EventTime, Feature, FeatureGroup, Project, name_of
from .errors import InvalidInput, _in_python_terms

_KEYWORDS = {"--key": "`keys`", "--event-time": "`event_time`"}


def infer_group(
    frame: Any,
    name: str,
    project: Project | str,
    entity: Entity | str | None,
    keys: str | Sequence[str] | None,
    event_time: str | None,
    types: Mapping[str, str],
    options: Mapping[str, Any],
) -> FeatureGroup:
    check_options("from_frame", options)
    keys = [keys] if isinstance(keys, str) else list(keys or ())
    if isinstance(entity, Entity):
        if keys and list(map(_native.normalized_name, keys)) != list(entity.keys):
            raise InvalidInput(f"{entity.name} has the keys {', '.join(entity.keys)}; assign columns to them with map")
        keys, types = list(entity.keys), {**types, **entity.keys}
    given: dict[str, Any] = {"name": name, "project": name_of(project), "key": keys, "event_time": event_time}
    given["entity"] = name_of(entity) if entity else None
    try:
        infer = _of_file if isinstance(frame, str | os.PathLike) else _of_frame
        found = json.loads(infer(frame, given, types, options))
    except InvalidInput as error:
        raise InvalidInput(_in_python_terms(str(error), _KEYWORDS)) from None
    notes = [_in_python_terms(note, _KEYWORDS) for note in (*found["problems"], *found["notes"])]
    if found["map"].items() - (options.get("map") or {}).items():
        notes.insert(0, f"write it with map={found['map']!r}, because no valid name matches these columns")
    if notes:
        warnings.warn(join_lines([f"inferring {name}:", *(f"  {note}" for note in notes)]), stacklevel=3)
    if not isinstance(entity, Entity):
        entity = Entity(found["entity"], keys={key["name"]: key["type"] for key in found["keys"]})
    time, unit = found["event_time"], found["event_time_unit"]
    return FeatureGroup(
        name,
        project=project,
        entity=entity,
        features=[Feature(**{field: value for field, value in one.items() if value}) for one in found["features"]],
        event_time=EventTime(time, unit) if unit else time,
    )


def _of_file(path: Any, given: Mapping[str, Any], types: Mapping[str, str], options: Mapping[str, Any]) -> str:
    flags = [
        f"--{name.replace('_', '-')}={value}"
        for name, values in native_options({**given, "type": types, **options}).items()
        for value in (values if isinstance(values, list) else [values])
    ]
    result = subprocess.run(
        [PROGRAM, "infer", "--json", *flags, "--", os.path.expanduser(path)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        env=os.environ | {"STOA_PYTHON": sys.executable},
        check=False,
    )
    if not result.stdout:
        raise InvalidInput(
            result.stderr.strip().removeprefix("stoa: ") or f"stoa exited with status {result.returncode}"
        )
    return result.stdout


def _of_frame(frame: Any, given: Mapping[str, Any], types: Mapping[str, str], options: Mapping[str, Any]) -> str:
    if is_spark_frame(frame):
        frame = frame.schema
    if is_a(frame, "pyspark.sql.types", "StructType"):
        with importing:
            from pyspark.sql.pandas.types import to_arrow_schema

        # Only newer versions of PySpark take a time zone, and they need it.
        zone: dict[str, Any] = {"timezone": "UTC"} if "timezone" in signature(to_arrow_schema).parameters else {}
        frame = to_arrow_schema(frame, **zone)
    if isinstance(frame, pa.Schema):
        frame = pa.table([pa.nulls(0, kind) for kind in frame.types], frame.names)
    renamed = options.get("map") or {}
    type_of = _frames.column_lookup(types, renamed)
    is_key = _frames.column_lookup(dict.fromkeys(given["key"], "key"), renamed)
    arrays, all_types = {}, dict(types)
    for name, values in frame_columns(repeatable(frame)):
        if name in arrays:
            raise InvalidInput(f"the frame has the column {name} twice")
        kind = type_of(name)
        try:
            arrays[name] = _array(name, values, key_type(kind) if kind and is_key(name) else kind)
        except InvalidInput:
            # The column has objects of several types, or integers beyond 64 bits.
            if not kind:
                with suppress(InvalidInput):
                    arrays[name] = _frames.to_array(name, values, STRING_KEY if is_key(name) else "Json")
                    all_types[name] = "String" if is_key(name) else "Json"
                    continue
            raise
    if len(set(map(len, arrays.values()))) > 1:
        raise InvalidInput("the columns differ in length")
    batch = pa.RecordBatch.from_arrays(list(arrays.values()), list(arrays))
    return _native.infer_frame(batch, given, list(all_types.items()), native_options(options))


def _array(name: str, values: Any, kind: str | None) -> pa.Array:
    """Converts a column as a write does, except that dates and all-null columns keep their types."""
    array = _frames.to_array(name, values, kind or "any")
    if kind or not isinstance(values, pd.Series | pd.Index | list | tuple):
        return array
    if pa.types.is_null(array.type):
        return plain_array(pa.array(values, from_pandas=True))
    if pa.types.is_timestamp(array.type) and pd.api.types.infer_dtype(values) == "date":
        # pandas also reports "date" for a mix of dates and datetimes.
        days = array.cast(pa.date32())
        return days if days.cast(array.type).equals(array) else array
    return array
