"""Compares the platform with the model. A wrong value fails at once; errors and lag must end within `--patience`."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import NamedTuple

import documents
import stoa
from recovery_cluster import Cluster
from stoa._consequences import KINDS
from stoa.offline._tables.state import HistoryGap
from waiting import poll

from . import gaps, remedies
from .catalog import Exported, granted_view, view_of
from .model import EPOCH, KEYS, PERSONAL, PURCHASES, STREAMED, Column, Group, now, origin, other, project_of
from .violation import Invariant, Violation
from .world import LocalRead, World

_FIRST_RESPONSE_SECONDS = 15
_PROMPT_READ_SECONDS = 2
# Reads of mirrors wait for their source.
_CONCURRENT_READS = 16


class Reader(NamedTuple):
    name: str
    group: str
    feature: str
    read: Callable[[], Column | str]
    invariant: Invariant = Invariant.SERVED
    may_lag: bool = True


def check(world: World) -> None:
    """Runs after every action."""
    remedies.heal(world)
    remedies.rewind_sources(world)
    check_reads(world)
    check_access(world)
    if "events" in world.model.themes:
        world.model.archived &= world.model.counted
        _converge(world, lambda: list(_aggregate_problems(world)))


def readers(world: World) -> Iterator[Reader]:
    model = world.model
    for name, group in model.groups.items():
        owner, remote = world.owner(name), world.clusters[other(model.owner_of(name))]
        for feature in group.live:
            view = view_of(name, feature)
            yield Reader(f"HTTP in {owner.name}", name, feature, partial(world.read_http, owner, view), may_lag=False)
            yield Reader("the open client", name, feature, partial(world.read_native, view))
            read = partial(world.read_http, remote, view)
            if project_of(name) in model.mirrored:
                yield Reader(f"the mirror in {remote.name}", name, feature, read, Invariant.COPIES)
            elif remote is world.home:
                yield Reader("forwarding", name, feature, read)
        if name in model.granted:
            read = partial(world.read_http, world.member, granted_view(name))
            yield Reader("the grantee", name, "n", read, Invariant.COPIES)


def check_reads(world: World) -> None:
    with ThreadPoolExecutor(_CONCURRENT_READS) as pool:
        _converge(world, lambda: list(filter(None, pool.map(partial(_compare, world), readers(world)))))
    features = {(reader.group, reader.feature) for reader in readers(world)}
    world.confirmed = {one: world.confirmed.get(one, {}) | {now(): world.model.column(*one)} for one in features}


def check_origins(world: World) -> None:
    """What must hold even in the middle of a recovery: no value of another group, feature or key."""
    with checking_origins(world):
        pass


@contextmanager
def checking_origins(world: World) -> Iterator[None]:
    """Lets the recovery go on while some reads wait for their deadline."""
    found = list(readers(world))
    with ThreadPoolExecutor(len(found) + 1) as pool:
        reads = [pool.submit(_read, reader) for reader in found]
        wait(reads, _PROMPT_READ_SECONDS)
        yield
        for read in reads:
            read.result()


def check_access(world: World) -> None:
    _converge(world, lambda: list(_access_problems(world)))


def check_nothing_returned(world: World, cluster: Cluster) -> None:
    """From its first response on, a cluster that went back in time serves no revoked key and no erased value."""
    model = world.model

    def look(view: str) -> bool:
        """Returns whether the cluster has given a final response."""
        got = world.read_http(cluster, view)
        if isinstance(got, list) and _has_erased(world, got):
            raise Violation(Invariant.FORWARD, f"{cluster.name} serves erased values: {view} = {got}")
        for project, key, secret in world.revoked_keys:
            if project == project_of(view) and isinstance(world.read_http(cluster, view, secret), list):
                raise Violation(Invariant.FORWARD, f"the revoked key {project}/{key} works in {cluster.name}")
        return isinstance(got, list) or got.startswith("4")

    def watch(name: str) -> None:
        # A cluster that needs a remedy may never give one.
        poll(partial(look, view_of(name, "n")), seconds=_FIRST_RESPONSE_SECONDS, interval=0.05)

    with ThreadPoolExecutor(_CONCURRENT_READS) as pool:
        list(pool.map(watch, model.groups_in(cluster.name) if world.revoked_keys or model.erased else ()))


def check_grants(world: World, exported: Exported) -> None:
    if returned := exported.granted - world.model.granted:
        raise Violation(Invariant.FORWARD, f"the revoked grants of {sorted(returned)} are back")


def check_history(world: World, name: str, version: str | None = None) -> None:
    """A training set equals the model now and, unless a gap was reported, at the time of every event."""
    model, group = world.model, world.model.groups[name]
    view = f"{name}_training"
    world.home.apply(documents.view(view, *(f"{version or name}.{feature}" for feature in group.live)))
    times = [now(), *sorted({event.at for event in group.events} - {EPOCH})]
    table = training_set(world, name, view, times)
    world.client.drop("view", f"{view}@1", accept=KINDS)
    for index, at in enumerate(times[:1] if name in model.gaps else times):
        for feature in group.live:
            got = table[feature][index * len(KEYS) :][: len(KEYS)]
            if got != (expected := model.column(name, feature, at=at)):
                detail = f"a training set has {name}.{feature} = {got} at {at if index else 'present'}"
                raise _mismatch(world, Invariant.COPIES, detail, got, expected)


def flush_history(world: World, name: str) -> None:
    """Waits until the archiver has committed every write so far."""
    training_set(world, name, view_of(name, "n"), [now()])


def training_set(world: World, name: str, view: str, times: list[datetime]) -> dict[str, Column]:
    """Every key at every time. The first time is replaced by the present."""
    table = poll(lambda: _train(world, name, view, times), lambda result: isinstance(result, dict), world.patience)
    if isinstance(table, str):
        raise Violation(Invariant.HEALTH, f"no training set for {name}: {table}")
    return table


def adopt_definition(exported: Exported, name: str, *candidates: Group | None) -> Group:
    """Returns the group's definition, which must be that of a candidate."""
    found, known = exported.groups.get(name), [group for group in candidates if group]
    if not found or found.features not in [g.features for g in known] or found.ttl not in [g.ttl for g in known]:
        raise Violation(Invariant.SERVED, f"{name} is defined as {found}")
    return replace(found, created=known[0].created)


