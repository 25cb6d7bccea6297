"""Records the addresses of the cluster that a table belongs to, which tell it from a copy with the same cluster ID.

Earlier releases ignore the file.
"""

import json
from collections.abc import Mapping
from typing import Any

from ..._link import Link
from .generations import Generations
from .storage import Storage
from .switch import segment_of
from .table import Table

_PATH = "_addresses.json"
_FORMAT = 1


def addresses_of(link: Link) -> set[str]:
    """The seeds usually survive a recovery, and the nodes' addresses survive a change of the seeds."""
    return {*link.settings.seeds, *link.connection().node_addresses()}


def recorded_addresses(storage: Storage) -> set[str]:
    """Empty if only an earlier release has archived the table, or the file cannot be understood."""
    try:
        found = json.loads(storage.read(_PATH))
        return set(found["addresses"]) if found["format"] == _FORMAT else set()
    except FileNotFoundError, KeyError, TypeError, ValueError:
        return set()


def has_other_addresses(link: Link, table: Table) -> bool:
    recorded = recorded_addresses(table.storage)
    return bool(recorded) and not recorded & addresses_of(link)


def belongs_to_original(link: Link, table: Table, generations: Generations, status: Mapping[str, Any]) -> bool:
    """Whether this cluster seems to be a copy, with the same ID, of the one that writes the table."""
    state, cluster, switches = table.state, generations.cluster, generations.switches
    if state.cluster != cluster:
        return False
    if table.storage.uri == status["location"] and generations.pending(state):
        # This cluster has archived the table and only missed some switches. Its addresses may have changed since.
        return False
    if has_other_addresses(link, table):
        return True
    own = status["group_id"], *(one["from"] for one in switches)
    if any(segment_of(state, cluster, one) is not None for one in own):
        return False
    # A lost cluster does not archive after it has been restored.
    return any(one["origin"] and one["at_us"] < (state.complete_us or 0) for one in switches)


def record_addresses(storage: Storage, addresses: set[str]) -> None:
    if recorded_addresses(storage) != addresses:
        storage.write(_PATH, json.dumps({"format": _FORMAT, "addresses": sorted(addresses)}).encode())
