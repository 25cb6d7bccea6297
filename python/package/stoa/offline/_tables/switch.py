"""Starts a new segment of a history table. See `segments.py`."""

import logging
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

import pyarrow as pa

from ... import _native
from .generations import Generations
from .pins import files_of_span
from .schema import GroupSpec
from .segments import END_US, Segments
from .state import (
    BLOCK_ROWS,
    LOAD_CAUSES,
    Backfill,
    HistoryGap,
    LossyCause,
    Rebuilt,
    State,
    Switch,
    with_gap,
    with_loss,
)
from .table import Table

_NOUNS = {"replace": "replacement", "history": "rollback", "offline": "switch to offline-only"}

log = logging.getLogger("stoa.archive")


def follow_switch(connection: _native.Connection, table: Table, generations: Generations) -> None:
    """Records the first pending switch. The table must have every write before it."""
    state = table.state
    found, *later = generations.pending(state)
    if state.awaits_baseline:
        gap = HistoryGap("unrecorded", state.switches[-1].at_us, found["at_us"], repaired=True)
        state = replace(state, gaps=with_gap(state.gaps, gap)).with_last_switch(pending=None)
    spec = GroupSpec(connection.for_generation(found["to"]).group(table.spec.name).definition())
    anchor = state.anchor or state.position or ""
    start = generations.starts.get(spec.id)
    stream: dict[str, Any] = {
        "position": _native.carry_position(bytes.fromhex(anchor), spec.id, start).hex(),
        "anchor": anchor if later else None,
        "switched_us": found["at_us"],
    }
    if found["cause"] in LOAD_CAUSES:
        table.commit(after_load(replace(state, **stream), found, spec))
    elif found["cause"] == "offline":
        switch = _keeping_all(_new_switch(state, "offline", found["at_us"]), state)
        if _aggregation(spec) != _aggregation(state.spec):
            redefined = Rebuilt(state.cluster, spec.definition, state.group, [], None)
            state = replace(state, rebuilds=(*state.rebuilds, redefined))
        table.commit(replace(_entered(state, switch, state.cluster, spec), skip_before_us=0, **stream))
    else:
        table.commit(replace(_after_restore(table, state, spec, generations), **stream))
    log.info("%s: continuing after a %s", spec.name, _NOUNS.get(found["cause"], found["cause"]))


def after_load(state: State, found: Mapping[str, Any], spec: GroupSpec) -> State:
    """The new segment is the whole change stream of its generation, of which `State.fill` has the first part."""
    rebuilt = state.rebuilt(state.cluster, spec.id)
    if (fill := state.fill) and fill.position:
        state = replace(state, order=fill.base, position=fill.position)
    else:
        # Without its fill, a rebuild cannot supersede the earlier events.
        state = replace(state, rebuilds=tuple(one for one in state.rebuilds if one is not rebuilt))
        state = replace(state, gaps=with_gap(state.gaps, HistoryGap("overflow", found["started_us"], found["at_us"])))
    switch = _new_switch(state, found["cause"], found["at_us"])
    if found["cause"] == "history":
        switch = _returning(switch, state, found["as_of_us"])
    return replace(_entered(state, switch, state.cluster, spec), skip_before_us=0)


def with_load(state: State, backfill: Backfill, now_us: int, *, replaces: bool = False) -> State:
    """Publishes a write to an offline-only feature group."""
    at_us = _next_time(state, now_us)
    if replaces:
        state = _entered(state, _new_switch(state, "replace", at_us), state.cluster, state.spec)
    backfill = replace(backfill, at_us=at_us, order=state.order if state.has_streamed_rows else None)
    return replace(state, backfills=(*state.backfills, backfill))


def with_rollback(state: State, to_us: int, now_us: int) -> State:
    """Rolls an offline-only feature group back."""
    switch = _returning(_new_switch(state, "history", _next_time(state, now_us)), state, to_us)
    return _entered(state, switch, state.cluster, state.spec)


def last_change_us(state: State) -> int:
    """The time of the last switch or offline write, or 0."""
    return max([0, *(one.at_us for one in state.switches[-1:]), *(one.at_us or 0 for one in state.backfills)])


def has_later_rows(state: State) -> bool:
    """Whether rows have been streamed since the last switch or offline write."""
    return state.has_streamed_rows and all(one.order != state.order for one in state.backfills)


