"""The definitions that served labels before and after rebuilds and changes of the TTL."""

from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from .._queries.visibility import Visibility
from .._tables.pins import Pin
from .._tables.schema import GroupSpec
from .._tables.state import Rebuilt, State
from .._tables.ttl_changes import expiry_of


def archived_spec(pin: Pin, segment: int | None = None) -> GroupSpec:
    """The definition with the aggregates and event ID of a segment, by default the newest that is pinned."""
    if not pin.table.state.rebuilds:
        return pin.table.spec
    state, segments = pin.table.state, pin.segments
    segment = segments.newest if segment is None else segment
    if (changes := _redefinitions(state)) and any(state.switches[at - 1].cause == "offline" for at in changes):
        # Offline-only, the definition changes for good: a rollback keeps it.
        return next((GroupSpec(one.before) for at, one in changes.items() if at > segment), pin.table.spec)
    own = segments.rebuilds_of(segment)
    if own == Pin.of(pin.table).segments.rebuilds_of(len(state.switches)):
        return pin.table.spec
    return GroupSpec(own[0].group if own else state.rebuilds[0].before)


def _redefinitions(state: State) -> dict[int, Rebuilt]:
    """By the segment that each one starts."""
    generations = [*(switch.from_generation for switch in state.switches), state.group["id"]]
    switches = ((at, one) for at, one in enumerate(state.switches, 1) if one.cause in ("rebuild", "offline"))
    return {at: found for at, one in switches if (found := state.rebuilt(one.from_cluster, generations[at]))}


def served_views(
    view: Mapping[str, Any], pins: Mapping[str, Pin], visibility: Visibility, first_us: int, last_us: int
) -> dict[int, Mapping[str, Any]]:
    """The view as it was defined for labels in this range, by the time from which each definition applies."""
    rebuilt = {group: pin.table.state for group, pin in pins.items() if pin.table.state.rebuilds}
    switches = (one.at_us + visibility.lag_us(group) for group, state in rebuilt.items() for one in state.switches)
    changes = (until_us + 1 for group in view["groups"] for until_us, _ in group.get("earlier_ttls", ()))
    times = sorted({first_us, *(at_us for at_us in (*switches, *changes) if first_us < at_us <= last_us)})
    views = [_with_ttls_at(_view_at(view, pins, visibility, time_us), view, time_us) for time_us in times]
    return {at: one for at, (before, one) in zip(times, pairwise([{}, *views]), strict=True) if one != before}


def _with_ttls_at(view: Mapping[str, Any], current: Mapping[str, Any], time_us: int) -> Mapping[str, Any]:
    """Each of a feature group's `earlier_ttls` has the last time at which it is known to have applied."""
    groups = list(view["groups"])
    for at, group in enumerate(current["groups"]):
        if earlier := group.get("earlier_ttls"):
            groups[at] = groups[at] | next((one for until_us, one in earlier if time_us <= until_us), expiry_of(group))
    return {**view, "groups": groups}


def _view_at(
    view: Mapping[str, Any], pins: Mapping[str, Pin], visibility: Visibility, time_us: int
) -> Mapping[str, Any]:
    """A feature that did not exist yet becomes one that no row supplies."""
    groups, columns = list(view["groups"]), [dict(column) for column in view["columns"]]
    for at, group in enumerate(groups):
        if not (pin := pins.get(group["name"])) or not pin.table.state.rebuilds:
            continue
        then, now = (
            archived_spec(pin, pin.segments.at(visibility.cutoff_us(group["name"], time_us))),
            archived_spec(pin),
        )
        if then.features == now.features:
            continue
        features, positions = list(then.definition["features"]), {one.identity: one.position for one in then.features}
        for column in (column for column in columns if column["group"] == group["id"]):
            if (position := positions.get(now.features[column["feature"]].identity)) is None:
                position = len(features)
                features.append(group["features"][column["feature"]] | {"name": f"_absent_{position}"})
            column["feature"] = position
        groups[at] = then.definition | {"id": group["id"], "features": features}
    return {**view, "groups": groups, "columns": columns}
