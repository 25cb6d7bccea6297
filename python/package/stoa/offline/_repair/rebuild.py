"""`stoa rebuild`, and the rebuilds of `stoa apply` and `Client.apply`.

The command starts in server/cli/src/recovery/rebuild.rs, and docs/internals/generations.md describes its steps.
"""

import json
import time
from collections.abc import Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from ... import _native
from ..._arrow import record_batch
from ..._client import Client
from ..._group import Group
from ..._progress import Meter
from ..._terminal import join_lines, print_text
from ...errors import Conflict, Forbidden, InvalidInput, StoaError, Unaccepted, Unavailable
from .._engines.duckdb import DuckDB, background_memory
from .._queries.overlap import check_backfills
from .._tables.locate import statuses_of
from .._tables.schema import ORIGIN, GroupSpec
from .._tables.segments import Segments, Span, span_of_block
from .._tables.state import HistoryGap, Rebuilt, State, format_time
from .._tables.table import Table
from .rebuild_events import Events
from .rebuild_kafka import KafkaReader, KafkaSummary, default_reader
from .rebuild_offline import rebuild_offline
from .rollback import SKEW_US_MAX, flushed_table

# Kafka sources are paused during the last catch-up round, so the earlier rounds continue until one is this short.
_ROUNDS_MAX, _SHORT_ROUND_S = 8, 2.0
# The last round is repeated with a longer pause if it leaves less than half of the pause for the switch.
_PAUSES_S = (20, 80, 320)
# The options of `stoa rebuild`, which other callers omit.
DEFAULTS = dict.fromkeys(("dry_run", "json", "kafka_only", "keep_archived", "allow_incomplete"), False)


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    job, group = {**DEFAULTS, **job}, client.group(job["group"])
    report, name = _rebuild(group, job), group.name
    lines = [f"warning: {warning}" for warning in report["warnings"]]
    if _is_offline(group):
        done = f"Changed the definition of {name}. Training sets compute its aggregates from history."
    else:
        records, others = report["kafka_records"], report["history_events"]
        lines.insert(0, f"Read {records:,} Kafka records and {others:,} other events from history.")
        done = (
            f"Rebuilt {name} from {report['events'] or 0:,} distinct events. To undo this, run `stoa rollback {name}`."
        )
    lines.append("Nothing was changed." if job["dry_run"] else done)
    print_text(json.dumps(report) if job["json"] else join_lines(lines))
    return 0


def rebuild_before_apply(group: Group, job: Mapping[str, Any]) -> list[str]:
    """Runs a job from connectors/definitions/src/rebuilds.rs in this process, and returns its warnings."""
    try:
        return list(
            _rebuild(group, {**DEFAULTS, **job, **default_reader(group._link.settings, group.name)})["warnings"]
        )
    except Unaccepted:
        raise
    except StoaError as error:
        advice = f"For other options, run `stoa rebuild {group.name} -f FILE` first"
        error.args = (f"{error}. The definitions were not applied. {advice}",)
        raise
    finally:
        group._link.note_write(group.name)


def _rebuild(group: Group, job: Mapping[str, Any]) -> dict[str, Any]:
    if _is_offline(group):
        return rebuild_offline(group, job)
    with ExitStack() as stack:
        rebuild = Rebuild(group, job, stack)
        report = rebuild.check()
        return report | {"events": None if job["dry_run"] else rebuild.run(), "warnings": rebuild.warnings}


def _is_offline(group: Group) -> bool:
    unserved = _native.unserved(group._reopen())
    return unserved is not None and unserved[0] == "offline"


