"""Crashes, wrong clocks and disasters, each with the steps of the disaster recovery page."""

import shutil
import time
from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial

import documents
from node_processes import stop
from recovery_cluster import Cluster
from waiting import poll

from . import catalog, checks, remedies, takeovers, usage
from .model import (
    CLUSTERS,
    GROUPS,
    HOME,
    KEYS,
    LONG_TTL,
    MEMBER,
    PROJECTS,
    Event,
    Group,
    Model,
    Snapshot,
    Takeover,
    now,
    other,
    project_of,
)
from .registry import action
from .violation import Invariant, Violation
from .world import World

NODES = 1, 2, 3
# Certificates are valid from an hour before they were issued.
JUMPS = {"all_ahead": (30 * 86400, NODES), "one_ahead": (30 * 86400, (1,)), "one_behind": (-1800, (1,))}
# Long enough for nodes to exchange their times and for leaders to log them.
JUMP_SECONDS = 3


@action(CLUSTERS, NODES, ("process", "disk"), theme="crashes")
def kill_node(world: World, name: str, node: int, loss: str) -> None:
    cluster = world.clusters[name]
    (cluster.lose if loss == "disk" else cluster.kill)(node)
    for group in world.model.groups_in(name):
        usage.write(world, group, "even")
    cluster.launch()


@action(CLUSTERS, NODES, theme="crashes", weight=0.5)
def delete_data_directory(world: World, name: str, node: int) -> None:
    """The node keeps running. Status reports it, the others accept writes, and a restart rebuilds it."""
    cluster = world.clusters[name]
    # Renamed first, so that the node cannot add a file meanwhile.
    shutil.rmtree((cluster.dir / f"node-{node}").rename(cluster.dir / "deleted"))
    for group in world.model.groups_in(name):
        usage.write(world, group, "even")
    result = poll(lambda: cluster.run("status", "--json"), lambda r: "data_missing" in r.output, world.patience)
    if "data_missing" not in result.output or result.code == 0:
        raise Violation(Invariant.HEALTH, f"the status does not report the deleted directory: {result}")
    cluster.kill(node)
    cluster.launch()


@action(CLUSTERS, theme="crashes")
def kill_cluster(world: World, name: str) -> None:
    """The other cluster keeps accepting writes."""
    world.clusters[name].kill()
    for group in sorted(world.model.groups.keys() - world.model.groups_in(name)):
        usage.write(world, group, "low")
    world.clusters[name].launch()


@action(CLUSTERS, theme="crashes", when=lambda model, _: model.themes & {"history", "kafka"})
def kill_workers(world: World, name: str) -> None:
    for worker in [worker for worker in world.workers if worker[0] == name]:
        stop(world.workers.pop(worker))
    world.start_workers()


@action(CLUSTERS, list(JUMPS), theme="clocks")
def jump_clock(world: World, name: str, jump: str) -> None:
    """A write during the jump may fail. If it is acknowledged, it must last."""
    cluster, (seconds, nodes), failed = world.clusters[name], JUMPS[jump], {}
    cluster.shift(seconds, *nodes)
    time.sleep(JUMP_SECONDS)
    for group in world.model.groups_in(name):
        events = world.model.new_events(group, KEYS[:2], ["n"], now())
        if world.post(cluster, group, events, node=1).status == 200:
            world.model.add(group, events)
        else:
            failed[group] = events
    cluster.shift(0)
    for group, events in failed.items():
        world.write(group, events)
    world.confirmed.clear()


@action(PROJECTS, theme="moves", when=lambda model, project: project in model.mirrored)
def force_promote(world: World, project: str) -> None:
    """The mirror has caught up, so nothing is lost. Nor is a write that the old owner accepts before it is fenced."""
    model, groups = world.model, [group for group in world.model.groups if project_of(group) == project]
    old, new = world.owner(project), world.clusters[other(model.owner[project])]
    lossy = [name for name in groups if name in model.lossy_histories]
    old.kill()
    model.takeovers.append(Takeover(project, now()))
    world.must(new, "federation", "promote", project, "--to", new.name, "--force", "--continue-history", "--yes")
    model.move(project, new.name)
    for group in groups:
        usage.write(world, group, "low")
    old.launch()
    for group in groups:
        events, statuses = model.new_events(group, KEYS[-1:], ["n"], now()), []
        if not poll(partial(_is_fenced, world, old, group, events, statuses), seconds=world.patience):
            raise Violation(Invariant.SERVED, f"the old owner of {group} is not fenced: {statuses}")
        if 200 in statuses:
            copy = old.dir / f"fenced-{model.serial}"
            world.must(old, "backup", copy, "--project", project, "--mirror")
            world.must(new, "restore", copy, "--group", f"{group}@1", "--merge")
            model.add(group, events)
    remedies.heal(world)
    world.apply()
    remedies.rewind_sources(world)
    moved = [name for name in model.histories if project_of(name) == project]
    for name in lossy:
        takeovers.check_refill(world, name, None, None)
    model.lossy_histories.update(moved)
    takeovers.finish(world, moved, confirmed=moved)


def _is_fenced(world: World, cluster: Cluster, group: str, events: list[Event], statuses: list[int]) -> bool:
    statuses.append(world.post(cluster, group, events).status)
    return statuses[-1] == 421


@action(CLUSTERS, theme="volumes", weight=0.5)
def save_volumes(world: World, name: str) -> None:
    cluster = world.clusters[name]
    cluster.kill()
    cluster.copy_volumes("node", "saved")
    cluster.launch()
    world.model.volumes[name] = world.model.snapshot()


