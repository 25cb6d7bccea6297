"""The one confirmation after a disaster, after which archivers continue their tables and rebuild aggregates."""

from collections.abc import Collection

from waiting import poll

from . import aggregates, operations
from .model import PURCHASES, Takeover, now
from .violation import Invariant, Violation
from .world import World


def confirm_by_merge(world: World, cluster: str) -> list[str]:
    """Merges the last backup of each feature group with history, if it has one that fits. Returns those groups."""
    model, confirmed = world.model, []
    for name in model.histories:
        if model.owner_of(name) != cluster:
            continue
        takeover = Takeover(name, model.backups[cluster][-1].started)
        if name == PURCHASES and aggregates.is_backed_up(model):
            owner = world.owner(name)
            world.must(
                owner, "restore", world.backups(owner), "--group", f"{name}@1", "--merge", "--yes", "--continue-history"
            )
            confirmed.append(takeover)
        elif operations.can_merge(model, name, 0) and model.groups[name].extends(model.backed_up(name, 0)):
            operations.merge(world, name, 0, "--continue-history")
            confirmed.append(takeover)
    model.takeovers += confirmed
    return [takeover.scope for takeover in confirmed]


def finish(world: World, affected: Collection[str], confirmed: Collection[str]) -> None:
    """Waits for the archivers. Only the gaps of the `affected` groups that were not `confirmed` may need accepting."""
    model = world.model
    model.unconfirmed_recoveries |= {*affected} - {*confirmed}
    if left := poll(lambda: _pending(world), lambda left: not left, world.patience):
        raise Violation(Invariant.HEALTH, f"the archivers do not finish the takeover: {left}")
    for takeover in model.takeovers:
        takeover.finished = min(takeover.finished, now())
    if "events" in model.themes and PURCHASES in affected:
        if PURCHASES in confirmed:
            aggregates.check_rebuilt(world)
        model.archived = frozenset()
        # With event IDs, an application recovers the purchases that were not archived by sending everything again.
        aggregates.duplicate(world, "http")


def _pending(world: World) -> list[str]:
    found = []
    for cluster in world.clusters.values() if world.model.histories else ():
        output = cluster.run("history", "status", "--json").output
        if '"histories"' not in output or '"takeover_pending":true' in output.replace(" ", ""):
            found.append(output)
    return found
