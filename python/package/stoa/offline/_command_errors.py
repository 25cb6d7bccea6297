"""How the jobs of the command line report errors, and ask about consequences."""

import json
import os
import sys
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from .._terminal import escape_text, print_line
from ..errors import StoaError, Unaccepted, Unavailable


def run_asking(run: Callable[[dict[str, Any]], int], job: dict[str, Any]) -> int:
    """Runs a job. If it is refused for its consequences, and the user accepts them in a terminal, runs it again."""
    while True:
        try:
            return run(job)
        except Unaccepted as refusal:
            if not _user_accepts(refusal):
                raise
            job = job | {"accept": refusal.accept}


def message_of(error: Exception) -> str:
    """The message, with the remedy for a refusal as an option."""
    if isinstance(error, Unaccepted):
        return escape_text(f"{error._summary()}. If that is intended, pass --accept {','.join(error.accept)}")
    return str(error)


def write_error_file(error: StoaError) -> None:
    """Lets a calling program raise the error again, as server/cli/src/failure.rs does."""
    if path := os.environ.get("STOA_ERROR_FILE"):
        failure: dict[str, Any] = {"message": str(error), "code": error.code or type(error).__name__}
        if isinstance(error, Unaccepted):
            failure["refusal"] = {"consequences": list(map(asdict, error.consequences)), "accept": error.accept}
        Path(path).write_text(json.dumps(failure | {"unavailable": isinstance(error, Unavailable)}))


def _user_accepts(refusal: Unaccepted) -> bool:
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        return False
    for consequence in refusal.consequences:
        print_line(str(consequence))
    print_line("Accept these consequences? [y/N]")
    return sys.stdin.readline().strip().lower() in ("y", "yes")
