"""Rolling upgrades, configuration changes and rollbacks."""

from harness.api import Json

from ..scenario import CRASHING_IMAGE, Scenario
from .lifecycle import OLD_VERSION, programs


def upgrade(test: Scenario) -> None:
    """The cluster version rises only when the upgrade is finalized. A rollback is then refused."""
    release, version = test.release, OLD_VERSION + 1
    assert release.cluster_versions() == {OLD_VERSION}
    test.kubelet.add_image("stoa:new", programs())
    _roll_out(test, {"image": {"tag": "new"}, "clusterVersion": version})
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


def configuration_change(test: Scenario) -> None:
    """A changed setting restarts every node."""
    _roll_out(test, {"config": {"audit": {"days": 321}}})
    for pod in test.release.pods().values():
        assert "days: 321" in (pod.volumes.paths["config"] / "node.yaml").read_text()


def bad_upgrade(test: Scenario) -> None:
    """An image whose node crashes stops after one pod, and `helm rollback` repairs it."""
    test.kubelet.add_image(CRASHING_IMAGE, programs() | {"stoa": "#!/bin/sh\necho 'broken on purpose'\nexit 1\n"})
    _stall_and_roll_back(test, "crashing")


def missing_image(test: Scenario) -> None:
    """So does an image that cannot be pulled, not even for the controller."""
    _stall_and_roll_back(test, "missing")


def _roll_out(test: Scenario, values: Json) -> None:
    old = set(test.release.pods().values())
    test.release.apply(values)
    for pod in old:
        test.expect("RestartingPod", about=pod.name)
    test.wait("all pods to be replaced", lambda: old.isdisjoint(test.kubelet.pods()))
    test.settle()


def _stall_and_roll_back(test: Scenario, tag: str) -> None:
    old = set(test.release.pods().values())

    def stopped() -> list[str]:
        return [pod.name for pod in old if not pod.containers[0].in_service]

    test.release.apply({"image": {"tag": tag}})
    victim = test.wait("a pod to stop", stopped)[0]
    test.expect("RolloutStalled", about=victim)
    test.hold("only one pod stops", lambda: stopped() == [victim], seconds=3)
    test.release.roll_back()
    test.expect("ReplacingFailedPod", about=victim)
    test.settle()
    assert stopped() == [victim], f"the rollback restarted healthy pods: {stopped()}"
