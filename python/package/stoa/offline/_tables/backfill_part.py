"""The step of a backfill that any process can run: converting rows and writing them to uncommitted files."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any

from ... import _native
from ..._link import Link
from ..._progress import Meter
from ..._reports import BadRow, CheckResult, WriteReport
from ..._write import WriteOptions, arguments_of, report_of, to_batch
from ...errors import InvalidInput, StoaError
from .files import DataFile, FileWriter
from .row_hash import hash_rows
from .schema import GroupSpec, rows_of
from .state import BLOCK_ROWS, first_order_of
from .storage import Storage
from .table import CommitConflict, Table

# This limit is for all parts together, as for a file. Each part can list at least as many as an error message shows.
BAD_ROWS_MAX = 100_000
_PART_BAD_ROWS_MIN = 20


@dataclass
class BackfillPart:
    """What one task has read and written. It can be pickled."""

    index: int = 0
    files: list[DataFile] = field(default_factory=list)
    rows_read: int = 0
    rows_added: int = 0
    rows_bad: int = 0
    bad: list[BadRow] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    ignored_columns: list[str] = field(default_factory=list)
    digest: int = 0
    """The sum over all parts identifies the input."""
    error: StoaError | None = None
    """A failure that a retry of the task would repeat."""
    checks: list[CheckResult] = field(default_factory=list)
    features: set[int] = field(default_factory=set)
    """The positions of the features for which some row has a value."""

    def count(self, read: WriteReport | BackfillPart) -> None:
        """Accounts for the rows that follow those read so far."""
        self.bad += [BadRow(self.rows_read + bad.row, bad.reason) for bad in read.bad]
        self.rows_read += read.rows_read
        self.rows_bad += read.rows_bad
        self.checks = _native.sum_checks(self.checks + read.checks)
        self.notes = list(dict.fromkeys(self.notes + read.notes))
        self.ignored_columns = list(dict.fromkeys(self.ignored_columns + read.ignored_columns))


@dataclass(frozen=True)
class BackfillToken:
    """A reserved block of `_order`, divided evenly among `parts`. It can be pickled."""

    link: Link
    storage: Storage
    spec: GroupSpec
    options: WriteOptions
    block: int
    parts: int
    erasures: int
    """`State.erasures` at the reservation. Parts fetch the erasure list later, so no erasure escapes both."""
    prefix: str
    """Starts the name of each file, so that the driver can find those of failed tasks."""

    def write(self, index: int, batches: Iterable[Any], meter: Meter | None = None) -> BackfillPart:
        """Writes one part from a stream of frames. It may run several times; only one result is committed."""
        if not 0 <= index < self.parts:
            raise ValueError(f"part {index} is outside a backfill of {self.parts} parts")
        native = self.link.for_project(self.spec.name).group(self.spec.name)
        try:
            with self.writer(native, index, meter or Meter(False)) as writer:
                for frame in batches:
                    writer.add_frame(frame)
                part = writer.close()
                # A speculative task can outlive the driver, which would otherwise delete these files.
                if part.files and self.parts > 1 and Table(self.storage).state.erasures != self.erasures:
                    raise CommitConflict(f"an erasure changed {self.storage}")
                return part
        except (InvalidInput, CommitConflict) as error:
            return BackfillPart(index, error=error)

    @contextmanager
    def writer(self, native: _native.Group, index: int, meter: Meter, total: int = 0) -> Iterator[PartWriter]:
        """An exception in the block deletes the part's files."""
        files = FileWriter(self.storage, self.spec.schema, self.erasures, "zstd", self.prefix)
        try:
            yield PartWriter(self, native, index, files, meter, total)
        except BaseException:
            with suppress(StoaError):
                files.discard()
            raise


class PartWriter:
    def __init__(
        self, token: BackfillToken, native: _native.Group, index: int, files: FileWriter, meter: Meter, total: int
    ) -> None:
        if not GroupSpec(native.definition()).extends(token.spec):
            raise _changed(token.spec)
        self._token, self._native, self._files, self._meter, self._total = token, native, files, meter, total
        self._rows_max = BLOCK_ROWS // token.parts
        self._rows = _native.BackfillRows(native, first_order_of(token.block) + index * self._rows_max)
        self._part = BackfillPart(index)

    @property
    def rows_added(self) -> int:
        return self._part.rows_added

    def add_frame(self, frame: Any) -> None:
        """Invalid rows are counted, so that the driver can report those of all parts."""
        token, part = self._token, self._part
        batch = to_batch(self._native, frame, token.options)
        arguments = arguments_of(token.options) | {"dry_run": False, "on_bad": "skip"}

        def identify(fingerprint: str, _undated: str, _rows: int | None) -> None:
            # Events count in any order, whereas the order of other rows decides ties.
            position = part.index, part.rows_read
            part.digest += hash_rows(batch) if token.spec.aggregates else digest_of(position, fingerprint)

        part.count(report_of(_native.convert_frame(self._native, batch, arguments, identify, self.add_batch), {}))
        del part.bad[max(BAD_ROWS_MAX // token.parts, _PART_BAD_ROWS_MIN) :]

    def add_batch(self, batch: bytes) -> None:
        """Adds an encoded row batch, without its erased rows."""
        spec, options, part = self._token.spec, self._token.options, self._part
        if part.rows_bad and options.get("on_bad") != "skip":
            return
        for chunk in self._rows.convert(batch):
            if max(chunk[0], default=0) >= len(spec.features):
                raise _changed(spec)
            rows = rows_of(spec, chunk, "backfill")
            part.rows_added += len(rows)
            columns = ((at, rows[spec.columns[spec.features[at].identity].name]) for at in chunk[0])
            part.features.update(at for at, values in columns if values.null_count < len(values))
            if part.rows_added > self._rows_max:
                raise InvalidInput(f"a partition has more than {self._rows_max:,} rows; repartition the input evenly")
            if not options.get("dry_run"):
                self._files.write(rows)
            self._meter.show(("loading", part.rows_added, max(self._total, part.rows_added)))

    def close(self) -> BackfillPart:
        self._part.files = self._files.close()
        return self._part


def digest_of(*values: object) -> int:
    """A 128-bit hash of strings, numbers and sequences of them."""
    return int.from_bytes(blake2b(ascii(values).encode(), digest_size=16).digest(), "little")


def _changed(spec: GroupSpec) -> CommitConflict:
    return CommitConflict(f"{spec.name} changed during the backfill; run it again")
