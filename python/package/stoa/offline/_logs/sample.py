"""Samples a log for `stoa statistics`, which measures the values (server/runtime/src/statistics/logged.rs).

Each column is sampled as in a training set's profile, so that the two can be compared.
"""

import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import pyarrow as pa

from ..._arrow import type_of
from ..._terminal import print_line
from ...errors import InvalidInput
from .._training.on_demand import _encode
from .._training.request_columns import Units, in_log, request_columns
from .._training.sketches import SAMPLE_ROWS_MAX
from .._training.statistics import draw
from .._training.training_set import _cast
from .logged_rows import REQUEST_ID, LoggedRows, Options

if TYPE_CHECKING:
    from ..._client import Client

# The rows that keys are drawn from. With fewer, keys that are rarely read would be left out more often.
_ROWS_MAX = 200_000


def sample(logged: LoggedRows, names: Sequence[str]) -> dict[str, Any]:
    """The inputs and features with these names, or all if there are none."""
    view = logged.require_view()
    definition, types = view._open().definition(), logged.group.features
    known = [name for name in (*view.inputs, *view.features) if name in types]
    if unknown := [name for name in names if name not in known]:
        raise InvalidInput(f"the log of {view.name} has no input or feature {unknown[0]!r}")
    requests = in_log(request_columns(logged.link, definition), logged.added_keys, [REQUEST_ID, *types])
    units = {one["name"]: (tuple(one["keys"]),) for one in definition["columns"]} | requests
    wanted = [name for name in known if name in names or not names]
    # A hidden link is not logged, so the keys that it leads to cannot be told apart.
    omitted = [name for name in wanted if name not in requests and not all(key in types for key in units[name][0])]
    batches: dict[tuple[Units, bool], list[str]] = {}
    for name in (name for name in wanted if name not in omitted):
        batches.setdefault((units[name], name in requests), []).append(name)

    rows, total = logged.sample(_ROWS_MAX)
    columns = {}
    with rows._engine.connection.cursor() as cursor:
        data = cursor.sql(rows._with_keys)
        for (unit, is_of_request), members in batches.items():
            keyed = data if is_of_request else data.filter(" AND ".join(f'"{key}" IS NOT NULL' for key in unit[0]))
            for name, values in zip(members, draw(keyed, unit, members, SAMPLE_ROWS_MAX).columns, strict=True):
                encoded = _encoded(values, types[name])
                columns[name] = {"name": name, "type": types[name], "population": total, "values": encoded}
    notes = [f"Features with a hidden key are left out: {', '.join(omitted)}."] * bool(omitted)
    if not total:
        notes.append(f"Nothing was compared: {logged.no_rows_message}.")
    return {"columns": [columns[name] for name in wanted if name in columns], "notes": notes}


def run_command(client: "Client", job: Mapping[str, Any]) -> int:
    options = Options.recent(job["start"], job["end"], job["model"])
    print_line(json.dumps(sample(LoggedRows(client._link, job["view"], options), job["features"])))
    return 0


def _encoded(values: pa.ChunkedArray, kind: str) -> list[str | None]:
    column = pa.chunked_array(_cast(values, type_of(kind)), type_of(kind)).combine_chunks()
    lengths, data = _encode(column, "String" if kind in ("Json", "Binary") else kind)
    sizes = np.frombuffer(lengths, "<i4")
    spans = zip(sizes.tolist(), np.cumsum(sizes.clip(0)).tolist(), strict=True)
    return [None if size < 0 else b64encode(data[end - size : end]).decode() for size, end in spans]
