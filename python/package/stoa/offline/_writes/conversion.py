"""Reads a file as row batches, through `stoa load --convert`.

server/cli/src/rows/load/convert.rs describes its output.
"""

import json
import os
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import IO, Any

from ..._program import PROGRAM, ProcessResult
from ..._reports import WriteReport
from ..._settings import Settings
from ..._temporary import message_file
from ..._write import WriteOptions, run_load

Start = Callable[[str, str, int | None], None]
"""Takes the fingerprint of an input with and without the load time, and its number of rows."""


class CompletedBefore(Exception):
    """An earlier run has added the same rows."""


class CommandLineResult(ProcessResult):
    """For the command line: its messages name flags instead of keyword arguments."""

    def message(self, names: Mapping[str, str]) -> str:
        return self.original_message()


@dataclass
class TrackedPath(os.PathLike[str]):
    """A path with further flags for its conversion, which sets `table` if it is a Delta table."""

    path: str
    flags: list[str]
    is_tracked: bool = False
    """Whether the table's version is going to be recorded."""
    table: dict[str, Any] | None = None
    report: dict[str, Any] = field(default_factory=dict)
    """The output of the conversion, if it was read to its end."""

    def __fspath__(self) -> str:
        return self.path

    def __str__(self) -> str:
        return self.path


def convert_file(
    settings: Settings,
    group: str,
    file: str | os.PathLike[str],
    options: WriteOptions,
    result_type: type[ProcessResult],
    start: Start,
    emit: Callable[[bytes], None],
) -> WriteReport:
    """Like `_native.convert_frame`. An exception from `start` or `emit` ends the program."""
    path = file if isinstance(file, TrackedPath) else TrackedPath(os.path.expanduser(file), [])
    flags = path.flags + ["--for-replacement"] * bool(options.get("replace"))

    def run(arguments: list[str]) -> ProcessResult:
        with running(settings, [*arguments, *flags, "--convert", "--", group, path.path], result_type) as (output, end):
            return end(_receive(output, path, start, emit))

    return run_load(options | {"dry_run": False, "replace": False}, run)


@contextmanager
def running(
    settings: Settings, arguments: list[str], result_type: type[ProcessResult]
) -> Iterator[tuple[IO[bytes], Callable[[str], ProcessResult]]]:
    """The program's output, and a function that takes its report, closes its input and waits for it to exit."""
    with ExitStack() as stack:
        errors, failure = (stack.enter_context(message_file()) for _ in range(2))
        process = subprocess.Popen(
            [PROGRAM, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=settings.environment() | {"STOA_ERROR_FILE": failure.name},
        )
        stack.enter_context(process)
        stack.callback(process.kill)

        def end(report: str) -> ProcessResult:
            # A forked child may keep the pipe open.
            process.communicate(b"\n")
            errors.seek(0)
            return result_type(process.returncode, report, errors.read(), failure.read())

        assert process.stdout
        yield process.stdout, end


def _receive(output: IO[bytes], path: TrackedPath, start: Start, emit: Callable[[bytes], None]) -> str:
    """Returns the report, or "" if the program ended without one."""
    repeat: CompletedBefore | None = None
    while (line := output.readline()).endswith(b"\n"):
        message = json.loads(line)
        if "fingerprints" in message:
            path.table = message.get("table")
            try:
                dated, undated = message["fingerprints"]
                start(dated, undated, message["rows"])
            except CompletedBefore as error:
                if not (path.is_tracked and path.table) or path.table.get("is_settled", True):
                    raise
                # Only the end of the output says how the feature group differs from the table.
                repeat = error
        elif "bytes" not in message:
            path.report = message
            if repeat:
                raise repeat
            return line.decode()
        elif len(batch := output.read(message["bytes"])) == message["bytes"] and not repeat:
            emit(batch)
    return ""
