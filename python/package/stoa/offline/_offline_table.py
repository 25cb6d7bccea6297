"""Records which version of a Delta table an offline-only feature group has. cli/src/load/table.rs has the rules."""

import os
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from .. import _program
from .._group import Group
from .._reports import WriteReport
from .._write import WriteOptions
from ..errors import InvalidInput
from ._conversion import TrackedPath


def tracking(group: Group, source: Any, options: WriteOptions, write: Callable[[Any], WriteReport]) -> WriteReport:
    """Calls `write` with the source, and once more if the first call had to complete an interrupted load."""
    if not isinstance(source, str | os.PathLike):
        return write(source)
    replaces, dry_run = bool(options.get("replace")), bool(options.get("dry_run"))
    if replaces and options.get("changes"):
        raise InvalidInput("pass either replace=True or changes=True")
    flags = [] if replaces else ["--track"] if dry_run else ["--track", "--mark-pending"]
    path = TrackedPath(os.path.expanduser(source), flags)
    report = write(path)
    if not (table := path.table):
        return report
    report = replace(report, table_version=table["version"], rows_removed=table["rows_removed"])
    # Other versions may have been loaded since a named replacement.
    if dry_run or (replaces and report.loaded_before and options.get("name")):
        return report
    settle = [f"--settle={table['reading']}", f"--table-version={table['version']}", *["--replace"] * replaces]
    if (ended := _program.run(group._link.settings, ["load", *settle, "--", group.name, path.path])).status:
        raise ended.error({})
    return report if table["interrupted"] is None else tracking(group, source, options, write)
