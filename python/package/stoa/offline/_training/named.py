"""Named training sets: a record in the cluster, and a recipe with the labels next to the history."""

import json
import re
import uuid
import warnings
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from ... import _native
from ..._link import Link
from ...errors import Conflict, InvalidInput, NotFound, StoaError
from .._queries.visibility import Visibility
from .._tables.pins import Pin
from .._tables.schema import portable
from .._tables.storage import Storage
from .._tables.table import Table
from .._tables.training_set_files import DIRECTORY, RECIPE
from .history_labels import LabelSource
from .job import Job
from .join import Joined
from .log_training_set import is_log
from .moved_sets import SetLocator
from .request_columns import request_columns
from .roles import hidden_of, roles_of

FORMAT = 3


@dataclass(frozen=True)
class SavedTrainingSet:
    """The cluster's record of a named training set."""

    name: str
    view: str
    rows: int
    as_served: bool
    location: str
    created: datetime
    created_by: str

    @property
    def storage(self) -> Storage:
        return Storage(self.location)


@dataclass(frozen=True)
class PinnedTable:
    id: str
    order: int
    blocks: list[int]
    erasures: int
    retained_from_us: int | None


@dataclass(frozen=True)
class Recipe:
    cluster: str
    view: dict[str, Any]
    """Its definition, with those of its feature groups."""
    time: str
    visibility: Visibility
    tables: dict[str, PinnedTable]
    """By feature group name."""
    checksum: int
    rows: int
    labels: list[str]
    """Paths relative to the recipe."""
    source: LabelSource | None = None

    @staticmethod
    def of(view: dict[str, Any], time: str, visibility: Visibility, pins: Mapping[str, Pin], joined: Joined) -> Recipe:
        tables = {
            name: PinnedTable(table.id, pin.order, list(pin.blocks), table.state.erasures, table.state.retained_from_us)
            for name, pin in pins.items()
            for table in [pin.table]
        }
        cluster = next(iter(pins.values())).table.state.cluster
        view = view | {"groups": list(map(portable, view["groups"])), "forgets_deletes": True}
        view["missing_values"] = _missing_values(joined)
        return Recipe(cluster, view, time, visibility, tables, joined.checksum, joined.report.rows, [])

    @staticmethod
    def read(saved: SavedTrainingSet) -> Recipe:
        try:
            fields = json.loads(saved.storage.read(RECIPE))
        except FileNotFoundError:
            raise NotFound(
                f"{saved.storage.uri_of(RECIPE)} is missing; make it reachable from this machine, or remove the "
                f"training set with drop_training_set({saved.name!r})"
            ) from None
        if (found := fields.pop("format")) > FORMAT:
            raise StoaError(f"{saved.name} has format {found}, and this release supports {FORMAT}; upgrade stoa")
        if (fields["view"]["name"], fields["rows"], fields["as_served"]) != (saved.view, saved.rows, saved.as_served):
            raise NotFound(f"{saved.name} was not saved completely; remove it with drop_training_set({saved.name!r})")
        fields["visibility"] = Visibility(fields.pop("as_served"), **fields.get("visibility", {}))
        if "source" in fields:
            outcomes = fields["source"].pop("outcomes", None)
            fields["source"] = LabelSource(**fields["source"], outcomes=outcomes and LabelSource(**outcomes))
        return Recipe(**fields | {"tables": {name: PinnedTable(**one) for name, one in fields["tables"].items()}})

    def encode(self) -> bytes:
        """Uses the oldest format whose readers join the same rows, and record the same exports."""
        fields = {
            "format": FORMAT if is_log(self.view) or (self.source and self.source.outcomes) else 2,
            **asdict(self),
        }
        fields["as_served"] = fields["visibility"].pop("as_served")
        is_plain = not hidden_of(self.view) and not any(role.links for role in roles_of(self.view))
        if not self.source:
            del fields["source"]
        elif not self.source.outcomes:
            del fields["source"]["outcomes"]
        if is_plain and not self.source and self.visibility == Visibility(self.visibility.as_served):
            fields["format"] = 1
            del fields["visibility"]
        return json.dumps(fields, indent=1).encode()

    def pins(self, name: str, tables: Mapping[str, Table]) -> dict[str, Pin]:
        for group, pinned in self.tables.items():
            if tables[group].id != pinned.id or tables[group].state.order < pinned.order:
                raise NotFound(f"{name} cannot be reproduced: {tables[group].storage} is not the table that it used")
        keeps = not self.view.get("forgets_deletes")
        return {group: Pin(tables[group], one.order, tuple(one.blocks), keeps) for group, one in self.tables.items()}

    def verify(self, name: str, tables: Mapping[str, Table], joined: Joined, first_us: int) -> list[str]:
        """Warns after an erasure, and raises if a join has chosen other rows for any other reason.

        Returns the feature groups with erasures if the rows may have changed.
        """
        # The checksum stays the same if a label loses the first row of a table, or the only event of its aggregates.
        saved_missing, missing = self.view.get("missing_values"), _missing_values(joined)
        has_changed = joined.checksum != self.checksum or saved_missing not in (None, missing)
        states = {group: tables[group].state for group in self.tables}
        erased = [
            group
            for group, pinned in self.tables.items()
            if states[group].erasures != pinned.erasures or tables[group].has_hidden_rows
        ]
        # Retention can also remove a row that only data after the pin superseded, whatever the labels' times.
        cutoffs = {
            group: cutoff
            for group, pinned in self.tables.items()
            if (cutoff := states[group].retained_from_us) is not None and cutoff != pinned.retained_from_us
        }
        if has_changed and (
            not erased
            or any(
                self.visibility.cutoff_us(group, first_us) - tables[group].spec.span_us < at
                for group, at in cutoffs.items()
            )
        ):
            cause = f"retention has removed rows of {', '.join(cutoffs)}" if cutoffs else "its history has changed"
            raise Conflict(f"{name} cannot be reproduced: {cause}; build a new training set")
        if erased:
            # The checksum is a sum, so an equal one does not prove that no value was erased.
            effect = "if its labels have those keys, their features are now null, but the saved labels still hold them"
            if has_changed and cutoffs:
                effect += f". Retention of {', '.join(cutoffs)} may also have removed values that it used"
            message = f"keys were erased from {', '.join(erased)} after {name} was saved; {effect}"
            # The stack level points at the caller of `View.training_set` or `Client.training_set`.
            warnings.warn(message, stacklevel=5)
        return erased if has_changed or (missing and saved_missing is None) else []


