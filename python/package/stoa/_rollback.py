"""`Group.rollback`, which runs `stoa rollback`."""

import json
import warnings
from dataclasses import dataclass
from datetime import date, timedelta

from ._consequences import Accept, kinds_of
from ._link import Link
from ._program import run
from ._terminal import escape_text
from .errors import InvalidInput


@dataclass(frozen=True, repr=False)
class RollbackReport:
    """The result of `Group.rollback`. The counts include expired rows."""

    rows: int
    """The rows afterwards."""
    replaced_rows: int
    undoes_writes_since: str
    """A time in RFC 3339 format."""
    summary: str
    dry_run: bool

    def __repr__(self) -> str:
        return escape_text(self.summary) + "\nNothing was changed." * self.dry_run


Time = date | timedelta | str | None


def to_option(to: Time) -> list[str]:
    if isinstance(to, timedelta):
        to = f"{round(to.total_seconds())}s ago"
    elif not isinstance(to, date | str | None):
        raise InvalidInput(f'to is {to!r}; expected a datetime, a timedelta, a time as text, or "previous"')
    return [f"--to={to}"] * (to is not None)


def roll_back(link: Link, group: str, to: Time, *, dry_run: bool, accept: Accept) -> RollbackReport:
    options = ["--dry-run" if dry_run else "--yes", *to_option(to)]
    link.process_state()
    options += [f"--accept={kind}" for kind in kinds_of(accept)]
    result = run(link.settings, ["rollback", group, "--json", *options])
    link.note_write()
    if result.status:
        raise result.error({})
    for line in result.stderr.splitlines():
        if line.startswith("warning: "):
            warnings.warn(line.removeprefix("warning: "), stacklevel=3)
    fields = json.loads(result.output)
    return RollbackReport(**{name: fields[name] for name in RollbackReport.__dataclass_fields__})
