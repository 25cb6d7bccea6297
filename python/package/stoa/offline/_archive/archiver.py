"""`stoa archive`: runs a thread for each feature group with history, and reports their status to the cluster."""

from __future__ import annotations

import logging
import os
import signal
import socket
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from ..._client import Client
from ..._link import Link
from ...errors import Forbidden, InvalidInput, StoaError, Unavailable
from .sweeper import Sweeper
from .takeover_finisher import TakeoverFinisher

if TYPE_CHECKING:
    from .group_archiver import GroupArchiver

REPORT_EVERY_S = 4.0

_POLL_S = 0.2
_IDLE_POLL_S = 0.5
_BACKLOG_POLL_S = 0.5
_STOP_WAIT_S = 30.0

log = logging.getLogger("stoa.archive")


@dataclass(frozen=True)
class Options:
    to: str
    groups: Sequence[str] = ()
    """Empty for every feature group with history that the caller may archive."""
    adopt: Sequence[str] = ()
    interval: float = 60.0
    """Seconds between commits while few rows arrive."""
    once: bool = False
    name: str = field(default_factory=lambda: f"{socket.gethostname()}-{os.getpid()}")


class Archiver:
    def __init__(self, link: Link, options: Options) -> None:
        self._link, self._options = link, options
        self._workers: dict[int, GroupArchiver] = {}
        self._unreachable = False
        self.stopping = threading.Event()

    def run(self) -> list[str]:
        """Runs until `stopping` is set or, with `once`, until everything is archived.

        Returns each feature group that was not archived completely, with the reason.
        """
        if self._options.once:
            return self._archive() + self._finish_takeovers()
        finisher = TakeoverFinisher(self._link, self._options.adopt)
        threading.Thread(target=finisher.run, args=(self._active, self.stopping), name="takeovers", daemon=True).start()
        return self._archive()

    def _archive(self) -> list[str]:
        threading.Thread(target=self._watch_backlog, name="backlog", daemon=True).start()
        sweeper = Sweeper(self._link, self._options.name, self._options.interval)
        if not self._options.once:
            threading.Thread(target=sweeper.run, args=(self.stopping,), name="erasures", daemon=True).start()
        self._poll()
        while not self.stopping.wait(_POLL_S if self._workers else _IDLE_POLL_S):
            if not self._options.once:
                self._poll()
            elif not any(worker.is_alive() for worker in self._workers.values()):
                sweeper.sweep(due_only=False)
                break
        self.stopping.set()
        end = time.monotonic() + _STOP_WAIT_S
        for worker in self._workers.values():
            worker.stopping.set()
        for worker in self._workers.values():
            worker.join(max(end - time.monotonic(), 0))
        return [f"{one.group}: {one.problem or 'interrupted'}" for one in self._workers.values() if not one.is_complete]

    def _active(self) -> list[Mapping[str, Any]]:
        statuses = (worker.status for worker in list(self._workers.values()) if not worker.stopping.is_set())
        return [one for one in statuses if one["archiver"] == self._options.name and not one["problem"]]

    def _finish_takeovers(self) -> list[str]:
        """For `once`. A rebuild or refill needs a running archiver."""
        pending = [one.status for one in self._workers.values() if one.is_complete and one.status.get("takeover")]
        if not pending:
            return []
        running = Archiver(self._link, replace(self._options, groups=[one["group"] for one in pending], once=False))
        thread = threading.Thread(target=running._archive, name="archiver", daemon=True)
        thread.start()
        try:
            finisher = TakeoverFinisher(self._link, self._options.adopt)
            return [f"{one['group']}: {problem}" for one in pending if (problem := finisher.attempt(one))]
        finally:
            running.stopping.set()
            thread.join()

    def check(self) -> None:
        """Fails if the options cannot work."""
        from .._tables.locate import statuses_of
        from .._tables.storage import Storage

        if not self._options.interval > 0:
            raise InvalidInput(f"--interval is {self._options.interval}; expected a positive number of seconds")
        # A feature group to adopt may not have been created or restored yet.
        awaited = () if self._options.once else self._options.adopt
        names = [name for name in (*self._options.groups, *self._options.adopt) if name not in awaited]
        for name, status in statuses_of(self._link, names).items():
            if status["cluster"] != self._link.connection().cluster_id():
                raise InvalidInput(f"{name} is in another cluster of the federation; archive it with that one's seeds")
            if not status["may_archive"]:
                raise _denied([name])
        storage, probe = Storage(self._options.to), f".stoa-probe-{os.urandom(8).hex()}"
        try:
            storage.write(probe, b"probe")
        except FileNotFoundError as error:
            raise Unavailable(f"cannot write to {storage}: {error}") from None
        storage.delete(probe)

    def _poll(self) -> None:
        try:
            statuses = self._link.connection().histories()
        except StoaError as error:
            if self._options.once:
                raise
            if not self._unreachable:
                log.warning("cannot list the feature groups with history: %s", error)
            self._unreachable = True
            return
        self._unreachable = False
        names = self._options.groups
        wanted = {
            one["group_id"]: one for one in statuses if one["may_archive"] and one["group"] in (names or [one["group"]])
        }
        for group_id, worker in list(self._workers.items()):
            if group_id not in wanted:
                worker.stopping.set()
            if not worker.is_alive():
                del self._workers[group_id]
        for group_id, status in wanted.items():
            if group_id not in self._workers:
                # Imported late, so that a local cluster without history does not load Arrow and Delta Lake.
                from .group_archiver import GroupArchiver

                self._workers[group_id] = GroupArchiver(self._link, self._options, status)
                self._workers[group_id].start()
            worker = self._workers[group_id]
            if status.get("takeover") not in (None, worker.status.get("takeover")):
                # The next worker chooses the table again.
                worker.stopping.set()
            else:
                worker.status = status

    def _watch_backlog(self) -> None:
        while not self.stopping.wait(_BACKLOG_POLL_S):
            if workers := dict(self._workers):
                with suppress(StoaError):
                    backlog = self._link.connection().history_backlog()
                    for group_id, worker in workers.items():
                        worker.backlog = backlog.get(group_id, 0.0)


def _denied(names: Sequence[str]) -> Forbidden:
    return Forbidden(f"archiving {', '.join(names)} needs the writer or owner role and access to all features")


def run_command(client: Client, job: Mapping[str, Any]) -> int:
    given = {name: job[name] for name in Options.__annotations__ if job.get(name) is not None}
    archiver = Archiver(client._link, Options(**given))
    if job.get("check", True):
        archiver.check()
    statuses = client._link.connection().histories()
    if not statuses:
        log.info("no feature group has history yet; add `history: true` to a definition")
    if not job.get("groups") and (denied := [one["group"] for one in statuses if not one["may_archive"]]):
        if job.get("once") and len(denied) == len(statuses):
            raise _denied(denied)
        log.warning("%s", _denied(denied))
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: threading.Thread(target=archiver.stopping.set).start())
    problems = archiver.run()
    if problems and job.get("once"):
        raise StoaError("\n".join(problems))
    return 0
