"""Handles a late `--adopt`: appends a feature group's new table to the earlier table that it should have continued."""

from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc

from .._tables.generations import Generations
from .._tables.outages import outages_of
from .._tables.schema import GroupSpec, decode_supplied, encode_supplied
from .._tables.state import BLOCK_ROWS, Backfill, State, Switch, first_order_of
from .._tables.switch import after_loss, segment_of
from .._tables.table import CommitConflict, Table
from .switch_baseline import inherited_until


def merge(earlier: Table, later: Table, generations: Generations, now_us: int) -> None:
    """`later` stays as it is, for its named training sets."""
    theirs = later.state
    restore = theirs.switches[-1] if theirs.switches and is_restored_from(earlier, generations) else None
    if restore:
        # A standby's own rows would hide those that `earlier` has for the same period. The restore has replaced them,
        # so the loss takes its place, with its baseline.
        theirs, start_us, skipped = _since(theirs, restore), restore.at_us, restore.order + BLOCK_ROWS
    else:
        times = [file.bounds["_arrival_time"][0] for file in later.files if "_arrival_time" in file.bounds]
        times += [*(gap.until_us for gap in theirs.gaps), *(switch.at_us for switch in theirs.switches), now_us]
        start_us, skipped = min(times), 0
    first = theirs.switches[0].from_generation if theirs.switches else later.spec.id
    base = after_loss(earlier.state, "adopted", start_us, GroupSpec(theirs.group | {"id": first}), generations)
    base = replace(base, order=base.order - skipped)
    spec = GroupSpec(
        theirs.group, base.spec.with_definition(theirs.group | {"features": later.spec.stored_columns}).stored_columns
    )
    with earlier.writer(spec) as writer:
        for rows in later.read_all(later.files):
            if len(kept := rows.filter(_is_since(restore)) if restore else rows):
                writer.write(_converted(kept, later.spec, spec, base))
        files = writer.close()
        pending = restore.pending if restore else None
        base = base.with_last_switch(pending=pending, as_of_us=inherited_until(earlier, base, files, now_us))
        if Table(later.storage).state.erasures != theirs.erasures:
            raise CommitConflict(f"an erasure changed {later.storage}")
    state = replace(
        theirs,
        columns=spec.stored_columns,
        order=base.order + theirs.order,
        gaps=(*(replace(gap, repaired=True) for gap in base.gaps), *theirs.gaps),
        blocks=base.blocks + theirs.blocks,
        backfills=(*base.backfills, *(_renumbered(one, base) for one in theirs.backfills)),
        inherited=(*base.inherited, *(replace(one, block=base.blocks + one.block) for one in theirs.inherited)),
        refills_us=base.refills_us + theirs.refills_us,
        rebuilds=(
            *base.rebuilds,
            *(replace(one, blocks=[base.blocks + at for at in one.blocks]) for one in theirs.rebuilds),
        ),
        erasures=base.erasures,
        retained_from_us=max(filter(None, [base.retained_from_us, theirs.retained_from_us]), default=None),
        switches=(*base.switches, *(_shifted(switch, base) for switch in theirs.switches)),
        fill=theirs.fill and replace(theirs.fill, base=base.order + theirs.fill.base),
        merged=base.merged | {later.id: later.storage.uri.rpartition("/")[2]},
    )
    for outage in outages_of(later):
        if not restore or outage.unserved_us >= start_us:
            outage.not_before(base.switches[-1].at_us).save(earlier.storage)
    earlier.commit(state, files, list(filter(earlier.state.is_staged, earlier.files)))


def is_restored_from(table: Table, generations: Generations) -> bool:
    """Whether the cluster's last switch has overwritten the rows with a backup of the table's feature group."""
    last = generations.switches[-1] if generations.switches else None
    if not (last and last["cause"] == "restore" and last["from"] != last["to"] and (origin := last["origin"])):
        return False
    is_foreign = origin["cluster"] != generations.cluster
    return is_foreign and segment_of(table.state, origin["cluster"], origin["group"]) is not None


def _since(state: State, last: Switch) -> State:
    """The state without what preceded its last switch."""
    return replace(
        state,
        switches=(),
        gaps=tuple(gap for gap in state.gaps if gap.until_us > last.at_us),
        backfills=tuple(one for one in state.backfills if one.block >= last.blocks),
        inherited=tuple(one for one in state.inherited if one.block >= last.blocks),
        refills_us=tuple(at_us for at_us in state.refills_us if at_us > last.at_us),
        retained_from_us=None if (state.retained_from_us or 0) <= last.at_us else state.retained_from_us,
    )


def _is_since(last: Switch) -> pc.Expression:
    order = pc.field("_order")
    return (order > last.order) | ((order < 0) & (order >= first_order_of(last.blocks)))


def _converted(rows: pa.Table, source: GroupSpec, target: GroupSpec, base: State) -> pa.Table:
    columns = [target.columns[identity] for identity in source.columns]
    names = {old.name: new.name for old, new in zip(source.columns.values(), columns, strict=True)}
    patterns = rows["_supplied"].combine_chunks().dictionary_encode()
    positions = ([columns[at].position for at in decode_supplied(one)] for one in patterns.dictionary.to_pylist())
    offsets = pc.if_else(pc.less(rows["_order"], 0), base.blocks * BLOCK_ROWS, base.order)
    changed = {
        "_supplied": pa.array(map(encode_supplied, positions), pa.string()).take(patterns.indices),
        "_order": pc.add(rows["_order"], offsets),
    }
    return pa.table({names.get(name, name): rows[name] for name in rows.column_names} | changed)


def _renumbered(backfill: Backfill, base: State) -> Backfill:
    return replace(backfill, block=base.blocks + backfill.block, order=backfill.order and base.order + backfill.order)


def _shifted(switch: Switch, base: State) -> Switch:
    parent = None if switch.parent is None else len(base.switches) + switch.parent
    return replace(switch, order=base.order + switch.order, blocks=base.blocks + switch.blocks, parent=parent)
