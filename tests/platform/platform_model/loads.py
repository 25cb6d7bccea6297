"""Actions of batch jobs: loads that merge or replace, their retries and concurrent runs, and rollbacks from history."""

import csv
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime

import documents
from consequences import acceptance_in
from documents import Document
from node_processes import stop
from recovery_cluster import Result
from waiting import poll, until

from . import checks
from .model import GROUPS, KEYS, LATE, PROJECTS, STREAMED, Event, Group, Model, now
from .registry import action
from .usage import KEY_SETS, has_long_ttl
from .violation import Invariant, Violation
from .world import World

REPLACE = "--replace", "--accept=delete-rows,clear-features"
# These can leave gaps in history, across which a rollback is refused.
DISASTERS = {"moves", "quorum", "rebuilds", "volumes"}


def can_replace(model: Model, group: str, *_: object) -> bool:
    """The model has no offsets, so it cannot tell which Kafka records a replacement removes."""
    return has_long_ttl(model, group) and not (group == STREAMED and "kafka" in model.themes)


def can_undo(model: Model, group: str) -> bool:
    return can_replace(model, group) and model.has_history(group)


@action(GROUPS, theme="loads", weight=0.5, when=has_long_ttl)
def load_late(world: World, group: str) -> None:
    _merge(world, group, world.model.new_events(group, KEYS, ["n"], now() - LATE))


@action(GROUPS, ("all", "even"), ("new", "late"), (1, 2), theme="loads", weight=3, when=can_replace)
def replace(world: World, group: str, keys: str, age: str, runs: int) -> None:
    """Old events win here. A second run must not push out the generation that a rollback returns to."""
    events = world.model.new_events(group, KEY_SETS[keys], ["n"], now() - LATE * (age == "late"))
    command = _load(world, group, events)
    for _ in range(runs):
        world.must(world.owner(group), *command, *REPLACE)
    _switch(world.model, group, world.model.groups[group].replaced_by(events))


@action(GROUPS, (50, 100, 200, 400), theme="loads", when=can_replace)
def interrupt_replace(world: World, group: str, after_ms: int) -> None:
    """All rows are the old ones or the input's, and repeating the command finishes it."""
    model, before = world.model, world.model.groups[group]
    events = model.new_events(group, KEY_SETS["low"], before.live, now())
    command, after = (*_load(world, group, events), *REPLACE), before.replaced_by(events)
    process = world.owner(group).spawn("load", *command)
    with suppress(subprocess.TimeoutExpired):
        process.wait(after_ms / 1000)
    stop(process)
    checks.adopt_rows(world, group, [before, after], Invariant.REFUSAL)
    world.must(world.owner(group), *command)
    model.previous[group], model.groups[group] = before, after


@action(GROUPS, ("named", "unnamed"), theme="loads", when=has_long_ttl)
def load_at_once(world: World, group: str, naming: str) -> None:
    """The runs write in one session. Only an unnamed one may start over, if it cannot rule out other writes."""
    events = world.model.new_events(group, KEYS, ["n"], now())
    command = (*_load(world, group, events), "--json", *["--name=nightly"] * (naming == "named"))
    results = _run_at_once(world, group, [command] * 3)
    if any(result.code not in (0, 4) for result in results):
        raise Violation(Invariant.HEALTH, f"a valid load failed: {world.transcript[-3:]}")
    reports = [json.loads(line) for result in results for line in result.output.splitlines() if line.startswith("{")]
    if naming == "named" and len({report["began"] for report in reports if report["rows_written"]}) > 1:
        raise Violation(Invariant.COPIES, f"concurrent runs wrote a load twice: {world.transcript[-3:]}")
    world.model.add(group, events)


@action(PROJECTS, theme="loads")
def load_copies_of_events(world: World, project: str) -> None:
    """Without event IDs, only one of several copies counts, until a second one is accepted."""
    group, key, owner_key = f"{project}/visits", max(KEYS) + 1, world.owner_keys[project]
    cluster = world.owner(group)

    def check_count(count: int) -> None:
        expected = [[count, count]]
        got = poll(lambda: cluster.read(group, [key], key=owner_key), lambda got: got == expected, world.patience)
        if got != expected:
            raise Violation(Invariant.SERVED, f"{group} = {got}, expected {expected}: {world.transcript}")

    world.home.apply(*documents.table(group, aggregates=documents.SUMS))
    until(lambda: cluster.run("loads", f"{group}@1"), lambda result: result.code == 0, world.patience)
    rows = [{"customer_id": key, "at": now().isoformat(), "n": 1}]
    commands = [_load_rows(world, group, rows, f"visits-{copy}.csv") for copy in range(3)]
    results = _run_at_once(world, group, commands)
    check_count(1)
    command, option = next(
        (one, acceptance_in(of.output)) for one, of in zip(commands, results, strict=True) if of.code
    )
    world.must(cluster, *command, option)
    check_count(2)
    world.apply()


