"""`Client.forget` and `Client.lift_erasure`."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from . import _native
from ._keys import key_lists
from ._link import Link
from ._native import normalized_name
from ._reports import Receipt
from .errors import IncompleteErasure, InvalidInput, Unavailable, _in_python_terms

Paths = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]

_HISTORY_COMMAND = (sys.executable, "-m", "stoa.offline")


def forget(
    link: Link,
    entity: str,
    keys: Any,
    lists: Mapping[str, Paths],
    receipt: str | os.PathLike[str] | None,
    dry_run: bool,
) -> Receipt:
    """`lists` has the repeatable options by name."""
    with _keyword_hints():
        erasure = _prepare(link, entity, keys, lists)
        if dry_run:
            return Receipt(entity, None, [], dict.fromkeys(erasure.groups(), 0), [], {}, [])
        found = json.loads(erasure.run(partial(_erase_history, link), Path(receipt).expanduser() if receipt else None))
    link.note_write()
    done = Receipt(
        entity,
        found["erased_at"],
        found["key_hashes"],
        {one["group"]: one["rows"] for one in found["groups"] if not one.get("mirror")},
        found["history"],
        {one["kind"]: one["items"] for one in found["remaining"]},
        found["problems"],
        found["recorded_in"],
        found["warnings"],
    )
    if done.problems:
        error = IncompleteErasure("the erasure is incomplete:\n  " + "\n  ".join(done.problems))
        error.receipt = done
        raise error
    return done


def lift(link: Link, entity: str, keys: Any, include: Paths, exclude: Paths) -> int:
    with _keyword_hints():
        lifted, problems = _prepare(link, entity, keys, {"include": include, "exclude": exclude}).lift()
    if problems:
        raise Unavailable("the erasure was not lifted everywhere:\n  " + "\n  ".join(problems))
    return lifted


def keys_of(people: Any, keys: Mapping[str, Any]) -> Any:
    if (people is None) == (not keys):
        raise InvalidInput("specify the keys either as keyword arguments, or as a file, frame or list")
    return keys or people


def _prepare(link: Link, entity: str, keys: Any, lists: Mapping[str, Paths]) -> _native.Erasure:
    options = {name: _strings(values) for name, values in lists.items()}
    key_file = os.getenv("STOA_BACKUP_KEY_FILE")
    erasure = _native.Erasure(link.connection(), entity, {**options, "backup_key_file": key_file})
    if isinstance(keys, str | os.PathLike):
        erasure.read_file(Path(keys).expanduser())
    else:
        erasure.read_batch(_to_batch(entity, keys, dict(erasure.key_columns())))
    return erasure


def _to_batch(entity: str, keys: Any, types: Mapping[str, str]) -> Any:
    from ._frames import to_record_batch

    # Ignoring a column would erase more than the caller asked for.
    if isinstance(keys, Mapping) and (unknown := {*map(normalized_name, keys)} - {*map(normalized_name, types)}):
        raise InvalidInput(f"{entity} has no key column {min(unknown)}; its key columns are {', '.join(types)}")
    # Times are converted by the loader, like those of a write.
    columns = key_lists(keys, dict.fromkeys(types, ""))
    return to_record_batch(dict(zip(types, columns, strict=True)), types, {}, types)


def _erase_history(link: Link, job: str) -> Iterator[str]:
    """Yields JSON results. The job has its own process, because deltalake does not work across a fork."""
    environment = link.settings.environment() | {"STOA_OFFLINE_JOB": '{"command": "forget"}', "PYTHONSAFEPATH": "1"}
    done = subprocess.run(_HISTORY_COMMAND, input=job.encode(), env=environment, capture_output=True, check=False)
    yield from done.stdout.decode().splitlines()
    if done.returncode:
        raise RuntimeError(done.stderr.decode(errors="replace").strip() or f"exit status {done.returncode}")


@contextmanager
def _keyword_hints() -> Iterator[None]:
    try:
        yield
    except InvalidInput as error:
        error.args = (_in_python_terms(str(error), {}),)
        raise


def _strings(values: Paths) -> list[str]:
    return [os.fspath(one) for one in ([values] if isinstance(values, str | os.PathLike) else values)]