def adopt_rows(world: World, name: str, outcomes: list[Group | None], invariant: Invariant) -> None:
    """Where several outcomes are right, the model takes the one that happened. A mixture of them is wrong."""
    model, group = world.model, world.model.groups[name]
    candidates = [group.with_events(outcome.events if outcome else []) for outcome in outcomes]

    def problems() -> list[Violation]:
        got = [world.read_http(world.owner(name), view_of(name, feature)) for feature in group.live]
        expected = [[model.column(name, feature, candidate) for feature in group.live] for candidate in candidates]
        if got not in expected:
            values = [value for column in got if isinstance(column, list) for value in column]
            return [_mismatch(world, invariant, f"{name}{group.live} = {got}", values, f"one of {expected}")]
        model.groups[name] = candidates[expected.index(got)]
        return []

    _converge(world, problems)


def _converge(world: World, problems: Callable[[], list[Violation]]) -> None:
    def attend() -> list[Violation]:
        if found := problems():
            remedies.heal(world)
        return found

    if left := poll(attend, lambda found: not found, world.patience):
        raise Violation(left[0].invariant, f"{left[0].detail} (for {world.patience} s, with a healthy status)")


def _read(reader: Reader) -> Column | str:
    got = reader.read()
    for key, value in enumerate([] if isinstance(got, str) else got):
        if value is not None and origin(value) != (asked := (reader.group, reader.feature, key)):
            raise Violation(Invariant.SERVED, f"{reader.name} returned the value of {origin(value)} for {asked}")
    return got


def _compare(world: World, reader: Reader) -> Violation | None:
    got, expected = _read(reader), world.model.column(reader.group, reader.feature)
    if got == expected:
        return None
    detail = f"{reader.name} returned {reader.group}.{reader.feature} = {got}"
    if isinstance(got, str):
        return Violation(Invariant.HEALTH, detail)
    problem = _mismatch(world, reader.invariant, detail, got, expected)
    confirmed = world.confirmed.get((reader.group, reader.feature))
    if not confirmed or (reader.group == STREAMED and world.kafka):
        return problem
    # Values from before the last confirmation need a replica that reports this much staleness.
    as_of = got.as_of if isinstance(got, LocalRead) else now()
    since = max((at for at in confirmed if at <= as_of), default=EPOCH)
    allowed = [expected, *(column for at, column in confirmed.items() if at >= since)]
    if reader.may_lag and all(any(got[key] == column[key] for column in allowed) for key in KEYS):
        return problem
    raise problem


