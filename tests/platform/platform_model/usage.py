"""Actions of applications and of the teams that own the definitions."""

import json

import documents
import stoa
from waiting import poll

from . import checks
from .catalog import ACCESS, TOPIC, view_of
from .model import (
    CLUSTERS,
    FEATURES,
    GROUPS,
    KEYS,
    LATE,
    LONG_TTL,
    PROJECTS,
    SHORT_TTL,
    STREAMED,
    Event,
    Group,
    Model,
    now,
)
from .registry import action
from .violation import Invariant, Violation
from .world import World

KEY_SETS = {"all": KEYS, "even": KEYS[::2], "low": KEYS[:3], "last": KEYS[-1:]}


def exists(model: Model, group: str, *_: object) -> bool:
    return group in model.groups


def has_long_ttl(model: Model, group: str, *_: object) -> bool:
    return exists(model, group) and model.groups[group].ttl == LONG_TTL


@action(GROUPS, list(KEY_SETS), weight=3, when=exists)
def write(world: World, group: str, keys: str) -> None:
    """Over HTTP, with one request and thus one log entry for each key."""
    at = now()
    for key in KEY_SETS[keys]:
        world.write(group, world.model.new_events(group, [key], world.model.groups[group].live, at))


@action(GROUPS, list(KEY_SETS), weight=2, when=exists)
def write_native(world: World, group: str, keys: str) -> None:
    """Only the newest feature, through a handle that stays open."""
    events = world.model.new_events(group, KEY_SETS[keys], world.model.groups[group].live[-1:], now())
    try:
        world.group(f"{group}@1").write(world.rows(events), progress=False)
    except stoa.StoaError as error:
        raise Violation(Invariant.HEALTH, f"the open client cannot write {group}: {error!r}") from error
    world.model.add(group, events)


@action(GROUPS, when=has_long_ttl)
def write_late(world: World, group: str) -> None:
    """Old events, which must lose against newer values, deletes and erasures."""
    world.write(group, world.model.new_events(group, KEYS, ["n"], now() - LATE))


@action(GROUPS, KEYS, when=exists)
def delete(world: World, group: str, key: int) -> None:
    event = Event(now(), key)
    world.group(f"{group}@1").delete([key], at=event.at)
    world.model.add(group, [event])


@action(list(KEY_SETS), theme="kafka", weight=4)
def produce(world: World, keys: str) -> None:
    events = world.model.new_events(STREAMED, KEY_SETS[keys], ["n"], now())
    world.kafka.produce(TOPIC, world.rows(events))
    world.model.topic.update(events)


@action(GROUPS, theme="history", weight=2, when=lambda model, group: exists(model, group) and model.has_history(group))
def train(world: World, group: str) -> None:
    checks.check_history(world, group)


def lacks(model: Model, group: str, features: str) -> bool:
    return exists(model, group) and set(features.split("+")).isdisjoint(model.groups[group].features)


@action(GROUPS, ("visits", "salary", "visits+salary", "salary+visits"), theme="schema", weight=4, when=lacks)
def add_features(world: World, group: str, features: str) -> None:
    world.model.change(group, features=(*world.model.groups[group].features, *features.split("+")))
    world.apply()
    write(world, group, "low")


@action(GROUPS, FEATURES[1:], theme="schema", weight=0.5, when=lambda m, g, f: exists(m, g) and f in m.groups[g].live)
def drop_feature(world: World, group: str, feature: str) -> None:
    world.must(world.home, "drop", "view", f"{view_of(group, feature)}@1", "--yes")
    world.model.change(group, dropped=world.model.groups[group].dropped | {feature})
    world.apply()


@action(theme="rebuilds", weight=2)
def churn_catalog(world: World) -> None:
    """Unrelated changes, so that the versions of a rebuilt cluster pass those that clients remember."""
    with world.home.client() as client:
        for change in range(20):
            client.apply(world.home.definitions(documents.project("ads", access=ACCESS, description=str(change))))
    world.apply()


@action(GROUPS, theme="drops", when=exists)
def drop(world: World, group: str) -> None:
    del world.model.groups[group]
    world.model.previous.pop(group, None)
    world.model.granted.discard(group)
    world.apply()