def full_name(name: str, view: str) -> str:
    project = view.partition("/")[0]
    if not isinstance(name, str) or not re.fullmatch(rf"({project}/)?[a-z][a-z0-9_]{{0,63}}", name):
        raise InvalidInput(
            f"the name of a training set is {name!r}; expected NAME or {project}/NAME, with up to 64 characters "
            "(a-z, 0-9 and _), starting with a letter"
        )
    return f"{project}/{name.rpartition('/')[2]}"


def list_saved(link: Link, view: str | None = None, near: str | None = None) -> list[SavedTrainingSet]:
    """The saved sets of a view, or the one with the full name `near`, or else all, each where it is stored now."""
    saved = [one for one in _records(link, view, near) if near in (None, one.name)]
    locators = {name: SetLocator(link, name) for name in {one.view for one in saved}}
    return [replace(one, location=locators[one.view].location(one.name, one.location)) for one in saved]


def _records(link: Link, view: str | None = None, near: str | None = None) -> list[SavedTrainingSet]:
    """The records of a view, or those in the cluster that has the name `near`, or else those of all clusters."""
    if name := view or near:
        records = link.for_project(name).training_sets(view)
    else:
        records, missing = link.connection().all_training_sets()
        for message in missing:
            warnings.warn(message, stacklevel=4)
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    return [
        SavedTrainingSet(
            one["name"],
            one["view"],
            one["rows"],
            one["as_served"],
            one["location"],
            epoch + timedelta(microseconds=one["created_us"]),
            one["created_by"],
        )
        for one in records
    ]


