"""Starts and stops the `stoa` processes of a test cluster. Every launcher in this directory builds on it."""

import os
import signal
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

Process = subprocess.Popen[str]


def stop(process: Process, by: int = signal.SIGKILL) -> None:
    """Signals a process and waits for it to exit. If it leads a process group, the whole group gets the signal."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            send = os.killpg if os.getpgid(process.pid) == process.pid else os.kill
            send(process.pid, by)
        process.wait()
    if process.stdin:
        process.stdin.close()


class NodeProcesses:
    """The processes that run in one directory. Node N reads `node-N.yaml` there, and logs to `node-N.log`."""

    def __init__(self, directory: Path, program: str) -> None:
        self.dir, self.program = directory, program
        self.processes: dict[int, Process] = {}
        """The running nodes, by ID."""
        self.node_env: dict[int, dict[str, str]] = {}
        """Additional environment variables, by node ID."""
        self._cleanup = ExitStack()

    def start(self, node: int) -> None:
        """Does not wait for the node. It exits when its input closes, so it cannot outlive the tests."""
        name = f"node-{node}"
        arguments = "node", "--end-with-stdin", "--config", f"{name}.yaml"
        self.processes[node] = self.spawn(name, *arguments, env=self.node_env.get(node), stdin=subprocess.PIPE)

    def kill(self, *nodes: int, by: int = signal.SIGKILL) -> None:
        """Kills these nodes, or all."""
        for node in nodes or list(self.processes):
            stop(self.processes.pop(node), by)

    def spawn(self, log: str, *arguments: object, env: Mapping[str, str] | None = None, **options: Any) -> Process:
        """Starts `stoa` in the background. `self.log(log)` returns its output, and `options` go to `Popen`."""
        with (self.dir / f"{log}.log").open("a") as file:
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": subprocess.STDOUT}
            process = subprocess.Popen(
                [self.program, *map(str, arguments)],
                cwd=self.dir,
                env={**self.environment(), **(env or {})},
                text=True,
                **streams | options,
            )
        self._cleanup.callback(stop, process)
        return process

    def environment(self) -> Mapping[str, str]:
        """The variables that every spawned process starts with."""
        return os.environ

    def log(self, name: str) -> str:
        return (self.dir / f"{name}.log").read_text(errors="replace")

    def close(self) -> None:
        """Kills every process that was spawned, newest first."""
        self._cleanup.close()
        self.processes.clear()
