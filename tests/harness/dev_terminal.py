"""`stoa dev` as a user runs it in a terminal, with the processes that it starts."""

import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from waiting import WAIT_SECONDS_MAX, until


class DevTerminal:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self._log = process, log

    def output(self) -> str:
        return self._log.read_text()

    def children(self) -> dict[int, str]:
        """The command line of each child process, by its ID."""
        return {pid: line for pid, (parent, line) in running_processes().items() if parent == self.process.pid}

    def child(self, text: str) -> int:
        """Waits for the child whose command line contains `text`."""
        [pid] = until(lambda: [pid for pid, line in self.children().items() if text in line])
        return pid

    def stop(self, number: signal.Signals = signal.SIGINT) -> int:
        """Signals the process group as a terminal does, and waits until the children have exited too."""
        children = self.children()
        os.killpg(self.process.pid, number)
        status = self.process.wait(WAIT_SECONDS_MAX)
        until(lambda: children.keys() & running_processes().keys(), lambda left: not left)
        return status


@contextmanager
def dev_terminal(
    program: str | Path, *options: str, directory: Path = Path(), variables: Mapping[str, str] | None = None
) -> Iterator[DevTerminal]:
    """Starts `stoa dev` in `directory`, and waits for its instructions."""
    log, command = directory.absolute() / "terminal.log", [program, "dev", *options]
    environment = {**os.environ, **(variables or {})}
    with (
        log.open("wb") as out,
        subprocess.Popen(
            command, cwd=directory, env=environment, stdout=out, stderr=out, start_new_session=True
        ) as process,
    ):
        terminal = DevTerminal(process, log)
        try:
            until(terminal.output, lambda output: "Ctrl-C" in output or process.poll() is not None)
            assert process.poll() is None, terminal.output()
            yield terminal
        finally:
            process.kill()


def running_processes() -> dict[int, tuple[int, str]]:
    """The parent and the command line of each process that has not exited."""
    table = subprocess.check_output(["ps", "-Aww", "-opid=", "-oppid=", "-ostate=", "-oargs="], text=True)
    rows = (line.split(maxsplit=3) for line in table.splitlines())
    return {int(pid): (int(parent), "".join(line)) for pid, parent, state, *line in rows if not state.startswith("Z")}
