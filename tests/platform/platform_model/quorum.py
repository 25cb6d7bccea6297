"""The permanent loss of two nodes of three, and `stoa recover`."""

import signal

from waiting import poll

from . import aggregates, checks, remedies, takeovers, usage
from .model import CLUSTERS, HOME, PURCHASES, now
from .registry import action
from .violation import Invariant, Violation
from .world import World

SURVIVOR, LOST = 1, (2, 3)


@action(CLUSTERS, ("current", "behind"), theme="quorum", weight=1.5)
def lose_quorum(world: World, name: str, survivor: str) -> None:
    """Archivers, mirrors and the open client keep running. A refill returns the lost writes that were archived."""
    model, cluster = world.model, world.clusters[name]
    kept = {group: model.groups[group] for group in model.groups_in(name)}
    # A refill would also return what earlier disasters lost, which the model has forgotten.
    refilled = [group for group in kept if model.has_history(group) and group not in model.lossy_histories]
    if survivor == "behind":
        cluster.kill(SURVIVOR, by=signal.SIGTERM)
        _write_and_archive(world, name, [g for g in kept if g in refilled or not model.has_history(g)])
        model.groups |= {group: state for group, state in kept.items() if group not in refilled}
        _revoke_and_erase(world, name)
    cluster.lose(*LOST)
    cluster.launch(bootstrap={"nodes": 0})
    command = "recover", "--lost", ",".join(map(str, LOST)), "--yes"
    if poll(lambda: world.run(cluster, *command), lambda result: result.code == 0, world.patience).code:
        raise Violation(Invariant.HEALTH, f"the quorum cannot be recovered: {world.transcript[-1]}")
    # The saved volumes have been fenced.
    model.volumes.pop(name, None)
    world.confirmed.clear()
    checks.check_nothing_returned(world, cluster)
    remedies.heal(world, reverted=name)
    if name == HOME:
        world.issue_keys()
    remedies.rewind_sources(world)
    affected = [group for group in model.histories if model.owner_of(group) == name]
    confirmed = takeovers.confirm_by_merge(world, name)
    takeovers.finish(world, affected, confirmed)
    for group in filter(model.has_history, confirmed):
        if group not in refilled:
            takeovers.check_refill(world, group, None, None)
    for group in refilled:
        checks.check_history(world, group)
        if group not in confirmed:
            world.must(cluster, "history", "refill", f"{group}@1")


def _write_and_archive(world: World, cluster: str, groups: list[str]) -> None:
    model = world.model
    for group in groups:
        usage.write(world, group, "even")
        usage.delete(world, group, 1)
        if model.has_history(group):
            checks.flush_history(world, group)
    if "events" in model.themes and model.owner_of(PURCHASES) == cluster and model.orders < aggregates.ORDERS_MAX:
        aggregates.purchase(world, "http", "even")
        aggregates.train_aggregates(world)


def _revoke_and_erase(world: World, cluster: str) -> None:
    if "access" in world.model.themes and cluster == HOME:
        usage.rotate_key(world, "crm")
    if "erasure" in world.model.themes and world.model.groups:
        history = ["--history", world.testbed.history] * ("history" in world.model.themes)
        output = world.run(world.home, "forget", "customer", "customer_id=3", "--yes", *history).output
        if f"node {SURVIVOR} has not confirmed the erasure" not in output:
            raise Violation(Invariant.FORWARD, f"an erasure ignores the node that is down: {output}")
        world.model.erased[3] = now()
