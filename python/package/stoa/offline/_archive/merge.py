"""Handles a late `--adopt`: appends a feature group's new table to the earlier table that it should have continued."""

from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc

from .._tables.generations import Generations
from .._tables.outages import outages_of
from .._tables.schema import GroupSpec, decode_supplied, encode_supplied
from .._tables.state import BLOCK_ROWS, Backfill, State, Switch
from .._tables.switch import after_loss
from .._tables.table import CommitConflict, Table
from .switch_baseline import inherited_until


def merge(earlier: Table, later: Table, generations: Generations, now_us: int) -> None:
    """`later` stays as it is, for its named training sets."""
    theirs = later.state
    times = [file.bounds["_arrival_time"][0] for file in later.files if "_arrival_time" in file.bounds]
    times += [*(gap.until_us for gap in theirs.gaps), *(switch.at_us for switch in theirs.switches), now_us]
    first = theirs.switches[0].from_generation if theirs.switches else later.spec.id
    base = after_loss(earlier.state, "adopted", min(times), GroupSpec(theirs.group | {"id": first}), generations)
    spec = GroupSpec(
        theirs.group, base.spec.with_definition(theirs.group | {"features": later.spec.stored_columns}).stored_columns
    )
    with earlier.writer(spec) as writer:
        for rows in later.read_all(later.files):
            writer.write(_converted(rows, later.spec, spec, base))
        files = writer.close()
        base = base.with_last_switch(pending=None, as_of_us=inherited_until(earlier, base, files, now_us))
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
        outage.not_before(base.switches[-1].at_us).save(earlier.storage)
    earlier.commit(state, files, list(filter(earlier.state.is_staged, earlier.files)))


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
