"""Runs the program `stoa`, which handles definitions and loads files."""

import json
import os
import re
import select
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from ._settings import Settings
from .errors import InvalidInput, StoaError, Unavailable, _from_code, _from_message

PROGRAM = Path(__file__).with_name("bin") / "stoa"

_LOOK_EVERY_S = 0.02
# The end of standard error is kept: hours of a progress bar may come before the message.
_SAID_BYTES_MAX = 1 << 20
_OPTIONS = {
    r"--on-bad (\w+)": r'on_bad="\1"',
    r"--no-wait-for-history": "wait_for_history=False",
    r"--(include|exclude) (\w+)": r'\1="\2"',
    r"--ignore-unknown": "ignore_unknown=True",
    r'--(map|unit) "([^"]*)=([^"=]*)"': r'\1={"\2": "\3"}',
    r"--(dates|decimal) (\w+-first|point|comma)": r'\1="\2"',
}


@dataclass(frozen=True)
class Ended:
    status: int
    output: str
    said: str
    failure: str
    """The JSON that the binary wrote to STOA_ERROR_FILE, if any."""

    def message(self, names: Mapping[str, str]) -> str:
        message = self.said.split("stoa: ", 1)[-1].strip() or f"stoa exited with status {self.status}"
        return in_python_terms(message, names)

    def error(self, names: Mapping[str, str]) -> StoaError:
        message = self.message(names)
        if not self.failure:
            return _from_message(message, Unavailable if self.status < 0 else InvalidInput)
        failure = json.loads(self.failure)
        if failure["unavailable"] and not failure["code"]:
            # A failed batch of a load has its code only in the message.
            return _from_message(message, Unavailable)
        return _from_code(message, failure["code"], Unavailable if failure["unavailable"] else InvalidInput)


def in_python_terms(message: str, names: Mapping[str, str]) -> str:
    """The message with keyword arguments in place of flags, and with `names` in place of files."""
    for name, shown in names.items():
        message = message.replace(name, shown)
    for option, argument in _OPTIONS.items():
        message = re.sub(option, argument, message)
    return message


def run(settings: Settings, arguments: Sequence[str], watch: Callable[[str], None] | None = None) -> Ended:
    """`watch` is shown the end of standard error all the while. Any exception, also its own, ends the program."""
    with ExitStack() as stack:
        output = stack.enter_context(tempfile.TemporaryFile())
        failure = stack.enter_context(tempfile.NamedTemporaryFile("r"))
        ours, theirs = _terminal() if watch else os.pipe()
        stack.callback(os.close, ours)
        stack.callback(os.close, theirs)
        environment = settings.environment() | {"TERM": "xterm", "STOA_ERROR_FILE": failure.name}
        environment.pop("NO_COLOR", None)  # it hides the bar
        process = subprocess.Popen(
            [PROGRAM, *arguments], stdin=subprocess.DEVNULL, stdout=output, stderr=theirs, env=environment
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        said = _listen(process, ours, watch)
        output.seek(0)
        return Ended(process.returncode, output.read().decode(), said, failure.read())


def _terminal() -> tuple[int, int]:
    """The program tells its progress to a terminal alone. Where a container has none, it works in silence."""
    try:
        return os.openpty()
    except OSError:
        return os.pipe()


def _listen(process: subprocess.Popen[bytes], source: int, watch: Callable[[str], None] | None) -> str:
    said, poll = bytearray(), select.poll()
    poll.register(source, select.POLLIN)
    # The end of the stream is no sign: a child that another thread forks holds it open.
    while True:
        has_ended = process.poll() is not None
        if poll.poll(_LOOK_EVERY_S * 1000):
            said += os.read(source, 1 << 16)
            del said[:-_SAID_BYTES_MAX]
        elif has_ended:
            return _plain(said)
        if watch:
            watch(_plain(said[-1000:]))


def _plain(said: bytearray) -> str:
    return re.sub(r"\x1b\[[\d;]*[A-Za-z]|\r", "", said.decode(errors="replace"))
