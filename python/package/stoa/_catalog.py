"""`Client.plan`, `Client.apply` and `Client.drop`."""

import json
import operator
import os
import re
import sys
import textwrap
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

from . import _native
from ._consequences import Accept, consequences_of, kinds_of
from ._group import Group
from ._imports import importing
from ._link import Link
from ._reports import Applied, Change, Consequence, KeptDrop, Loss, Plan
from .definitions import Definition, FeatureView, to_yaml
from .errors import Conflict, InvalidInput

Definitions = str | os.PathLike[str] | Definition
_Nested = Iterable[Definitions | Iterable[Definitions]]


def plan(link: Link, definitions: _Nested, *, delete: bool) -> Plan:
    with _conflict_advice(sources := list(_flatten(definitions))):
        changes, messages = _native.Catalog(link.connection()).plan(_request(link, sources, delete=delete))
    _warn(messages)
    return Plan(map(_change_of, json.loads(changes)))


def apply(
    link: Link, open_group: Callable[[str], Group], definitions: _Nested, *, delete: bool, accept: Accept
) -> Applied:
    of_rebuilds: list[str] = []

    def rebuild(text: str) -> None:
        with importing:
            from .offline._repair.rebuild import rebuild_before_apply

        job = json.loads(text)
        of_rebuilds.extend(rebuild_before_apply(open_group(job["group"]), job))

    with _conflict_advice(sources := list(_flatten(definitions))):
        request = _request(link, sources, delete=delete)
        summary, messages = _native.Catalog(link.connection()).apply(request, kinds_of(accept), rebuild)
    _warn(of_rebuilds + messages)
    defined, unchanged, deleted, version, unconfirmed, effects = summary
    lost, consequences = json.loads(effects)
    losses = {name: Loss(**loss) for name, loss in lost.items()}
    return Applied(defined, unchanged, deleted, version, tuple(unconfirmed), losses, consequences_of(consequences))


def drop(
    link: Link, kind: str, name: str, to: str | None, *, if_unused: bool, dry_run: bool, accept: Accept
) -> tuple[Consequence, ...]:
    if kind == "training-set":
        if dry_run:
            raise InvalidInput("dry_run= does not apply to a training set")
        link.for_project(name).drop_training_set(name)
        return ()
    request = {"kind": kind, "name": name, "to": to, "if_unused": if_unused, "dry_run": dry_run}
    consequences, messages = _native.Catalog(link.connection()).drop(request | {"accept": kinds_of(accept)})
    _warn(messages)
    return consequences_of(json.loads(consequences))


def kept_drops(link: Link, project: str) -> list[KeptDrop]:
    found, time = json.loads(_native.Catalog(link.connection()).kept_drops(project)), datetime.fromisoformat
    return [KeptDrop(one["kind"], one["name"], time(one["dropped"]), time(one["kept_until"])) for one in found]


def _change_of(fields: Mapping[str, Any]) -> Change:
    loss = Loss(**fields["loss"]) if "loss" in fields else None
    consequences = consequences_of(fields.get("consequences", ()))
    return Change(fields["action"], fields["name"], fields["before"], fields["after"], loss, consequences)


def _request(link: Link, sources: Iterable[Definitions], *, delete: bool) -> dict[str, Any]:
    inputs: list[Path | tuple[str, str]] = []
    for source in sources:
        if isinstance(source, Definition):
            inputs.append((f"<{type(source).__name__} {source.full_name}>", to_yaml(source)))
        elif isinstance(source, str) and ("\n" in source or ":" in source) and not os.path.exists(source):
            inputs.append(("<text>", textwrap.dedent(source)))
        elif source:
            inputs.append(Path(source).expanduser())
    if not inputs:
        raise InvalidInput("no definitions specified")
    return {
        "inputs": inputs,
        "delete": operator.index(delete) > 0,
        "python": sys.executable,
        "environment": link.settings.environment(),
    }


@contextmanager
def _conflict_advice(sources: Iterable[Definitions]) -> Iterator[None]:
    try:
        yield
    except Conflict as error:
        if re.search(r"\bentity \w+ already exists", str(error)):
            error.args = (f"{error}. If from_frame inferred it, pass the existing Entity or a new name as entity=",)
        fitted = (one for one in sources if isinstance(one, FeatureView) and one.fitted_on)
        if any(f"view {one.full_name} already exists" in str(error) for one in fitted):
            error.args = (f"{error}. Pass an unused one to fit() as version=",)
        raise


def _warn(messages: list[str]) -> None:
    for message in messages:
        warnings.warn(message, stacklevel=4)


def _flatten(definitions: _Nested) -> Iterator[Definitions]:
    for source in definitions:
        if isinstance(source, str | os.PathLike | Definition):
            yield source
        elif isinstance(source, Iterable) and not isinstance(source, Mapping | bytes):
            yield from _flatten(source)
        else:
            raise InvalidInput(f"expected a definition, YAML string or path, got {type(source).__name__}")
