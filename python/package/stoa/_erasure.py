"""`Client.forget` and `Client.lift_erasure`."""

import json
import math
import os
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from . import _native
from ._imports import importing, prepare_conversions
from ._keys import key_lists
from ._link import Link
from ._native import normalized_name
from ._reports import ErasureStatus, Receipt
from .errors import IncompleteErasure, InvalidInput, Unavailable, _in_python_terms

Paths = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]

_HISTORY_COMMAND = (sys.executable, "-m", "stoa.offline")
# `subprocess` passes its timeout to `poll`, as milliseconds in 31 bits.
_SWEEP_S_MAX = 2_000_000


def forget(
    link: Link,
    entity: str,
    keys: Any,
    lists: Mapping[str, Paths],
    receipt: str | os.PathLike[str] | None,
    dry_run: bool,
    purge_timeout: float | None,
) -> Receipt:
    """Runs an erasure. `lists` has the repeatable options by name. It purges only if `purge_timeout` is set."""
    options = None if purge_timeout is None else _purge_options(link, lists, purge_timeout)
    with _keyword_hints():
        erasure = _prepare(link, entity, keys, lists)
        if dry_run:
            return Receipt(entity, None, [], dict.fromkeys(erasure.groups(), 0), [], {}, [])
        path = Path(receipt).expanduser() if receipt else None
        found = json.loads(erasure.run(partial(_erase_history, link), path, options))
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
        found["id"],
        found["status"] and ErasureStatus(**found["status"]),
    )
    if done.problems:
        error = IncompleteErasure("the erasure is incomplete:\n  " + "\n  ".join(done.problems))
        error.receipt = done
        raise error
    return done


def statuses(link: Link, id: str | None, pending: bool, before: str | None) -> list[ErasureStatus]:
    found = _native.erasure_statuses(link.connection(), id, pending, before)
    return [ErasureStatus(**one) for one in json.loads(found)]


def purge(link: Link, id: str | None, lists: Mapping[str, Paths], timeout: float) -> list[ErasureStatus]:
    found = _native.purge_erasures(link.connection(), id, _purge_options(link, lists, timeout))
    done = [ErasureStatus(**one) for one in json.loads(found)]
    if unfinished := [one for one in done if one.state != "complete"]:
        first = unfinished[0]
        problems = [problem for one in unfinished for problem in (*one.problems, *map(_waiting, one.waiting_for))]
        problems = list(dict.fromkeys(problems))
        error = IncompleteErasure(
            "\n  ".join([f"{len(unfinished)} of {len(done)} erasures are not complete:", *problems])
        )
        error.receipt = Receipt(first.entity or "", None, [], {}, [], {}, problems, id=first.id, status=first)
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
    with importing:
        from ._frames import to_record_batch

    prepare_conversions()
    # Ignoring a column would erase more than the caller asked for.
    if isinstance(keys, Mapping) and (unknown := {*map(normalized_name, keys)} - {*map(normalized_name, types)}):
        raise InvalidInput(f"{entity} has no key column {min(unknown)}; its key columns are {', '.join(types)}")
    # Times are converted by the loader, like those of a write.
    columns = key_lists(keys, dict.fromkeys(types, ""))
    return to_record_batch(dict(zip(types, columns, strict=True)), types, {}, types)


def _waiting(wait: Mapping[str, Any]) -> str:
    place = f" in cluster {wait['cluster']}" if wait["cluster"] and wait["part"] != "member" else ""
    return f"still waiting for {wait['name']}{place}: {wait['reason']}"


def _purge_options(
    link: Link, lists: Mapping[str, Paths], timeout: float
) -> tuple[int, Callable[[float], None], list[str], list[str]]:
    if not timeout >= 0:
        raise InvalidInput(f"the timeout is {timeout}; expected a number of seconds")

    def sweep(seconds: float) -> None:
        job = {"command": "sweep", **{name: _strings(values) for name, values in lists.items()}}
        try:
            messages = _run_offline(link, job, "", min(seconds, _SWEEP_S_MAX)).stderr.decode(errors="replace").strip()
        except subprocess.TimeoutExpired:
            messages = "the time is up. If no archiver is running, repeat the purge with a longer timeout"
        # A failure is only a warning, because an archiver may still do the work.
        if messages:
            warnings.warn(messages.removeprefix("warning: "), stacklevel=4)

    return math.ceil(min(timeout, 2**32 - 1)), sweep, _strings(lists["include"]), _strings(lists["exclude_history"])


def _run_offline(
    link: Link, job: Mapping[str, Any], given: str, timeout: float | None = None
) -> subprocess.CompletedProcess[bytes]:
    """The job has its own process, because deltalake does not work across a fork."""
    environment = link.settings.environment() | {"STOA_OFFLINE_JOB": json.dumps(job), "PYTHONSAFEPATH": "1"}
    return subprocess.run(
        _HISTORY_COMMAND, input=given.encode(), env=environment, capture_output=True, timeout=timeout, check=False
    )


def _erase_history(link: Link, job: str) -> Iterator[str]:
    """Yields JSON results."""
    done = _run_offline(link, {"command": "forget"}, job)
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
