"""Helpers that many tests share."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import stoa

Define = Callable[..., tuple[stoa.Group, stoa.View]]


def eventually(holds: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < end, "it never held"
        time.sleep(0.05)


def process_of(directory: Path) -> int:
    return int((directory / "lock").read_text())


def state_of(process: int | str) -> str:
    try:
        return Path(f"/proc/{process}/stat").read_text().rsplit(") ", 1)[1][0]
    except OSError:
        return "Z"


@contextmanager
def frozen(client: stoa.LocalClient) -> Iterator[Callable[[], None]]:
    """Pauses the cluster until the block ends, or until the yielded function is called."""
    process = process_of(client.directory)
    os.kill(process, signal.SIGSTOP)
    try:
        eventually(lambda: all(state_of(thread) in "TZ" for thread in os.listdir(f"/proc/{process}/task")))
        yield lambda: os.kill(process, signal.SIGCONT)
    finally:
        os.kill(process, signal.SIGCONT)


@contextmanager
def local_cluster(directory: str | Path) -> Iterator[stoa.LocalClient]:
    """Runs a local cluster and its archiver until the block ends."""
    client = stoa.local(directory)
    try:
        yield client
    finally:
        client.stop()


def another(client: stoa.Client) -> stoa.Client:
    """A second connection, for changes that the first must find out about by itself."""
    return stoa.connect(client.seeds, certs=client.certs)


def variables(client: stoa.Client) -> dict[str, str]:
    return os.environ | {"STOA_SEEDS": ",".join(client.seeds), "STOA_CERTS": client.certs}


def command(client: stoa.Client, *arguments: str) -> str:
    return subprocess.check_output(
        [Path(sys.executable).with_name("stoa"), *arguments], env=variables(client), text=True
    )


def table_problems(client: stoa.Client, group: stoa.Group, reason: str = "table") -> list[str]:
    """How data health says that a feature group differs from its Delta tables."""
    arguments = [Path(sys.executable).with_name("stoa"), "health", "--group", group.name, "--json"]
    report = json.loads(subprocess.run(arguments, env=variables(client), stdout=subprocess.PIPE, check=False).stdout)
    return [problem["cause"] for problem in report["problems"] if problem["reason"] == reason]


def python_with_older_package(directory: Path) -> str:
    """An interpreter whose `stoa` package lacks the newer modules."""
    (directory / "older/stoa/offline").mkdir(parents=True)
    (directory / "older/stoa/__init__.py").touch()
    python = directory / "older/python"
    python.write_text(f'#!/bin/sh\nPYTHONPATH="{python.parent}" exec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    return str(python)
