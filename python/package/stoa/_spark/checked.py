"""A DataFrame that has been evaluated and checked, and the tasks of the two jobs."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any
from uuid import uuid4

import pyarrow as pa
from pyspark import StorageLevel, TaskContext
from pyspark.sql import functions

from .._load_job import LoadJob, LoadToken, Part
from .._progress import Meter
from .._write import WriteOptions
from ..errors import InvalidInput, Unaccepted
from . import shuffle
from .columns import Columns
from .credentials import Credentials
from .order import order_refusal
from .serverless import explaining_serverless
from .shuffle import BUCKETS, Checksums, Packer
from .tasks import collect, task_errors

if TYPE_CHECKING:
    from .._group import Group


# A smaller part is not worth a connection and a writer session.
PART_ROWS_MIN = 250_000
# The driver receives this many invalid rows from each task at most.
_TASK_BAD_ROWS_MAX = 100
_CHANGED = (
    "Spark had to evaluate the DataFrame again and got different rows, so the load stopped. Unless it is a replacement "
    "or a backfill, some rows may have been written. Save the DataFrame as a table, and write that. Aggregates "
    "without an event_id would count the written rows again, so undo them first with `stoa rollback`"
)


@dataclass
class _Summary:
    """The result of checking one chunk."""

    check: Part
    checksums: Checksums
    unit_sample: pa.Table | None
    overlap: Unaccepted | None


@contextmanager
def checked_frame(group: Group, frame: Any, options: WriteOptions, meter: Meter) -> Iterator[CheckedFrame]:
    """Raises if the columns do not fit. Invalid rows are only counted."""
    if frame.isStreaming:
        raise InvalidInput("a streaming DataFrame cannot be written; write each micro-batch in foreachBatch")
    with LoadJob(group, options | {"dry_run": True}, input="") as job:
        token, columns = job.token, Columns(job.target, frame.dtypes, options)
    # This checks only the names, since a column of nulls fits every type.
    header = token.check([pa.table([pa.nulls(1)] * len(frame.columns), frame.columns)])
    session, view = frame.sparkSession, f"stoa_{uuid4().hex}"
    may_overlap = job.target.has_aggregates() and not any(map(options.get, ("replace", "force")))
    task = partial(_check_task, Credentials(group._link.settings), token, columns, may_overlap=may_overlap)
    # Without a view, Spark Connect would analyze the plan for each job, and could miss the cache.
    columns.select(frame).mapInArrow(task, shuffle.SCHEMA).createTempView(view)
    try:
        with explaining_serverless():
            # Unlike a local checkpoint, this survives the loss of an executor.
            pieces = session.table(view).persist(StorageLevel.DISK_ONLY)
        summaries: list[_Summary] = collect(pieces.where(f"bucket = {shuffle.RESULTS}"))
        if samples := [one.unit_sample for one in summaries if one.unit_sample]:
            token.check([pa.concat_tables(samples)])
        checks = [one.check for one in summaries]
        # Only the first notes are kept, because each chunk would repeat them with another example.
        for check in [check for check in checks if check.notes][1:]:
            check.notes.clear()
        if any(len(check.bad) < check.rows_bad for check in checks):
            header.notes.append(f"only the first {_TASK_BAD_ROWS_MAX} invalid rows of each Spark partition are listed")
        checks.insert(0, replace(header, rows_read=0, rows_bad=0, bad=[], checks=[]))
        sums = sum((one.checksums for one in summaries), shuffle.checksums([]))
        rows = CheckedFrame(pieces, columns.signature(), checks, sums, meter)
        rows.overlap = next((one.overlap for one in summaries if one.overlap), None)
        # Invalid rows are reported first.
        if options.get("on_bad") == "skip" or not any(check.rows_bad for check in checks):
            rows.unordered = order_refusal(job.target, token, frame.columns, columns, pieces)
        yield rows
    finally:
        # This frees the cache. A failure must not hide the outcome of the load.
        with suppress(Exception):
            session.catalog.dropTempView(view)


class CheckedFrame:
    """`identity` and `parts` depend only on the rows, so that a load can be resumed on another Spark cluster."""

    overlap: Unaccepted | None = None
    """The refusal of events that the online store has counted."""
    unordered: InvalidInput | None = None
    """The refusal of different rows of one key. It does not apply to the repeat of a completed load."""

    def __init__(self, pieces: Any, signature: str, checks: list[Part], checksums: Checksums, meter: Meter) -> None:
        self._pieces, self.checks, self._checksums, self._meter = pieces, checks, checksums, meter
        self._rows = int(checksums[0].sum())
        self.parts = min(1 << (self._rows // PART_ROWS_MIN // 2).bit_length(), BUCKETS)
        self.identity = sha256(f"{signature} {self.parts} {checksums.tolist()}".encode()).hexdigest()
        meter.show(("checking", self._rows, self._rows) if self._rows else None)

    def map_parts[Result](self, write: Callable[[int, Iterable[pa.Table]], Result]) -> list[Result]:
        """Calls `write` on the executors with the number and the rows of each part that has any."""
        if not self._rows:
            return []
        self._meter.show(("loading", 0, self._rows))
        pieces = self._pieces.where(f"bucket != {shuffle.RESULTS}").repartition(self.parts, self._partitioning())
        task = partial(_write_task, write, self.parts, self._checksums)
        results = collect(pieces.sortWithinPartitions("position").mapInArrow(task, shuffle.SCHEMA))
        if len(results) != len(set(self._checksums[0].nonzero()[0] % self.parts)):
            raise InvalidInput(_CHANGED)
        self._meter.show(("loading", self._rows, self._rows))
        return results

    def _partitioning(self) -> Any:
        """Gives each part its own task. Spark hashes the value, and the hashes of the part numbers would collide."""
        labels = f"transform(sequence(0, {16 * BUCKETS}), label -> pmod(hash(label), {self.parts}))"
        tasks = self._pieces.sparkSession.sql(f"SELECT {labels} FROM VALUES (0)").collect()[0][0]
        chosen = ", ".join(str(tasks.index(part)) for part in range(self.parts))
        return functions.expr(f"array({chosen})[bucket % {self.parts}]")


def _check_task(
    credentials: Credentials,
    token: LoadToken,
    columns: Columns,
    batches: Iterator[pa.RecordBatch],
    *,
    may_overlap: bool,
) -> Iterator[pa.RecordBatch]:
    packer, listed = Packer(TaskContext.get().partitionId()), 0
    with task_errors(), credentials.connect() as link:
        for chunk in shuffle.chunks(pa.table(batch.columns, [*columns.names, ""]) for batch in batches):
            rows = shuffle.without_ranks(chunk)
            columns.refuse_ambiguous(rows)
            check = replace(token, link=link).check([rows])
            del check.bad[_TASK_BAD_ROWS_MAX - listed :]
            listed += len(check.bad)
            if not (token.options.get("replace") or token.options.get("dry_run")):
                check.survey = None
            overlap = replace(token, link=link).find_overlap(rows) if may_overlap else None
            summary = _Summary(check, shuffle.checksums([chunk]), columns.unit_sample(rows), overlap)
            yield packer.result(pickle.dumps(summary))
            yield from packer.pack(chunk)


def _write_task(
    write: Callable[[int, Iterable[pa.Table]], object], parts: int, checked: Checksums, pieces: Iterator[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    runs = shuffle.unpack(pieces)
    received = shuffle.checksums(run for of_bucket in runs.values() for run in of_bucket)
    with task_errors():
        for part in {bucket % parts for bucket in runs}:
            if (received != checked)[:, part::parts].any():
                raise InvalidInput(_CHANGED)
            buckets = [bucket for bucket in sorted(runs) if bucket % parts == part]
            rows = shuffle.chunks(table for bucket in buckets for table in shuffle.merge(bucket, runs[bucket]))
            yield Packer(part).result(pickle.dumps(write(part, rows)))
