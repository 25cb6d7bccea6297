"""Passes writes to the loader. Frames go to the loader in this process, and files to `stoa load`."""

import json
import os
import tempfile
from collections.abc import Callable, Mapping, Sized
from dataclasses import fields
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from itertools import islice
from typing import Any, Literal, TypedDict, cast

from . import _native, _program
from ._columns import is_arrow_stream
from ._consequences import Accept, kinds_of
from ._exit import delaying_exit, raise_if_exiting
from ._greenlets import blocking
from ._imports import importing, prepare_conversions
from ._progress import Meter
from ._reports import BadRow, WriteReport, describe_bad_rows
from ._settings import Settings
from ._values import microseconds
from .definitions import Unit
from .errors import BadRows, Conflict, InvalidInput, NotFound, StoaError, _from_load

# The exit status of a load that succeeded, but whose rows no read can return. Its report says why.
_NOTHING_READABLE = 4
# A file can be far larger than memory, and each invalid row in a report takes about 200 bytes.
_FILE_BAD_ROWS_MAX = 100_000


class WriteOptions(TypedDict, total=False):
    """Write options, the same as for `stoa load`."""

    name: str
    replace: bool
    max_shrink: float
    accept: Accept
    force: bool
    on_bad: Literal["abort", "skip"]
    bad_rows: str | os.PathLike[str]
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
    wait_for_history: bool
    history_timeout: int
    table_version: int
    changes: bool


def arguments_of(options: WriteOptions) -> dict[str, Any]:
    """Returns the options that are set, with their values in command-line form."""
    arguments: dict[str, Any] = {}
    for name, value in options.items():
        if name not in WriteOptions.__annotations__:
            raise TypeError(f"write() has no option {name}; valid options: {', '.join(WriteOptions.__annotations__)}")
        if name == "on_bad" and value not in ("abort", "skip"):
            raise InvalidInput(f'on_bad is {value!r}; expected "abort" or "skip"')
        if name == "at" and not isinstance(value, datetime | None):
            raise InvalidInput(f"at is {value!r}; expected a datetime")
        if name == "max_shrink" and value is not None:
            removes_rows = options.get("replace") or options.get("changes")
            if not (removes_rows and isinstance(value, int | float) and 0 <= value <= 1):
                raise InvalidInput(
                    f"max_shrink is {value!r}; expected a fraction from 0 to 1, and replace=True or changes=True"
                )
            arguments[name] = float(value)
        elif name == "accept":
            arguments[name] = kinds_of(options["accept"])
        elif name == "wait_for_history":
            arguments |= {} if value or value is None else {"no_wait_for_history": True}
        elif isinstance(value, Mapping):
            arguments[name] = [f"{column}={meaning}" for column, meaning in value.items()]
        elif value is not None and value is not False:
            text = microseconds(value) if isinstance(value, datetime) else value
            arguments[name] = str(text) if name == "name" else text
    return arguments


def options_of(job: Mapping[str, Any]) -> WriteOptions:
    """The options in a job from the command line."""
    options = {name: value for name, value in job.items() if name in WriteOptions.__annotations__}
    return cast(WriteOptions, options | {"at": None if job.get("at") is None else time_of(job["at"])})


def time_of(time_us: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us)


def check_table_options(source: Any, options: WriteOptions) -> None:
    if not isinstance(source, str | os.PathLike) and (
        options.get("changes") or options.get("table_version") is not None
    ):
        raise InvalidInput("changes and table_version need the path of a Delta table")


def is_small(frame: Any) -> bool:
    """Whether converting the frame twice would be cheap and give the same rows."""
    rows = next(iter(frame.values()), None) if isinstance(frame, Mapping) else frame
    # Asking a query for its length would run it.
    return isinstance(rows, Sized) and not is_arrow_stream(frame) and len(rows) <= _native.SMALL_FRAME_ROWS_MAX


def is_direct(frame: Any, options: WriteOptions) -> bool:
    """Whether this is a plain write of a few rows, as opposed to a load."""
    return not isinstance(frame, str) and is_small(frame) and not any(map(options.get, ("name", "dry_run", "replace")))


def is_offline_refusal(error: StoaError) -> bool:
    """Whether a node rejected a write because the feature group is offline-only."""
    return "is offline-only and accepts no online writes" in str(error) and not isinstance(error, Conflict)


def to_batch(group: _native.Group, frame: Any, options: WriteOptions) -> Any:
    """The frame as a record batch. Columns that the feature group does not have are of the null type."""
    with delaying_exit():
        return _converter()(frame, column_types(group), options.get("map") or {}, dict(group.keys()))