@action(GROUPS, ("dropped", "reverted"), theme="drops", weight=2, when=exists)
def undo_drop(world: World, group: str, state: str) -> None:
    """A deployment drops a feature group by mistake, and a key is erased before that is undone."""
    model, dropped = world.model, world.model.groups[group]
    was_granted = group in model.granted
    drop(world, group)
    if "erasure" in model.themes:
        forget(world, KEYS[-1])
    if state == "reverted":
        model.groups[group] = dropped
        model.granted |= {group} if was_granted else set()
        world.apply()
    # A source can have written to the new feature group.
    world.must(world.home, "rollback", f"{group}@1", "--dropped", "group", "--accept", "delete-rows")
    model.groups[group] = dropped
    checks.check_grants(world, world.export())
    world.apply()


@action(GROUPS, weight=3, when=lambda model, group: not exists(model, group))
def create(world: World, group: str) -> None:
    world.model.groups[group] = Group()
    world.apply()


@action(GROUPS, theme="ttl", when=has_long_ttl)
def shorten_ttl(world: World, group: str) -> None:
    _set_ttl(world, group, SHORT_TTL)


@action(GROUPS, weight=3, when=lambda model, group: exists(model, group) and not has_long_ttl(model, group))
def restore_ttl(world: World, group: str) -> None:
    _set_ttl(world, group, LONG_TTL)


def _set_ttl(world: World, group: str, ttl: str) -> None:
    world.model.change(group, ttl=ttl)
    world.apply()
    # Partitions apply the change shortly after the catalog.
    world.confirmed.pop((group, "n"), None)


@action(GROUPS, theme="access", when=lambda model, group: exists(model, group) and group not in model.granted)
def grant(world: World, group: str) -> None:
    world.model.granted.add(group)
    world.apply()


@action(GROUPS, theme="access", when=lambda model, group: group in model.granted)
def revoke(world: World, group: str) -> None:
    world.model.granted.remove(group)
    world.apply()


@action(GROUPS, theme="access", when=lambda model, group: group in model.granted)
def revoke_in_use(world: World, group: str) -> None:
    world.model.granted.remove(group)
    world.model.revoked.add(group)
    world.must(world.home, "drop", "grant", f"{group}@1", "--to", "ads")


@action(PROJECTS, theme="access")
def rotate_key(world: World, project: str) -> None:
    name, secret = world.reader_keys[project]
    world.must(world.home, "key", "delete", name, "--project", project)
    world.revoked_keys.append((project, name, secret))
    world.issue_reader_key(project)


@action(theme="access", weight=0.5)
def revoke_certificate(world: World) -> None:
    principal = f"leaver{len(world.revoked_principals)}"
    world.must(world.home, "certificate", principal)
    world.must(world.home, "list", "--principal", principal)
    world.home.until_ok("certificate", "revoke", principal)
    world.revoked_principals.append(principal)


@action(KEYS, theme="erasure", weight=1.5, when=lambda model, _: model.groups)
def forget(world: World, key: int, *options: str) -> None:
    history = ["--history", world.testbed.history] if "history" in world.model.themes else []
    world.must(world.home, "forget", "customer", f"customer_id={key}", "--yes", *history, *options)
    world.model.erased[key] = now()


@action(theme="erasure", weight=0.5, when=lambda model: model.erased)
def await_erasures(world: World) -> None:
    """The home sends its pending erasures to a member that has lost them. Rows that were written since must stay."""

    def unfinished() -> list[object]:
        outputs = (world.must(cluster, "forget", "status", "--json") for cluster in world.clusters.values())
        waits = (wait for output in outputs for of in json.loads(output)["erasures"] for wait in of["waiting_for"])
        return [wait for wait in waits if wait["part"] in ("member", "online")]

    if left := poll(unfinished, lambda left: not left, world.patience):
        raise Violation(Invariant.HEALTH, f"erasures still wait for {left}")


@action(CLUSTERS, theme="erasure", weight=0.5, when=lambda model, _: model.erased)
def reapply_erasures(world: World, name: str) -> None:
    """Rows that were written after an erasure must stay."""
    cluster = world.clusters[name]
    world.must(cluster, "forget", "reapply", "--backups", world.backups(cluster), "--yes")
