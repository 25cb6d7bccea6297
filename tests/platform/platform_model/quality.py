"""Actions that contain bad data: checks, memory quotas, and erasures that finish with a purge."""

from contextlib import suppress
from functools import partial
from glob import glob
from pathlib import Path

import documents
import stoa
from waiting import poll

from . import catalog, checks, loads, operations, usage
from .model import GROUPS, KEYS, Model, now, project_of
from .registry import action
from .violation import Invariant, Violation
from .world import World

QUOTA_MIB = 4


@action(GROUPS, ("http", "python", "load", "replace"), theme="quality", weight=3, when=loads.can_replace)
def write_invalid(world: World, group: str, path: str) -> None:
    """The check holds after whatever has happened to the group, and no row of the input is stored."""
    rows = [{"customer_id": key, "at": now().isoformat(), "n": -1} for key in KEYS]
    cluster, outcome = world.owner(group), "written"
    if path == "http":
        post = partial(cluster.http, f"/v1/groups/{group}@1/write", {"rows": rows}, world.owner_keys[project_of(group)])
        # This node may not have the group or the API key yet.
        outcome = str(poll(post, lambda response: response.status not in (0, 401, 404, 421, 503), world.patience))
    elif path == "python":
        try:
            world.group(f"{group}@1").write(rows, progress=False)
        except stoa.StoaError as error:
            outcome = str(error)
    else:
        options = (*loads.REPLACE, "--on-bad=skip") if path == "replace" else ()
        outcome = world.run(cluster, *loads._load_rows(world, group, rows), *options).output
    if catalog.CHECK["name"] not in outcome:
        raise Violation(Invariant.REFUSAL, f"not refused by the check: {outcome}")


@action(GROUPS, theme="quality", when=operations.can_restore)
def restore_despite_check(world: World, group: str) -> None:
    """A check that was added after the backup, and that all its rows fail, stops neither the restore nor a mirror."""
    definition = next(catalog.group_definitions(world.model, group, world.model.groups[group]))
    world.home.apply(definition | {"checks": [{"name": "negative", "expression": "n < 0"}, catalog.CHECK]})
    operations.restore(world, group, 0)
    world.apply()


@action(GROUPS, theme="quality", when=usage.exists)
def fill_quota(world: World, group: str) -> None:
    """Another group of the project uses up its quota. Deletes and other projects go on, until it is discarded."""
    model, cluster, project = world.model, world.owner(group), project_of(group)
    definition, ballast = catalog.project_definition(model, project), f"{project}/ballast"
    world.home.apply(definition | {"quota": {"memory_mib": QUOTA_MIB}}, documents.group(ballast, documents.WIDE))
    refused = "memory quota reached"
    output = poll(lambda: cluster.load(ballast, range(100, 4100), 4000).output, lambda o: refused in o, world.patience)
    if refused not in output:
        raise Violation(Invariant.REFUSAL, f"not refused by the quota: {output}")
    # The project's previous generations may give way to the quota.
    model.previous = {name: rows for name, rows in model.previous.items() if project_of(name) != project}
    usage.delete(world, group, 0)
    for name in model.groups:
        if project_of(name) != project:
            usage.write(world, name, "last")
    world.apply()
    world.must(cluster, "rollback", f"{ballast}@1", "--discard", "dropped", "--yes")
    checks.check_reads(world)
    usage.write(world, group, "all")
    world.home.apply(definition | {"quota": {}})


@action(theme="quality")
def create_limited_project(world: World) -> None:
    """A newcomer's project gets the home cluster's default quota, and keeps it when the default is cleared."""
    home, newcomer = world.home, ("--principal", "newcomer")
    world.must(home, "certificate", "newcomer")
    world.must(home, "quotas", "default", "--memory-mib", QUOTA_MIB)
    world.must(home, "apply", home.definitions(documents.project("trial")), *newcomer)
    world.must(home, "quotas", "default", "--clear")
    world.must(home, "plan", "--check", home.definitions(documents.project("trial")), *newcomer)
    output = world.run(home, "apply", home.definitions(documents.project("trial", quota={})), *newcomer).output
    if "Forbidden" not in output:
        raise Violation(Invariant.REFUSAL, f"the creator of a project removed its quota: {output}")


def _can_purge(model: Model, *_: object) -> bool:
    return bool(model.groups) and "erasure" in model.themes


@action(KEYS, theme="quality", weight=3, when=_can_purge)
def purge(world: World, key: int) -> None:
    usage.forget(world, key, "--purge")
    check_files(world)


def check_files(world: World) -> None:
    """No file of any node holds a value of any erasure so far."""
    erased = [event for event in world.written.values() if event.value and world.model.is_erased(event)]
    for cluster in world.clusters.values():
        for path in filter(Path.is_file, map(Path, glob(f"{cluster.dir}/node-?/**/*", recursive=True))):
            with suppress(FileNotFoundError):
                data = path.read_bytes().rstrip(b"\0") + b"\0"
                for event in erased:
                    if event.value.to_bytes(8, "little") in data:
                        raise Violation(Invariant.FORWARD, f"{path} holds {event} after a purge")
