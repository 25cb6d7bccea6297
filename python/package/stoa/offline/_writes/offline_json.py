"""The output of `stoa load --json` for an offline-only feature group. It follows server/cli/src/rows/load/report.rs."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ..._reports import _BAD_ROWS_SHOWN, WriteReport


@dataclass(frozen=True)
class FileReport:
    file: str
    report: WriteReport
    seconds: float
    error: str | None = None


def load_json(total: FileReport, files: Sequence[FileReport]) -> dict[str, Any]:
    """`files` is empty for a load of one file. They share a commit, so either all of them add rows or none does."""
    fields = _fields(total, total)
    if files:
        del fields["file"]
        fields["files"] = [_fields(one, total) for one in files]
        if total.error:
            fields |= {name: sum(one[name] for one in fields["files"]) for name in ("rows_read", "rows_bad")}
    return fields


def _fields(one: FileReport, total: FileReport) -> dict[str, Any]:
    report, dry_run = one.report, total.report.dry_run
    is_skipped = report.loaded_before or total.report.loaded_before
    written, unchanged = (0, 0) if total.error or is_skipped else (report.rows_written, report.rows_unchanged)
    acknowledged = 0 if dry_run else written + unchanged
    return vars(report) | {
        "file": one.file,
        "rows_written": written,
        "rows_unchanged": unchanged,
        "rows_history_only": 0 if dry_run else written,
        "rows_acknowledged": acknowledged,
        "loaded_before": is_skipped,
        "dry_run": dry_run,
        "seconds": one.seconds,
        "rows_per_s": acknowledged / max(one.seconds, 1e-9),
        "bad": [{"line": row.row, "reason": row.reason} for row in report.bad[:_BAD_ROWS_SHOWN]],
        "error": one.error,
        # These describe the online store and its writer sessions.
        "rows_older": 0,
        "deleted_until": None,
        "began": None,
        "acknowledged": {},
    }
