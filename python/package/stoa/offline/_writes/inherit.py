"""Backfills a feature group from the history of another, normally its previous version.

Each period of the source, as training sets by event time see it, is copied into a block of its own. An `Inherited`
record limits that block to the labels of the period, so undone and replaced rows count exactly as in the source.
"""

import os
import re
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from datetime import datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._group import Group
from ..._progress import Meter
from ..._write import WriteOptions, arguments_of
from ...errors import Conflict, Forbidden, InvalidInput, NotFound, Unavailable
from .._engines.duckdb import DuckDB, background_memory
from .._erasure.pending_erasures import hide_erased
from .._queries.aggregates import without_reloaded
from .._queries.events import IS_EVENT, check_inputs, first_copies, id_columns, origin_of
from .._queries.live_rows import count_returned
from .._queries.overlap import before_sql
from .._queries.selection import Selection
from .._repair.rollback import _exact_time
from .._tables.backfill_part import BackfillPart, digest_of
from .._tables.files import DataFile, FileWriter
from .._tables.locate import current_tables, reported_table, statuses_of
from .._tables.pins import overlaps
from .._tables.row_converter import RowConverter
from .._tables.schema import ORIGIN, GroupSpec
from .._tables.segments import END_US, START_US, Segments
from .._tables.state import BLOCK_ROWS, Backfill, HistoryGap, Inherited, State, first_order_of, format_time
from .._tables.storage import Storage
from .._tables.table import STATE_DIRECTORY, CommitConflict, Table
from .backfill import Attempt, BackfillReport, combined, run_attempts
from .conversion import CompletedBefore
from .inherit_refills import first_outdated_us

_GROUP_NAME = re.compile(r"[\w-]+/[\w-]+@\d+")
_OPTIONS = ("name", "map", "on_bad", "bad_rows", "ignore_unknown", "dry_run", "force")


def is_history(source: Any) -> bool:
    """Whether the input of a backfill is the name of a feature group or the location of a history table."""
    if isinstance(source, str | os.PathLike):
        # The loader reports what is wrong with any other input.
        with suppress(InvalidInput, Unavailable):
            return _is_name(os.fspath(source)) or bool(Storage(source).list(STATE_DIRECTORY))
    return False


def inherit(
    group: Group, source: str, options: WriteOptions, meter: Meter, before: datetime | str | None = None
) -> BackfillReport:
    if others := [name for name, value in arguments_of(options).items() if value and name not in _OPTIONS]:
        raise InvalidInput(f"{source} is a history, so the option {others[0]} does not apply")
    native, status = group._reopen(), statuses_of(group._link, [group.name])[group.name]
    if status["may_archive"] and status["location"] and reported_table(status).state.inherited:
        # The table must show every refill of an earlier copy, and every rollback of one.
        current_tables(group._link, [group.name], meter=meter)

    def fill(attempt: Attempt) -> BackfillPart:
        table, live = _open_source(group, source, meter)
        if table.id == attempt.table.id or table.id in attempt.table.state.merged:
            raise InvalidInput(f"the history of {group.name} already has the rows of {source}")
        hide_erased(group._link, [table])
        converter = RowConverter(table.spec, live, attempt.spec, native, options)
        personal = live.personal_features() if live else []
        inherited = {new for old, new in converter.names.items() if old in personal}
        if inherited and (exposed := sorted(inherited - set(native.personal_features()))):
            raise Forbidden(
                f"{', '.join(exposed)} would get personal values of {table.spec.name}; add `personal: true` to the "
                f"definition in {group.name}"
            )
        _check_events(table, attempt.spec, converter, options)
        attempt.remedy = lambda found: f"If it has all events since then, inherit the others with {found.before}"
        try:
            return combined([_Copy(table, attempt, converter, before_sql(before)).run(native, meter)], options)
        except FileNotFoundError, Unavailable:
            _check_erasures(table)
            raise

    return run_attempts(group, native, options, meter, fill, source)


def _check_events(source: Table, target: GroupSpec, converter: RowConverter, options: WriteOptions) -> None:
    force, names = options.get("force"), converter.names.values()
    check_inputs(
        source.spec.name, target, [one.position for one in target.features if one.name in names], force=bool(force)
    )
    if target.has_lifetime and (start := source.state.retained_from_us) is not None:
        raise InvalidInput(
            f"retention has removed events of {source.spec.name} before {format_time(start)}, which the lifetime "
            f"aggregates of {target.name} need; backfill a complete export instead"
        )


def _is_name(source: str) -> bool:
    return bool(_GROUP_NAME.fullmatch(source)) and not os.path.exists(source)