def _after_restore(table: Table, state: State, spec: GroupSpec, generations: Generations) -> State:
    """The state after a restore, or after a rollback to the previous generation."""
    found, *later = generations.pending(state)
    switch, start = _new_switch(state, found["cause"], found["at_us"]), generations.starts.get(spec.id)
    if is_rollback := found["cause"] == "rollback":
        switch = replace(switch, parent=segment_of(state, state.cluster, spec.id))
    else:
        switch = replace(_with_backup(switch, state, found), started_us=found["started_us"])
        switch = replace(switch, copied_us=found["origin"]["copied_us"] if found["origin"] else None)
    if bool(spec.aggregates) != bool(table.spec.aggregates):
        # Values are not events.
        switch = _new_switch(state, found["cause"], found["at_us"])
    is_exact = _is_exact(state, switch)
    if not (is_exact or later) and bool(spec.aggregates) == bool(table.spec.aggregates) and generations.lacks_rows():
        switch = _keeping_all(_new_switch(state, found["cause"], found["at_us"]), state)
    inherits = switch.inherits or is_exact or bool(spec.aggregates and switch.parent is not None)
    switch = replace(switch, inherits=inherits, has_events=bool(spec.aggregates))
    skip_before_us = generations.boundary_us(found) if is_rollback else 0
    new = replace(_entered(state, switch, state.cluster, spec), skip_before_us=skip_before_us)
    is_uncertain = any(map(len, uncertain_keys(table, new)))
    can_scan = generations.can_scan(spec.id, later)
    # The stream omits dropped features, and its gaps are ignored while they may be those of a fill.
    may_lack_values = not _live_features(spec) <= _live_features(table.spec) or (not start and not is_rollback)
    if can_scan and (not is_exact or may_lack_values):
        new = new.with_last_switch(pending="all")
    elif can_scan and is_uncertain:
        new = new.with_last_switch(pending="uncertain")
    if (is_uncertain or not is_exact) and (spec.aggregates or not can_scan):
        gap = HistoryGap("unrecorded", switch.at_us, later[0]["at_us"] if later else switch.at_us, repaired=True)
        new = replace(new, gaps=with_gap(new.gaps, gap))
    return new


def after_loss(
    state: State, cause: LossyCause, at_us: int, spec: GroupSpec, generations: Generations, promoted_us: int = 0
) -> State:
    """The state that continues with a generation which the table's change stream does not lead to.

    `promoted_us` is the time of a forced promotion that has made the generation primary, if one is known.
    """
    switch = _new_switch(state, cause, at_us)
    known = segment_of(state, generations.cluster, spec.id) if cause == "recovered" else None
    fill = next((one for one in reversed(generations.switches) if one["to"] == spec.id and one["origin"]), None)
    # A generation keeps its ID when it becomes a mirror, so an earlier restore says nothing about its present rows.
    left = (one for one in state.switches if (one.from_cluster, one.from_generation) == (generations.cluster, spec.id))
    if fill and fill["at_us"] < max([promoted_us, *(one.at_us for one in left)]):
        fill = None
    if fill and fill["cause"] not in LOAD_CAUSES and known is None and cause != "moved":
        switch = _with_backup(_new_switch(state, cause, min(at_us, fill["at_us"])), state, fill)
    state = replace(state, gaps=with_loss(state, cause, at_us))
    if spec.aggregates and switch.parent is None:
        # The baseline determines when the loss ends.
        switch = replace(switch, parent=len(state.switches) if known is None else known)
    switch = replace(switch, inherits=bool(spec.aggregates) or _is_exact(state, switch), pending="all")
    if generations.lacks_rows():
        switch = _keeping_all(switch, state)
    return replace(_entered(state, switch, generations.cluster, spec), skip_before_us=0)


def after_new_logs(state: State, cause: LossyCause, at_us: int, spec: GroupSpec, generations: Generations) -> State:
    """Like `after_loss`, if `stoa recover` has kept the generation and lost at most its last writes."""
    new = after_loss(state, cause, at_us, spec, generations)
    return new if new.switches[-1].inherits else new.with_last_switch(parent=len(state.switches))


