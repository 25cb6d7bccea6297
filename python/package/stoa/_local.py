"""`stoa.local`: starts and stops a `stoa dev` cluster on this machine."""

import atexit
import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import IO

from ._buffer import close_all_buffers
from ._client import Client
from ._dev_directory import DEV_DIRECTORY, dev_cluster_settings, has_running_node, is_locked, locked
from ._os import exit_pipe
from ._program import PROGRAM
from .errors import InvalidInput, StoaError, Unavailable

HISTORY_DIRECTORY = "stoa-history"

_LOG = "dev.log"
_READY = "dev-ready.json"
_ARCHIVER_LOG = "archive.log"
_ARCHIVER_LOCK = "archive.lock"
_OFFLINE_PACKAGES = ("deltalake", "duckdb")
# This is longer than `stoa dev` waits for its nodes, so that its own error message reaches the user.
_WAIT_S_MAX = 90.0
_POLL_S = 0.02

# The clusters that exit together with the process that started them, by that process's ID and their directory.
_tied: dict[tuple[int, Path], subprocess.Popen[bytes]] = {}


def local(
    directory: str | os.PathLike[str] = DEV_DIRECTORY,
    *,
    keep: bool = False,
    fresh: bool = False,
    brokers: str | None = None,
) -> LocalClient:
    """Connects to the cluster running in `directory`, or starts one. Its data persists there between runs.

    A cluster started by this call stops when this process exits for any reason, unless `keep` is set. `fresh` deletes
    its existing data. With the `offline` extra, it runs as `stoa dev --all`, which archives history to a subdirectory.
    With `brokers` (HOST:PORT, separated by commas), it also runs a Kafka worker.
    """
    cluster_dir = Path(directory).expanduser().resolve()
    cluster_dir.mkdir(parents=True, exist_ok=True)
    with locked(cluster_dir, fcntl.LOCK_EX):
        lacks_worker = brokers is not None and brokers != _read_ready_file(cluster_dir).get("brokers")
        if (keep or fresh or lacks_worker) and (own := _tied.pop((os.getpid(), cluster_dir), None)):
            _terminate(own)
        if not _is_running(cluster_dir):
            _wait_for_archiver(cluster_dir)
            if fresh and (cluster_dir / HISTORY_DIRECTORY).exists():
                shutil.rmtree(cluster_dir / HISTORY_DIRECTORY)
            _start(cluster_dir, keep=keep, fresh=fresh, brokers=brokers)
        elif fresh:
            raise InvalidInput(
                f"the cluster in {cluster_dir} is running and may be in use; stop() it to use fresh=True"
            )
        elif lacks_worker:
            raise InvalidInput(
                f"the cluster in {cluster_dir} is running without a Kafka worker for {brokers}; "
                "stop() it to use these brokers"
            )
        _wait(lambda: _is_ready(cluster_dir), f"the cluster in {cluster_dir} is not ready")
        client = LocalClient(cluster_dir)
        _attach_archiver(cluster_dir)
        return client


class LocalClient(Client):
    """A client of the cluster in `directory`. `console` is the console URL, if it is known."""

    def __init__(self, directory: Path) -> None:
        settings = dev_cluster_settings(directory)
        if settings is None:
            raise InvalidInput(f"the cluster in {directory} was not created by `stoa dev`; use stoa.connect()")
        super().__init__(settings)
        self.directory = directory
        self.console: str | None = _read_ready_file(directory).get("console")

    def stop(self) -> None:
        """Stops the cluster, even if another process started it. Its data is kept."""
        try:
            self.close()
        finally:
            self._stop_cluster()

    def _stop_cluster(self) -> None:
        with locked(self.directory, fcntl.LOCK_EX):
            if _is_running(self.directory):
                with suppress(ProcessLookupError):
                    os.kill(int((self.directory / "lock").read_text()), signal.SIGTERM)
                _wait(lambda: not _is_running(self.directory), f"the cluster in {self.directory} has not stopped")
            _wait_for_archiver(self.directory)

    def _idle_history(self) -> list[Path]:
        destination = self.directory / HISTORY_DIRECTORY
        has_tables = any(destination.glob("*/*/_delta_log"))
        return [destination] if has_tables and not self._link.connection().histories() else []

    def __repr__(self) -> str:
        state = ", closed" if self._link.is_closed else f", console at {self.console}" if self.console else ""
        return f"<stoa.LocalClient of {self.directory}{state}>"


