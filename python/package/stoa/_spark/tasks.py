"""Results and errors of tasks. Spark passes an exception to the driver only as text."""

import json
import pickle
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from .. import errors


class TaskError(Exception):
    """A `StoaError` as one line of JSON."""


@contextmanager
def task_errors() -> Iterator[None]:
    """Wraps the body of a task. Spark retries it as usual, and `collect` raises its last error."""
    try:
        yield
    except errors.StoaError as error:
        kind = next(one for one in type(error).__mro__ if one.__module__ == errors.__name__)
        raise TaskError(json.dumps([kind.__name__, error.code, str(error)])) from None


def collect(frame: Any) -> list[Any]:
    """Runs a job whose rows have a pickled result in `data`. Returns the results in order of `position`."""
    try:
        rows = frame.collect()
    except Exception as error:
        if not (found := re.search(r'\bTaskError: (\[".*"\])$', str(error), re.MULTILINE)):
            raise
        kind, code, message = json.loads(found[1])
        raise errors._from_code(message, code, getattr(errors, kind)) from None
    return [pickle.loads(row.data) for row in sorted(rows, key=lambda row: row.position)]
