"""Faults for `--inject`. Each must fail the test, which shows that its invariant is really checked."""

import json
import shutil

from harness import provisioner
from harness.tools import run

from .scenario import Scenario
from .steps.lifecycle import uninstalled


def rolling_update(test: Scenario) -> None:
    """Kubernetes restarts the StatefulSets by itself: two zones are down."""
    spec = {"updateStrategy": {"type": "RollingUpdate"}, "template": {"metadata": {"annotations": {"changed": "yes"}}}}
    names = [name.removesuffix("-0") for name in test.release.pods() if name.endswith("-0")]
    test.release.kubectl("patch", "statefulsets", *names, "--patch", json.dumps({"spec": spec}))


def network_loss(test: Scenario) -> None:
    """All nodes lose their network: reads fail."""
    for pod in test.release.pods().values():
        pod.network.unplug()


def stale_volumes(test: Scenario) -> None:
    """All volumes revert to an earlier copy: acknowledged rows are lost."""
    volumes = [provisioner.directory(claim) for claim in test.release.claims().values()]
    with uninstalled(test):
        for volume in volumes:
            run("cp", "--archive", volume / "data", volume / "copy")
    with uninstalled(test):
        for volume in volumes:
            shutil.rmtree(volume / "data")
            (volume / "copy").rename(volume / "data")


FAULTS = {fault.__name__: fault for fault in (rolling_update, network_loss, stale_volumes)}
