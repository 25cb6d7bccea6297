"""What a cloud provider does to a cluster: availability zones, expiring machines and firewalls."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from kubernetes_cluster.control_plane import ZONE_LABEL

from ..release import merged
from ..scenario import Scenario
from .lifecycle import VALUES, claim_ids

_ZONES = ("eu-north-1a", "eu-north-1b", "eu-north-1c")


def machine_drain(test: Scenario) -> None:
    """The machines of all three zones expire at once, as under Karpenter. Then `kubectl drain` empties the new ones."""
    release, expired = test.release, _add_machines(test, "expired")
    zones = [{"name": zone[-1], "nodeSelector": {ZONE_LABEL: zone}} for zone in _ZONES]
    release.apply(merged(VALUES, {"zones": zones, "storage": {"className": "zonal"}}))
    test.settle()
    test.start_workload("shared")
    claims = claim_ids(test)

    # Karpenter only waits for a pod with karpenter.sh/do-not-disrupt. At first, there are no new machines.
    release.kubectl("taint", "nodes", *expired, "karpenter.sh/disrupted:NoSchedule")
    test.expect("MachineDrainStalled", about="stoa-shared-b-0")
    drained = _add_machines(test, "drained")
    _await_move(test, drained)
    for pod in release.pods():
        test.expect("MovingPod", about=pod)
    release.kubectl("delete", "nodes", *expired)

    final = _add_machines(test, "final")
    with ThreadPoolExecutor() as threads:
        drains = threads.map(lambda machine: release.kubectl("drain", machine), drained)
        _await_move(test, final)
        assert all("drained" in output for output in drains)
    assert claim_ids(test) == claims, "a claim was replaced"


def blocked_udp(test: Scenario) -> None:
    """The controller names a firewall that admits only TCP, before and after a cluster with cloud zone names forms."""
    release = test.release
    release.zones = _ZONES
    _add_machines(test, "firewalled")

    def diagnose_and_repair() -> None:
        test.wait("the diagnosis", lambda: "on TCP but not on UDP" in release.status().get("message", ""))
        assert release.status()["phase"] == "Degraded"
        test.expect("UdpBlocked")
        test.kubelet.blocked_udp_port = None
        for pod in test.kubelet.pods(release.namespace):
            pod.network.unblock_udp()
        test.settle()

    test.kubelet.blocked_udp_port = 7001
    release.apply(VALUES | {"zones": [{"name": zone} for zone in _ZONES]})
    diagnose_and_repair()
    for pod in test.kubelet.pods(release.namespace):
        pod.network.block_udp(7001)
    diagnose_and_repair()
    test.start_workload("shared")


def shared_zone(test: Scenario) -> None:
    """Two zones in one availability zone make the phase `Degraded`."""
    machine = test.release.pods()["stoa-shared-b-0"].manifest["spec"]["nodeName"]
    test.release.kubectl("label", "node", machine, "--overwrite", f"{ZONE_LABEL}=a")
    test.expect("ZonesNotSeparated", about="stoa-shared-b-0")
    test.wait("the phase", lambda: test.release.status()["phase"] == "Degraded")
    test.release.kubectl("label", "node", machine, "--overwrite", f"{ZONE_LABEL}=b")


def _add_machines(test: Scenario, prefix: str) -> list[str]:
    for zone in _ZONES:
        test.plane.add_machine(f"{prefix}-{zone}", zone)
    return [f"{prefix}-{zone}" for zone in _ZONES]


def _await_move(test: Scenario, machines: Iterable[str]) -> None:
    def moved() -> bool:
        return {pod.manifest["spec"]["nodeName"] for pod in test.release.pods().values()} == set(machines)

    test.wait("the pods to move", moved)
    test.settle()
