"""Decides which table under a destination belongs to a feature group."""

import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import count
from typing import Any

from ..._link import Link
from ...errors import Conflict, NotFound, StoaError
from .._tables.addresses import addresses_of, belongs_to_original, record_addresses
from .._tables.generations import Generations
from .._tables.schema import GroupSpec
from .._tables.state import LossyCause, State, with_loss
from .._tables.storage import Storage
from .._tables.switch import after_handover, after_load, after_loss, segment_of
from .._tables.table import CommitConflict, Table
from .._tables.takeover import Takeover
from .archiver import Options, log


def table_for(link: Link, options: Options, status: Mapping[str, Any]) -> Table:
    """Opens, creates or takes over the table. Tables of other feature groups with the same name are left alone."""
    table = _Placement(link, options, status).table()
    record_addresses(table.storage, addresses_of(link))
    return table


class _Placement:
    def __init__(self, link: Link, options: Options, status: Mapping[str, Any]) -> None:
        self._link = link
        self._connection, self._status, self._name = link.connection(), status, status["group"]
        self._destination, self._adopts = Storage(options.to), self._name in options.adopt
        self._takeover = Takeover.of(status)
        self._generations = Generations(self._connection, self._name)
        self._spec = GroupSpec(self._connection.group(self._name).definition())
        if not self._spec.id == status["group_id"] == (self._generations.current or self._spec.id):
            raise NotFound(f"{self._name} was replaced")

    def table(self) -> Table:
        tables, unused = self._tables()
        for at, table in reversed(list(enumerate(tables))):
            if self._leads_here(table.state):
                return self._resume(table, self._adopted_late(table, tables[:at]))
        if confirmed := self._confirmed(tables):
            return self._take_over(confirmed, self._proof(confirmed) or "adopted")
        for table in reversed(tables):
            cause = self._proof(table) if self._fits(table) else None
            if cause and not belongs_to_original(self._link, table, self._generations, self._status):
                return self._take_over(table, cause)
        if tables and self._adopts and unused.uri != self._status["location"]:
            return self._take_over(tables[-1], "adopted")
        remedy = f"stoa archive --history {shlex.quote(str(self._destination))} --adopt {self._name}"
        if tables and self._is_reported(tables[-1]):
            raise Conflict(
                f"another cluster or feature group has continued {tables[-1].storage}; once its archiver has stopped, "
                f"take the table back with `{remedy}`"
            )
        self._check_not_elsewhere(unused)
        self._check_no_takeover(tables, remedy)
        was_retired = any(one["from"] == self._spec.id != one["to"] for one in self._generations.switches)
        switched_us = self._generations.switched_us if was_retired else 0
        state = self._from_creation() or State(
            self._generations.cluster, self._spec.definition, switched_us=switched_us
        )
        table = Table.create(unused, state)
        if not self._leads_here(table.state):
            raise CommitConflict(f"another archiver created {unused}")
        if tables:
            log.warning("%s: starting a new table; to continue %s, run `%s`", self._name, tables[-1].storage, remedy)
        return table

    def _from_creation(self) -> State | None:
        """The state of the first generation, if loads have replaced it before it was archived."""
        if not (self._status["from_creation"] and self._generations.switches):
            return None
        try:
            first = self._connection.for_generation(self._generations.switches[0]["from"]).group(self._name)
        except NotFound:
            return None
        state = State(self._generations.cluster, first.definition())
        return state if self._leads_here(state) else None

    def _tables(self) -> tuple[list[Table], Storage]:
        """The tables with this name that were not merged into another, oldest first, and the location for a new one."""
        tables: list[Table] = []
        stem = self._name.replace("@", "_v")
        reported = re.search(rf"/{re.escape(stem)}\.(\d+)$", self._status["location"])
        for number in count(1):
            storage = self._destination.child(stem + (f".{number}" if number > 1 else ""))
            try:
                table = Table(storage)
            except StoaError as error:
                # The tables before the reported one may have been deleted.
                if reported and number < int(reported[1]):
                    continue
                if isinstance(error, NotFound):
                    break
                raise
            if not any(table.id in earlier.state.merged for earlier in tables):
                tables.append(table)
        return tables, storage

    def _leads_here(self, state: State) -> bool:
        """Whether change streams connect the table with the current generation."""
        if not (pending := self._generations.pending(state)):
            return (state.cluster, state.group["id"]) == (self._generations.cluster, self._spec.id)
        has_start = state.position is not None or self._status["from_creation"]
        if not has_start or any(one["cause"] == "mirror" for one in pending):
            return False
        try:
            for switch in pending:
                self._connection.for_generation(switch["from"]).group(self._name)
        except NotFound:
            return False
        return True

    def _resume(self, table: Table, earlier: Table | None) -> Table:
        if table.state.position is None and table.storage.uri != self._status["location"]:
            self._check_not_elsewhere(table.storage)
        causes = [*(gap.cause for gap in table.state.gaps), *(switch.cause for switch in table.state.switches)]
        if not earlier or "adopted" in causes:
            return table
        if not self._fits(earlier):
            log.warning("%s: --adopt has no effect, because %s has other keys or events", self._name, earlier.storage)
            return table
        # Imported late, so that an archiver loads DuckDB only if it needs it.
        from .._erasure.pending_erasures import hide_erased
        from .merge import is_restored_from, merge

        if self._generations.pending(table.state) and is_restored_from(earlier, self._generations):
            # The merge begins at that restore. The archiver chooses its table again once it has followed it.
            return table
        hide_erased(self._link, [table])
        merge(earlier, table, self._generations, self._connection.now_us())
        log.info("%s: appended %s to %s", self._name, table.storage, earlier.storage)
        return earlier

    def _confirmed(self, tables: list[Table]) -> Table | None:
        """The table that an operator has told this feature group to continue."""
        for table in reversed(tables):
            if self._takeover and self._takeover.names(table.state, self._generations.cluster, self._spec.id):
                return table if self._fits(table) else None
        return None

    def _adopted_late(self, table: Table, earlier: list[Table]) -> Table | None:
        """The earlier table that this feature group should have continued instead of starting its own."""
        if self._adopts:
            return earlier[-1] if earlier else None
        takeover = self._takeover
        if not takeover:
            return None
        if takeover.generation is None:
            return self._confirmed(earlier) if takeover.lacks_table(table.state, self._generations) else None
        is_continued = segment_of(table.state, takeover.cluster, takeover.generation) is not None
        return None if is_continued else self._confirmed(earlier)

    def _proof(self, table: Table) -> LossyCause | None:
        """Why a table is this feature group's. A backup from another cluster proves nothing: it may be running."""
        state, cluster, status = table.state, self._generations.cluster, self._status
        ids = {self._spec.id, *(one["from"] for one in self._generations.switches)}
        origins = filter(None, (one["origin"] for one in self._generations.switches))
        sources = [*((cluster, one) for one in ids), *((one["cluster"], one["group"]) for one in origins)]
        was_ours = any(segment_of(state, *source) is not None for source in sources)
        if state.cluster == cluster:
            return "recovered" if was_ours else None
        # A promotion reports the location. If an archiver did, another cluster has taken the table over since.
        if any(switch.from_cluster == cluster for switch in state.switches) and (
            status["archiver"] or status["problem"] or self._reported_us() < state.switches[-1].at_us
        ):
            return None
        return "moved" if self._is_reported(table) else None

    def _is_reported(self, table: Table) -> bool:
        """Whether it is the table that the cluster names, or a copy."""
        location: str = self._status["location"]
        if location.split("/")[-2:] != table.storage.uri.split("/")[-2:]:
            return False
        with suppress(StoaError):
            return Table(Storage(location)).id == table.id
        return True

    def _reported_us(self) -> int:
        """The time of the last report. Fails unless the feature group is still archived in this cluster."""
        now_us = self._connection.now_us()
        for status in self._connection.histories():
            if status["group_id"] == self._spec.id:
                return now_us - int(status["report_age_us"] or 0)
        raise NotFound(f"{self._name} was replaced or has moved")

    def _fits(self, table: Table) -> bool:
        ours, theirs = ((list(spec.keys.items()), bool(spec.aggregates)) for spec in (self._spec, table.spec))
        # Erasures must still find the keys in the old rows of a log.
        new, old = ({(name, one.identity) for name, one in of.logged_columns} for of in (self._spec, table.spec))
        return ours == theirs and old <= new

    def _take_over(self, table: Table, cause: LossyCause) -> Table:
        if not self._fits(table):
            raise Conflict(f"cannot adopt {table.storage}: both need the same keys, and both or neither aggregates")
        old, generations, reported_us = table.state, self._generations, self._reported_us()
        archived = old.position if cause == "moved" and not old.awaits_baseline else None
        if archived and (start := self._connection.position_after_move(self._name, bytes.fromhex(archived))):
            # The switch must precede this cluster's first write, as the promotion's report and the last flush do.
            moved_us = min(reported_us, old.complete_us or reported_us)
            table.commit(replace(after_handover(old, moved_us, self._spec, generations), position=start.hex()))
            log.info("%s: continuing %s after a move", self._name, table.storage)
            return table
        at_us = reported_us if cause == "moved" else self._connection.now_us()
        promoted_us = self._takeover.promoted_us(generations.cluster) if self._takeover else 0
        new = after_loss(old, cause, at_us, self._spec, generations, promoted_us)
        if (missed := generations.pending(old)) and missed[-1]["cause"] == "replace":
            # There are too many switches to follow. The earlier rows were replaced, not lost, so no refill may bring
            # them back.
            gaps = with_loss(old, "overflow", at_us)
            new = after_load(replace(old, gaps=gaps, fill=None), missed[-1], self._spec)
        elif missed and old.position is None and not (old.gaps or old.switches or self._takeover):
            # A restore came before the table's first commit. The cluster has lost nothing.
            new = replace(new, gaps=tuple(replace(gap, cause="late_start") for gap in new.gaps))
        elif old.cluster != generations.cluster:
            # The stream of a former mirror repeats the old cluster's writes.
            new = replace(new, skip_before_us=at_us if cause == "moved" else old.complete_us or 0)
        elif segment_of(old, generations.cluster, self._spec.id) is not None:
            # After a volume rollback, the stream starts with writes that the table has.
            new = replace(new, skip_before_us=old.complete_us or 0)
        start = generations.starts.get(self._spec.id)
        position = start.hex() if start else None
        table.commit(replace(new, position=position, anchor=None, switched_us=generations.switched_us))
        log.warning("%s: continuing %s with a gap %s", self._name, table.storage, new.gaps[-1])
        return table

    def _check_not_elsewhere(self, storage: Storage) -> None:
        """A second table would lack everything that the first one has acknowledged."""
        if (location := self._status["location"]) and not self._adopts:
            found = "which is missing; restore it" if location == storage.uri else f"so copy that table to {storage}"
            raise Conflict(f"its history is at {location}, {found}, or start a new table with --adopt {self._name}")

    def _check_no_takeover(self, tables: list[Table], adopt: str) -> None:
        """The operator has asked to continue a table, so its absence means a wrong destination or a missing copy."""
        takeover = self._takeover
        # A merge also names the feature groups that its backup lacks, which may be new.
        if not takeover or self._adopts or (takeover.cluster, takeover.generation) == (self._generations.cluster, None):
            return
        missing = f"its takeover needs the table of cluster {takeover.cluster}"
        decline = f"run `stoa history takeover {self._name} --decline` to start a new table"
        if tables:
            raise Conflict(
                f"{missing}, and {tables[-1].storage} may be another; continue it with `{adopt}`, or {decline}"
            )
        raise Conflict(
            f"{missing}, which is not in {self._destination}; archive to that cluster's destination, copy it here, or "
            + decline
        )
