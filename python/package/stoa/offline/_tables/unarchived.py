"""Finds the rows of an offline-only feature group that nodes have accepted and its history table does not have yet."""

from ..._link import Link
from ..._progress import Meter
from ...errors import InvalidInput, Unavailable
from .locate import current_tables
from .table import Table

_READ_S = 0.01
# One row is enough to know.
_READ_BYTES = 1


def has_unarchived_rows(link: Link, table: Table) -> bool:
    """Reads the change stream from the table's position, so it needs no archiver."""
    name, position = table.spec.name, table.state.position
    start = None if position is None else bytes.fromhex(position)
    try:
        reader = link.for_project(name).history_reader(name, start, table.state.order + 1)
        reader.set_barrier()
        while not reader.passed_barrier():
            chunks, _ = reader.read(_READ_S, _READ_BYTES)
            if chunks:
                return True
    except InvalidInput:
        # The position is from before a recovery, which only the archiver can follow.
        return True
    return False


def with_streamed_rows(link: Link, table: Table, meter: Meter) -> Table:
    """The table with every row that nodes have accepted. It waits for the archiver only if any is missing."""
    if not has_unarchived_rows(link, table):
        return table
    try:
        return current_tables(link, [table.spec.name], meter=meter)[table.spec.name]
    except Unavailable as error:
        cause = str(error).partition(", or pass wait=False")[0]
        raise Unavailable(f"{table.spec.name} has rows that are not archived yet, and {cause}") from None
