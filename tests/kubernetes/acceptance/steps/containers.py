"""What the container runtime and the kubelet impose on a process."""

import json
import re
from functools import partial

from e2e.scenario import say
from kubernetes_cluster.api import Json
from kubernetes_cluster.provisioner import quantity

from ..pods import uid_of
from ..release import REQUEST_ERRORS
from ..scenario import Scenario

_NODE = "stoa-shared-a-0"
_SLOW_NODE = "slow-start-0"
_CONFIG = "stoa.internal/config"


def confinement(test: Scenario) -> None:
    """Each process has an arbitrary user, no privileges, a seccomp filter and a read-only root."""
    given = json.loads(test.namespace.helm("get", "values", "stoa", "--output=json"))
    user = given["podSecurityContext"]["runAsUser"]
    for component in ("node", "controller", "toolbox"):
        name = min(test.pods.of(component))
        files = test.namespace.execute(name, "cat", "/proc/1/status", "/proc/1/mounts")
        expected = {"Uid": str(user), "NoNewPrivs": "1", "Seccomp": "2", "CapEff": "0" * 16, "CapBnd": "0" * 16}
        found = {field: re.findall(rf"(?m)^{field}:\s+(\S+)", files)[0] for field in expected}
        assert found == expected, f"{name} is not confined: {found}"
        assert re.search(r"(?m)^\S+ / \S+ ro[, ]", files), f"{name} can write to its root file system"
    # These depend on the cluster, so the output shows what this run has covered.
    describe = "stat --format='owner %u:%g, mode %a' /var/lib/stoa; cat /sys/class/net/eth0/mtu || echo unknown"
    volume, mtu = test.namespace.execute(_NODE, "sh", "-c", describe).splitlines()
    say(f"   the volume has the {volume}; the MTU is {mtu}")


def resource_limits(test: Scenario) -> None:
    """A node takes its memory limit and its number of threads from the container's limits."""
    limits = test.pods.of("node")[_NODE]["spec"]["containers"][0]["resources"]["limits"]
    budget = test.release.metric(_NODE, "stoa_memory_limit_bytes")
    assert round(100 * budget / quantity(limits["memory"])) == 80, f"the node allows {budget} of {limits['memory']}"
    # A thread may exit while its name is read.
    script = "nproc; cat /proc/1/task/*/comm || true"
    cores, *threads = test.namespace.execute(_NODE, "sh", "-c", script).splitlines()
    expected = min(int(cores), int(quantity(limits["cpu"])))
    assert threads.count("reads") == expected, f"a limit of {limits['cpu']} on {cores} cores gives {threads}"


def slow_start(test: Scenario) -> None:
    """A node that is still starting is alive but neither started nor ready, and stops on SIGTERM."""
    pod = test.namespace.create(_slow_pod(test))
    container = pod["spec"]["containers"][0]

    def probe(kind: str) -> int | None:
        try:
            return test.release.https(_SLOW_NODE, container[f"{kind}Probe"]["httpGet"]["path"])[0]
        except REQUEST_ERRORS:
            return None

    def was_refused() -> bool:
        events = [each for each in test.namespace.items("events") if each["involvedObject"].get("uid") == uid_of(pod)]
        return any(re.search("Startup probe failed.*503", event.get("message", "")) for event in events)

    test.wait("the node to refuse the kubelet's startup probe", was_refused)
    for kind, expected in {"liveness": 200, "readiness": 503}.items():
        status = test.wait(f"an answer to the {kind} probe", partial(probe, kind))
        assert status == expected, f"the {kind} probe of a starting node returns {status}"
    test.namespace.kubectl("delete", "pod", _SLOW_NODE, "--wait=false")
    test.wait("the pod to be deleted", lambda: not test.pods.named(_SLOW_NODE))
    assert test.pods.exit_codes.get(uid_of(pod)) == 0, f"the kubelet reported no exit of {_SLOW_NODE}"


def _slow_pod(test: Scenario) -> Json:
    """A copy of node 1 that waits for its own name to resolve, which it does for a minute.

    It has no labels, so no Service or controller selects it. It contacts no other node until it has the address.
    """
    template = test.namespace.get("statefulset", _NODE.removesuffix("-0"))["spec"]["template"]
    config = template["metadata"]["annotations"][_CONFIG].replace(f"{_NODE}.", "absent.")
    address = re.findall(r'"(absent\.[^"]+)"', config)[0]
    metadata = {"name": _SLOW_NODE, "annotations": {_CONFIG: f'{config}advertise: "{address}"\n'}}
    volumes = [*template["spec"]["volumes"], {"name": "data", "emptyDir": {}}]
    spec = template["spec"] | {"volumes": volumes, "restartPolicy": "Never"}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
