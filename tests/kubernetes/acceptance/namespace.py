"""The test's namespace. Every request to the cluster goes through this module."""

import json
import re
import secrets
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from kubernetes_cluster.api import Json
from kubernetes_cluster.tools import CommandError, run

_SOCKET_SECONDS_MAX = 120


class Namespace:
    def __init__(self, context: str) -> None:
        """Every command names the context, because the user may select another one while the test runs."""
        self.name = f"stoa-acceptance-{secrets.token_hex(4)}"
        self._kubectl = ("kubectl", f"--context={context}", f"--namespace={self.name}")
        self._helm = ("helm", f"--kube-context={context}", f"--namespace={self.name}")

    @contextmanager
    def created(self) -> Iterator[None]:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name, "labels": labels}})
        try:
            yield
        finally:
            self.kubectl("delete", "namespace", self.name)

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run(*self._kubectl, *arguments, stdin=stdin)

    def helm(self, *arguments: str, stdin: str = "") -> str:
        return run(*self._helm, *arguments, stdin=stdin)

    def create(self, manifest: Json) -> Json:
        return dict(json.loads(self.kubectl("create", "--filename=-", "--output=json", stdin=json.dumps(manifest))))

    def get(self, resource: str, name: str) -> Json:
        """The object, or an empty dictionary if it does not exist."""
        return dict(json.loads(self.kubectl("get", resource, name, "--ignore-not-found", "--output=json") or "{}"))

    def items(self, resource: str) -> list[Json]:
        return list(json.loads(self.kubectl("get", resource, "--output=json"))["items"])

    def execute(self, pod: str, *command: str, stdin: str = "") -> str:
        return self.kubectl("exec", *(["--stdin"] if stdin else []), pod, "--", *command, stdin=stdin)

    @contextmanager
    def stream(self, *arguments: str) -> Iterator[Iterator[str]]:
        """The output lines of a kubectl that runs until the block ends. They raise `CommandError` if it fails."""
        command = [*self._kubectl, *arguments]
        with (
            tempfile.TemporaryFile("w+") as errors,
            subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True) as process,
        ):

            def lines() -> Iterator[str]:
                yield from process.stdout or ()
                if process.wait():
                    errors.seek(0)
                    raise CommandError(f"kubectl {' '.join(arguments)}: {errors.read()}")

            try:
                yield lines()
            finally:
                process.kill()

    @contextmanager
    def connect(self, pod: str, port: int) -> Iterator[socket.socket]:
        """Each connection has its own `kubectl port-forward`, which exits when a connection fails."""
        with self.stream("port-forward", "--address=127.0.0.1", f"pod/{pod}", f":{port}") as lines:
            if not (found := re.match(r"Forwarding from 127\.0\.0\.1:(\d+)", next(lines, ""))):
                raise CommandError(f"cannot forward port {port} of {pod}")
            with socket.create_connection(("127.0.0.1", int(found[1])), _SOCKET_SECONDS_MAX) as connection:
                yield connection
