"""Rolling upgrades, configuration changes and rollbacks."""

import json
import os
from pathlib import Path

from kubernetes_cluster.api import Json
from kubernetes_cluster.sandbox import SCRATCH
from kubernetes_cluster.tools import REPOSITORY, run

from ..scenario import CRASHING_IMAGE, Scenario
from .lifecycle import OLD_VERSION, VALUES, claim_ids, programs


def upgrade(test: Scenario) -> None:
    """The cluster version rises only when the upgrade is finalized. A rollback is then refused."""
    release, version = test.release, OLD_VERSION + 1
    assert release.cluster_versions() == {OLD_VERSION}
    test.kubelet.add_image("stoa:new", programs())
    roll_out(test, {"image": {"tag": "new"}, "clusterVersion": version})
    assert {pod.containers[0].spec["image"] for pod in release.pods().values()} == {"stoa:new"}
    test.expect("UpgradeComplete")
    assert release.cluster_versions() == {OLD_VERSION}, "the version rose before the upgrade was finalized"

    release.apply({"upgrade": {"finalizeAfter": "0s"}})
    test.expect("UpgradeFinalized")
    test.wait("the version to rise", lambda: release.status()["cluster-version"] == str(version))
    test.settle()
    assert release.cluster_versions() == {version}

    pods = release.pods()
    release.apply({"image": {"tag": "old"}, "clusterVersion": OLD_VERSION})
    test.expect("RollbackRefused")
    release.roll_back()
    test.settle()
    assert release.pods() == pods, "a pod was restarted for the refused rollback"


def released_upgrade(test: Scenario) -> None:
    """The previous release's chart, controller and nodes are upgraded, rolled back, upgraded again and finalized."""
    release, chart = test.release, SCRATCH / "released.tgz"
    commit = (REPOSITORY / "tests/previous-release").read_text().strip()
    run("git", "-C", REPOSITORY, "archive", "--prefix=stoa/", f"--output={chart}", f"{commit}:deploy/helm/stoa")
    variables = {"stoa": "STOA_TEST_RELEASED", "stoa-controller": "STOA_TEST_RELEASED_CONTROLLER"}
    old: dict[str, Path | str] = {name: Path(os.environ[variable]) for name, variable in variables.items()}
    test.kubelet.add_image("stoa:released", old)
    test.kubelet.add_image("stoa:new", programs())
    values = {key: value for key, value in VALUES.items() if key != "clusterVersion"}
    release.apply(values | {"image": {"tag": "released"}}, chart)
    test.settle()
    test.start_workload("shared")
    claims, released_version = claim_ids(test), _chart_version(test)
    assert release.cluster_versions() == {released_version}

    roll_out(test, {"image": {"tag": "new"}})
    test.expect("UpgradeComplete")
    assert release.cluster_versions() == {released_version}
    upgraded = set(release.pods().values())
    release.roll_back()
    test.wait("all pods to be rolled back", lambda: upgraded.isdisjoint(test.kubelet.pods()))
    test.settle()

    roll_out(test, {"image": {"tag": "new"}, "upgrade": {"finalizeAfter": "0s"}})
    newest = _chart_version(test)
    test.wait("the version to rise", lambda: release.status()["cluster-version"] == str(newest))
    test.settle()
    assert release.cluster_versions() == {newest}
    assert claim_ids(test) == claims, "a claim was replaced"


def configuration_change(test: Scenario) -> None:
    """A changed setting restarts every node."""
    roll_out(test, {"config": {"audit": {"days": 321}}})
    for pod in test.release.pods().values():
        assert "days: 321" in (pod.volumes.paths["config"] / "node.yaml").read_text()


def bad_upgrade(test: Scenario) -> None:
    """An image whose node crashes stops after one pod, and `helm rollback` repairs it."""
    test.kubelet.add_image(CRASHING_IMAGE, programs() | {"stoa": "#!/bin/sh\necho 'broken on purpose'\nexit 1\n"})
    _stall_and_roll_back(test, "crashing", cause="status 1 (broken on purpose)")


def missing_image(test: Scenario) -> None:
    """An image that cannot be pulled, even for the controller, also stops after one pod and can be rolled back."""
    _stall_and_roll_back(test, "missing", cause="ImagePullBackOff")


def roll_out(test: Scenario, values: Json) -> None:
    old = set(test.release.pods().values())
    test.release.apply(values)
    for pod in old:
        test.expect("RestartingPod", about=pod.name)
    test.wait("all pods to be replaced", lambda: old.isdisjoint(test.kubelet.pods()))
    test.settle()


def _chart_version(test: Scenario) -> int:
    """The cluster version of the installed chart."""
    return int(json.loads(test.release.helm("get", "values", "stoa", "--all", "--output=json"))["clusterVersion"])


def _stall_and_roll_back(test: Scenario, tag: str, cause: str) -> None:
    old = set(test.release.pods().values())

    def stopped() -> list[str]:
        return [pod.name for pod in old if not pod.containers[0].in_service]

    test.release.apply({"image": {"tag": tag}})
    victim = test.wait("a pod to stop", stopped)[0]
    test.expect("RolloutStalled", about=victim)
    test.wait("the status to name the cause", lambda: cause in test.release.status()["message"])
    test.hold("only one pod stops", lambda: stopped() == [victim], seconds=3)
    test.release.roll_back()
    test.expect("ReplacingFailedPod", about=victim)
    test.settle()
    assert stopped() == [victim], f"the rollback restarted healthy pods: {stopped()}"
