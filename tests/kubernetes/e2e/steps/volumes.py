"""Lost and filling volumes."""

import os
import shutil

from kubernetes_cluster import provisioner

from ..scenario import Scenario
from .lifecycle import claim_ids


def volume_loss(test: Scenario) -> None:
    """A machine vanishes with its volume. The node is rebuilt on another."""
    pod, before = test.release.pods()["stoa-shared-a-0"], claim_ids(test)
    test.kubelet.remove_machine(pod.manifest["spec"]["nodeName"])
    test.expect("ReplacingVolume", about=pod.name)
    test.settle()
    replaced = [name for name, uid in claim_ids(test).items() if before[name] != uid]
    assert replaced == [pod.name], f"the claims of {replaced} were replaced"


def volume_growth(test: Scenario) -> None:
    """A volume that is 80% full grows once, without a restart."""
    pods, name = test.release.pods(), "stoa-shared-c-0"
    volume = provisioner.directory(test.release.claims()[name])
    before = shutil.disk_usage(volume)
    with (volume / "ballast").open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, int(0.8 * before.total) - before.used)
    test.expect("GrowingVolume", about=name)
    test.wait("the volume to grow", lambda: shutil.disk_usage(volume).total > before.total)
    grown = shutil.disk_usage(volume).total
    test.hold("the volume grows only once", lambda: shutil.disk_usage(volume).total == grown, seconds=3)
    assert test.release.pods() == pods, "a pod was restarted"
    (volume / "ballast").unlink()