def find(link: Link, name: str) -> SavedTrainingSet:
    """The project can be left out if the name is unique without it."""
    saved = _records(link, near=name if "/" in name else None)
    found = [one for one in saved if name in (one.name, one.name.partition("/")[2])]
    if not found:
        raise NotFound(
            f"there is no training set {name}; list them with training_sets() or `stoa list --kind training-set`"
        )
    if len(found) > 1:
        raise InvalidInput(f"several training sets are named {name}; use {' or '.join(one.name for one in found)}")
    [one] = found
    return replace(one, location=SetLocator(link, one.view).location(one.name, one.location, wait=True))


def save(link: Link, name: str, recipe: Recipe, job: Job, beside: Table) -> None:
    """The cluster decides who gets a name. Only then is the recipe written, so that a loser cannot replace it."""
    storage, stem = beside.storage.parent().parent().child(f"{DIRECTORY}/{name}"), f"labels/{uuid.uuid4().hex}"
    with suppress(FileNotFoundError):
        found = json.loads(storage.read(RECIPE))
        is_same_id = found["cluster"] == recipe.cluster
        if not is_same_id or SetLocator(link, found["view"]["name"]).is_of_other_cluster(name, storage.uri):
            raise Conflict(f"{storage} holds a training set of another cluster; choose another name")
    record = {"name": name, "view": recipe.view["name"], "location": storage.uri, "rows": recipe.rows}
    view = recipe.view.get("logged_view", recipe.view)
    requests = {}
    # A drift report says so if they are missing.
    with suppress(StoaError):
        requests = request_columns(link, view)
    profile = job.profile(online_rows(link, view), requests)
    record |= {"as_served": recipe.visibility.as_served, "profile": profile}
    is_registered = False
    try:
        recipe = replace(recipe, labels=job.save_labels(storage, stem))
        link.for_project(name).save_training_set(record)
        is_registered = True
        storage.write(RECIPE, recipe.encode())
    except BaseException:
        with suppress(StoaError):
            if is_registered:
                link.for_project(name).drop_training_set(name)
            _delete(storage, [entry.path for entry in storage.list() if entry.path.startswith(stem)])
        raise
    # Removes the labels of an attempt that was killed, or of a set that was dropped without its files.
    _delete(storage, [entry.path for entry in storage.list("labels") if not entry.path.startswith(stem)])


def online_rows(link: Link, view: Mapping[str, Any]) -> dict[int, tuple[int, int, int]]:
    """The row counts of a view's feature groups by ID. A drift report says so if one is missing."""
    counts, readable = {}, {column["group"]: column["feature"] for column in view["columns"]}
    for group in view["groups"]:
        with suppress(StoaError):
            found = _native.online_rows(link.for_project(view["name"]).group(group["name"]), readable[group["id"]])
            if found and found[0]:
                counts[group["id"]] = found
    return counts


def drop(link: Link, name: str) -> None:
    saved = find(link, name)
    # Whoever saved the record chose its location, so that alone must not decide what is deleted.
    is_ours = saved.location.endswith(f"/{DIRECTORY}/{saved.name}")
    is_foreign = is_ours and SetLocator(link, saved.view).is_of_other_cluster(saved.name, saved.location)
    paths = [entry.path for entry in saved.storage.list()] if is_ours and not is_foreign else []
    # A retried request finds that the record is already gone.
    with suppress(NotFound):
        link.for_project(saved.name).drop_training_set(saved.name)
    if paths:
        _delete(saved.storage, paths)
    if is_foreign:
        message = f"kept the files in {saved.location}, which another cluster saved; delete them if it no longer exists"
        warnings.warn(message, stacklevel=3)


def _missing_values(joined: Joined) -> int:
    return sum(joined.report.missing.values())


def _delete(storage: Storage, paths: list[str]) -> None:
    for path in paths:
        storage.delete(path)
