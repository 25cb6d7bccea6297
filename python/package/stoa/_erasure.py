"""`Client.forget`, which runs `stoa forget`."""

import json
import os
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from . import _program
from ._keys import key_lists, loose_name
from ._link import Link
from ._reports import Receipt
from .errors import IncompleteErasure, InvalidInput, Unavailable

Paths = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]

_INCOMPLETE = 3


def forget(
    link: Link,
    entity: str,
    keys: Any,
    lists: Mapping[str, Paths],
    receipt: str | os.PathLike[str] | None,
    dry_run: bool,
) -> Receipt:
    """`lists` has the repeatable options by name."""
    options = [option for name, values in lists.items() for option in _options(name, values)]
    with tempfile.TemporaryDirectory(prefix="stoa-") as directory:
        options += [
            "--dry-run" if dry_run else "--yes",
            f"--receipt={Path(receipt or f'{directory}/receipt').expanduser()}",
        ]
        source = _keys_option(link, entity, keys, directory, _options("exclude", lists["exclude"]))
        found = _run(link, entity, [*options, source])
    if dry_run:
        return Receipt(entity, None, [], dict.fromkeys(found["groups"], 0), [], {}, [])
    link.note_write()
    done = Receipt(
        entity,
        found["erased_at"],
        found["key_hashes"],
        {one["group"]: one["rows"] for one in found["groups"] if not one.get("mirror")},
        found["history"],
        {one["kind"]: one["items"] for one in found["remaining"]},
        found["problems"],
    )
    if done.problems:
        error = IncompleteErasure("the erasure is incomplete:\n  " + "\n  ".join(done.problems))
        error.receipt = done
        raise error
    return done


def lift(link: Link, entity: str, keys: Any, include: Paths, exclude: Paths) -> int:
    excluded = _options("exclude", exclude)
    with tempfile.TemporaryDirectory(prefix="stoa-") as directory:
        source = _keys_option(link, entity, keys, directory, excluded)
        found = _run(link, entity, ["--lift", "--yes", *_options("include", include), *excluded, source])
    if problems := found.get("problems"):
        raise Unavailable("the erasure was not lifted everywhere:\n  " + "\n  ".join(problems))
    return int(found["lifted"])


def keys_of(people: Any, keys: Mapping[str, Any]) -> Any:
    if (people is None) == (not keys):
        raise InvalidInput("specify the keys either as keyword arguments, or as a file, frame or list")
    return keys or people


def _keys_option(link: Link, entity: str, keys: Any, directory: str, excluded: list[str]) -> str:
    """Keys go through a private file, because other users can read a program's arguments."""
    if isinstance(keys, str | os.PathLike):
        return f"--from={Path(keys).expanduser()}"
    import pyarrow as pa
    import pyarrow.parquet as pq

    from ._frames import to_record_batch

    types = {one["name"]: one["type"] for one in _run(link, entity, ["--dry-run", *excluded])["key_columns"]}
    # Ignoring a column would erase more than the caller asked for.
    if isinstance(keys, Mapping) and (unknown := {*map(loose_name, keys)} - {*map(loose_name, types)}):
        raise InvalidInput(f"{entity} has no key column {min(unknown)}; its key columns are {', '.join(types)}")
    # Times are converted with the file, like those of a write.
    columns = key_lists(keys, dict.fromkeys(types, ""))
    batch = to_record_batch(dict(zip(types, columns, strict=True)), types, {}, types)
    pq.write_table(pa.Table.from_batches([batch]), f"{directory}/keys.parquet")
    return f"--from={directory}/keys.parquet"


def _run(link: Link, entity: str, options: list[str]) -> Any:
    link.here()
    ended = _program.run(link.settings, ["forget", "--json", *options, "--", entity])
    if ended.status not in (0, _INCOMPLETE):
        raise ended.error({option[7:]: "the keys" for option in options if option.endswith("/keys.parquet")})
    return json.loads(ended.output)


def _options(name: str, values: Paths) -> list[str]:
    return [f"--{name}={os.fspath(one)}" for one in ([values] if isinstance(values, str | os.PathLike) else values)]