def after_handover(state: State, at_us: int, spec: GroupSpec, generations: Generations) -> State:
    """The state that continues in another cluster. The table must have every write to the old one."""
    switch = replace(_new_switch(state, "handover", at_us), parent=len(state.switches), inherits=True)
    new = _entered(state, replace(switch, has_events=bool(spec.aggregates)), generations.cluster, spec)
    return replace(new, anchor=None, skip_before_us=None, switched_us=generations.switched_us)


def segment_of(state: State, cluster: str, generation: int, at_us: int | None = None) -> int | None:
    """The segment of a generation at a time, or its last one."""
    owners = [*((one.from_cluster, one.from_generation) for one in state.switches), (state.cluster, state.group["id"])]
    own = [at for at, owner in enumerate(owners) if owner == (cluster, generation)]
    begun = [at for at in own if at == own[0] or at_us is None or state.switches[at - 1].at_us <= at_us]
    return begun[-1] if begun else None


def uncertain_keys(table: Table, state: State) -> Iterator[pa.Table]:
    """The keys of `Segments.uncertain`, with repeats."""
    keys = list(table.spec.keys)
    for span in Segments(state).uncertain():
        for rows in table.read_all(files_of_span(table.files, span), [*keys, *table.spec.span_columns]):
            yield rows.filter(span.expression()).select(keys)


def _new_switch(state: State, cause: str, at_us: int) -> Switch:
    at_us = max([at_us, *(one.at_us for one in state.switches[-1:])])
    return Switch(cause, at_us, state.order, state.blocks, state.cluster, state.group["id"])


def _next_time(state: State, now_us: int) -> int:
    return max(now_us, last_change_us(state) + 1)


def _returning(switch: Switch, state: State, to_us: int) -> Switch:
    return replace(switch, parent=Segments(state).at(to_us), as_of_us=to_us, inherits=True)


def _keeping_all(switch: Switch, state: State) -> Switch:
    """For a generation that began empty because its feature group has its rows only in the table."""
    return _returning(switch, state, END_US)


def _with_backup(switch: Switch, state: State, found: Mapping[str, Any]) -> Switch:
    origin, as_of_us = found["origin"], found["as_of_us"]
    if not origin or (parent := segment_of(state, origin["cluster"], origin["group"], as_of_us)) is None:
        return switch
    return replace(switch, parent=parent, as_of_us=as_of_us, finished_us=origin["finished_us"])


def _is_exact(state: State, switch: Switch) -> bool:
    """Whether the table still has the rows that the new generation began with."""
    if switch.parent is None:
        return False
    end_us = [*state.switches, switch][switch.parent].at_us
    first_us, last_us = switch.as_of_us or end_us, switch.finished_us or end_us
    gaps = [gap for gap in state.gaps if gap.cause != "rebuild"]
    hides_parent = any(gap.overlaps(first_us, last_us) for gap in gaps)
    lost = [gap for gap in gaps if gap.cause != "unrecorded"]
    hides_copies = any(gap.overlaps(switch.started_us, switch.at_us) for gap in lost if switch.started_us)
    return not (hides_parent or hides_copies) and (state.retained_from_us or first_us) <= first_us


def _entered(state: State, switch: Switch, cluster: str, spec: GroupSpec) -> State:
    columns = state.spec.with_definition(spec.definition).stored_columns
    order, switches = state.order + BLOCK_ROWS, (*state.switches, switch)
    new = replace(
        state, cluster=cluster, group=spec.definition, columns=columns, order=order, switches=switches, fill=None
    )
    return replace(new, gaps=_gaps_after(state, new)) if state.rebuilds else new


def _gaps_after(old: State, new: State) -> tuple[HistoryGap, ...]:
    """An incomplete rebuild is a gap until it is undone."""
    before, after = (Segments(state).rebuilds_of(len(state.switches)) for state in (old, new))
    ends = {one.incomplete_us for one in after}
    gaps = [gap for gap in old.gaps if gap.cause != "rebuild" or gap.until_us in ends]
    added = (one.incomplete_us for one in after if one not in before and one.incomplete_us is not None)
    gaps += [HistoryGap("rebuild", None, until_us, repaired=True) for until_us in added]
    # A gap that is being repaired stays last.
    return tuple(sorted(gaps, key=lambda gap: not gap.repaired))


def _live_features(spec: GroupSpec) -> set[str]:
    return {feature.name for feature in spec.features if not feature.dropped}


def _aggregation(spec: GroupSpec) -> object:
    return (spec.features, spec.aggregates, spec.event_id) if spec.aggregates else None
