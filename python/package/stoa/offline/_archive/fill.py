"""Archives a load's staged generation during the load, so that nodes need not retain its log until the switch."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

import pyarrow as pa

from ... import _native
from .._tables.schema import GroupSpec, rows_of
from .._tables.state import BLOCK_ROWS, Fill, State
from .._tables.table import CommitConflict

_READ_S = 0.15
_READ_BYTES = 4 << 20
# The gap in `_order` between the table's rows and the fill's. It leaves room for writes and baselines until the switch.
_ROOM = 4 * BLOCK_ROWS


def fill_for(load: Mapping[str, Any] | None, state: State, position: str) -> Fill | None:
    """The fill of `Generations.next_load`. A new one starts at `position`, committed before the load was noticed."""
    if not load:
        return None
    if (fill := state.fill) and fill.generation == load["id"]:
        return fill if fill.base - state.order > _ROOM // 2 else replace(fill, position=None)
    # An archiver of an earlier release reads past a fill.
    was_passed = (state.complete_us or 0) > load["started_us"]
    start = None if was_passed else _native.carry_position(bytes.fromhex(position), load["id"], None).hex()
    return Fill(load["id"], start, state.order + _ROOM)


class FillReader:
    """`fill` accounts for the rows once `read` has ended."""

    def __init__(self, connection: _native.Connection, spec: GroupSpec, fill: Fill) -> None:
        self._spec, self.fill = spec, fill
        position, first_order = bytes.fromhex(fill.position or ""), fill.base + fill.rows + 1
        self._reader = connection.for_generation(fill.generation).history_reader(spec.name, position, first_order)

    def read(self, keep_alive: Callable[[], None]) -> Iterator[pa.Table]:
        """Reads up to the present, which is past every position that the archiver can acknowledge."""
        reader = self._reader
        spec = self._spec.with_definition(reader.definition())
        if spec.schema != self._spec.schema:
            raise CommitConflict("the staged generation has newer features")
        reader.set_barrier()
        while not reader.passed_barrier():
            chunks, gaps = reader.read(_READ_S, _READ_BYTES)
            if gaps:
                self.fill = replace(self.fill, position=None)
                return
            yield from (rows_of(spec, chunk, "stream") for chunk in chunks)
            keep_alive()
        self.fill = replace(self.fill, position=reader.position().hex(), rows=reader.next_order() - 1 - self.fill.base)
