"""Installing, stopping and uninstalling."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..scenario import Scenario

OLD_VERSION = 11
# About the length of the short form. A third of it must suffice to renew and reload all certificates on a busy machine.
VALIDITY_SECONDS = 210
KEYS_PER_SECOND = 2000

VALUES = {
    "image": {"repository": "stoa", "tag": "old"},
    "clusterVersion": OLD_VERSION,
    "zones": [{"name": zone, "nodeSelector": {"topology.kubernetes.io/zone": zone}} for zone in "abc"],
    # Scaling steps raise it. Verifying the rows is a burst of reads that must not scale the cluster in other steps.
    "maxNodes": 1,
    "storage": {"initialSize": "256Mi", "minSize": "256Mi", "maxSize": "8Gi", "replaceAfter": "5s"},
    "upgrade": {"minReady": "1s", "stalledAfter": "10s", "finalizeAfter": "never"},
    "tls": {"validity": f"{VALIDITY_SECONDS}s", "trustDelay": "20s"},
    "config": {
        "threads": 2,
        "bootstrap": {"partitions": 4},
        "log": {"segment_mib": 4},
        "placement": {"settle_s": 1},
        # Only the request rate may decide, however slow or busy the machine is.
        "capacity": {"keys_per_s": KEYS_PER_SECOND, "cpu_percent": 100, "read_p99_ms": 60_000, "shrink_after_s": 5},
        "raft": {"heartbeat_ms": 250, "election_ms_min": 1000, "election_ms_max": 1500},
    },
}


def programs() -> dict[str, Path | str]:
    return {"stoa": Path(os.environ["STOA_PROGRAM"]), "stoa-controller": Path(os.environ["STOA_CONTROLLER_PROGRAM"])}


def install(test: Scenario) -> None:
    """The chart forms a cluster, and an application reads and writes with the chart's client Secret."""
    test.release.apply(VALUES)
    test.settle()
    test.first_expiry = time.time() + VALIDITY_SECONDS
    for reason in ("ClusterCreated", "AuthorityCreated", "CertificateIssued", "ClusterFormed"):
        test.expect(reason)
    test.start_workload("shared")


def tracking_labels(test: Scenario) -> None:
    """The controller still finds its StatefulSets after Argo CD has labeled them with another application name."""
    relabel = ("label", "statefulsets", "--all", "--overwrite")
    test.release.kubectl(*relabel, "app.kubernetes.io/instance=prod-stoa")
    test.release.kubectl("scale", "statefulset/stoa-shared-a", "--replicas=0")
    test.expect("SettingReplicas", about="stoa-shared-a from 0")
    test.settle()
    test.release.kubectl(*relabel, "app.kubernetes.io/instance=stoa")


def pod_deletion(test: Scenario) -> None:
    """A deleted pod returns with a new address and its old volume."""
    pod, claims = test.release.pods()["stoa-shared-b-0"], claim_ids(test)
    test.release.kubectl("delete", "pod", pod.name, "--wait=false")
    test.wait("a new pod", lambda: test.release.pods().get(pod.name, pod) is not pod)
    test.settle()
    assert claim_ids(test) == claims, "a claim was replaced"


def full_stop(test: Scenario) -> None:
    """All nodes and the controller are killed at once, and recover at new addresses."""
    claims = claim_ids(test)
    with test.outage():
        pods = {*test.release.pods().values(), *test.release.pods("controller").values()}
        for pod in pods:
            pod.halt()
        test.wait("all pods to stop", lambda: pods.isdisjoint(test.kubelet.pods()))
        for pod in pods:
            pod.force_delete()
    assert claim_ids(test) == claims, "a claim was replaced"


def planned_stop(test: Scenario) -> None:
    """A paused controller lets the cluster be scaled to zero. Resuming it brings all nodes back."""
    test.release.apply({"controller": {"paused": True}})
    test.wait("the controller to pause", lambda: test.release.status()["phase"] == "Paused")
    with test.outage():
        test.release.kubectl("scale", "statefulsets", "--selector=app.kubernetes.io/component=node", "--replicas=0")
        test.wait("all nodes to stop", lambda: not test.release.pods())
        test.hold("no node starts", lambda: not test.release.pods())
        test.release.apply({"controller": {"paused": False}})


def reinstall(test: Scenario) -> None:
    """Uninstalling keeps the data, and a new installation serves it."""
    claims = claim_ids(test)
    with uninstalled(test):
        test.hold("the claims remain", lambda: claim_ids(test) == claims)
    assert claim_ids(test) == claims, "a claim was replaced"
    assert not test.events("ClusterCreated"), "the cluster has a new identity"


@contextmanager
def uninstalled(test: Scenario) -> Iterator[None]:
    with test.outage():
        test.release.helm("uninstall", "stoa")
        test.wait("all pods to stop", lambda: not test.release.pods() and not test.release.pods("controller"))
        yield
        test.release.apply({})


def claim_ids(test: Scenario) -> dict[str, str]:
    return {pod: claim["metadata"]["uid"] for pod, claim in test.release.claims().items()}
