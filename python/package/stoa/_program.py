"""Runs the bundled `stoa` binary, which loads files. Its results, progress and errors arrive as JSON."""

import json
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from ._settings import Settings
from ._temporary import message_file
from .errors import InvalidInput, StoaError, Unavailable, _from_code, _from_refusal, _in_python_terms

PROGRAM = Path(__file__).with_name("bin") / "stoa"

_POLL_S = 0.02


@dataclass(frozen=True)
class ProcessResult:
    status: int
    output: str
    stderr: str
    """Shown to the user if there is no `failure`, as after a crash or a usage error."""
    failure: str
    """The JSON that the binary wrote to STOA_ERROR_FILE, if any."""

    def original_message(self) -> str:
        if self.failure:
            return str(json.loads(self.failure)["message"])
        return self.stderr.strip() or f"stoa exited with status {self.status}"

    def message(self, names: Mapping[str, str]) -> str:
        return _in_python_terms(self.original_message(), names)

    def error(self, names: Mapping[str, str]) -> StoaError:
        if not self.failure:
            return (Unavailable if self.status < 0 else InvalidInput)(self.message(names))
        failure = json.loads(self.failure)
        if refusal := failure.get("refusal"):
            return _from_refusal(refusal)
        return _from_code(self.message(names), failure["code"], Unavailable if failure["unavailable"] else InvalidInput)


def run(settings: Settings, arguments: Sequence[str], poll: Callable[[], None] = lambda: None) -> ProcessResult:
    """Calls `poll` periodically and after the program exits. Any exception, including one from `poll`, kills it."""
    with ExitStack() as stack:
        output, errors, failure = (stack.enter_context(message_file()) for _ in range(3))
        environment = settings.environment() | {"STOA_ERROR_FILE": failure.name}
        process = subprocess.Popen(
            [PROGRAM, *arguments], stdin=subprocess.DEVNULL, stdout=output, stderr=errors, env=environment
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        while process.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                process.wait(_POLL_S)
            poll()
        output.seek(0)
        errors.seek(0)
        return ProcessResult(process.returncode, output.read(), errors.read(), failure.read())