def _aggregate_problems(world: World) -> Iterator[Violation]:
    """An order that counts twice fails at once, as does any difference that cannot be lag."""
    model, project = world.model, project_of(PURCHASES)
    clusters = world.clusters.values() if project in model.mirrored else [world.owner(project)]
    seen = {cluster.name: cluster.read(PURCHASES, KEYS, key=world.owner_keys[project]) for cluster in clusters}
    try:
        columns = world.view(f"{PURCHASES}@1").get(list(KEYS), timeout=1).to_dict().values()
        seen["the open client"] = [list(row) for row in zip(*columns, strict=True)]
    except stoa.StoaError as error:
        seen["the open client"] = repr(error)
    for reader, rows in seen.items():
        if isinstance(rows, str) or any(row[0] in ("unavailable", "stale") for row in rows):
            yield Violation(Invariant.HEALTH, f"{reader} returned {PURCHASES} = {rows}")
            continue
        got, expected = [row if isinstance(row[0], int) else None for row in rows], model.totals(model.counted)
        if got != expected:
            problem = Violation(Invariant.SERVED, f"{reader} returned {PURCHASES} = {got}, expected {expected}")
            may_lag = world.kafka or reader != model.owner[project]
            if not may_lag or any(count != total.bit_count() for count, total in filter(None, got)):
                raise problem
            yield problem


def _mismatch(world: World, invariant: Invariant, detail: str, got: Column, expected: object) -> Violation:
    return Violation(Invariant.FORWARD if _has_erased(world, got) else invariant, f"{detail}, expected {expected}")


def _has_erased(world: World, values: Column) -> bool:
    return any(value in world.written and world.model.is_erased(world.written[value]) for value in values)


def _access_problems(world: World) -> Iterator[Violation]:
    for name in sorted(world.model.revoked - world.model.granted):
        if isinstance(world.read_http(world.member, granted_view(name)), list):
            yield Violation(Invariant.FORWARD, f"the grantee still reads {name} without a grant")
    # A refused client keeps trying for ten seconds, so this asks for the list instead.
    for cluster in world.clusters.values() if world.revoked_principals else ():
        listed = cluster.run("certificate", "revoked", "--json").output
        for principal in world.revoked_principals:
            if f'"{principal}"' not in listed:
                yield Violation(Invariant.FORWARD, f"the certificate of {principal} is not revoked in {cluster.name}")
    for name, group in world.model.groups.items():
        _, reader = world.reader_keys[project_of(name)]
        if isinstance(got := world.read_http(world.owner(name), view_of(name, "n"), reader), str):
            yield Violation(Invariant.HEALTH, f"a valid API key cannot read {name}: {got}")
        for cluster in world.clusters.values():
            if PERSONAL in group.live and isinstance(world.read_http(cluster, view_of(name, PERSONAL), reader), list):
                raise Violation(Invariant.FORWARD, f"a plain reader got {name}.{PERSONAL} in {cluster.name}")
            for project, key, secret in world.revoked_keys:
                if project == project_of(name) and isinstance(
                    world.read_http(cluster, view_of(name, "n"), secret), list
                ):
                    yield Violation(Invariant.FORWARD, f"the revoked key {project}/{key} works in {cluster.name}")


def _train(world: World, name: str, view: str, times: list[datetime]) -> dict[str, Column] | str:
    times[0] = now()
    labels = [{"customer_id": key, "t": at} for at in times for key in KEYS]
    try:
        # The labels are at the times of the events on purpose.
        made = world.client.view(f"{view}@1").training_set(labels, time="t", accept="label-leak", progress=False)
        if all(gap.accepted for gap in _checked_gaps(world, name)):
            # The archiver has caught up, so no earlier recovery can add a gap.
            world.model.unconfirmed_recoveries.discard(name)
        return made.to_arrow().to_pydict()
    except stoa.StoaError as error:
        for remedy in remedies.printed(str(error)):
            if remedy.command.startswith("history gaps"):
                with suppress(stoa.StoaError):
                    _checked_gaps(world, name)
                    world.model.gaps.add(name)
                    remedies.follow(world, remedy)
                    world.model.gaps_accepted_at[name] = now()
        return repr(error)


def _checked_gaps(world: World, name: str) -> list[HistoryGap]:
    if found := world.client.group(f"{name}@1").history.gaps:
        world.model.gaps.add(name)
    gaps.check(world.model, name, found)
    return found
