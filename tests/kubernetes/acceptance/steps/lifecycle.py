"""Installing, and everything that replaces pods or their certificates."""

import re
import secrets
import ssl
import time

from e2e.scenario import say
from kubernetes_cluster.api import Json

from ..applications import NO_EVICTION, start_workload
from ..pods import KILLED, uid_of
from ..scenario import Scenario
from .network import requests_through_services

_RENEWED_HOST = "renewed.test"


def install(test: Scenario) -> None:
    """The chart forms a cluster under the restricted profile, and an application reads and writes."""
    spec: Json = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    if found := re.search(r'storageClassName: "?([^"\s]+)', test.release.render("templates/nodes.yaml")):
        spec["storageClassName"] = found[1]
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": spec}
    test.namespace.create(claim)
    test.namespace.kubectl("create", "secret", "generic", "backup-key", f"--from-literal=key={secrets.token_hex()}")
    test.release.apply({"clusterVersion": _newest_version(test) - 1, "toolbox": {"podAnnotations": NO_EVICTION}})
    test.settle()
    test.workload = start_workload(test)


def pod_kill(test: Scenario) -> None:
    """A node that is killed before it has transferred its leadership returns with its volume."""
    name = "stoa-shared-b-0"
    uid, claims = uid_of(test.pods.of("node")[name]), _claim_ids(test)
    test.pods.killed.add(uid)
    test.namespace.kubectl("delete", "pod", name, "--grace-period=1", "--wait=false")
    test.wait("a new pod", lambda: (pod := test.pods.named(name)) and uid_of(pod) != uid)
    assert test.pods.exit_codes.get(uid) == KILLED, f"{name} was not killed: {test.pods.exit_codes.get(uid)}"
    test.settle()
    assert _claim_ids(test) == claims, "a claim was replaced"


def upgrade(test: Scenario) -> None:
    """All pods stop on SIGTERM and are replaced, the cluster version rises, and Services keep answering."""
    version = _newest_version(test)
    components = ("node", "controller", "toolbox")
    old = {uid_of(pod): name for component in components for name, pod in test.pods.of(component).items()}
    with requests_through_services(test):
        # The log format is in the template of every pod, as the image is.
        changes = {"clusterVersion": version, "logging": {"format": "json"}, "upgrade": {"finalizeAfter": "0s"}}
        test.release.apply(changes)
        test.wait("all pods to be replaced", lambda: old.keys().isdisjoint(map(uid_of, test.pods.all().values())))
        test.wait("the version to rise", lambda: test.release.status()["cluster-version"] == str(version))
        test.settle()
    for uid, name in old.items():
        assert test.pods.exit_codes.get(uid) == 0, f"the kubelet reported no exit of {name}"


def certificate_renewal(test: Scenario) -> None:
    """A renewed certificate reaches every node through the kubelet, without a restart."""
    before = {name: uid_of(pod) for name, pod in test.pods.of("node").items()}

    def has_renewed(name: str) -> bool:
        try:
            return test.release.https(name, "/v1/catalog", _RENEWED_HOST)[0] == 200
        except ssl.SSLCertVerificationError:
            return False

    assert not any(map(has_renewed, before)), f"a certificate already has the name {_RENEWED_HOST}"
    start = time.monotonic()
    test.release.apply({"tls": {"extraHosts": [_RENEWED_HOST]}})
    test.wait("the new certificates", lambda: all(map(has_renewed, before)))
    say(f"   the certificates arrived after {time.monotonic() - start:.0f} s")
    assert {name: uid_of(pod) for name, pod in test.pods.of("node").items()} == before, "a pod was replaced"


def scale_out_and_in(test: Scenario) -> None:
    """A second node in each zone receives replicas, and is drained and removed again."""

    def all_have_replicas() -> bool:
        nodes = (test.release.members() or {}).get("nodes", [])
        return sum(node["replicas"] > 0 for node in nodes) == test.nodes

    test.release.apply({"minNodes": 2, "maxNodes": 2})
    test.nodes = 6
    test.settle()
    test.wait("replicas on the new nodes", all_have_replicas)
    claims = _claim_ids(test)
    test.release.apply({"minNodes": 1, "maxNodes": 1})
    test.nodes = 3
    test.settle()
    assert _claim_ids(test) == claims, "a claim was deleted"


def _newest_version(test: Scenario) -> int:
    defaults = test.namespace.helm("show", "values", str(test.release.chart))
    return int(re.findall(r"(?m)^clusterVersion: (\d+)", defaults)[0])


def _claim_ids(test: Scenario) -> set[str]:
    return set(map(uid_of, test.namespace.items("persistentvolumeclaims")))
