"""Faults for `--inject`. Each must fail the test, which shows that its invariant is really checked."""

import json

from .scenario import Scenario


def rolling_update(test: Scenario) -> None:
    """Kubernetes restarts the StatefulSets by itself: two zones are down."""
    spec = {"updateStrategy": {"type": "RollingUpdate"}, "template": {"metadata": {"annotations": {"changed": "yes"}}}}
    names = [name.removesuffix("-0") for name in test.release.pods() if name.endswith("-0")]
    test.release.kubectl("patch", "statefulsets", *names, "--patch", json.dumps({"spec": spec}))
    _await_failure(test)


def network_loss(test: Scenario) -> None:
    """All nodes lose their network: reads fail."""
    for pod in test.release.pods().values():
        pod.network.unplug()
    _await_failure(test)


def lost_write(test: Scenario) -> None:
    """A row that the continuous reads never ask for is deleted: an acknowledged write is lost."""
    test.release.stoa("delete", "shared/items@1", "id=1000")


def wrong_read(test: Scenario) -> None:
    """A row that they do ask for is deleted: a read is wrong."""
    test.release.stoa("delete", "shared/items@1", "id=0")
    _await_failure(test)


def _await_failure(test: Scenario) -> None:
    test.wait("an invariant to fail", lambda: False)


FAULTS = {fault.__name__: fault for fault in (rolling_update, network_loss, lost_write, wrong_read)}
