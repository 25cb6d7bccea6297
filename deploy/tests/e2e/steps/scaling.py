"""Scaling with the load, and node pools."""

import time

from harness import provisioner
from harness.control_plane import ZONES

from ..scenario import Scenario
from .lifecycle import KEYS_PER_SECOND, claim_ids

_SETS = [f"stoa-shared-{zone}" for zone in ZONES]


def scale_out(test: Scenario) -> None:
    """A rising read rate adds nodes up to `maxNodes`, and they receive replicas."""
    # An earlier burst of reads must not take the credit.
    test.wait("the load to be low", lambda: test.release.wanted_nodes() == {1})
    test.release.apply({"maxNodes": 2})
    start = time.monotonic()
    test.workloads[0].ask(f"rate {3 * KEYS_PER_SECOND}")
    test.wait("a new pod", lambda: len(test.release.pods()) > test.nodes)
    test.figures.append(f"From overload to the first new pod: {time.monotonic() - start:.0f} s (target: 60 s)")
    for name in _SETS:
        test.expect("ScalingOut", about=name)
    test.expect("ScaleLimitReached")
    # Following steps keep these nodes whatever their load.
    test.release.apply({"minNodes": 2})
    test.workloads[0].ask(f"rate {KEYS_PER_SECOND}")
    _await_new_nodes(test)


def scale_in(test: Scenario) -> None:
    """A falling read rate drains and removes the added nodes. Their claims remain."""
    if f"{_SETS[0]}-1" not in test.release.pods():
        scale_out(test)
    claims = claim_ids(test)
    test.release.apply({"minNodes": 1})
    test.workloads[0].ask("rate 0")
    for name in _SETS:
        for reason in ("ScalingIn", "DrainingNode", "RemovingNode", "SettingReplicas"):
            test.expect(reason, about=name)
    test.nodes -= len(ZONES)
    test.settle()
    assert claim_ids(test) == claims, "a claim was deleted"
    test.release.apply({"maxNodes": 1})


def scale_out_again(test: Scenario) -> None:
    """A higher `minNodes` starts new nodes on the retained claims, which keep their audit logs."""
    if f"{_SETS[0]}-1" not in test.release.claims().keys() - test.release.pods().keys():
        scale_in(test)
    claims = claim_ids(test)
    volumes = [provisioner.directory(test.release.claims()[f"{name}-1"]) for name in _SETS]
    logs = {path: path.read_bytes() for volume in volumes for path in volume.glob("data/audit/**/*.jsonl")}
    assert any(logs.values()), "the removed nodes have no audit records"
    test.release.apply({"minNodes": 2, "maxNodes": 2})
    _await_new_nodes(test)
    assert claim_ids(test) == claims, "a claim was replaced"
    for path, content in logs.items():
        assert path.read_bytes().startswith(content), f"{path} lost records"
    test.release.stoa("audit", "verify")


def dedicated_pool(test: Scenario) -> None:
    """A new pool serves its own project. No other node restarts."""
    pods = test.release.pods()
    test.release.apply({"pools": {"fraud_scores": {"id": 1, "minNodes": 1, "maxNodes": 1}}})
    test.nodes += len(ZONES)
    test.settle()
    test.start_workload("fraud_scores")
    nodes = test.wait("the list of nodes", test.release.members)["nodes"]
    assert {node["node"] for node in nodes if node["pool"] == "fraud_scores" and node["replicas"]} == {1001, 1002, 1003}
    assert pods.items() <= test.release.pods().items(), "a pod was restarted"


def _await_new_nodes(test: Scenario) -> None:
    def filled() -> bool:
        members = test.release.members()
        return members is not None and sum(node["replicas"] > 0 for node in members["nodes"]) == test.nodes

    test.nodes += len(ZONES)
    test.wait("replicas on the new nodes", filled)
    test.settle()
