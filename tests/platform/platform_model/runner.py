"""Runs, replays and shrinks sequences of actions."""

import itertools
import json
import shutil
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from testbed import CAN_MOCK_CLOCKS, Testbed
from waiting import WAIT_SECONDS_MAX, until

from . import (  # noqa: F401 (registers actions)
    aggregates,
    batches,
    buffers,
    chains,
    checks,
    faults,
    horizon,
    loads,
    models,
    operations,
    quality,
    quorum,
    usage,
)
from .model import CLUSTERS, GROUPS, Model, project_of
from .registry import ACTIONS, Step, draw
from .violation import Invariant, Violation
from .world import Refused, World

# Drawn last, so that a seed keeps its other themes.
_ADDED = ["events", "quality", "chains", "buffers", "quorum", "horizon", "models"]
THEMES = sorted({action.theme for action in ACTIONS.values() if action.theme} - {"kafka", *_ADDED}) + _ADDED


@dataclass
class Run:
    themes: list[str]
    steps: list[Step] = field(default_factory=list)
    refused: set[int] = field(default_factory=set)
    failure: Exception | None = None

    def __str__(self) -> str:
        return f"--themes '{' '.join(self.themes)}' --replay '{' '.join(map(str, self.steps))}'"

    @property
    def symptom(self) -> object:
        return getattr(self.failure, "invariant", type(self.failure))


def themes_of(seed: int) -> list[str]:
    """About half of the themes, so that the actions of a short run meet often (swarm testing)."""
    random = Random(f"themes {seed}")
    themes = {theme for theme in THEMES if random.random() < 0.5}
    themes |= {"mirrors"} if "moves" in themes else set()
    themes |= {"history"} if themes & {"events", "models"} else set()
    return sorted(themes if CAN_MOCK_CLOCKS else themes - {"clocks"})


@dataclass
class Runner:
    patience: float = WAIT_SECONDS_MAX
    keep: Path | None = None
    """Where to copy the logs, backups and history of failed runs."""
    check: Callable[[World], None] = checks.check

    def generate(self, seed: int, count: int, themes: list[str], without: Collection[str] = ()) -> Run:
        def steps(model: Model) -> Iterator[Step]:
            random, names = Random(seed), [name for name in sorted(ACTIONS) if name not in without]
            group = random.choice([group for group in GROUPS if model.has_history(group)] or GROUPS)
            for _ in range(count):
                yield draw(random, model, names, {group, project_of(group), model.owner_of(group)})

        return self._run(themes, steps)

    def replay(self, themes: list[str], steps: list[Step]) -> Run:
        """Skips the steps whose preconditions do not hold, so every subsequence is valid."""
        return self._run(themes, lambda model: (step for step in steps if step.is_possible(model)))

    def shrink(self, run: Run) -> Run:
        """Removes ever smaller chunks of steps while the same invariant fails."""
        size = len(run.steps)
        while size := size // 2:
            start = 0
            while start < len(run.steps):
                shorter = self.replay(run.themes, run.steps[:start] + run.steps[start + size :])
                if shorter.symptom == run.symptom:
                    run = shorter
                else:
                    start += size
        return run

    def _run(self, themes: list[str], steps: Callable[[Model], Iterable[Step]]) -> Run:
        run, model, world, started = Run(themes), Model(themes), None, time.monotonic()
        with TemporaryDirectory(prefix="stoa-platform-") as directory:
            try:
                with Testbed(Path(directory)) as testbed, ExitStack() as on_failure:
                    world = World(testbed, model, self.patience)
                    on_failure.callback(world.abort_workers)
                    _prepare(world)
                    for step in steps(model):
                        print(f"{time.monotonic() - started:6.1f} s  {step}", flush=True)
                        run.steps.append(step)
                        _perform(world, step, run, self.check)
                    _finish(world)
                    on_failure.pop_all()
            except Exception as failure:
                run.failure = failure
                print(*(world.transcript if world else []), sep="\n")
                if self.keep:
                    volumes = shutil.ignore_patterns("node-?", "saved-?")
                    print("logs:", shutil.copytree(directory, self.keep / Path(directory).name, ignore=volumes))
        return run


def _prepare(world: World) -> None:
    """Old and recent rows, open handles, and something to go back to."""
    for group in GROUPS:
        (loads.load_late if "loads" in world.model.themes else usage.write_late)(world, group)
        usage.write_native(world, group, "low")
        if "buffers" in world.model.themes:
            buffers.write_buffered(world, group, "last")
    if world.kafka:
        usage.produce(world, "last")
    if "events" in world.model.themes:
        aggregates.purchase(world, "http", "all")
        aggregates.purchase(world, "kafka" if world.kafka else "python", "low")
    checks.check(world)
    for cluster in CLUSTERS:
        operations.backup(world, cluster)
    for cluster in world.clusters.values():
        # The first backup gives a cluster its external record.
        until(partial(cluster.run, "status", "--json"), lambda result: _has_record(result.output), world.patience)
    if "volumes" in world.model.themes:
        for cluster in CLUSTERS:
            faults.save_volumes(world, cluster)
        checks.check(world)


def _has_record(status: str) -> bool:
    return status.startswith("{") and json.JSONDecoder().raw_decode(status)[0]["external_record"]["state"] == "current"


def _perform(world: World, step: Step, run: Run, check: Callable[[World], None]) -> None:
    world.transcript.clear()
    try:
        ACTIONS[step.name].run(world, *step.arguments)
    except Refused as refusal:
        print("          refused:", str(refusal).splitlines()[-1])
        run.refused.add(len(run.steps) - 1)
        try:
            check(world)
        except Violation as violation:
            raise Violation(Invariant.REFUSAL, violation.detail) from violation
    else:
        check(world)


def _finish(world: World) -> None:
    """Exposes damage that a short TTL or an unread history still hides."""
    for group in world.model.groups:
        if not usage.has_long_ttl(world.model, group):
            usage.restore_ttl(world, group)
            checks.check(world)
        if world.model.has_history(group):
            checks.check_history(world, group)
    if "events" in world.model.themes:
        aggregates.train_aggregates(world)


def coverage(runs: Iterable[Run]) -> str:
    """For each pair, the runs in which the row's action came before the column's. Only `mistake` counts if refused."""
    pairs: Counter[tuple[str, str]] = Counter()
    for run in runs:
        done = [step.name for i, step in enumerate(run.steps) if i not in run.refused or step.name == "mistake"]
        pairs.update(set(itertools.combinations(done, 2)))
    names = sorted(ACTIONS)
    lines = [" " * 21 + "".join(f"{number:4}" for number in range(len(names)))]
    for number, first in enumerate(names):
        lines.append(f"{number:2} {first:18}" + "".join(f"{pairs[first, then] or '.':>4}" for then in names))
    return "\n".join([*lines, f"{len(pairs)} of {len(names) ** 2} ordered pairs occurred"])