def _start(cluster_dir: Path, *, keep: bool, fresh: bool, brokers: str | None) -> None:
    tie = [] if keep else [sys.executable, "-IS", str(Path(__file__).with_name("_tied.py"))]
    command = [*tie, str(PROGRAM), "dev", f"--dir={cluster_dir}", *["--fresh"] * fresh]
    if _has_offline_extra():
        command.append("--all")
    if brokers is not None:
        command.append(f"--brokers={brokers}")
    log, ready = cluster_dir / _LOG, cluster_dir / _READY
    ready.unlink(missing_ok=True)
    started: Future[subprocess.Popen[bytes]] = Future()
    threading.Thread(target=_run_cluster, args=(command, log, started), name="stoa dev", daemon=True).start()
    process = started.result()
    try:
        _wait(lambda: process.poll() is not None or ready.exists(), f"cluster not ready (see {log})")
        if process.returncode is not None:
            raise StoaError(f"the cluster in {cluster_dir} did not start: {log.read_text(errors='replace').strip()}")
    except BaseException:
        _terminate(process)
        raise
    if not keep:
        _tied[os.getpid(), cluster_dir] = process


def _run_cluster(command: list[str], log: Path, started: Future[subprocess.Popen[bytes]]) -> None:
    """Starts the cluster and waits for it to exit.

    `_tied.py` kills the cluster when its standard input ends, which happens when this process exits.
    """
    try:
        with exit_pipe() as stdin:
            with log.open("wb") as out:
                process = _spawn(command, stdin, out)
            started.set_result(process)
            process.wait()
    except Exception as error:
        started.set_exception(error)


def _attach_archiver(cluster_dir: Path) -> None:
    """Adds an archiver to a cluster that runs without `--all`. It inherits the lock, and exits with the cluster."""
    if not _has_offline_extra():
        return
    with (cluster_dir / _ARCHIVER_LOCK).open("a+b") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        with (cluster_dir / _ARCHIVER_LOG).open("ab") as log:
            process = _spawn([str(PROGRAM), "dev", f"--dir={cluster_dir}", "--attach-archiver"], lock.fileno(), log)
    threading.Thread(target=process.wait, name="stoa archive", daemon=True).start()


def _spawn(command: list[str], stdin: int, log: IO[bytes]) -> subprocess.Popen[bytes]:
    # The archiver needs this interpreter's packages, even if a notebook has modified its path.
    specs = map(find_spec, ("stoa", *_OFFLINE_PACKAGES))
    roots = [str(Path(spec.origin).absolute().parents[1]) for spec in specs if spec and spec.origin]
    path = os.pathsep.join([*filter(os.path.isabs, sys.path[1:]), *roots])
    environment = os.environ | {"STOA_PYTHON": sys.executable, "PYTHONPATH": path}
    if kafka_config := environment.get("STOA_KAFKA_CONFIG"):
        environment["STOA_KAFKA_CONFIG"] = os.path.abspath(kafka_config)
    return subprocess.Popen(
        command,
        stdin=stdin,
        stdout=log,
        stderr=log,
        env=environment,
        # Interrupting a notebook cell must not send it SIGINT.
        start_new_session=True,
    )


def _has_offline_extra() -> bool:
    return all(map(find_spec, _OFFLINE_PACKAGES))


def _read_ready_file(cluster_dir: Path) -> dict[str, str | None]:
    try:
        return dict(json.loads((cluster_dir / _READY).read_bytes()))
    except FileNotFoundError:
        return {}


def _wait_for_archiver(cluster_dir: Path) -> None:
    _wait(lambda: not _is_running(cluster_dir, _ARCHIVER_LOCK), f"the archiver of {cluster_dir} has not stopped")


def _terminate(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    with suppress(subprocess.TimeoutExpired):
        process.wait(10)
    process.kill()
    process.wait()


@atexit.register
def _terminate_all() -> None:
    close_all_buffers()
    for (owner, _), process in list(_tied.items()):
        if owner == os.getpid():
            _terminate(process)


def _is_running(cluster_dir: Path, lock: str = "lock") -> bool:
    return is_locked(cluster_dir / lock)


def _is_ready(cluster_dir: Path) -> bool:
    """The file alone may be left from the previous run, or from the original of a copy."""
    return has_running_node(cluster_dir) and (cluster_dir / _READY).exists()


def _wait(is_done: Callable[[], bool], otherwise: str) -> None:
    end = time.monotonic() + _WAIT_S_MAX
    while not is_done():
        if time.monotonic() > end:
            raise Unavailable(f"{otherwise} after {_WAIT_S_MAX:.0f} s")
        time.sleep(_POLL_S)
