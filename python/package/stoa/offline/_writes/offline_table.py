"""Records which version of a Delta table an offline-only feature group has.

The rules are in server/cli/src/rows/load/table.rs.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from ... import _program
from ..._group import Group
from ..._progress import Meter
from ..._reports import WriteReport
from ..._write import WriteOptions
from ...errors import BadRows, InvalidInput
from .._tables.locate import current_tables
from .conversion import TrackedPath, running
from .reinserts import HiddenReinsert

# As in connectors/load/src/report.rs.
DIFFERS = "the feature group differs from the input: "


def difference_warning(notes: list[str]) -> str | None:
    differs = any(note.startswith(DIFFERS) for note in notes)
    return "the feature group differs from the input; the notes say how" if differs else None


@contextmanager
def holding(group: Group, result_type: type[_program.ProcessResult]) -> Iterator[None]:
    """Holds the feature group's lease, so that loads of changes run one at a time."""
    arguments = ["load", "--changes", "--hold", "--", group.name, "."]
    with running(group._link.settings, arguments, result_type) as (output, end):
        if not output.readline():
            raise end("").error({})
        try:
            yield
        finally:
            end("")


def tracking(group: Group, source: Any, options: WriteOptions, write: Callable[[Any], WriteReport]) -> WriteReport:
    """Calls `write` with the source, and once more if the first call had to complete an interrupted load."""
    if not isinstance(source, str | os.PathLike):
        return write(source)
    replaces, dry_run = bool(options.get("replace")), bool(options.get("dry_run"))
    if replaces and options.get("changes"):
        raise InvalidInput("pass either replace=True or changes=True")
    flags = [] if replaces else ["--track"] if dry_run else ["--track", "--mark-pending"]
    if options.get("changes"):
        history = current_tables(group._link, [group.name], wait=False, meter=Meter(False))[group.name]
        flags += ["--has-rows"] * bool(history.files)
    path = TrackedPath(os.path.expanduser(source), flags, is_tracked=True)
    try:
        report = write(path)
    except HiddenReinsert:
        # Otherwise no later commit could correct the rows.
        _record(group, path, "--clear-pending")
        raise
    except BadRows:
        # The same holds for a version that fails a check with `mostly`, unless an earlier run may have added it.
        if path.table and path.table["interrupted"] is None and not (replaces or dry_run):
            _record(group, path, "--clear-pending")
        raise
    if not (table := path.table):
        return report
    report = replace(report, table_version=table["version"], rows_removed=table["rows_removed"])
    differences = [note for note in path.report.get("notes", []) if note.startswith(DIFFERS)]
    report = replace(report, notes=list(dict.fromkeys([*report.notes, *differences])))
    report = replace(report, warning=report.warning or difference_warning(report.notes))
    # Other versions may have been loaded since a named replacement.
    if dry_run or (replaces and report.loaded_before and options.get("name")):
        return report
    state = path.report.get("table_state")
    flags = ["--replace"] * replaces + [f"--table-state={state}"] * bool(state)
    _record(group, path, f"--settle={table['reading']}", *flags)
    return report if table["interrupted"] is None else tracking(group, source, options, write)


def _record(group: Group, path: TrackedPath, *flags: str) -> None:
    assert path.table
    command = ["load", *flags, f"--table-version={path.table['version']}", "--", group.name, path.path]
    if (result := _program.run(group._link.settings, command)).status:
        raise result.error({})
