"""The Helm release `stoa`, as its operator sees it through Kubernetes, HTTPS and the toolbox."""

import json
import re
import ssl
import tempfile
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from e2e.release import merged
from kubernetes_cluster.api import Json
from kubernetes_cluster.dns import is_ready
from kubernetes_cluster.references import secret_data
from kubernetes_cluster.tools import CommandError

from .namespace import Namespace
from .pods import Pods

VALUES = Path(__file__).with_name("values.yaml")
NATIVE_PORT, HTTPS_PORT = 7001, 8080
# What a request through `kubectl port-forward` raises if the pod does not answer.
REQUEST_ERRORS = (CommandError, HTTPException, OSError)


class Release:
    def __init__(self, namespace: Namespace, pods: Pods, chart: Path, values: Json) -> None:
        self.chart = chart
        self._namespace, self._pods = namespace, pods
        # The user's values, with all changes since.
        self.values = values

    def render(self, template: str) -> str:
        return self._helm("template", f"--show-only={template}")

    def apply(self, changes: Json) -> None:
        """Installs or upgrades the release, keeping the earlier changes."""
        self.values = merged(self.values, changes)
        self._helm("upgrade", "--install")

    def uninstall(self) -> None:
        """Deleting the namespace alone would leave the controller's ClusterRole and its binding."""
        try:
            self._namespace.helm("uninstall", "stoa", "--ignore-not-found")
        finally:
            name = f"stoa-controller.{self._namespace.name}"
            self._namespace.kubectl("delete", "clusterrole,clusterrolebinding", name, "--ignore-not-found")

    def status(self) -> dict[str, str]:
        return dict(self._namespace.get("configmap", "stoa-status").get("data", {}))

    def is_settled(self, count: int) -> bool:
        """Whether Kubernetes, the controller and Stoa agree that `count` nodes are healthy and up to date."""
        nodes = self._pods.of("node")
        singles = [self._pods.of(component) for component in ("controller", "toolbox")]
        if len(nodes) != count or any(len(pods) != 1 for pods in singles):
            return False
        if not all(is_ready(pod) for pods in (nodes, *singles) for pod in pods.values()):
            return False
        sets = self._namespace.items("statefulsets")
        observed = [each for each in sets if each["status"].get("observedGeneration") == each["metadata"]["generation"]]
        revisions = {each["status"]["updateRevision"] for each in observed}
        status = self.status()
        # On slow machines the workload alone can exceed the CPU target.
        wants_nodes = "has reached maxNodes" in status.get("message", "")
        return (
            all(pod["metadata"]["labels"]["controller-revision-hash"] in revisions for pod in nodes.values())
            and (status.get("phase") == "Ready" or wants_nodes)
            and (members := self.members()) is not None
            and members["settled"]
            and len(members["nodes"]) == count
        )

    def members(self) -> Json | None:
        """Stoa's own list of nodes, or `None` if it is unavailable."""
        try:
            status, body = self.https("stoa-shared-a-0", "/v1/cluster/nodes")
        except REQUEST_ERRORS:
            return None
        return json.loads(body) if status == 200 else None

    def toolbox(self) -> Json:
        (pod,) = self._pods.of("toolbox").values()
        return pod

    def run(self, *command: str, stdin: str = "") -> str:
        """Runs a command in the toolbox."""
        return self._namespace.execute(self.toolbox()["metadata"]["name"], *command, stdin=stdin)

    def define(self, definitions: str) -> None:
        self.run("sh", "-ec", "cat >definitions.yaml; stoa apply definitions.yaml", stdin=definitions)

    def https(self, pod: str, path: str, host: str = "localhost") -> tuple[int, str]:
        """A request of the administrator. The node's certificate must be valid for `host`."""
        tls = self._tls()
        with (
            self._namespace.connect(pod, HTTPS_PORT) as forwarded,
            tls.wrap_socket(forwarded, server_hostname=host) as secured,
        ):
            connection = HTTPConnection(host, HTTPS_PORT)
            connection.sock = secured
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.status, response.read().decode()

    def metric(self, pod: str, name: str) -> float:
        status, metrics = self.https(pod, "/metrics")
        assert status == 200, metrics
        return float(re.findall(rf"(?m)^{name}(?:{{.*}})? (\S+)", metrics)[0])

    def _helm(self, *command: str) -> str:
        arguments = ("stoa", str(self.chart), f"--values={VALUES}", "--values=-")
        return self._namespace.helm(*command, *arguments, stdin=json.dumps(self.values))

    def _tls(self) -> ssl.SSLContext:
        files = secret_data(self._namespace.get("secret", "stoa-client-admin"))
        tls = ssl.create_default_context(cadata=files["https-ca.pem"].decode())
        with tempfile.NamedTemporaryFile() as pair:
            pair.write(files["client-admin.pem"] + b"\n" + files["client-admin.key"])
            pair.flush()
            tls.load_cert_chain(pair.name)
        return tls