@action(GROUPS, theme="loads", when=can_replace)
def replace_during_load(world: World, group: str) -> None:
    """If both succeed, the rows of the merge survive, unless it had ended before the replacement began."""
    model = world.model
    replacing = model.new_events(group, KEY_SETS["even"], ["n"], now())
    merging = model.new_events(group, KEYS, ["n"], now())
    commands = [(*_load(world, group, replacing, "all.csv"), *REPLACE), _load(world, group, merging)]
    replaced, merged = (result.code in (0, 4) for result in _run_at_once(world, group, commands))
    if not merged:
        # Its message asks for this.
        merge_rows(world, group, world.rows(merging))
    loads = json.loads(world.must(world.owner(group), "loads", f"{group}@1", "--json"))["loads"]
    merge, replacement = (next(load for load in loads if load["mode"] == mode) for mode in ("merge", "replace"))
    if not replaced or datetime.fromisoformat(merge["ended"]) < datetime.fromisoformat(replacement["started"]):
        model.add(group, merging)
        merging = []
    if replaced:
        _switch(model, group, model.groups[group].replaced_by([*replacing, *merging]))
        # The timing decides whether the previous generation has the merge too.
        del model.previous[group]


def _run_at_once(world: World, group: str, commands: list[tuple[object, ...]]) -> list[Result]:
    with ThreadPoolExecutor(len(commands)) as pool:
        return list(pool.map(lambda command: world.run(world.owner(group), *command), commands))


def _has_many_rows(model: Model, group: str) -> bool:
    return can_replace(model, group) and sum(value is not None for value in model.column(group, "n")) > 2


@action(GROUPS, theme="loads", weight=0.5, when=_has_many_rows)
def replace_truncated(world: World, group: str) -> None:
    events = world.model.new_events(group, KEY_SETS["last"], ["n"], now())
    if world.run(world.owner(group), *_load(world, group, events), "--replace").code == 0:
        raise Violation(Invariant.REFUSAL, f"not refused: {world.transcript[-1]}")


@action(GROUPS, theme="loads", weight=2, when=can_undo)
def undo_load(world: World, group: str) -> None:
    before = world.model.groups[group]
    _merge(world, group, world.model.new_events(group, KEYS, before.live, now()))
    checks.check_reads(world)
    _roll_back(world, group, before)


def _can_return(model: Model, group: str) -> bool:
    saved, current = model.backed_up(group, 0), model.groups.get(group)
    is_same = saved and current and (saved.created, saved.definition) == (current.created, current.definition)
    return bool(is_same) and can_undo(model, group)


@action(GROUPS, theme="loads", weight=2, when=_can_return)
def rollback_to(world: World, group: str) -> None:
    """To the time of the last backup, whose rows the model knows."""
    snapshot = world.model.backups[world.model.owner_of(group)][-1]
    _roll_back(world, group, snapshot.groups[group], "--to", snapshot.at.isoformat())
    # There is no switch if the rows are already those of that time.
    del world.model.previous[group]


def _load(world: World, group: str, events: list[Event], file: str = "nightly.csv") -> tuple[object, ...]:
    return _load_rows(world, group, world.rows(events), file)


def _load_rows(world: World, group: str, rows: list[Document], file: str = "nightly.csv") -> tuple[object, ...]:
    """Writes the input, usually under the same name, and returns the command."""
    path = world.testbed.dir / file
    with path.open("w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)
    return "load", f"{group}@1", path


def _merge(world: World, group: str, events: list[Event]) -> None:
    merge_rows(world, group, world.rows(events))
    world.model.add(group, events)


def merge_rows(world: World, group: str, rows: list[Document]) -> None:
    # Status 4 says that no row is readable, because all keys were deleted or erased later.
    if world.run(world.owner(group), *_load_rows(world, group, rows)).code not in (0, 4):
        raise Violation(Invariant.HEALTH, f"a valid load failed: {world.transcript[-1]}")


def _roll_back(world: World, group: str, to: Group, *options: str) -> None:
    run = world.attempt if world.model.themes & DISASTERS else world.must
    run(world.owner(group), "rollback", f"{group}@1", "--yes", *options)
    _switch(world.model, group, to)


def _switch(model: Model, group: str, new: Group) -> None:
    model.previous[group], model.groups[group] = model.groups[group], new
