"""Finds the files of a named training set after the history's destination has moved.

The cluster keeps the location at which a set was saved, but archivers report where the tables are now.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from typing import Any

from ..._link import Link
from ...errors import StoaError, Unavailable
from .._tables.addresses import belongs_to_original, has_other_addresses
from .._tables.generations import Generations
from .._tables.locate import open_tables, reported_table, statuses_of
from .._tables.storage import Storage
from .._tables.table import Table
from .._tables.training_set_files import DIRECTORY, RECIPE

Statuses = dict[str, dict[str, Any]]


class SetLocator:
    """Locates the sets of one view."""

    def __init__(self, link: Link, view: str) -> None:
        self._link, self._view = link, view
        self._statuses = self._fetch_statuses()

    def location(self, name: str, recorded: str, *, wait: bool = False) -> str:
        """A copy beside the current tables takes precedence, unless the recorded one is beside such a table too.

        With `wait`, an archiver that is just starting gets time to report its new destination.
        """
        if found := self._find_moved(name, recorded):
            return found
        groups = [group for group, status in self._statuses.items() if _beside(status, name) == recorded]
        with suppress(StoaError):
            if wait and groups and not _read_recipe(recorded):
                open_tables(self._link, groups)
                self._statuses = self._fetch_statuses()
        return self._find_moved(name, recorded) or recorded

    def is_of_other_cluster(self, name: str, location: str) -> bool:
        """Whether the set at a location was saved by a cluster whose tables this one has not taken over."""
        recipe = _read_recipe(location)
        if not recipe or location in self._copies(name):
            return False
        if recipe.get("cluster") != self._link.for_project(name).cluster_id():
            return True
        destination, pinned = Storage(location).parent().parent().parent(), recipe.get("tables", {})
        return any(self._is_of_original(destination, group, one["id"]) for group, one in pinned.items())

    def _is_of_original(self, destination: Storage, group: str, table_id: str) -> bool:
        """Whether a table belongs to a cluster that this one is a copy of, with the same ID."""
        if not (table := _find_table(destination, group, table_id)):
            return False
        connection = self._link.connection()
        if table.state.cluster != connection.cluster_id():
            # Another cluster has taken it over, and may have restored the set too.
            return True
        if not (status := next((one for one in connection.histories() if one["group"] == group), None)):
            return has_other_addresses(self._link, table)
        if status["location"] == table.storage.uri:
            return False
        return belongs_to_original(self._link, table, Generations(connection, group), status)

    def _find_moved(self, name: str, recorded: str) -> str | None:
        if all(_beside(status, name) == recorded for status in self._statuses.values()):
            return None
        # If only some tables have moved, the copy beside them may be outdated.
        copies = self._copies(name)
        return None if recorded in copies else next(iter(copies), None)

    def _copies(self, name: str) -> list[str]:
        """The locations at which the set is stored beside a current table that it has used."""
        found = []
        for group, status in self._statuses.items():
            location = _beside(status, name)
            with suppress(StoaError, KeyError, TypeError, ValueError):
                # Another cluster may have saved a set with this name there.
                if (recipe := _read_recipe(location)) and recipe["view"]["name"] == self._view:
                    table = reported_table(status)
                    if recipe["tables"][group]["id"] in (table.id, *table.state.merged):
                        found.append(location)
        return found

    def _fetch_statuses(self) -> Statuses:
        """The histories of the view's feature groups and log or, if it cannot be opened, those of its project."""
        found = []
        with suppress(StoaError):
            connection, project = self._link.for_project(self._view), self._view.partition("/")[0]
            try:
                groups = [group["name"] for group in connection.view(self._view).definition()["groups"]]
                found = list(statuses_of(self._link, groups).values())
                found += [one for one in connection.histories() if one["group"] == self._view.replace("@", "_log@")]
            except StoaError:
                found = [one for one in connection.histories() if one["group"].startswith(f"{project}/")]
        return {one["group"]: one for one in found if one["location"]}


def _beside(status: Mapping[str, Any], name: str) -> str:
    """Where a set is stored if it shares its destination with a table, which is at DEST/PROJECT/TABLE."""
    return f"{status['location'].rsplit('/', 2)[0]}/{DIRECTORY}/{name}"


def _find_table(destination: Storage, group: str, table_id: str) -> Table | None:
    for number in count(1):
        try:
            table = Table(destination.child(group.replace("@", "_v") + (f".{number}" if number > 1 else "")))
        except Unavailable:
            raise
        except StoaError:
            # There are no more tables, or this one is damaged, which must not prevent a drop.
            break
        if table.id == table_id:
            return table
    return None


def _read_recipe(location: str) -> dict[str, Any] | None:
    with suppress(FileNotFoundError, ValueError):
        return dict(json.loads(Storage(location).read(RECIPE)))
    return None
