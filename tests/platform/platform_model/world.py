"""The system under test: two clusters with their archivers and Kafka workers, and a client that stays open."""

import itertools
import shutil
import signal
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import cache
from pathlib import Path

import stoa
from consequences import acceptance_in
from documents import Document
from node_processes import Process, stop
from recovery_cluster import Cluster, Response, Result
from testbed import Testbed
from waiting import poll, until

from . import catalog
from .model import CLUSTERS, HOME, KEYS, MEMBER, PROJECTS, Column, Event, Model, now, project_of
from .violation import Invariant, Violation


class Refused(Exception):
    """A command failed where that is allowed. The model is unchanged, and the platform must be too."""


class LocalRead(list[int | None]):
    """A column from any replica, whose reported staleness says that it has the writes up to `as_of`."""

    as_of: datetime


class World:
    def __init__(self, testbed: Testbed, model: Model, patience: float) -> None:
        self.testbed, self.model, self.patience = testbed, model, patience
        config = {"start": False, "clocks": "clocks" in model.themes, "rebuild_after_s": 1}
        self.clusters = {name: testbed.cluster(name, **config) for name in CLUSTERS}
        for cluster in self.clusters.values():
            cluster.env["PYTHONFAULTHANDLER"] = "1"
        self.home, self.member = self.clusters[HOME], self.clusters[MEMBER]
        # What the operator has seen during the current action.
        self.transcript: list[str] = []
        # The values of each group and feature, by when they were confirmed. A lagging replica may still serve them.
        self.confirmed: dict[tuple[str, str], dict[datetime, Column]] = {}
        self.written: dict[int | None, Event] = {}
        self.member.launch()
        self.home.up()
        self.member.wait_until_healthy()
        for name, cluster in self.clusters.items():
            cluster.apply(*catalog.standalone_definitions(model, model.snapshot().groups_in(name)))
        until(lambda: self.member.join(self.home), lambda result: result.code == 0)
        self.home.apply(*catalog.definitions(model))
        self.owner_keys: dict[str, str] = {}
        self.reader_keys: dict[str, tuple[str, str]] = {}
        self._key_numbers = itertools.count()
        self.issue_keys()
        self.revoked_keys: list[tuple[str, str, str]] = []
        self.revoked_principals: list[str] = []
        self.client = self.home.client()
        self.view, self.group = cache(self.client.view), cache(self.client.group)
        self.writer = cache(lambda name: self.client.group(name).buffered_writer(timeout=60))
        self.kafka = testbed.kafka() if "kafka" in model.themes else None
        self.workers: dict[tuple[str, str], Process] = {}
        self.start_workers()

    def start_workers(self) -> None:
        """Starts those that were never started or were killed. One that exits by itself stays down."""
        for name, cluster in self.clusters.items():
            if "history" in self.model.themes and (name, "archiver") not in self.workers:
                self.workers[name, "archiver"] = cluster.archiver()
            if self.kafka and (name, "ingest") not in self.workers:
                program = shutil.which("stoa-ingest")
                assert program, "the kafka theme needs stoa-ingest on the PATH"
                arguments = "ingest", "--brokers", self.kafka.address
                self.workers[name, "ingest"] = cluster.spawn("ingest", *arguments, env={"STOA_INGEST_PROGRAM": program})

    def abort_workers(self) -> None:
        """For diagnosis: names the workers that have exited, and makes archivers log the stacks of their threads."""
        for (cluster, name), process in self.workers.items():
            if process.poll() is not None:
                self.transcript.append(f"the {name} of {cluster} has exited with status {process.returncode}")
            elif name == "archiver":
                stop(process, signal.SIGABRT)

    def issue_keys(self) -> None:
        for project in (*PROJECTS, "ads"):
            self.owner_keys[project] = self.home.key(f"app{next(self._key_numbers)}", project, "owner")
        for project in PROJECTS:
            self.issue_reader_key(project)

    def issue_reader_key(self, project: str) -> None:
        name = f"reader{next(self._key_numbers)}"
        self.reader_keys[project] = name, self.home.key(name, project)

    def owner(self, group: str) -> Cluster:
        return self.clusters[self.model.owner_of(group)]

    def backups(self, cluster: Cluster) -> Path:
        return Path(self.testbed.backups, cluster.name)

    def run(self, cluster: Cluster, *arguments: object) -> Result:
        result = cluster.run(*arguments)
        self.transcript.append(f"{cluster.name}$ stoa {' '.join(map(str, arguments))}\n{result.output}")
        return result

    def must(self, cluster: Cluster, *arguments: object) -> str:
        code, output = self.run(cluster, *arguments)
        if code:
            raise Violation(Invariant.HEALTH, f"a valid command failed: {self.transcript[-1]}")
        return output

    def attempt(self, cluster: Cluster, *arguments: object) -> str:
        code, output = self.run(cluster, *arguments)
        if code:
            raise Refused(self.transcript[-1])
        return output

    def accepting(self, cluster: Cluster, *arguments: object) -> None:
        """Runs a command, and again with the acceptance that its refusal names."""
        if (first := self.run(cluster, *arguments)).code:
            if not (option := acceptance_in(first.output)):
                raise Violation(Invariant.HEALTH, f"a valid command failed: {self.transcript[-1]}")
            self.must(cluster, *arguments, option)

    def apply(self) -> None:
        """Makes the catalog match the model, like a deployment from Git."""
        self.accepting(self.home, "apply", "--delete", self.home.definitions(*catalog.definitions(self.model)))
        self.model.revoked.clear()

    def export(self, cluster: Cluster | None = None) -> catalog.Exported:
        directory = self.home.dir / "export"
        shutil.rmtree(directory, ignore_errors=True)
        self.must(cluster or self.home, "export", directory)
        return catalog.parse("\n---\n".join(file.read_text() for file in directory.rglob("*.yaml")))

    def rows(self, events: Iterable[Event]) -> list[Document]:
        rows: dict[int, Document] = {}
        for event in events:
            self.written[event.value] = event
            row = rows.setdefault(event.key, {"customer_id": event.key, "at": event.at.isoformat()})
            row[event.feature] = event.value
        return list(rows.values())

    def post(self, cluster: Cluster, group: str, events: list[Event], node: int | None = None) -> Response:
        key = self.owner_keys[project_of(group)]
        return cluster.http(f"/v1/groups/{group}@1/write", {"rows": self.rows(events)}, key, node)

    def write(self, group: str, events: list[Event]) -> None:
        self.send(group, "write", {"rows": self.rows(events)})
        self.model.add(group, events)

    def send(self, group: str, operation: str, body: Document) -> None:
        """Resends until the request is acknowledged, so that its outcome is known."""
        path, key = f"/v1/groups/{group}@1/{operation}", self.owner_keys[project_of(group)]
        response = poll(lambda: self.owner(group).http(path, body, key), lambda r: r.status == 200, self.patience)
        if response.status != 200:
            raise Violation(Invariant.HEALTH, f"{group} accepts no {operation}s: {response}")

    @contextmanager
    def flushing(self, group: str) -> Iterator[stoa.BufferedWriter]:
        """A buffered writer that stays open."""
        try:
            yield (writer := self.writer(f"{group}@1"))
            writer.flush()
        except stoa.StoaError as error:
            raise Violation(Invariant.HEALTH, f"the open buffered writer cannot write {group}: {error!r}") from error

    def read_http(self, cluster: Cluster, view: str, key: str | None = None) -> Column | str:
        """A linearizable read of all keys, or the reason why there is no result."""
        nodes = sorted(cluster.processes)
        key = key or self.owner_keys[project_of(view)]
        values = cluster.read(view, KEYS, key=key, node=nodes[self.model.serial % len(nodes)])
        if isinstance(values, str) or {"unavailable", "stale"} & set(values):
            return str(values)
        return [None if isinstance(value, str) else value for value in values]

    def read_native(self, view: str) -> Column | str:
        started = now()
        try:
            answer = self.view(f"{view}@1").get(list(KEYS), timeout=1)
        except stoa.StoaError as error:
            return repr(error)
        ((feature, values),) = answer.to_dict().items()
        read = LocalRead(values)
        read.as_of = started - max(filter(None, answer.age(feature)), default=timedelta())
        return read
