"""A model's life on top of a feature group: fitting, batch scoring, logging and retirement."""

import warnings
from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Any

import pyarrow as pa

import documents
import stoa
from node_processes import stop
from recovery_cluster import Cluster
from stoa.encoders import Hash
from waiting import poll

from . import checks, remedies, usage
from .model import GROUPS, KEYS, Model, now, project_of
from .registry import action
from .violation import Invariant, Violation
from .world import World

Row = tuple[int | None, int | None, float]
"""A logged key, value and prediction."""

BUYER, ERASED = KEYS[1], KEYS[-1]
EVENTS_AFTER_LOGGING = "nothing", "restart", "archiver_down", "forget", "replicas_move"


def _has_history(model: Model, group: str) -> bool:
    return usage.exists(model, group) and model.has_history(group)


def _can_log(model: Model, group: str, meanwhile: str) -> bool:
    return _has_history(model, group) and (meanwhile not in ("forget", "replicas_move") or "erasure" in model.themes)


@action(GROUPS, EVENTS_AFTER_LOGGING, theme="models", weight=3, when=_can_log)
def log_requests(world: World, group: str, meanwhile: str) -> None:
    """The log and its training set have each shown row once, as it was served, unless its customer is erased."""
    model, cluster = world.model, world.owner(group)
    name = _new_view(world, group, logging=True)
    view = _eventually(world, lambda: world.client.view(f"{name}@1"))
    if meanwhile == "replicas_move":
        # A new replica starts from a snapshot only if the log has been compacted.
        usage.forget(world, ERASED, "--purge")
    if meanwhile in ("archiver_down", "replicas_move"):
        stop(world.workers.pop((cluster.name, "archiver")))
    shown = [*KEYS[:0:-1], len(KEYS)]
    with _eventually(world, lambda: view.logger(timeout=60)) as logger:
        answer = _eventually(world, lambda: view.get([*KEYS, None], max_age=0))
        logger.log(answer, "request", [key / 2 for key in range(len(answer))], shown=shown)
        if (counts := logger.flush()).dropped:
            raise Violation(Invariant.HEALTH, f"the log of {name} took no rows: {counts}")
    if meanwhile in ("restart", "archiver_down"):
        cluster.kill()
        cluster.launch()
        world.start_workers()
        remedies.heal(world)
    elif meanwhile == "forget":
        usage.forget(world, ERASED)
    elif meanwhile == "replicas_move":
        _replace_replicas(world, cluster)
        world.start_workers()

    served, keys = [*model.column(group, "n"), None], [*KEYS, None]
    expected = [(keys[row], served[row], row / 2) for row in shown if not (meanwhile == "forget" and row == ERASED)]
    rows = _eventually(world, lambda: world.client.group(f"{name}_log@1").history.read(progress=False)).to_arrow()
    if (got := _rows(rows)) != expected:
        invariant = Invariant.FORWARD if len(got) > len(expected) else Invariant.COPIES
        raise Violation(invariant, f"the log of {name} has {got}, expected {expected}")
    _check_training_set(world, view, expected)
    _check_skew(world, group, view, len(expected))
    world.apply()


def _replace_replicas(world: World, cluster: Cluster) -> None:
    """Rebuilds every replica from a snapshot that is newer than the logged rows."""
    # The purge of an unused key takes the snapshots, and then waits for the archiver.
    world.run(world.home, "forget", "customer", f"customer_id=-{world.model.serial}", "--yes", "--purge", "--wait", 1)
    status = partial(world.must, cluster, "forget", "status")
    if "has not acknowledged" not in poll(status, lambda status: "has not acknowledged" in status, world.patience):
        raise Violation(Invariant.HEALTH, f"the purge does not wait for the archiver: {world.transcript[-1]}")
    for row, node in product(cluster.partition_rows(), cluster.nodes):
        world.must(cluster, "replica", "replace", "--partition", row[1].strip(), "--node", node, "--wait", 120)


