"""Actions of operators on a healthy platform: backups, restores, mirrors and moves."""

import shutil
import subprocess
from contextlib import suppress

import documents
from consequences import ACCEPT_LOSSES
from node_processes import stop
from waiting import poll

from . import checks, remedies
from .catalog import definitions, view_of
from .model import CLUSTERS, GROUPS, HOME, PROJECTS, PURCHASES, Group, Model, now, other, project_of
from .registry import action
from .usage import exists
from .violation import Invariant, Violation
from .world import Refused, World

AGES = 0, 1


def can_restore(model: Model, group: str, age: int = 0) -> bool:
    saved = model.backed_up(group, age)
    if not exists(model, group) or saved is None:
        return False
    # A member keeps the home cluster's definition, and so the current TTL.
    ttl = None if model.owner_of(group) == HOME else model.groups[group].ttl
    return saved.is_restored_whole() and saved.is_restored_whole(ttl)


def can_merge(model: Model, group: str, age: int) -> bool:
    return can_restore(model, group, age) and model.backed_up(group, age).is_restored_whole(model.groups[group].ttl)


@action(CLUSTERS, weight=1.5)
def backup(world: World, name: str) -> None:
    cluster, started = world.clusters[name], now()
    world.must(cluster, "backup", world.backups(cluster), "--allow-shrink")
    world.model.backups[name].append(world.model.snapshot(started))


@action(GROUPS, AGES, theme="restore", weight=3, when=can_restore)
def restore(world: World, group: str, age: int) -> None:
    _replace(world, {group: world.model.backed_up(group, age)}, *_source(world, group, age), "--overwrite")


def _groups(project: str) -> list[str]:
    return [group for group in GROUPS if project_of(group) == project]


@action(PROJECTS, theme="restore", when=lambda model, project: all(can_restore(model, g) for g in _groups(project)))
def restore_project(world: World, project: str) -> None:
    saved = {group: world.model.backed_up(group, 0) for group in _groups(project)}
    _replace(world, saved, "restore", world.backups(world.owner(project)), "--project", project, "--overwrite")
    if project == project_of(PURCHASES):
        world.model.counted = world.model.backups[world.model.owner[project]][-1].counted


@action(GROUPS, weight=2, when=lambda model, group: group in model.previous)
def rollback(world: World, group: str) -> None:
    _replace(world, {group: world.model.previous[group]}, "rollback", f"{group}@1", "--to=previous", "--yes")


@action(GROUPS, AGES, theme="restore", when=can_merge)
def merge(world: World, group: str, age: int, *options: str) -> None:
    saved = world.model.backed_up(group, age)
    run = world.must if world.model.groups[group].extends(saved) else world.attempt
    run(world.owner(group), *_source(world, group, age), "--merge", *options)
    world.model.add(group, saved.stored)
    checks.check_grants(world, world.export())


@action(GROUPS, AGES, theme="restore", when=can_restore)
def restore_as(world: World, group: str, age: int) -> None:
    saved, copy, cluster = world.model.backed_up(group, age), f"{group}_copy", world.owner(group)
    # Only the home cluster can add definitions.
    (world.must if cluster is world.home else world.attempt)(cluster, *_source(world, group, age), "--as", f"{copy}@1")
    world.home.apply(documents.view(copy))
    got = poll(lambda: world.read_http(cluster, copy), lambda got: isinstance(got, list), world.patience)
    if got != (expected := world.model.column(copy, "n", saved)):
        raise Violation(Invariant.SERVED, f"{copy}.n = {got}, expected {expected}")
    world.apply()


def _can_interrupt(model: Model, group: str, _: int) -> bool:
    return can_restore(model, group) and model.backed_up(group, 0).definition == model.groups[group].definition


@action(GROUPS, (50, 100, 200, 400, 800), theme="restore", when=_can_interrupt)
def interrupt_restore(world: World, group: str, after_ms: int) -> None:
    """All rows are the old ones or the backup's, and repeating the command finishes it."""
    process = world.owner(group).spawn("restore", *_source(world, group, 0), "--overwrite")
    with suppress(subprocess.TimeoutExpired):
        process.wait(after_ms / 1000)
    stop(process)
    before = world.model.groups[group]
    checks.adopt_rows(world, group, [before, before.restored_from(world.model.backed_up(group, 0))], Invariant.REFUSAL)
    output = _replace(world, {group: world.model.backed_up(group, 0)}, *_source(world, group, 0), "--overwrite")
    # The first attempt may have paused a source without marking it. The second one then says how to resume it.
    for remedy in remedies.printed(output, world.owner(group).name):
        if remedy.command.startswith("source resume"):
            remedies.follow(world, remedy)
    # It depends on the timing whether there were one or two switches.
    del world.model.previous[group]


