"""Pods that act as the release's applications. They run the release's image, so the test needs no other."""

from collections.abc import Iterator
from contextlib import contextmanager

from e2e.workload import DEFINITIONS, PORT, Workload
from kubernetes_cluster.dns import is_ready

from .pods import uid_of
from .scenario import Scenario

# `values.yaml` admits pods with this label to the native port.
CLIENT_LABELS = {"stoa-client": "true"}
WORKLOAD = "workload"
# The workload's memory and the toolbox's files must outlast the removal of unneeded machines.
NO_EVICTION = {"karpenter.sh/do-not-disrupt": "true", "cluster-autoscaler.kubernetes.io/safe-to-evict": "false"}

# Several elections with the timing in `values.yaml`.
_READ_DEADLINE_MS = 20_000
# The default rate alone saturates an emulated machine.
_PERIOD_MS = 500
_START_WORKLOAD = (
    "until [ -e /tmp/copied ]; do sleep 1; done; "
    f'exec /tmp/workload "$STOA_SEEDS" /certs shared {_READ_DEADLINE_MS} {_PERIOD_MS}'
)


def start_workload(test: Scenario) -> Workload:
    """Returns once reads and writes run."""
    test.release.define(DEFINITIONS.format(project="shared"))
    _start(test, WORKLOAD, ["sh", "-c", _START_WORKLOAD], CLIENT_LABELS)
    test.namespace.kubectl("cp", str(test.workload_program), f"{WORKLOAD}:/tmp/workload")
    test.namespace.execute(WORKLOAD, "sh", "-ec", "chmod +x /tmp/workload; touch /tmp/copied")
    workload = Workload(WORKLOAD, lambda: test.namespace.connect(WORKLOAD, PORT))

    def answers() -> bool:
        try:
            return bool(workload.ask())
        except OSError, ValueError:
            return False

    test.wait("the workload", answers)
    return workload


@contextmanager
def application(test: Scenario, name: str, command: list[str], labels: dict[str, str]) -> Iterator[None]:
    """Runs a pod until the block ends. After a failure it stays for the diagnosis."""
    test.pods.killed.add(_start(test, name, command, labels))
    yield
    test.namespace.kubectl("delete", "pod", name)


def _start(test: Scenario, name: str, command: list[str], labels: dict[str, str]) -> str:
    """Returns the UID of the running pod, which has the certificate of `app` in /certs."""
    toolbox = test.release.toolbox()["spec"]
    template = toolbox["containers"][0]
    container = {key: template[key] for key in ("image", "imagePullPolicy", "securityContext")} | {
        "name": name,
        "command": command,
        "env": [each for each in template["env"] if each["name"] == "STOA_SEEDS"],
        "volumeMounts": [{"name": "certs", "mountPath": "/certs"}, {"name": "tmp", "mountPath": "/tmp"}],
    }
    inherited = ("securityContext", "nodeSelector", "tolerations", "imagePullSecrets", "serviceAccountName")
    spec = {key: toolbox[key] for key in inherited if key in toolbox} | {
        "containers": [container],
        "volumes": [{"name": "certs", "secret": {"secretName": "stoa-client-app"}}, {"name": "tmp", "emptyDir": {}}],
        # A restarted workload would have forgotten its writes.
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
    }
    metadata = {"name": name, "labels": labels | {"application": name}, "annotations": NO_EVICTION}
    pod = test.namespace.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    test.wait(f"the pod {name}", lambda: (seen := test.pods.named(name)) and is_ready(seen))
    return uid_of(pod)
