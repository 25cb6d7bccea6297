"""A feature group that aggregates purchases with event IDs: duplicates by every route, restores and rebuilds.

Each order's amount is its own power of two, so a key's sum shows exactly which orders were counted.
"""

from collections.abc import Iterable
from datetime import timedelta

import documents
from waiting import poll

from . import catalog, checks, loads
from .model import HOME, KEYS, PURCHASES, Event, Model, now, project_of
from .registry import action
from .usage import KEY_SETS
from .violation import Invariant, Violation
from .world import World

ROUTES = "http", "python", "file", "kafka"
ORDERS_MAX = 62


def _has_route(model: Model, route: str, *_: object) -> bool:
    return route != "kafka" or "kafka" in model.themes


@action(
    ROUTES, list(KEY_SETS), theme="events", weight=3, when=lambda m, r, _: _has_route(m, r) and m.orders < ORDERS_MAX
)
def purchase(world: World, route: str, keys: str) -> None:
    model, at = world.model, now()
    events = [Event(at, key, "n", 1 << model.orders) for key in KEY_SETS[keys]]
    model.orders += 1
    model.purchased.update(events)
    _send(world, route, events)


@action(ROUTES, theme="events", weight=3, when=_has_route)
def duplicate(world: World, route: str) -> None:
    """Sends every purchase twice more. Those that a restore removed return, and erased ones do not."""
    _send(world, route, [*world.model.purchased] * 2)


@action(theme="events")
def backfill_duplicates(world: World) -> None:
    duplicate(world, "http")
    train_aggregates(world)
    world.client.group(f"{PURCHASES}@1").history.backfill(_rows(world.model.purchased))
    world.model.backfilled.update(world.model.purchased)
    train_aggregates(world)


@action(theme="events", weight=2)
def train_aggregates(world: World) -> None:
    """Once a gap was reported, purchases may be missing, but none may count twice or outlive its erasure."""
    model = world.model
    times = [now(), *sorted({event.at for event in model.purchased})]
    table = checks.training_set(world, PURCHASES, PURCHASES, times)
    got = [[count, total] if count else None for count, total in zip(table["events"], table["total"], strict=True)]
    has_gap = PURCHASES in model.gaps
    purchases = model.purchased if has_gap else model.counted | model.backfilled
    expected = [row for at in times for row in model.totals(purchases, at - timedelta(microseconds=1))]
    if not (all(map(_is_subset, got, expected, strict=False)) if has_gap else got == expected):
        raise Violation(Invariant.COPIES, f"a training set has {PURCHASES} = {got}, expected {expected}")
    model.archived = frozenset() if has_gap else model.counted


def check_rebuilt(world: World) -> None:
    """After a confirmed recovery, the aggregates count the archived purchases and those in Kafka, and none twice."""
    model, key = world.model, world.owner_keys[project_of(PURCHASES)]
    least, most = model.totals(model.archived), model.totals(model.purchased)

    def problem() -> Violation | None:
        if not _is_readable(rows := world.owner(PURCHASES).read(PURCHASES, KEYS, key=key)):
            return Violation(Invariant.HEALTH, f"{PURCHASES} = {rows}")
        got = [row if isinstance(row[0], int) else None for row in rows]
        wrong = Violation(Invariant.SERVED, f"{PURCHASES} = {got} after a recovery, expected {least} to {most}")
        is_complete = all(map(_is_subset, least, got, strict=False))
        # Only a source may still be replaying.
        if not all(map(_is_subset, got, most, strict=False)) or not (is_complete or world.kafka):
            raise wrong
        return None if is_complete else wrong

    if left := poll(problem, lambda found: not found, world.patience):
        raise left


def _is_readable(rows: list[list[object]] | str) -> bool:
    return isinstance(rows, list) and all(row[0] not in ("unavailable", "stale") for row in rows)


def _is_subset(got: list[int] | None, expected: list[int] | None) -> bool:
    count, total = got or (0, 0)
    return count == total.bit_count() and not total & ~(expected[1] if expected else 0)


def is_backed_up(model: Model) -> bool:
    owner = model.owner_of(PURCHASES)
    return model.backups[owner][-1].owner[project_of(PURCHASES)] == owner


@action(theme="events", when=is_backed_up)
def restore_aggregates(world: World) -> None:
    cluster = world.owner(PURCHASES)
    world.must(cluster, "restore", world.backups(cluster), "--group", f"{PURCHASES}@1", "--overwrite")
    world.model.counted = world.model.backups[cluster.name][-1].counted


@action(theme="events", weight=3)
def rebuild_aggregates(world: World, *options: object) -> None:
    """Backfilled purchases are served from now on. After a gap in history, it may be refused."""
    train_aggregates(world)
    brokers = ["--brokers", world.kafka.address] if world.kafka else []
    run = world.attempt if PURCHASES in world.model.gaps else world.must
    run(world.owner(PURCHASES), "rebuild", f"{PURCHASES}@1", *brokers, *options)
    world.model.counted |= world.model.backfilled
    train_aggregates(world)


@action(("rollback", "rebuild"), theme="events", weight=2, when=lambda model, _: model.owner_of(PURCHASES) == HOME)
def add_aggregate(world: World, undo: str) -> None:
    """A new aggregate covers the earlier purchases, and is removed again. Only home can change definitions."""
    model, view, before = world.model, f"{PURCHASES}_largest", world.model.counted
    old = next(catalog.purchase_definitions(model))
    largest = {"name": "largest", "function": "max", "of": "n", "window": "1d"}
    rebuild_aggregates(world, "-f", world.home.definitions(old | {"aggregates": [largest, *old["aggregates"]]}))
    checks.check(world)
    world.home.apply(documents.view(view, f"{PURCHASES}.largest"))
    got = poll(lambda: world.read_http(world.owner(view), view), lambda got: isinstance(got, list), world.patience)
    if got != (expected := [row and 1 << row[1].bit_length() - 1 for row in model.totals(model.counted)]):
        raise Violation(Invariant.SERVED, f"{PURCHASES}.largest = {got}, expected {expected}")
    world.must(world.home, "drop", "view", f"{view}@1", "--yes")
    if undo == "rebuild":
        rebuild_aggregates(world, "-f", world.home.definitions(old))
    else:
        world.must(world.owner(PURCHASES), "rollback", f"{PURCHASES}@1", "--to=previous", "--yes")
        model.counted = before


def _rows(events: Iterable[Event]) -> list[documents.Document]:
    return [
        {"customer_id": event.key, "at": event.at.isoformat(), "n": event.value, "order_id": f"order-{event.value}"}
        for event in sorted(events, key=lambda event: (event.at, event.key))
    ]


def _send(world: World, route: str, events: list[Event]) -> None:
    rows = _rows(events)
    if route == "kafka":
        world.kafka.produce(catalog.PURCHASES_TOPIC, rows)
        world.model.produced.update(events)
    elif route == "python":
        world.group(f"{PURCHASES}@1").write(rows, progress=False)
    elif route == "buffered":
        with world.flushing(PURCHASES) as writer:
            for row in rows:
                writer.write_row(row)
    elif route == "file":
        loads.merge_rows(world, PURCHASES, rows)
    else:
        world.send(PURCHASES, "write", {"rows": rows})
    world.model.counted |= {*events}