def _open_source(group: Group, source: str, meter: Meter) -> tuple[Table, _native.Group | None]:
    """The source table and its feature group. If that was dropped, only storage permissions protect its history."""
    link, table = group._link, None if _is_name(source) else Table(Storage(source))
    name = table.spec.name if table else source
    try:
        native = link.for_project(name).group(name)
    except NotFound:
        if not table:
            raise
        return table, None
    try:
        status = statuses_of(link, [name])[name]
    except InvalidInput:
        if not table:
            raise
        return table, native
    if not status["may_archive"]:
        raise Forbidden(f"copying the history of {name} needs the writer role and access to its personal features")
    if not table or table.storage.uri == status["location"]:
        table = current_tables(link, [name], meter=meter)[name]
    return table, native


def _check_erasures(source: Table) -> None:
    if Table(source.storage).state.erasures != source.state.erasures:
        raise CommitConflict(f"an erasure changed {source.storage}; run the backfill again")


class _Copy:
    """Adds the rows that the source has received since the last copy, or else supersedes the earlier copies."""

    def __init__(self, source: Table, attempt: Attempt, converter: RowConverter, wanted: str) -> None:
        theirs, ours, segments = source.state, attempt.table.state, Segments(source.state)
        if theirs.is_switching:
            raise Unavailable(f"{source.storage} is in the middle of a switch; run its archiver first")
        self._source, self._attempt, self._converter = source, attempt, converter
        self._selection = Selection(segments.by_event_time(), segments.backdated())
        self._wanted = wanted
        basis = (
            converter.fingerprint,
            len(theirs.switches),
            [one.block for one in theirs.backfills],
            # A baseline appears below the highest `_order`.
            sum(gap.repaired for gap in theirs.gaps),
            # These switches can end the effect of earlier backfills.
            sum(not one.inherits and one.cause != "replace" for one in ours.switches),
            *[wanted] * (wanted != "TRUE"),
            # A new event can displace a backfilled one with the same ID.
            *[theirs.order] * bool(source.spec.event_id and theirs.backfills and not attempt.spec.event_id),
        )
        self._basis, self._earlier = f"{digest_of(basis):032x}", self._copies_in(ours)
        self._continues = bool(self._earlier) and self._earlier[-1].basis == self._basis and not attempt.name
        self._after = self._earlier[-1].order if self._continues else START_US
        self._rows = {} if self._continues else dict.fromkeys(range(len(self._selection.periods)), 0)

    def run(self, native: _native.Group, meter: Meter) -> BackfillPart:
        source, attempt, converter = self._source, self._attempt, self._converter
        if self._after >= source.state.order and not self._new_gaps(attempt.table.state):
            raise CompletedBefore
        name = f"{digest_of(source.id, attempt.table.state.blocks):032x}"
        token = attempt.start(name, blocks=len(self._selection.periods))
        attempt.record = self._record
        newer = [(self._after + 1, END_US)]
        files = [file for file in self._selection.files(source.files) if overlaps(file, "_order", newer)]
        writer, part = (
            FileWriter(token.storage, token.spec.schema, token.erasures, "zstd", token.prefix),
            BackfillPart(),
        )
        for rows in converter.convert(self._read(files, token.block, meter), part) if files else ():
            for count in pc.value_counts(rows["_period"]).to_pylist():
                self._rows[count["values"]] = self._rows.get(count["values"], 0) + count["counts"]
            if not token.options.get("dry_run"):
                writer.write(rows)
        part.files, part.rows_added = writer.close(), sum(self._rows.values())
        part.notes += [*converter.notes, *self._notes()]
        if self._earlier and not self._continues and attempt.table.state.order:
            if token.options.get("dry_run"):
                part.notes.append("a dry run does not check whether these rows contradict an earlier refill")
            elif not part.rows_bad or token.options.get("on_bad") == "skip":
                self._check_refills(native, part.files, token.block)
        _check_erasures(source)
        return part

    def _check_refills(self, native: _native.Group, files: list[DataFile], block: int) -> None:
        table, blocks = self._attempt.table, range(block, block + len(self._selection.periods))
        if (at_us := first_outdated_us(table, self._source, files, blocks)) is None:
            return
        remedy = "Inherit the history into a new version"
        # A rollback keeps rows that look like Kafka records.
        if not native.sources() and at_us > (table.state.retained_from_us or START_US):
            remedy += (
                f", or undo that refill and all later writes with `stoa rollback {table.spec.name} --to "
                f"{_exact_time(at_us - 1)}`, and then repeat the backfill and the refill"
            )
        raise Conflict(
            f"{table.spec.name} was refilled at {format_time(at_us)} with rows that {self._source.spec.name} no longer "
            f"gives, and would keep them in serving and training, so nothing was added. {remedy}"
        )

    def _read(self, files: list[DataFile], block: int, meter: Meter) -> Iterator[pa.Table]:
        """Each row once per `_period` that it counts in, with its new `_order` and its origin as an event."""
        source, done = self._source, 0
        with closing(DuckDB(background_memory())) as engine:
            places = self._place(engine, files, block)
            [(total,)] = engine.fetch(f"SELECT count(*) FROM {places}")
            for rows in source.read_all(files, self._converter.columns):
                first, last = pc.min_max(rows["_order"]).as_py().values()
                engine.connection.register("piece", rows.select(["_order"]))
                query = f"FROM {places} SEMI JOIN piece USING (_order) WHERE _order BETWEEN {first} AND {last}"
                found = engine.connection.sql(f"{query} ORDER BY _new").to_arrow_table()
                for start in range(0, len(found), len(rows)):
                    some = found.slice(start, len(rows))
                    taken = rows.take(pc.index_in(some["_order"], rows["_order"])).drop("_order")
                    for name, column in (("_order", "_new"), ("_period", "_period"), (ORIGIN, "_origin")):
                        taken = taken.append_column(name, some[column])
                    yield taken
                    meter.show(("loading", done := done + len(some), total))

    def _place(self, engine: DuckDB, files: list[DataFile], block: int) -> str:
        """Numbers the rows of each period without holes, in their old order."""
        spec, selection = self._source.spec, self._selection
        columns = ["_event_time", *spec.span_columns]
        ids = id_columns(self._source, spec)
        has_reloads = bool(spec.aggregates and selection.backdated and not ids)
        if has_reloads or ids:
            files, columns = selection.files(self._source.files), [*columns, *spec.keys, *ids, "_deleted", "_source"]
        rows = selection.rows(engine, engine.scan(self._source, files, columns))
        # With the origin that a refill sends, an event counts once even if it was also refilled.
        origin = f"unhex({origin_of(self._source)})" if spec.aggregates else "NULL::BLOB"
        order = Segments(self._source.state).write_order()
        same = [*map(engine.quote, spec.keys), "_period", f"({IS_EVENT})"]
        rows = first_copies(rows, same, list(map(engine.quote, ids)), order)
        rank = f"row_number() OVER (PARTITION BY _period ORDER BY {order}, _order) - 1"
        new = f"{first_order_of(block)} + _period::BIGINT * {BLOCK_ROWS} + {rank}"
        return engine.store(f"""
            SELECT _order, _period, {origin} AS _origin, {new} AS _new
            FROM {without_reloaded(engine, spec, rows) if has_reloads else rows}
            WHERE _order > {self._after} AND {selection.period_of("epoch_us(_event_time)")} <= _period
                AND {self._wanted}
            ORDER BY _order""")

    def _record(self, state: State, first: Backfill) -> State:
        source, theirs = self._source, self._source.state
        if self._copies_in(state) != self._earlier:
            raise CommitConflict(f"another backfill has copied {source.storage} meanwhile; run it again")
        # Their `Inherited` records stay, for named training sets.
        superseded = set() if self._continues else {one.block for one in self._earlier}
        backfills, inherited = [one for one in state.backfills if one.block not in superseded], list(state.inherited)
        for at, rows in sorted(self._rows.items()):
            period = self._selection.periods[at]
            backfills.append(Backfill(first.block + at, first.name, rows))
            labels = period.since_us, period.until_us, period.era_us
            inherited.append(Inherited(first.block + at, *labels, source.id, theirs.order, self._basis))
        # The archiver repairs the last gap.
        done = len(state.gaps) - bool(state.gaps and not state.gaps[-1].repaired)
        return replace(
            state,
            backfills=tuple(backfills),
            inherited=tuple(inherited),
            gaps=(*state.gaps[:done], *self._new_gaps(state), *state.gaps[done:]),
            retained_from_us=max(filter(None, [state.retained_from_us, theirs.retained_from_us]), default=None),
        )

    def _copies_in(self, state: State) -> list[Inherited]:
        return [one for one in state.inherited if one.table == self._source.id]

    def _new_gaps(self, state: State) -> list[HistoryGap]:
        known = {(gap.cause, gap.since_us, gap.until_us) for gap in state.gaps}
        gaps = (replace(gap, cause="inherited", repaired=True) for gap in self._source.state.gaps)
        return [gap for gap in gaps if (gap.cause, gap.since_us, gap.until_us) not in known]

    def _notes(self) -> Iterator[str]:
        theirs, ours, name = self._source.state, self._attempt.table.state, self._source.spec.name
        if self._earlier and not self._continues:
            yield f"these rows replace those that were inherited from {name} before"
        if returned := count_returned(self._source):
            yield (
                f"deleted rows of {name} returned with older events after the late horizon ({returned:,} in all), but "
                "stay deleted in this copy; write those that should exist with a current event time"
            )
        yield from (f"inherited a gap {gap}" for gap in self._new_gaps(ours))
        if theirs.retained_from_us is not None:
            yield f"retention has removed the history of {name} before {format_time(theirs.retained_from_us)}"
        if (replaced_us := Segments(ours).first_replacement_us()) is not None:
            yield f"these rows count only for labels before the replacement at {format_time(replaced_us)}"
        if self._attempt.spec.aggregates and ours.order and not self._attempt.spec.event_id:
            yield "refilled events and Kafka records count once; other events written to both versions count twice"