def _check_training_set(world: World, view: stoa.View, logged: list[Row]) -> None:
    """Only the row of one customer has an outcome, and a saved set returns the same rows."""
    outcomes = [{"request_id": "request", "customer_id": BUYER, "t": now(), "bought": True}]
    expected = [(*row, row[0] == BUYER) for row in logged]
    name = view.name.removesuffix("@1")
    options: dict[str, Any] = {"defaults": {"bought": False}, "name": name, "progress": False}
    built = _eventually(world, lambda: view.log.training_set(outcomes, "t", **options))
    with warnings.catch_warnings():
        # The table counts an erasure again when an archiver repeats it.
        warnings.filterwarnings("ignore", "keys were erased")
        reproduced = _eventually(world, lambda: world.client.training_set(name, progress=False))
    for training in (built, reproduced):
        if (got := _rows(training.to_arrow(), "bought")) != expected:
            raise Violation(Invariant.COPIES, f"a training set from the log of {name} has {got}, expected {expected}")


def _check_skew(world: World, group: str, view: stoa.View, rows: int) -> None:
    """History explains what was served, except for the rows that a gap may have lost."""
    checks.flush_history(world, group)
    found = _eventually(world, lambda: view.log.compare(progress=False))
    excused = ("gap", "in_flight") if world.group(f"{group}@1").history.gaps else ("in_flight",)
    if found.rows != rows or any(one.cause not in excused for one in found.differences):
        raise Violation(Invariant.COPIES, f"{view.name} has logged {rows} rows without skew, but: {found}")


def _rows(table: pa.Table, *more: str) -> list[tuple[object, ...]]:
    columns = "customer_id", "n", "prediction", *more
    return list(zip(*(table[column].to_pylist() for column in columns), strict=True))


@action(GROUPS, theme="models", weight=2, when=_has_history)
def score_all(world: World, group: str) -> None:
    """A scoring set has the keys that have a value, with that value."""
    checks.flush_history(world, group)
    expected = {key: value for key, value in enumerate(world.model.column(group, "n")) if value is not None}
    rows = _eventually(world, lambda: world.view(f"{group}_n@1").scoring_set(progress=False)).to_arrow().to_pydict()
    got = {key: value for key, value in zip(rows["customer_id"], rows["n"], strict=True) if value is not None}
    if got != expected:
        raise Violation(Invariant.COPIES, f"a scoring set of {group} has {got}, expected {expected}")


@action(GROUPS, theme="models", weight=2, when=_has_history)
def fit_and_retire(world: World, group: str) -> None:
    """A fitted version serves what it trains on. The first version, which was just read, is not dropped as unused."""
    name, labels = _new_view(world, group), [{"customer_id": key, "t": now()} for key in KEYS]
    checks.flush_history(world, group)
    first = _eventually(world, lambda: world.client.view(f"{name}@1"))
    training = _eventually(world, lambda: first.training_set(labels, "t", name=name.split("/")[1], progress=False))
    world.client.apply(first.fit(training, [Hash("n", 1000)]))
    fitted = _eventually(world, lambda: world.client.view(f"{name}@2"))
    online = _eventually(world, lambda: fitted.get(list(KEYS), max_age=0)).to_dict()
    offline = _eventually(world, lambda: fitted.training_set(labels, "t", progress=False)).to_arrow().to_pydict()
    ((feature, values),) = online.items()
    has_value = [value is not None for value in world.model.column(group, "n")]
    if values != offline[feature] or [value is not None for value in values] != has_value:
        raise Violation(Invariant.COPIES, f"{name}@2 serves {values}, but trains on {offline[feature]}")

    world.home.apply(documents.view(name, f"{group}.n") | {"deprecated": {"on": "2099-01-01", "use": f"{name}@2"}})
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", FutureWarning)
        _eventually(world, lambda: first.get(list(KEYS), max_age=0))
    if world.run(world.home, "drop", "view", f"{name}@1", "--if-unused").code == 0:
        raise Violation(Invariant.REFUSAL, f"{name}@1 was dropped as unused just after a read")
    world.apply()


def _new_view(world: World, group: str, **options: object) -> str:
    world.model.serial += 1
    name = f"{project_of(group)}/model{world.model.serial}"
    world.home.apply(documents.view(name, f"{group}.n") | options)
    return name


def _eventually[Result](world: World, call: Callable[[], Result]) -> Result:
    """A new definition takes a moment to reach the other cluster and its archiver."""

    def attempt() -> Result | stoa.StoaError:
        try:
            return call()
        except stoa.StoaError as error:
            return error

    result = poll(attempt, lambda result: not isinstance(result, stoa.StoaError), world.patience)
    if isinstance(result, stoa.StoaError):
        raise Violation(Invariant.HEALTH, repr(result)) from result
    return result
