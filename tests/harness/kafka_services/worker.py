"""A `stoa ingest` process."""

import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kafka_services.tools import program


class Worker:
    def __init__(self, name: str, arguments: list[str], env: dict[str, str], directory: Path) -> None:
        self.name = name
        self.log_file = directory / f"worker-{name}.log"
        self.killed = False
        command = [program("STOA_PROGRAM"), "ingest", "--name", name, *arguments]
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def check(self) -> None:
        assert self.killed or self.process.poll() is None, (
            f"worker {self.name} exited with {self.process.returncode}: {self.log()}"
        )

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        self.check()
        self.killed = True
        self.process.send_signal(number)
        assert self.process.wait(90) == 0

    def kill(self) -> None:
        self.killed = True
        self.process.kill()
        self.process.wait()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def log(self) -> str:
        return self.log_file.read_text(errors="replace")

    def peak_memory_mib(self) -> int:
        return int(re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{self.process.pid}/status").read_text())[0]) // 1024
