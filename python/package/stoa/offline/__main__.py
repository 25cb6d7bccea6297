"""The `stoa` commands that need Delta Lake. The program starts this module with the job in its environment."""

import importlib
import json
import os
import sys
import traceback
import warnings
from collections.abc import Callable
from functools import partial

from .._client import connect
from .._terminal import note
from ..errors import StoaError
from ._archive.log_output import start_logging
from ._command_errors import message_of, run_asking, write_error_file

# The module whose `run_command` runs each command. Only that module is imported.
COMMANDS = {
    "archive": "._archive.archiver",
    "backfill": "._writes.backfill",
    "compare": "._training.compare",
    "compare_log": "._logs.skew",
    "delete": "._writes.offline_write",
    "delta_log": "._delta.listing",
    "forget": "._erasure.forget",
    "gaps": "._history",
    "history_read": "._history_read",
    "load": "._writes.offline_write",
    "rebuild": "._repair.rebuild",
    "refill": "._repair.refill",
    "rollback": "._repair.rollback",
    "sample_log": "._logs.sample",
    "sweep": "._erasure.sweep",
    "training_set": "._training.build",
    "undo_backfill": "._writes.undo_backfill",
}
_INTERRUPTED = 130


def main() -> int:
    job = json.loads(os.environ.pop("STOA_OFFLINE_JOB"))
    if "descriptor" in job:
        # The job is too large for the environment.
        with open(job["descriptor"], "rb") as file:
            job = json.load(file)
    module = importlib.import_module(COMMANDS[job["command"]], __package__)
    warnings.showwarning = lambda message, *_, **__: note(f"warning: {message}")
    sys.excepthook = lambda *error: note("".join(traceback.format_exception(*error)).rstrip())
    report_failure: Callable[[str], None] = note
    try:
        if job["command"] == "archive":
            report_failure = start_logging()
        status = run_asking(partial(module.run_command, None if job["command"] == "delta_log" else connect()), job)
    except (StoaError, OSError) as error:
        report_failure(f"stoa: {message_of(error)}")
        if job["command"] == "rollback" and isinstance(error, StoaError):
            write_error_file(error)
        return 1
    except KeyboardInterrupt:
        return _INTERRUPTED
    return status


if __name__ == "__main__":
    exit_status = main()
    sys.stdout.flush()
    sys.stderr.flush()
    # A normal exit would wait for threads that may still be blocked on storage.
    os._exit(exit_status)
