"""Finding and running programs, and waiting for conditions."""

import os
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

from waiting import poll

REPOSITORY = Path(__file__).resolve().parents[3]
# Only a hang should reach this, even on a busy machine.
WAIT_SECONDS_MAX = 300


class CommandError(Exception):
    """A program exited with an error. The message includes its output."""


def extend_path() -> None:
    directory = Path(os.environ.get("STOA_KUBERNETES_TOOLS") or REPOSITORY / "target/kubernetes/bin")
    os.environ["PATH"] = f"{directory.absolute()}:{os.environ['PATH']}:/usr/sbin:/sbin"


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the standard output, or raises `CommandError`."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    if done.returncode:
        raise CommandError(f"{shlex.join(map(str, command))}: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for[T](what: str, condition: Callable[[], T | None], seconds: float = WAIT_SECONDS_MAX) -> T:
    """Returns the first true value of `condition`."""
    if not (value := poll(condition, seconds=seconds, interval=0.3)):
        raise TimeoutError(f"waited {seconds} s for {what}")
    return value


def tail(path: Path, lines: int = 20) -> str:
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:])