@action(CLUSTERS, theme="volumes", weight=1.5, when=lambda model, name: name in model.volumes)
def revert_volumes(world: World, name: str) -> None:
    """Nobody tells Stoa, and nobody repeats a revocation or an erasure. The operator follows the status."""
    cluster, saved, archived = world.clusters[name], world.model.volumes[name], takeovers.archive(world, name)
    cluster.kill()
    cluster.copy_volumes("saved", "node")
    cluster.launch()
    checks.check_nothing_returned(world, cluster)
    affected, stayed = _recover(world, name, saved, {})
    world.confirmed.clear()
    confirmed = takeovers.confirm_by_merge(world, name)
    for group in filter(world.model.has_history, confirmed):
        takeovers.check_refill(world, group, archived.get(group) if group in stayed else None, saved.groups.get(group))
    takeovers.finish(world, affected, stayed & {*confirmed})


def _can_rebuild(model: Model, name: str, _: str) -> bool:
    return all(group.is_restored_whole() for _, group in model.backups[name][-1].groups_in(name))


@action(CLUSTERS, ("restore", "forming", "formed", "reapply"), theme="rebuilds", when=_can_rebuild)
def rebuild(world: World, name: str, method: str) -> None:
    """All disks are lost, and the nodes start empty.

    They wait for the `restore`, or it finds them `forming` a cluster, or one that has `formed`. With `reapply`, the
    definitions come first, and the backup is merged.
    """
    model, cluster = world.model, world.clusters[name]
    saved, archived = model.backups[name][-1], takeovers.archive(world, name)
    cluster.lose()
    model.volumes.pop(name, None)
    if method == "restore":
        cluster.launch(bootstrap={"nodes": 0})
    elif method == "forming":
        cluster.launch()
    else:
        cluster.up()
    if method == "reapply":
        # Not in the order of their creation, so each group gets the ID of another.
        cluster.apply(*catalog.standalone_definitions(model, reversed(saved.groups_in(name))))
    model.takeovers += [Takeover(project, saved.started) for project in PROJECTS if saved.owner[project] == name]
    world.must(
        cluster,
        "restore",
        world.backups(cluster),
        "--yes",
        "--continue-history",
        *(["--merge"] if method == "reapply" else []),
    )
    with checks.checking_origins(world):
        checks.check_nothing_returned(world, cluster)
        if name == HOME:
            _repeat_grants(world, saved)
        if not remedies.follow(world, remedies.Remedy(f"federation join {MEMBER} --replace")):
            raise Violation(Invariant.HEALTH, f"the clusters cannot be joined again: {world.transcript[-1]}")
    last_copies = [
        group
        for group in world.model.groups_in(name)
        if project_of(group) in model.mirrored and model.has_newer_rows(group, saved.groups.get(group, Group()))
    ]
    takeovers.finish(world, *_recover(world, name, saved, archived, last_copies))


def _repeat_grants(world: World, saved: Snapshot) -> None:
    """The member's views need the grants that home's backup lacks."""
    for name in sorted(world.model.granted | world.model.revoked):
        missing = [] if name in saved.groups else catalog.group_definitions(world.model, name, world.model.groups[name])
        grants = [documents.grant(name, "ads")] if name in world.model.granted else []
        world.run(world.home, "apply", world.home.definitions(*missing, *grants))


def _recover(
    world: World, cluster: str, saved: Snapshot, archived: Mapping[str, Group], intact: Collection[str] = ()
) -> tuple[set[str], set[str]]:
    """Heals the platform, and checks that it has lost no more than the cluster's changes since the snapshot.

    Returns the affected histories, and those of them that are in the snapshot and have stayed in the cluster.
    """
    model, before = world.model, world.model.snapshot()
    outcomes = {name: model.outcomes(name, cluster, saved) for name in GROUPS}
    outcomes |= {name: [model.groups[name]] for name in intact}
    world.confirmed.clear()
    remedies.heal(world, reverted=cluster)
    found = world.export()
    for project in PROJECTS:
        if model.owner[project] == cluster:
            model.move(project, found.owner[project])
    for name in GROUPS:
        if name in found.groups:
            definition = checks.adopt_definition(found, name, before.groups.get(name), saved.groups.get(name))
            # A short TTL would hide the rows that tell the outcomes apart.
            model.groups[name] = replace(definition, ttl=LONG_TTL)
    checks.check_grants(world, found)
    world.apply()
    if cluster == HOME:
        # Keys that were created after the snapshot may be gone, and a merge adds none to an existing project.
        world.issue_keys()
    remedies.rewind_sources(world)
    for name in list(model.groups):
        if not takeovers.is_confirmed(world, name):
            checks.adopt_rows(world, name, outcomes[name], Invariant.SERVED)
        else:
            has_stayed = {one.owner[project_of(name)] for one in (saved, before, model)} == {cluster}
            takeovers.check_refill(world, name, archived.get(name) if has_stayed else None, saved.groups.get(name))
    owners = {name: {one.owner[project_of(name)] for one in (saved, before, model)} for name in model.histories}
    affected = {name for name in owners if cluster in owners[name]}
    model.lossy_histories |= affected
    created = [{name: group.created for name, group in one.groups.items()} for one in (saved, before)]
    return affected, {n for n in affected if len(owners[n]) == 1 and created[0].get(n) == created[1].get(n)}