def column_types(group: _native.Group) -> dict[str, str]:
    times = [(column, "Timestamp")] if (column := group.event_time()) else []
    return dict(times + group.aliases() + group.features() + group.keys())


def write_batch(group: _native.Group, batch: Any, options: WriteOptions, meter: Meter) -> WriteReport:
    def watch(progress: tuple[str, int, int] | None) -> None:
        raise_if_exiting()
        meter.show(progress)

    with delaying_exit():
        outcome = blocking(group.write, batch, {"dry_run": False} | arguments_of(options), watch)
    try:
        return report_of(outcome, options)
    except StoaError as error:
        counts_again = group.has_aggregates() and not group.has_event_id()
        if " of the batch fails check " in str(error) and not options.get("replace"):
            # The check was added after the handle was opened. A retry with the new definition would wrongly report that
            # nothing was written.
            written = outcome[0]["rows_written"]
            if written and (counts_again or options.get("on_bad") != "skip"):
                why = str(error).partition(" of the batch ")[2].rpartition(" (BadValue")[0]
                raise Conflict(f"a row {why}. The check is new, and {written} other rows were written") from error
        if not (isinstance(error, NotFound) or is_offline_refusal(error)):
            raise
        if counts_again and not options.get("replace") and (counted := outcome[0]["rows_written"]):
            raise Conflict(f"{error}; {counted} events were counted, and a repeat may count them again") from error
        raise


def report_of(outcome: tuple[dict[str, Any], tuple[str, bool] | None], options: WriteOptions) -> WriteReport:
    """The report of a native call on a frame. Raises if the call failed."""
    values, failure = outcome
    values["bad"] = [BadRow(*bad) for bad in values["bad"]]
    report = WriteReport(**values)
    if path := options.get("bad_rows"):
        with open(path, "w", encoding="utf-8") as listed:
            listed.writelines(json.dumps({"line": bad.row, "reason": bad.reason}) + "\n" for bad in report.bad)
    if not failure:
        return report
    error = _from_load(*failure)
    raise _bad_rows(str(error), report) if failure[1] and (report.bad or _is_refused(report, options)) else error


def load_file(settings: Settings, group: str, file: str, options: WriteOptions, meter: Meter) -> WriteReport:
    with tempfile.NamedTemporaryFile(prefix="stoa-") as progress:
        rest, poll = [f"--progress-file={progress.name}", "--", group, file], partial(meter.follow, progress)
        return run_load(options, lambda command: _program.run(settings, [*command, "--rewrite", *rest], poll))


def run_load(options: WriteOptions, run: Callable[[list[str]], _program.ProcessResult]) -> WriteReport:
    """`run` receives the arguments of `stoa load` up to the feature group and the file."""
    command, arguments = ["load", "--json"], arguments_of(options)
    if "at" in arguments:
        arguments["at"] = time_of(arguments["at"]).isoformat()
    for name, value in arguments.items():
        option = "--" + name.replace("_", "-")
        command += [option] if value is True else [f"{option}={one}" for one in _each(value)]
    with tempfile.NamedTemporaryFile(prefix="stoa-") as temporary:
        if not options.get("bad_rows"):
            command += [f"--bad-rows={temporary.name}", f"--bad-rows-max={_FILE_BAD_ROWS_MAX}"]
        result = run(command)
        if not result.output:
            raise result.error({})
        with open(options.get("bad_rows") or temporary.name, encoding="utf-8") as listed:
            # The last line is incomplete if the disk has filled up. The program then reports that.
            lines = (line for line in islice(listed, _FILE_BAD_ROWS_MAX) if line.endswith("\n"))
            bad = [BadRow(row["line"], row["reason"]) for row in map(json.loads, lines)]
    values = json.loads(result.output) | {"dry_run": bool(options.get("dry_run")), "bad": bad}
    report = WriteReport(**{field.name: values[field.name] for field in fields(WriteReport) if field.name in values})
    if result.status not in (0, _NOTHING_READABLE):
        is_invalid = (bad and options.get("on_bad") != "skip") or _is_refused(report, options)
        raise _bad_rows(result.message({}), report) if is_invalid else result.error({})
    return report


def _is_refused(report: WriteReport, options: WriteOptions) -> bool:
    return bool(_native.check_refusal(report.checks, bool(options.get("replace"))))


@cache
def _converter() -> Callable[..., Any]:
    """Imports the converter on first use, so that a service that only reads loads neither pandas nor pyarrow."""
    with importing:
        from ._frames import to_record_batch

    prepare_conversions()
    return to_record_batch


def _each(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _bad_rows(message: str, report: WriteReport) -> BadRows:
    error = BadRows("\n".join([message, *describe_bad_rows(report.bad)]))
    error.report = report
    return error
