"""A Helm release named `stoa`, as its operator sees it through Kubernetes, HTTPS and the CLI."""

import json
import os
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

from kubernetes_cluster.api import Json
from kubernetes_cluster.control_plane import ZONES, ControlPlane
from kubernetes_cluster.dns import is_ready
from kubernetes_cluster.kubelet import Kubelet
from kubernetes_cluster.pod import Pod
from kubernetes_cluster.references import secret_data
from kubernetes_cluster.sandbox import SCRATCH
from kubernetes_cluster.tools import REPOSITORY, run

CHART = REPOSITORY / "deploy/helm/stoa"


def label(pod: Pod, name: str) -> str:
    return str(pod.manifest["metadata"].get("labels", {}).get(name, ""))


def merged(base: Json, changes: Json) -> Json:
    return base | {
        key: merged(base.get(key, {}), value) if isinstance(value, dict) else value for key, value in changes.items()
    }


class Release:
    def __init__(self, plane: ControlPlane, kubelet: Kubelet, namespace: str) -> None:
        plane.create_namespace(namespace)
        self.namespace = namespace
        self.zones: tuple[str, ...] = ZONES
        self.service = f"stoa.{namespace}.svc.cluster.local"
        self._plane, self._kubelet = plane, kubelet
        self._revisions: list[Json] = [{}]

    @property
    def seeds(self) -> str:
        return ",".join(f"{self.host(f'stoa-shared-{zone}-0')}:7001" for zone in self.zones)

    def apply(self, changes: Json, chart: Path = CHART) -> None:
        """Installs or upgrades the release, keeping the earlier values."""
        self._revisions.append(merged(self._revisions[-1], changes))
        self.helm("upgrade", "--install", "stoa", str(chart), "--values=-", stdin=json.dumps(self._revisions[-1]))

    def roll_back(self) -> None:
        self._revisions.append(self._revisions[-2])
        self.helm("rollback", "stoa")

    def helm(self, *arguments: str, stdin: str = "") -> str:
        return run("helm", "--namespace", self.namespace, *arguments, stdin=stdin)

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", "--namespace", self.namespace, *arguments)

    def get(self, resource: str, name: str) -> Json:
        return self._plane.watch(resource).get(self.namespace, name) or {}

    def secret(self, name: str) -> dict[str, bytes]:
        return secret_data(self.get("secrets", name))

    def claims(self) -> dict[str, Json]:
        """The volume claims, by pod name."""
        claims = self._plane.watch("persistentvolumeclaims").items(self.namespace)
        return {claim["metadata"]["name"].removeprefix("data-"): claim for claim in claims}

    def pods(self, component: str = "node") -> dict[str, Pod]:
        pods = self._kubelet.pods(self.namespace)
        return {pod.name: pod for pod in pods if label(pod, "app.kubernetes.io/component") == component}

    def host(self, pod: str) -> str:
        return f"{pod}.stoa-nodes.{self.namespace}.svc.cluster.local"

    def events(self) -> list[Json]:
        """The controller's events, oldest first."""
        events = self._plane.watch("events").items(self.namespace)
        own = [event for event in events if event["source"].get("component") == "stoa-controller"]
        return sorted(own, key=lambda event: int(event["metadata"]["resourceVersion"]))

    def leader(self) -> str | None:
        lease = self._plane.watch("leases", "/apis/coordination.k8s.io/v1").get(self.namespace, "stoa-controller")
        return lease["spec"].get("holderIdentity") if lease else None

    def status(self) -> dict[str, str]:
        return dict(self.get("configmaps", "stoa-status").get("data", {}))

    def is_settled(self, count: int) -> bool:
        """Whether Kubernetes, the controller and Stoa agree that `count` nodes are healthy and up to date."""
        sets = self._plane.watch("statefulsets", "/apis/apps/v1").items(self.namespace)
        observed = [each for each in sets if each["status"].get("observedGeneration") == each["metadata"]["generation"]]
        revisions = {each["status"]["updateRevision"] for each in observed}
        pods = self.pods().values()
        return (
            len(pods) == count
            and all(is_ready(pod.manifest) and label(pod, "controller-revision-hash") in revisions for pod in pods)
            and self.status().get("phase") == "Ready"
            and (members := self.members()) is not None
            and members["settled"]
            and len(members["nodes"]) == count
        )

    def members(self) -> Json | None:
        """Stoa's own list of nodes, or `None` if it is unavailable."""
        return self._report("nodes")

    def capacity(self) -> list[Json]:
        """The recommendation for each zone."""
        return list((self._report("capacity") or {}).get("zones", []))

    def wanted_nodes(self) -> set[int]:
        return {zone["wanted"] for zone in self.capacity()}

    def cluster_versions(self) -> set[int]:
        return {node["cluster_version"] for node in json.loads(self.stoa("status", "--json", "--wait=120"))["nodes"]}

    def stoa(self, *arguments: str) -> str:
        with self._credentials("admin") as certs:
            return run(os.environ["STOA_PROGRAM"], *arguments, f"--seeds={self.seeds}", f"--certs={certs}")

    def connect(self, principal: str | None, host: str | None = None) -> HTTPSConnection:
        trust = self.get("configmaps", "stoa-trust")["data"]
        # Earlier controllers publish only ca.pem.
        tls = ssl.create_default_context(cadata=trust.get("https-ca.pem", trust["ca.pem"]))
        if principal:
            with self._credentials(principal) as certs:
                tls.load_cert_chain(certs / f"client-{principal}.pem", certs / f"client-{principal}.key")
        return HTTPSConnection(host or self.service, 8080, context=tls, timeout=30)

    def https(self, path: str, principal: str | None, host: str | None = None) -> tuple[int, bytes]:
        with closing(self.connect(principal, host)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()

    def _report(self, name: str) -> Json | None:
        try:
            status, body = self.https(f"/v1/cluster/{name}", "admin")
        except OSError, HTTPException:
            return None
        return json.loads(body) if status == 200 else None

    @contextmanager
    def _credentials(self, principal: str) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(dir=SCRATCH) as directory:
            for name, content in self.secret(f"stoa-client-{principal}").items():
                Path(directory, name).write_bytes(content)
            yield Path(directory)
