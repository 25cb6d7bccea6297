"""An operator who reads the status commands, and runs the commands that they print."""

import re
import shlex
import time
from dataclasses import replace
from typing import NamedTuple

from consequences import ACCEPT_LOSSES
from recovery_cluster import Cluster
from waiting import poll

from . import catalog
from .model import HOME, MEMBER, PURCHASES, STREAMED, Takeover, now, other
from .violation import Invariant, Violation
from .world import World

# A remedy may be refused with another remedy, but not endlessly.
DEPTH_MAX = 3
# A remedy for a passing condition would hide whether Stoa recovers by itself.
HESITATION_SECONDS = 1
OUTDATED = (
    r"schema changes of (\S+)@1 that home lacks",
    r"group (\S+)@1 has different definitions",
    r"group (\S+)@1: the home cluster has no record of its deletion",
)


class Remedy(NamedTuple):
    command: str
    cluster: str = HOME


def complaint(world: World) -> str:
    """Empty if both clusters, their catalogs and their mirrors are healthy."""
    code, output = world.home.run("federation", "status")
    return output if code else ""


def heal(world: World, reverted: str | None = None) -> None:
    """`reverted` names a cluster that the operator has taken back to an earlier state."""
    followed: set[Remedy] = set()
    first_seen: dict[Remedy, float] = {}

    def attend() -> str:
        text = complaint(world)
        _update_definitions(world, text)
        for remedy in printed(text):
            age = time.monotonic() - first_seen.setdefault(remedy, time.monotonic())
            if age > HESITATION_SECONDS and remedy not in followed:
                followed.add(remedy)
                follow(world, remedy, reverted)
                break
        return text

    if text := poll(attend, lambda text: not text, world.patience):
        raise Violation(Invariant.HEALTH, f"still unhealthy after the remedies {sorted(followed)}:\n{text}")


def rewind_sources(world: World) -> None:
    """A forced promotion or `stoa recover` stops sources until they are rewound to a time before the failure."""
    for source in (STREAMED, PURCHASES) if world.kafka else ():
        cluster = world.owner(source)
        code, output = cluster.run("source", "status", source)
        if code and "rewind the source to a time" in output:
            world.must(cluster, "source", "rewind", source, "--to", "earliest")


def printed(text: str, cluster: str = HOME) -> list[Remedy]:
    """The commands in backticks. A line of the status begins with the cluster that it is about."""
    return [
        Remedy(command, MEMBER if line.startswith(f"cluster {MEMBER}:") else cluster)
        for line in text.splitlines()
        for command in re.findall(r"`stoa ([^`]+)`", line)
    ]


def follow(world: World, remedy: Remedy, reverted: str | None = None, depth: int = 1) -> bool:
    """Runs a command. If it is refused with remedies, follows them and runs it again."""
    cluster, arguments = _complete(world, remedy)
    code, output = world.run(cluster, *arguments)
    if code and f"cluster {HOME} is reachable, so run this command there" in output:
        cluster = world.home
        code, output = world.run(cluster, *arguments)
    if code and depth < DEPTH_MAX:
        skipped = {remedy.command, *_outdated_promotions(world, output, reverted)}
        further = dict.fromkeys(found for found in printed(output, cluster.name) if found.command not in skipped)
        if [found for found in further if follow(world, found, reverted, depth + 1)]:
            code, output = world.run(cluster, *arguments)
    if code and depth < DEPTH_MAX and _update_definitions(world, output):
        return follow(world, remedy, reverted, depth + 1)
    # The mirror of a grant cannot be promoted.
    if code and "--discard-rows" in output and (world.model.granted or _outdated_promotions(world, output, reverted)):
        code, output = world.run(cluster, *arguments, "--discard-rows")
    return code == 0


def _outdated_promotions(world: World, text: str, reverted: str | None) -> list[str]:
    """A join offers to promote or discard a copy. The operator discards a reverted one if a current one exists."""
    offers = re.findall(r"`stoa (federation promote (\S+) --to-cluster (\S+) --force)`.*--discard-rows", text)
    return [
        command
        for command, project, target in offers
        if target == reverted and (project in world.model.mirrored or world.model.owner[project] != target)
    ]


def _update_definitions(world: World, text: str) -> bool:
    """Applies at home the member's definition of each group that is reported as outdated or missing there."""
    names = {name for pattern in OUTDATED for name in re.findall(pattern, text)}
    groups = world.export(world.member).groups if names else {}
    for name in sorted(groups.keys() & names):
        group = groups[name]
        if group.dropped:
            # A feature must be added before it can be dropped.
            added = next(catalog.group_definitions(world.model, name, replace(group, dropped=frozenset())))
            world.run(world.home, "apply", world.home.definitions(added), "--accept=expire-rows")
        for feature in sorted(group.dropped):
            world.run(world.home, "drop", "view", f"{catalog.view_of(name, feature)}@1", "--yes")
        path = world.home.definitions(*catalog.group_definitions(world.model, name, group))
        world.run(world.home, "apply", path, ACCEPT_LOSSES)
    return bool(names)


def _complete(world: World, remedy: Remedy) -> tuple[Cluster, list[object]]:
    """Adds only what Stoa cannot know or must not assume: addresses, paths and the confirmation."""
    cluster, words = world.clusters[remedy.cluster], [word for word in shlex.split(remedy.command) if word != "--yes"]
    match words:
        case ["federation", "join", *rest]:
            flags = [word for word in rest if word.startswith("--") and not re.match("--(home|seeds|certs)", word)]
            home = "--home", world.home.seeds, "--home-certs", world.home.certs
            return world.member, ["federation", "join", MEMBER, *flags, "--yes", *home]
        case ["federation", "promote", project, "--to-cluster", target, "--force", *_]:
            world.model.takeovers.append(Takeover(project, now()))
            return world.clusters[target], [*dict.fromkeys([*words, "--continue-history", "--yes"])]
        case ["federation", "discard", *_]:
            return cluster, [*words, "--yes"]
        case ["dump", group, *_]:
            cluster = world.clusters[other(world.model.owner_of(group))]
    return cluster, shlex.split(remedy.command)
