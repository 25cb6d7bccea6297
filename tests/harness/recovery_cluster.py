"""A cluster of node processes on loopback, and the ways in which users and operators reach it."""

import http.client
import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import stoa
from consequences import acceptance_in
from documents import Document, ago
from node_processes import NodeProcesses, Process, stop
from ports import free_ports
from stoa._program import PROGRAM
from waiting import WAIT_SECONDS_MAX, until


class Result(NamedTuple):
    code: int
    output: str
    """Standard output and standard error."""


class Response(NamedTuple):
    status: int
    """0 if there was no response."""
    body: str


class Cluster(NodeProcesses):
    """`config` replaces top-level fields of each node's configuration. Names of groups and views omit `@1`."""

    def __init__(self, directory: Path, name: str, history: str, partitions: int = 2, **config: Any) -> None:
        super().__init__(directory, str(PROGRAM))
        self.name, self.history, self.partitions, self.config = name, history, partitions, config
        self.id, self.nodes = os.urandom(16).hex(), (1, 2, 3)
        self._ports: dict[int, list[int]] = defaultdict(lambda: free_ports(2))
        self.seeds, self.certs = ",".join(map(self.addr, self.nodes)), str(directory / "certs")
        self.env = os.environ | {
            "STOA_SEEDS": self.seeds,
            "STOA_CERTS": self.certs,
            "STOA_PYTHON": sys.executable,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        directory.mkdir()

    # Nodes and volumes

    def addr(self, node: int) -> str:
        return f"127.0.0.1:{self._ports[node][0]}"

    def http_addr(self, node: int) -> str:
        return f"127.0.0.1:{self._ports[node][1]}"

    def start(self, node: int, **overrides: Any) -> None:
        config = {
            "cluster": {"name": self.name, "id": self.id},
            "node": node,
            "zone": "abc"[(node - 1) % 3],
            "listen": self.addr(node),
            "threads": 1,
            "data_dir": f"node-{node}",
            "tls": {"dir": "certs", "create": True},
            "bootstrap": {"partitions": self.partitions, "nodes": len(self.nodes)},
            "root": [{"node": n, "zone": "abc"[n - 1], "addr": self.addr(n)} for n in self.nodes],
            "log": {"segment_mib": 4},
            "raft": {"heartbeat_ms": 300, "election_ms_min": 1200, "election_ms_max": 1800},
            "http": {"listen": self.http_addr(node), "guests": True, "drain_s": 0},
        }
        (self.dir / f"node-{node}.yaml").write_text(json.dumps(config | self.config | overrides))
        super().start(node)

    def launch(self, **overrides: Any) -> None:
        """Starts the nodes that are not running, without waiting."""
        for node in self.nodes:
            if node not in self.processes:
                self.start(node, **overrides)

    def up(self, **overrides: Any) -> None:
        self.launch(**overrides)
        self.wait_until_healthy()

    def wait_until_healthy(self) -> None:
        self.until_ok("status")

    def lose(self, *nodes: int) -> None:
        """Kills these nodes, or all, and deletes their volumes."""
        for node in nodes or {*self.nodes, *self.processes}:
            if node in self.processes:
                self.kill(node)
            shutil.rmtree(self.dir / f"node-{node}")

    def save_volumes(self) -> None:
        self.kill()
        self.copy_volumes("node", "saved")
        self.up()

    def revert_volumes(self) -> None:
        self.kill()
        self.copy_volumes("saved", "node")
        self.up()

    def copy_volumes(self, source: str, target: str) -> None:
        for node in self.nodes:
            shutil.rmtree(self.dir / f"{target}-{node}", ignore_errors=True)
            # Nearly all of a volume is the log's reserve of zeros.
            command = "cp", "-a", "--sparse=always", f"{source}-{node}", f"{target}-{node}"
            subprocess.run(command, cwd=self.dir, check=True)

    def mock_clocks(self, library: Path) -> None:
        for node in self.nodes:
            offset = self.dir / f"clock-{node}"
            offset.write_bytes(bytes(8))
            self.node_env[node] = {"LD_PRELOAD": str(library), "CLOCK_OFFSET": str(offset)}

    def shift(self, seconds: int, *nodes: int) -> None:
        """Sets the offset of the mock clocks of these nodes, or all."""
        for node in nodes or self.nodes:
            with (self.dir / f"clock-{node}").open("r+b") as file:
                file.write(seconds.to_bytes(8, "little", signed=True))

    # The command line

    def spawn(self, log: str, *arguments: object, env: Mapping[str, str] | None = None, **options: Any) -> Process:
        """Gives each process its own session by default, so that `stop` also ends its children."""
        return super().spawn(log, *arguments, env=env, start_new_session="process_group" not in options, **options)

    def environment(self) -> Mapping[str, str]:
        return self.env

    def run(self, *arguments: object, timeout: float = 240) -> Result:
        process = self.spawn("commands", *arguments, stdout=subprocess.PIPE)
        try:
            output = process.communicate(timeout=timeout)[0].strip()
        finally:
            stop(process)
        with (self.dir / "commands.log").open("a") as file:
            print(ago(), "$ stoa", *arguments, f"\n{output}\n[exit status {process.returncode}]", file=file)
        return Result(process.returncode, output)

    def must(self, *arguments: object, **options: Any) -> str:
        code, output = self.run(*arguments, **options)
        assert code == 0, f"{arguments} exited with status {code}: {output}"
        return output

    def accepting(self, *arguments: object) -> Result:
        """Runs a command. If it is refused for its consequences, runs it again with the option that it has printed."""
        result = self.run(*arguments)
        return self.run(*arguments, option) if result.code and (option := acceptance_in(result.output)) else result

    def until_ok(self, *arguments: object) -> str:
        return until(lambda: self.run(*arguments), lambda result: result.code == 0).output

    def definitions(self, *documents: Document) -> Path:
        path = self.dir / "definitions.yaml"
        path.write_text("\n---\n".join(map(json.dumps, documents)))
        return path

    def try_apply(self, *documents: Document) -> Result:
        return self.run("apply", self.definitions(*documents))

    def apply(self, *documents: Document) -> str:
        """Waits briefly for success, because a new cluster enables features only after it has formed."""
        path = self.definitions(*documents)
        return until(lambda: self.accepting("apply", path), lambda result: result.code == 0, 20).output

    def join(self, home: Cluster, *options: str) -> Result:
        target = "--home", home.seeds, "--home-certs", home.certs
        return self.run("federation", "join", self.name, *options, "--yes", *target)

    def key(self, name: str, project: str, role: str = "reader") -> str:
        return max(self.must("key", "create", name, "--project", project, "--role", role).split(), key=len)

    def forget(self, key: int, *options: str) -> Result:
        return self.run("forget", "customer", f"customer_id={key}", "--yes", *options)

    def load(self, name: str, keys: Iterable[int], width: int, *options: str) -> Result:
        """Loads `WIDE` rows whose `n` is the key and whose `text` has `width` random characters."""
        at = ago()
        with (self.dir / "rows.csv").open("w") as file:
            file.write("customer_id,at,n,text\n")
            file.writelines(f"{key},{at},{key},x{os.urandom(width // 2).hex()}\n" for key in keys)
        return self.run("load", f"{name}@1", "rows.csv", *options)

    def partition_rows(self) -> list[list[str]]:
        rows = [line.strip("│ ").split("┆") for line in self.must("partition", "list").splitlines()]
        return [row for row in rows if len(row) > 2 and row[1].strip().isdigit()]

    def first_partition(self) -> int:
        return int(self.partition_rows()[0][1])

    # HTTP

    def http(
        self, path: str, body: object = None, key: str | None = None, node: int | None = None, deadline_ms: int = 15000
    ) -> Response:
        headers = {"Stoa-Deadline-Ms": str(deadline_ms)} | ({"Authorization": f"Bearer {key}"} if key else {})
        method, content = ("GET", None) if body is None else ("POST", json.dumps(body))
        try:
            with closing(http.client.HTTPConnection(self.http_addr(node or min(self.processes)), timeout=40)) as link:
                link.request(method, path, content, headers)
                response = link.getresponse()
                return Response(response.status, response.read().decode(errors="replace"))
        except (OSError, http.client.HTTPException) as error:
            return Response(0, repr(error))

    def try_write(self, name: str, values: Mapping[int, Any], age: float | None = 0, **options: Any) -> Response:
        """`values` maps each key to its `n`, or to a dict of features. An age of None is for `event_time: none`."""
        time = {} if age is None else {"at": ago(age)}
        rows = [
            {"customer_id": key} | time | (value if isinstance(value, dict) else {"n": value})
            for key, value in values.items()
        ]
        return self.http(f"/v1/groups/{name}@1/write", {"rows": rows}, **options)

    def write(self, name: str, values: Mapping[int, Any], age: float | None = 0, **options: Any) -> None:
        """Waits for a new definition or API key to reach the node. Use `try_write` to test availability."""
        pending = (0, 401, 404, 421, 422, 503)
        response = until(lambda: self.try_write(name, values, age, **options), lambda r: r.status not in pending, 60)
        assert response.status == 200, response

    def read(self, name: str, keys: Iterable[int], **options: Any) -> list[Any] | str:
        """Each key's value or else its status, in a list if there are several features. An error is "STATUS BODY"."""
        request = {"keys": {"customer_id": list(keys)}, "linearizable": True}
        status, body = self.http(f"/v1/views/{name}@1/read", request, **options)
        if status != 200:
            return f"{status} {body}"
        rows = json.loads(body)["rows"]
        if any("stale" in row["status"].values() for row in rows):
            # A mirror without its source marks every value. Only a local read tells whether it is absent or expired.
            status, body = self.http(f"/v1/views/{name}@1/read", {"keys": request["keys"]}, **options)
            if status != 200:
                return f"{status} {body}"
            for row, local in zip(rows, json.loads(body)["rows"], strict=True):
                for f, value in row["values"].items():
                    if row["status"][f] == "stale" and value == local["values"][f]:
                        row["status"][f] = local["status"][f]
                    elif row["status"][f] == "stale" and value is not None:
                        row["status"][f] = "present"
        return _unwrap(
            [value if row["status"][f] == "present" else row["status"][f] for f, value in row["values"].items()]
            for row in rows
        )

    def reads(
        self, name: str, expected: Mapping[int, Any], *, seconds: float = WAIT_SECONDS_MAX, **options: Any
    ) -> None:
        """Waits until `read` returns the expected value for each key."""
        until(lambda: self.read(name, expected, **options), lambda seen: seen == list(expected.values()), seconds)

    # The Python client and history

    def client(self, **options: Any) -> stoa.Client:
        return self._cleanup.enter_context(stoa.connect(self.seeds.split(","), certs=self.certs, **options))

    def archiver(self, *options: object) -> Process:
        return self.spawn("archiver", "archive", "--to", self.history, "--name", "archiver", *options)

    def archive(self, *options: object) -> Result:
        return self.run("archive", "--to", self.history, "--once", "--name", "archiver", *options)

    def train(self, view: str, labels: Iterable[tuple[int, str]], **options: Any) -> list[Any] | str:
        """The features for (key, time) labels, shaped like the result of `read`. An error is "TYPE: MESSAGE"."""
        rows = [{"customer_id": key, "t": at} for key, at in labels]
        options.setdefault("wait", False)
        options.setdefault("accept", "label-leak")
        try:
            with self.client() as client:
                made = client.view(f"{view}@1").training_set(rows, time="t", progress=False, **options)
                return _unwrap(list(row.values())[2:] for row in made.to_arrow().to_pylist())
        except stoa.StoaError as error:
            return f"{type(error).__name__}: {error}"


def _unwrap(rows: Iterable[list[Any]]) -> list[Any]:
    return [row[0] if len(row) == 1 else row for row in rows]
