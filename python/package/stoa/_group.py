"""Writing to a feature group, and reading all of it."""

from __future__ import annotations

import asyncio
import json
import os
import tempfile
import uuid
import warnings
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import fields
from datetime import datetime, timezone
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypedDict

from . import _native, _program
from ._keys import key_lists, microseconds
from ._link import Handle
from ._progress import Meter, Progress
from ._reports import BadRow, WriteReport
from ._streams import Changes, Scan
from .definitions import Unit
from .errors import BadRows, InvalidInput

if TYPE_CHECKING:
    from typing_extensions import Unpack

# The exit status of a load whose rows no read shows; its report says why.
_NOTHING_READABLE = 4


class WriteOptions(TypedDict, total=False):
    """Write options, the same as for `stoa load`."""

    name: str
    on_bad: Literal["abort", "skip"]
    ignore_unknown: bool
    dry_run: bool
    map: Mapping[str, str]
    unit: Mapping[str, Unit]
    dates: Literal["day-first", "month-first", "year-first"]
    decimal: Literal["point", "comma"]
    delimiter: str
    encoding: str
    at: datetime
    rows_per_batch: int


class Group(Handle[_native.Group]):
    """An open feature group. `keys` and `features` map names to types, in order."""

    @property
    def entity(self) -> str:
        """The name of the feature group's entity."""
        return self._open().entity()

    def write(self, frame: Any, *, progress: Progress = True, **options: Unpack[WriteOptions]) -> WriteReport:
        """Writes a pandas, polars or Arrow frame, a dict of columns, a list of dicts, or a file, like `stoa load`.

        Repeating an interrupted write resumes it. Repeating a completed write writes the rows again, unless it has a
        `name`. `progress` enables a progress bar for long writes, or is a callback that receives the phase, the rows
        done and the total rows.

        If any row is invalid, raises `BadRows` and writes nothing, unless `on_bad="skip"`.
        """
        return self._write(frame, Meter(progress), options)

    async def write_async(
        self, frame: Any, *, progress: Progress = True, **options: Unpack[WriteOptions]
    ) -> WriteReport:
        """The asyncio version of `write`. Cancelling it interrupts the write."""
        meter = Meter(progress)
        try:
            return await asyncio.to_thread(self._write, frame, meter, options)
        finally:
            meter.is_cancelled = True

    def delete(self, keys: Any, *, at: datetime | None = None) -> None:
        """Deletes rows. `keys` is as for `View.get`. Values with an event time after `at` (default: now) are kept."""
        lists, time = key_lists(keys, self.keys), microseconds(at or datetime.now(timezone.utc))
        if newer := self._put([], lists, [(time, 0, None)] * len(lists[0])):
            warnings.warn(f"{self.name}: {newer} rows have newer events and were kept; use a later `at`", stacklevel=2)

    def scan(self, *, cursor: bytes | None = None) -> Scan:
        """Iterates over all rows as Arrow record batches, each row once and in no particular order.

        The scan includes every write acknowledged before it began. `cursor` is a saved `Scan.cursor` to resume from.
        """
        return Scan(self._link, self._link.connection().scan(self.name, cursor))

    def changes(self, after: Literal["now", "start", "snapshot"] | bytes = "now") -> Changes:
        """Opens the change stream at a saved position, now, at the start of the logs, or with all existing rows."""
        return Changes(self._link, self._link.connection().changes(self.name, after))

    def register_consumer(self, name: str, *, retain_bytes: int = 256 << 20) -> None:
        """Retains up to `retain_bytes` of changes per node until the consumer acknowledges them."""
        self._link.connection().register_consumer(self.name, name, retain_bytes)

    def acknowledge(self, name: str, position: bytes) -> None:
        """Tells the cluster that a registered consumer no longer needs the changes up to a position."""
        self._link.connection().acknowledge(name, position)

    def remove_consumer(self, name: str) -> None:
        """Removes a consumer's registration, if it has one."""
        self._link.connection().remove_consumer(self.name, name)

    def _put(
        self, features: list[str], keys: list[list[Any]], events: Sequence[tuple[int, int, list[Any] | None]]
    ) -> int:
        older = self._open().put(features, keys, events)
        self._link.note_write()
        return older

    def _write(self, frame: Any, meter: Meter, options: WriteOptions) -> WriteReport:
        arguments = [word for name, value in options.items() for word in _option(name, value)]
        # As it is now: features may have been added since it was opened.
        group = self._opener(self._link.connection())
        with tempfile.TemporaryDirectory(prefix="stoa-") as directory, closing(meter):
            if isinstance(frame, str | os.PathLike):
                file, names = Path(frame).expanduser(), {}
            else:
                import pyarrow.parquet as pq

                from ._frames import to_table

                file = Path(directory, "frame.parquet")
                names = {str(file): "the frame", "the file": "the frame"}
                times = [(column, "Timestamp")] if (column := group.event_time()) else []
                types = dict(times + group.aliases() + group.keys() + group.features())
                pq.write_table(to_table(frame, types, options.get("map") or {}), file)
            report = self._load(file, arguments, names, meter)
            if report.loaded_before and not options.get("name"):
                # Who runs a cell again wants its values back, whatever other cells have written since.
                report = self._load(file, [*arguments, f"--name={uuid.uuid4()}"], names, meter)
        if report.warning and report.rows_read:
            warnings.warn(f"{self.name}: {report}", stacklevel=3)
        return report

    def _load(self, file: Path, arguments: list[str], names: dict[str, str], meter: Meter) -> WriteReport:
        command = ["load", "--json", *arguments, "--", self.name, str(file)]
        ended = _program.run(self._link.settings, command, meter.watch)
        self._link.note_write()
        if not ended.output:
            raise ended.error(names)
        told = json.loads(ended.output) | {"dry_run": "--dry-run" in arguments}
        told["bad"] = [BadRow(bad["line"] - (1 if names else 0), bad["reason"]) for bad in told["bad"]]
        report = WriteReport(**{field.name: told[field.name] for field in fields(WriteReport)})
        if ended.status in (0, _NOTHING_READABLE):
            return report
        if not report.bad or "--on-bad=skip" in arguments:
            raise ended.error(names)
        error = BadRows("\n".join([ended.message(names), *(f"row {bad.row}: {bad.reason}" for bad in report.bad)]))
        error.report = report
        raise error


def _option(name: str, value: object) -> list[str]:
    if name not in WriteOptions.__annotations__:
        raise TypeError(f"write() has no option {name}; valid options: {', '.join(WriteOptions.__annotations__)}")
    if name == "on_bad" and value not in ("abort", "skip"):
        raise InvalidInput(f'on_bad is {value!r}; expected "abort" or "skip"')
    option = "--" + name.replace("_", "-")
    if isinstance(value, Mapping):
        return [f"{option}={column}={meaning}" for column, meaning in value.items()]
    if value is None or isinstance(value, bool):
        return [option] if value else []
    return [f"{option}={microseconds(value) if isinstance(value, datetime) else value}"]