@action(
    GROUPS, ("damaged_backup", "no_overwrite", "drop_in_use", "change_type"), when=lambda m, g, _: can_restore(m, g)
)
def mistake(world: World, group: str, kind: str) -> None:
    """Commands that must be refused."""
    cluster = world.owner(group)
    if kind == "damaged_backup":
        damaged = shutil.copytree(world.backups(cluster), cluster.dir / "damaged", dirs_exist_ok=True)
        has_rows = any(world.model.column("", "n", world.model.backed_up(group, 0)))
        for file in damaged.glob("data/*/*.rows" if has_rows else "data/*/catalog"):
            file.write_bytes(file.read_bytes()[:-1])
        world.attempt(cluster, "restore", damaged, "--group", f"{group}@1", "--overwrite")
    elif kind == "no_overwrite":
        world.attempt(cluster, *_source(world, group, 0))
    elif kind == "drop_in_use":
        world.attempt(world.home, "drop", "group", f"{group}@1", "--yes")
    else:
        path = world.home.definitions(documents.group(group, [{"name": "n", "type": "String"}]))
        world.attempt(world.home, "apply", "--delete", path)
    raise Violation(Invariant.REFUSAL, f"not refused: {world.transcript[-1]}")


def _has_rows(model: Model, group: str, *_: object) -> bool:
    return exists(model, group) and any(model.column(group, "n"))


@action(GROUPS, ("nothing", "the rest"), weight=0.5, when=_has_rows)
def omit_group(world: World, group: str, accepted: str) -> None:
    """A file is missing from a deployment. Its rows stay, whatever else is accepted."""
    project, name = group.split("/")
    kept = [
        document
        for document in definitions(world.model)
        if group not in str(document)
        and not (document.get("project") == project and name in (document.get("name"), document.get("group", "")[:-2]))
    ]
    options = [ACCEPT_LOSSES.replace("delete-rows,", "")] * (accepted == "the rest")
    world.attempt(world.home, "apply", "--delete", world.home.definitions(*kept), *options)
    raise Violation(Invariant.REFUSAL, f"not refused: {world.transcript[-1]}")


@action(PROJECTS, theme="mirrors", weight=3, when=lambda model, project: project not in model.mirrored)
def mirror(world: World, project: str) -> None:
    world.model.mirrored.add(project)
    world.apply()


@action(PROJECTS, theme="mirrors", weight=0.5, when=lambda model, project: project in model.mirrored)
def unmirror(world: World, project: str) -> None:
    world.model.mirrored.remove(project)
    world.apply()


@action(PROJECTS, theme="moves", weight=2, when=lambda model, project: project in model.mirrored)
def promote(world: World, project: str) -> None:
    target = other(world.model.owner[project])
    world.accepting(world.home, "federation", "promote", project, "--to", target)
    world.model.move(project, target)


def _source(world: World, group: str, age: int) -> list[object]:
    cluster = world.owner(group)
    number = len(world.model.backups[cluster.name]) - age
    return ["restore", world.backups(cluster), "--backup", number, "--group", f"{group}@1"]


def _replace(world: World, replacements: dict[str, Group], *command: object) -> str:
    """Runs a command that replaces groups. First drops the views of features that they will no longer have."""
    model, cluster = world.model, world.owner(next(iter(replacements)))
    redefines = any(new.definition != model.groups[name].definition for name, new in replacements.items())
    for name, new in replacements.items():
        for feature in model.groups[name].live:
            if feature not in new.live:
                world.must(world.home, "drop", "view", f"{view_of(name, feature)}@1", "--yes")
    try:
        # Only the home cluster can change definitions.
        output = (world.attempt if redefines and cluster is world.member else world.must)(cluster, *command)
    except Refused:
        world.apply()
        raise
    found = world.export()
    for name, new in replacements.items():
        model.previous[name] = model.groups[name]
        if new.created != model.groups[name].created:
            # If no archiver has started a table for the new group yet, the backup's table continues, with a gap.
            model.unconfirmed_recoveries.add(name)
        events = model.groups[name].restored_from(new).events
        model.groups[name] = checks.adopt_definition(found, name, model.groups[name], new).with_events(events)
        if model.groups[name].ttl != model.previous[name].ttl:
            # A mirror may apply the TTL before it switches.
            world.confirmed.pop((name, "n"), None)
    checks.check_grants(world, found)
    if redefines:
        world.apply()
    return output
