"""Three real nodes with HTTP ports on loopback. STOA_PROGRAM names the program."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self, TypeVar

import requests

from consequences import acceptance_in
from node_processes import NodeProcesses
from ports import free_ports
from waiting import poll

REPOSITORY = Path(__file__).resolve().parents[2]
NODES = (1, 2, 3)
T = TypeVar("T")


def until(what: str, look: Callable[[], T | None], limit_s: float = 90) -> T:
    """Waits until `look` gives something that is true."""

    def observe() -> T | None:
        try:
            return look()
        except requests.ConnectionError:
            return None

    found = poll(observe, seconds=limit_s, interval=0.1)
    assert found, f"waited in vain for {what}"
    return found


class Cluster(NodeProcesses):
    """`http` goes into each node's `http: {…}` and `config` to the end of its file; $URL in them is the node's own."""

    def __init__(self, directory: Path, http: str = "", config: str = "", partitions: int = 4) -> None:
        super().__init__(directory, os.environ["STOA_PROGRAM"])
        self.certs = directory / "certs"
        ports = free_ports(6)
        self.seeds = [f"{self.host(node)}:{ports[node - 1]}" for node in NODES]
        self.ports = dict(zip(NODES, ports[3:], strict=True))
        self.http = http
        root = ", ".join(f'{{node: {n}, zone: {"abc"[n - 1]}, addr: "{self.seeds[n - 1]}"}}' for n in NODES)
        self.config = (
            f'cluster: {{name: test, id: "{ports[0]:032x}"}}\nthreads: 1\ntls: {{dir: certs, create: true}}\n'
            f"root: [{root}]\nbootstrap: {{partitions: {partitions}, nodes: 3}}\n{config}"
        )
        for node, address in zip(NODES, self.seeds, strict=True):
            self.configure(node, address)

    def configure(self, node: int, address: str) -> None:
        text = (
            f'node: {node}\nzone: {"abc"[(node - 1) % 3]}\nlisten: "{address}"\ndata_dir: node-{node}\n'
            f'http: {{listen: "{self.http_address(node)}", {self.http}}}\n{self.config}'
        )
        (self.dir / f"node-{node}.yaml").write_text(text.replace("$URL", self.url(node)))

    def add(self, node: int) -> None:
        """Starts another node and waits until it has joined. Nodes 1, 4 and 7 share a zone."""
        port, self.ports[node] = free_ports(2)
        self.seeds.append(f"{self.host(node)}:{port}")
        self.configure(node, self.seeds[-1])
        self.start(node)
        until(f"node {node}", lambda: self.ask("GET", "/readyz", node=node).ok)
        self.stoa("status", "--wait", "90")

    def __enter__(self) -> Self:
        for node in NODES:
            self.start(node)
        try:
            until("certificates", (self.certs / "client-admin.pem").exists)
            self.stoa("status", "--wait", "90")
            until(
                "the newest cluster version",
                lambda: (
                    not re.search(r'"cluster_version":(\d|1[0-2])\b', self.stoa("status", "--wait", "90", "--json"))
                ),
            )
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in list(self.processes):
            self.kill(node)
        # pytest keeps the directories of its last runs. The nodes' messages stay; their data is half a gigabyte.
        for node in self.ports:
            shutil.rmtree(self.dir / f"node-{node}", ignore_errors=True)

    def host(self, _node: int) -> str:
        return "127.0.0.1"

    def http_address(self, node: int) -> str:
        return f"{self.host(node)}:{self.ports[node]}"

    def url(self, node: int = 1) -> str:
        return f"http://{self.http_address(node)}"

    def run(self, *arguments: str | Path, given: str = "") -> subprocess.CompletedProcess[str]:
        """The command line, as `admin`."""
        env = {**os.environ, "STOA_SEEDS": ",".join(self.seeds), "STOA_CERTS": str(self.certs)}
        return subprocess.run(
            [os.environ["STOA_PROGRAM"], *arguments], env=env, input=given, capture_output=True, text=True, check=False
        )

    def stoa(self, *arguments: str | Path, given: str = "") -> str:
        """The output of a command that must succeed."""
        done = self.run(*arguments, given=given)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def apply(self, definitions: str) -> None:
        (self.dir / "definitions.yaml").write_text(definitions)
        done = self.run("apply", self.dir / "definitions.yaml")
        if option := acceptance_in(done.stderr):
            done = self.run("apply", self.dir / "definitions.yaml", option)
        assert done.returncode == 0, done.stdout + done.stderr

    def load_example(self) -> None:
        """The shop of the quickstart."""
        self.stoa("apply", REPOSITORY / "server/runtime/src/dev/example/shop.yaml")
        self.stoa("load", "shop/products@1", REPOSITORY / "server/runtime/src/dev/example/products.csv")

    def key(self, project: str, role: str) -> str:
        """A new key, once all nodes know it."""
        key = self.stoa("key", "create", role, "--project", project, "--role", role).strip()
        until("the key", lambda: all(self.ask("GET", "/v1/session", key, node).ok for node in self.processes))
        return key

    def ask(self, method: str, path: str, key: str = "", node: int = 1, **more: Any) -> requests.Response:
        headers = {
            "Stoa-Deadline-Ms": "30000",
            "Authorization": f"Bearer {key}" if key else None,
            **more.pop("headers", {}),
        }
        return requests.request(method, self.url(node) + path, headers=headers, timeout=60, **more)