class Rebuild:
    """One rebuild. The constructor reads the events, and only `run` changes anything."""

    def __init__(self, group: Group, job: Mapping[str, Any], stack: ExitStack) -> None:
        self._group, self._job, self._native = group, job, group._reopen()
        self.warnings: list[str] = []
        self._meter = stack.enter_context(closing(Meter(not job["json"])))
        steps = _native.Rebuild(self._native, bytes.fromhex(job["change"]), job["accept"])
        self._steps = stack.enter_context(closing(steps))
        preview, encoded = self._steps.preview()
        self._current, self._target = GroupSpec(self._native.definition()), GroupSpec(preview.definition())
        if not self._target.aggregates:
            raise InvalidInput(f"{group.name} cannot lose its last aggregate; define a new version")
        self._oldest_us = max(self._native.now_us() - self._target.span_us, 0)
        self._incomplete_us: int | None = None
        self._kept_us: int | None = None
        self._table = table = self._open_history()
        engine = stack.enter_context(closing(DuckDB(background_memory())))
        self._events = events = Events(engine, self._current, self._target)
        self._spans = Segments(table.state).recoverable() if table else []
        self._archived = events.archived(table, self._spans) if table else events.none
        self._reader = None
        if (sources := self._native.sources()) and "reader" in job:
            # A replacing load has superseded the records before it.
            era_us = Segments(table.state).by_event_time()[-1].era_us if table else 0
            request = {"group": encoded.hex(), "change": job["change"], "dry_run": job["dry_run"]}
            request |= {"oldest_us": self._oldest_us, "replaced_us": era_us if era_us > 0 else None}
            request |= {"sources": sources, "kafka_only": job["kafka_only"], "archived": events.offsets(self._archived)}
            self._reader = stack.enter_context(closing(KafkaReader(job, preview, request)))
        self._decoded = self._read_kafka()
        self._others = events.not_reread(self._archived, self._kafka.streams)
        if table and not self._target.event_id:
            # These are the events that a forced refill sends.
            wanted = {"_source = 'backfill'": self._spans, "_source = 'inherited'": [] if sources else self._spans}
            force = f"first run `stoa history refill {group.name} --force`"
            check_backfills(engine, table, wanted, events.written(self._decoded, self._archived), force)

    def check(self) -> dict[str, Any]:
        """Refuses if events are missing, and returns the report so far."""
        missing = self._missing_in(self._table) if self._table else self._unarchived()
        self._accept([*self._kafka.missing, *missing, *self._unfinished_loads()])
        keys = self._events.count_keys([self._decoded, self._others])
        self.warnings += filter(None, [_native.check_room(self._group._open(), keys)])
        if count := self._kafka.dead_letters:
            self.warnings.append(f"{count:,} records remain dead letters; see `stoa source dead-letters`")
        counts = {"kafka_records": self._kafka.records, "history_events": self._events.count(self._others)[0]}
        return {"group": self._group.name, "dry_run": self._job["dry_run"], **counts}

    def run(self) -> int:
        """Returns the number of events that it sent."""
        events, target = self._events, self._target.definition
        parts = [events.in_archived_order(self._decoded, self._archived), self._others]
        self._order, self._fill_order = self._table.state.order if self._table else 0, 0
        if self._table:
            # The archiver needs these columns for the staged generation.
            self._gaps = self._table.state.gaps
            self._table.update(lambda state: replace(state, columns=state.spec.with_definition(target).stored_columns))
        self._staged = self._steps.stage()
        if any(self._staged.definition()[part] != target[part] for part in ("features", "ttl_us")):
            raise Conflict(f"{self._group.name} changed during the rebuild; run it again")
        if self._kept_us is not None:
            self._steps.keep_archived(self._kept_us)
        if self._table:
            copied_us = self._native.now_us() + SKEW_US_MAX
            time.sleep(2 * SKEW_US_MAX / 1e6)
            table = self._flush()
            parts.append(events.not_copied(table, self._order, copied_us))
            self._fill_order = events.note_copies(table, 0)
        sent = events.send(parts, self._staged, self._meter)
        for _ in range(_ROUNDS_MAX):
            started = time.monotonic()
            sent += self._catch_up()
            if time.monotonic() - started < _SHORT_ROUND_S:
                break
        if self._table:
            self._record(self._table)
        return sent + self._switch()

    @property
    def _kafka(self) -> KafkaSummary:
        return self._reader.summary if self._reader else KafkaSummary()

    def _open_history(self) -> Table | None:
        name = self._group.name
        if unserved := _native.unserved(self._native):
            raise Conflict(unserved[1])
        try:
            status = statuses_of(self._group._link, [name])[name]
        except InvalidInput:
            if not self._native.sources():
                raise Conflict(f"{name} has neither history nor a Kafka source, so its events are not stored") from None
            if not self._job["kafka_only"]:
                raise Conflict(
                    f"{name} has no history, so a rebuild would lose any events from files, Python, HTTP or dropped "
                    "sources. If all events came from its current Kafka sources, pass --kafka-only"
                ) from None
            return None
        if not status["may_archive"]:
            raise Forbidden(f"a rebuild of {name} needs the permissions for archiving it")
        return flushed_table(self._group, self._meter)

    def _read_kafka(self) -> str:
        return self._events.decoded(self._reader.read()) if self._reader else self._events.none

    def _missing_in(self, table: Table) -> list[str]:
        """Describes what the windows would lack. Incomplete events that are older become a gap for training sets."""
        events, state, job, oldest_us = self._events, table.state, self._job, self._oldest_us
        missing, deleted = [], self._kafka.deleted
        stale, stale_us = events.count(events.not_reread(self._archived, self._kafka.streams, of_sources=True))
        if stale and stale_us >= oldest_us:
            deleted = deleted or [
                f"events up to {format_time(stale_us)} are from deleted records, or an earlier source, topic or stream"
            ]
        is_redefined = self._target.definition["features"] != self._current.definition["features"]
        decodes_alike = is_redefined and not job["changes_sources"] and not events.new_fields
        if self._reader and not (job["keep_archived"] or decodes_alike):
            missing += [f"{one}; if they were decoded correctly, pass --keep-archived" for one in deleted]
            self._incomplete_us = stale_us if stale else None
        elif stale:
            # Nobody has accepted these events as incomplete, so they must not pass for corrected.
            self._kept_us = stale_us
        may_suffice = bool(self._reader) and not deleted and not self._other_streams()
        if not (job["kafka_only"] and may_suffice):
            hint = "; if all events came from the current sources, pass --kafka-only" * may_suffice
            gaps = (
                gap for gap in self._unconfirmed_gaps(state) if gap.until_us >= oldest_us and gap.cause != "rebuild"
            )
            missing += [f"the history has a gap {gap}{hint}" for gap in gaps]
            if (start_us := state.retained_from_us or 0) > oldest_us:
                missing.append(f"retention has removed the history before {format_time(start_us)}{hint}")
        lacks, what = (
            ("TRUE", ", ".join(events.new_fields)) if events.new_fields else (f"NOT ({events.has_id})", "an event ID")
        )
        count, newest_us = events.count(self._others, lacks)
        if count:
            self._incomplete_us = max(newest_us, self._incomplete_us or newest_us)
        if count and newest_us >= oldest_us:
            missing.append(
                f"{count:,} events up to {format_time(newest_us)} are not in Kafka, and history lacks {what} for them"
            )
        earlier = (one.incomplete_us for one in Segments(state).rebuilds_of(len(state.switches)))
        if (until_us := max(filter(None, earlier), default=-1)) >= oldest_us:
            missing.append(f"an earlier rebuild could not decode the events up to {format_time(until_us)} again")
        if self._incomplete_us is not None:
            self.warnings.append(
                f"events up to {format_time(self._incomplete_us)} cannot be decoded again, which is a gap for training "
                f"sets; accept it afterwards with `stoa history gaps {self._group.name} --accept`"
            )
        return missing

    def _unconfirmed_gaps(self, state: State) -> list[HistoryGap]:
        return list(state.gaps)

    def _unarchived(self) -> list[str]:
        """Without history, only load records, offset marks and each key's newest event can reveal other writers."""
        loads = (load for load in self._group.loads() if load.counts["written"] and load.outcome != "rolled_back")
        missing = [
            f"the events of {load.input} are not in Kafka" for load in loads if load.started_us >= self._oldest_us
        ]
        stored = _native.StoredEvents(self._native)
        while not missing and (chunks := stored.read()):
            is_recent = pc.field("_event_time").cast("int64") >= self._oldest_us
            is_direct = (pc.field("_sequence") == 0) & ~pc.field("_deleted") & is_recent
            if any(len(pa.table(record_batch(buffers)).filter(is_direct)) for _, buffers in chunks):
                missing.append("some events were written directly, and are not in Kafka")
        return self._kafka.deleted + self._other_streams() + missing

    def _other_streams(self) -> list[str]:
        """Describes the other streams that the offset marks reveal, which --kafka-only would lose."""
        if (newest_us := self._kafka.other_stream_us) is None or newest_us < self._oldest_us:
            return []
        return [f"events up to {format_time(newest_us)} are from a refill, or an earlier source, topic or stream"]

    def _unfinished_loads(self) -> list[str]:
        """A load resumes by batch numbers, which stand for other rows once other rows are valid or have other sizes."""
        if _row_rules(self._current) == _row_rules(self._target):
            return []
        loads = [one for one in self._group.loads() if one.mode == "merge" and one.started_us >= self._oldest_us]
        return [
            f"the load of {one.input} has not finished, and must not be resumed with other fields; finish it first"
            for one in {one.identity: one for one in reversed(loads)}.values()
            if one.outcome in ("running", "interrupted") or (one.outcome == "failed" and one.counts["written"])
        ]

    def _accept(self, missing: list[str]) -> None:
        if missing and not self._job["allow_incomplete"]:
            raise Conflict(
                f"{self._group.name} was not rebuilt, because its aggregates would be incomplete:\n"
                + "".join(f"  {one}\n" for one in missing)
                + "To rebuild from the available events anyway, pass --allow-incomplete"
            )
        self.warnings += [one for one in missing if one not in self.warnings]

    def _flush(self) -> Table:
        """The table with all writes so far, to either generation."""
        self._table = table = flushed_table(self._group, self._meter)
        fill, ends = table.state.fill, {gap.until_us for gap in self._gaps}
        is_followed = fill and fill.position and fill.generation == self._staged.definition()["id"]
        if not is_followed or any(gap.until_us not in ends for gap in table.state.gaps):
            raise Unavailable(
                f"the rebuild of {self._group.name} was discarded, or its archiver has fallen behind or needs an "
                "upgrade. The old values are still served; run the rebuild again"
            )
        return table

    def _catch_up(self) -> int:
        """Sends the events with origins that the current generation has received since the last round."""
        events, table = self._events, self._table and self._flush()
        parts = [self._read_kafka()]
        self._accept(self._kafka.missing + self._unfinished_loads())
        if table:
            archived = events.archived(table, [Span(self._order + 1, table.state.order)], f"{ORIGIN} IS NOT NULL")
            parts.append(events.not_reread(archived, self._kafka.streams))
            self._order, self._fill_order = table.state.order, events.note_copies(table, self._fill_order)
        return events.send(parts, self._staged, self._meter)

    def _record(self, table: Table) -> None:
        """The record takes effect when the archiver follows the switch."""
        blocks = [one.block for one in table.state.backfills if span_of_block(one.block) in self._spans]
        record = Rebuilt(
            table.state.cluster, self._staged.definition(), self._current.definition, blocks, self._incomplete_us
        )
        table.update(lambda state: replace(state, rebuilds=(*state.rebuilds, record)))

    def _switch(self) -> int:
        sent = 0
        for pause_s in _PAUSES_S:
            started = time.monotonic()
            self._steps.pause(pause_s * 10**6)
            sent += self._catch_up()
            if time.monotonic() - started < pause_s / 2:
                break
        self.warnings += self._steps.switch(self._source_positions())
        return sent

    def _source_positions(self) -> list[bytes]:
        return list(map(bytes.fromhex, self._kafka.checkpoints))


def _row_rules(spec: GroupSpec) -> object:
    """The parts of a definition that decide how a file is read: the fields, the ID, and length-limited strings."""
    listed = {
        spec.features[one.of or 0] for one in spec.aggregates.values() if one.function in ("last", "most_frequent")
    }
    return spec.features[: min(spec.aggregates)], spec.event_id, {one for one in listed if one.type == "String"}
