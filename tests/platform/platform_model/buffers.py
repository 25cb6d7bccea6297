"""Writes through buffered writers that stay open, whatever happens to their feature groups."""

from . import aggregates, usage
from .model import GROUPS, KEYS, Event, Model, now
from .registry import action
from .usage import KEY_SETS
from .world import World


@action(GROUPS, list(KEY_SETS), theme="buffers", weight=4, when=usage.exists)
def write_buffered(world: World, group: str, keys: str) -> None:
    """One row for each key and feature."""
    events = world.model.new_events(group, KEY_SETS[keys], world.model.groups[group].live, now())
    with world.flushing(group) as writer:
        for event in events:
            writer.write_row(world.rows([event])[0] | {"at": event.at})
    world.model.add(group, events)


@action(GROUPS, KEYS, theme="buffers", when=usage.exists)
def delete_buffered(world: World, group: str, key: int) -> None:
    event = Event(now(), key)
    with world.flushing(group) as writer:
        writer.delete([key], at=event.at)
    world.model.add(group, [event])


def _can_purchase(model: Model, *_: object) -> bool:
    return "events" in model.themes and model.orders < aggregates.ORDERS_MAX


@action(list(KEY_SETS), theme="buffers", weight=2, when=_can_purchase)
def purchase_buffered(world: World, keys: str) -> None:
    aggregates.purchase(world, "buffered", keys)
