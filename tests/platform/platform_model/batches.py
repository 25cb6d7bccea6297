"""Procedures of several steps: Delta table loads, going offline and back, new versions, and abandoned restores."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pyarrow as pa
from deltalake import write_deltalake

import documents
from node_processes import stop
from waiting import poll, until

from . import catalog, checks, loads, operations, remedies
from .model import GROUPS, KEYS, Event, Group, Model, now
from .registry import action
from .violation import Invariant, Violation
from .world import Refused, World


@action(GROUPS, ("merge", "replace"), ("feed", "files"), theme="loads", when=loads.can_replace)
def load_table(world: World, group: str, mode: str, changes_from: str) -> None:
    """Loads a Delta table, and then a commit that deletes key 0, keeps 1, updates 2 and inserts 3."""
    model, before = world.model, world.model.groups[group]
    first = model.new_events(group, KEYS[:3], before.live, now())
    path = world.testbed.dir / f"table-{model.serial}"
    feed = {"delta.enableChangeDataFeed": str(changes_from == "feed").lower()}

    def commit_and_load(events: list[Event], *options: str) -> None:
        write_deltalake(path, pa.Table.from_pylist(world.rows(events)), mode="overwrite", configuration=feed)
        world.must(world.owner(group), "load", f"{group}@1", path, *options)

    if mode == "replace":
        commit_and_load(first, *loads.REPLACE)
        model.previous[group], model.groups[group] = before, before.replaced_by(first)
    else:
        commit_and_load(first)
        model.add(group, first)
    # Clearly before the next commit, whose time is only as precise as the file system's.
    at = now()
    checks.check_reads(world)

    second = [event for event in first if event.key == 1] + model.new_events(group, KEYS[2:4], before.live, at)
    commit_and_load(second, "--changes")
    model.add(group, [*second, Event(now(), 0)])


@action(GROUPS, theme="loads", weight=1.5, when=loads.can_undo)
def go_offline(world: World, group: str) -> None:
    """Loads rows while the group is offline-only, and then serves it again by the printed remedy."""
    model = world.model
    checks.check_history(world, group)
    if group in model.gaps:
        raise Refused("a refill brings lost rows back, which the model does not keep")
    world.home.apply(next(catalog.group_definitions(model, group, model.groups[group])) | {"online": False})
    _refusal(world, group, "is offline-only")
    loads._merge(world, group, model.new_events(group, KEYS[::2], ["n"], now()))
    model.previous.pop(group, None)
    checks.check_history(world, group)
    world.apply()
    (remedy,) = remedies.printed(_refusal(world, group, "was offline-only"))
    if not remedies.follow(world, remedy):
        raise Violation(Invariant.HEALTH, f"the remedy failed: {world.transcript[-1]}")


@action(GROUPS, theme="loads", weight=1.5, when=loads.can_undo)
def inherit(world: World, group: str) -> None:
    """A new version trains and serves like the old one, and is dropped again."""
    model, cluster, view = world.model, world.owner(group), f"{group}_new"
    # The history of a dropped version stays, so each has its own number.
    model.serial += 1
    new = f"{group}@{model.serial}"
    definition = next(catalog.group_definitions(model, group, Group(tuple(model.groups[group].live))))
    world.home.apply(definition | {"version": model.serial}, documents.view(view, f"{new}.n"))
    until(lambda: world.read_http(cluster, view), lambda got: isinstance(got, list), world.patience)
    world.must(cluster, "history", "backfill", new, f"{group}@1")
    checks.check_history(world, group, new)
    world.must(cluster, "history", "refill", new)
    got = poll(lambda: world.read_http(cluster, view), lambda got: isinstance(got, list), world.patience)
    if got != (expected := model.column(group, "n")):
        raise Violation(Invariant.SERVED, f"{new}.n = {got}, expected {expected}")
    world.apply()


def _can_abandon(model: Model, group: str) -> bool:
    saved = model.backed_up(group, 0)
    is_same = saved and loads.can_replace(model, group) and saved.definition == model.groups[group].definition
    return bool(is_same) and any(model.column(group, "n", saved))


@action(GROUPS, theme="restore", weight=0.5, when=_can_abandon)
def abandon_restore(world: World, group: str) -> None:
    """A restore in place is killed before its first row and abandoned. Another one brings the rows back."""
    model, cluster = world.model, world.owner(group)
    with _readable_once(world.backups(cluster), cluster.dir / "stalling") as backups:
        process = cluster.spawn("restore", "restore", backups, "--group", f"{group}@1", "--overwrite", "--in-place")
        until(lambda: cluster.run("status").output, lambda text: f"--abandon {group}@1" in text, world.patience)
        stop(process)
    _refusal(world, group, "unavailable")
    world.must(cluster, "restore", "--abandon", f"{group}@1")
    current, saved = model.groups[group], model.backed_up(group, 0)
    if saved.created != current.created:
        model.unconfirmed_recoveries.add(group)
    # A group that was created again has a new history, which only restored rows would have entered.
    model.groups[group] = (saved if saved.created == current.created else current).replaced_by([])
    checks.check(world)
    if model.has_history(group):
        checks.check_history(world, group)
    operations.restore(world, group, 0)
    # Unlike a replacement, this switch does not limit the labels that later writes count for.
    del model.previous[group]


@contextmanager
def _readable_once(backups: Path, copy: Path) -> Iterator[Path]:
    """A copy with pipes for data files, so that a restore verifies it and then blocks."""
    with ExitStack() as cleanup:
        cleanup.callback(shutil.rmtree, shutil.copytree(backups, copy))
        for file in list(copy.glob("data/*/*.rows")):
            file.unlink()
            os.mkfifo(file)
            feeder = cleanup.enter_context(subprocess.Popen(["cp", backups / file.relative_to(copy), file]))
            cleanup.callback(feeder.kill)
        yield copy


def _refusal(world: World, group: str, reason: str) -> str:
    view = catalog.view_of(group, "n")
    got = poll(lambda: str(world.read_http(world.owner(group), view)), lambda got: reason in got, world.patience)
    if reason not in got:
        raise Violation(Invariant.SERVED, f"{group}.n = {got}, expected {reason!r}")
    return got
