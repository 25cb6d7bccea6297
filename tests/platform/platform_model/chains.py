"""Reads a feature group through a chained lookup, after whatever has happened to it."""

import documents
import stoa
from waiting import poll

from . import checks, usage
from .model import GROUPS, KEYS, Column, now, project_of
from .registry import action
from .violation import Invariant, Violation
from .world import World

_ABSENT = "not_found", "null", "expired"


@action(GROUPS, theme="chains", weight=4, when=usage.exists)
def read_chained(world: World, group: str) -> None:
    """Each key links to the next one through a hidden feature. The last link is null, and a guest has none."""
    model, project = world.model, project_of(group)
    model.serial += 1
    links, key = f"{project}/links{model.serial}", world.owner_keys[project]
    friend = {"entity": "customer", "as": "friend", "keys": {"customer_id": {"feature": "link"}}}
    view = documents.view(links) | {
        "entities": [{"entity": "customer", "as": "caller"}, friend],
        "features": [
            {"group": f"{links}@1", "feature": "n", "of": "caller", "as": "link", "hidden": True},
            {"group": f"{group}@1", "feature": "n", "of": "friend"},
        ],
    }
    world.home.apply(documents.group(links, history=model.has_history(group)), view)
    world.owner(group).write(links, dict(zip(KEYS, [*KEYS[1:], None], strict=True)), key=key)
    expected = [*model.column(group, "n")[1:], None, None]

    def read() -> dict[str, Column | str]:
        seen: dict[str, Column | str] = {}
        for cluster in world.clusters.values() if project in model.mirrored else {world.home, world.owner(group)}:
            got = cluster.read(links, [*KEYS, None], key=key)
            seen[cluster.name] = got if isinstance(got, str) else [None if v in _ABSENT else v for v in got]
        try:
            seen["the open client"] = world.view(f"{links}@1").get([*KEYS, None], timeout=1).to_dict()["n"]
        except stoa.StoaError as error:
            seen["the open client"] = repr(error)
        return {reader: got for reader, got in seen.items() if got != expected}

    if wrong := poll(read, lambda wrong: not wrong, world.patience):
        raise Violation(Invariant.SERVED, f"chained reads of {group} returned {wrong}, expected {expected}")
    if model.has_history(group) and (got := checks.training_set(world, group, links, [now()])["n"]) != expected[:-1]:
        raise Violation(Invariant.COPIES, f"a chained training set of {group} has {got}, expected {expected[:-1]}")
    world.apply()
