"""The one confirmation after a disaster, after which archivers continue their tables and bring back lost writes."""

from collections.abc import Collection

from waiting import poll

from . import aggregates, checks, loads, operations
from .model import LONG_TTL, PURCHASES, Group, Takeover, now, project_of
from .violation import Invariant, Violation
from .world import World


def archive(world: World, cluster: str) -> dict[str, Group]:
    """Call it before a disaster. Returns the groups whose histories have exactly the model's rows."""
    model, archived = world.model, {}
    for name in filter(model.has_history, model.groups_in(cluster)):
        if name not in model.lossy_histories:
            checks.flush_history(world, name)
            archived[name] = model.groups[name]
    return archived


def check_refill(world: World, name: str, archived: Group | None, saved: Group | None) -> None:
    """Every archived write returns. `saved` is the state that the cluster went back to."""
    model, group = world.model, world.model.groups[name]
    _await_archivers(world)
    states = [one for one in (archived, saved, group) if one]
    is_same = len(states) == 3 and len({one.definition for one in states}) == 1 and group.ttl == LONG_TTL
    if is_same and saved.created == archived.created and saved.events <= archived.events and name not in model.gaps:
        checks.adopt_rows(world, name, [archived], Invariant.SERVED)
        return
    # The model forgets what earlier disasters lost, and a refill cannot repeat a replacement. The operator loads again.
    checks.check_origins(world)
    if group.ttl != LONG_TTL:
        model.change(name, ttl=LONG_TTL)
        world.apply()
    loads.replace(world, name, "even", "new", 1)
    model.previous.pop(name, None)
    world.confirmed.clear()


def is_confirmed(world: World, name: str) -> bool:
    """Whether an archiver may be refilling a group."""
    scopes = (takeover.scope for takeover in world.model.takeovers if takeover.finished > now())
    return world.model.has_history(name) and any(scope in (name, project_of(name)) for scope in scopes)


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
    _await_archivers(world)
    for takeover in model.takeovers:
        takeover.finished = min(takeover.finished, now())
    if "events" in model.themes and PURCHASES in affected:
        if PURCHASES in confirmed:
            aggregates.check_rebuilt(world)
        model.archived = frozenset()
        # With event IDs, an application recovers the purchases that were not archived by sending everything again.
        aggregates.duplicate(world, "http")


def _await_archivers(world: World) -> None:
    if left := poll(lambda: _pending(world), lambda left: not left, world.patience):
        raise Violation(Invariant.HEALTH, f"the archivers do not finish the takeover: {left}")


def _pending(world: World) -> list[str]:
    found = []
    for cluster in world.clusters.values() if world.model.histories else ():
        output = cluster.run("history", "status", "--json").output
        if '"histories"' not in output or '"takeover_pending":true' in output.replace(" ", ""):
            found.append(output)
    return found
