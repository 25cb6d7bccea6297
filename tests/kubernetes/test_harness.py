"""The kubelet stand-in imposes what a real one would. Otherwise the other tests would prove little."""

import json

import pytest

from kubernetes_cluster.api import ApiError
from kubernetes_cluster.tools import wait_for


@pytest.fixture
def create(control_plane, namespace):
    def create(resource, name, **fields):
        control_plane.api.create(f"/api/v1/namespaces/{namespace}/{resource}", {"metadata": {"name": name}, **fields})

    return create


@pytest.fixture
def start(kubelet, create):
    kubelet.add_image("shell", {})

    def start(script, volume=None, **fields):
        container = {
            "name": "shell",
            "image": "shell",
            "command": ["sh", "-c", f"{script}; sleep 600"],
            "volumeMounts": [{"name": "volume", "mountPath": "/volume"}],
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            },
        }
        security = {"runAsNonRoot": True, "runAsUser": 7, "fsGroup": 8, "seccompProfile": {"type": "RuntimeDefault"}}
        spec = {
            "containers": [container | fields],
            "volumes": [{"name": "volume", **(volume or {})}],
            "securityContext": security,
            "terminationGracePeriodSeconds": 1,
        }
        create("pods", "shell", spec=spec)

    return start


@pytest.fixture
def expect(kubelet, namespace):
    return lambda text: wait_for(repr(text), lambda: kubelet.check() or text in kubelet.logs(namespace, "shell"), 120)


@pytest.fixture
def history(control_plane, namespace):
    """Follows the pod's container until the condition holds for its status. Returns all statuses so far."""
    path = f"/api/v1/namespaces/{namespace}/pods?watch=1&resourceVersion=0&timeoutSeconds=120"
    statuses = []
    with control_plane.api.open("GET", path) as events:

        def follow(condition):
            for event in map(json.loads, events):
                statuses.extend(event["object"]["status"].get("containerStatuses", []))
                if statuses and condition(statuses[-1]):
                    return statuses
            pytest.fail(f"the condition never held: {statuses}")

        yield follow


@pytest.fixture
def delete(control_plane, namespace):
    path = f"/api/v1/namespaces/{namespace}/pods/shell"
    return lambda grace_seconds: control_plane.api.delete(path, gracePeriodSeconds=grace_seconds)


def test_the_namespace_refuses_an_unrestricted_pod(start):
    with pytest.raises(ApiError, match="violates PodSecurity"):
        start("true", securityContext={})


def test_a_container_is_pid_1_without_privileges(start, expect):
    start("echo pid $$$$ '$(A) $$(A) $(B)'; id; cat /proc/1/status; touch /tmp/x", env=[{"name": "A", "value": "a"}])
    expect("pid 1 a $(A) $(B)\nuid=7 gid=0 groups=0,8")
    expect("CapBnd:\t0000000000000000")
    expect("NoNewPrivs:\t1")
    expect("Read-only file system")


def test_a_container_has_shared_memory_and_default_signals(start, expect):
    start("echo written >/dev/shm/file; cat /dev/fd/3 3</dev/shm/file; sh -c 'kill -XFSZ $$$$'; echo status $?")
    expect("written")
    expect("status 153")


def test_a_crash_is_reported_with_its_output_before_the_backoff(history, start):
    start("echo first; echo last; exit 3", terminationMessagePolicy="FallbackToLogsOnError")
    *earlier, last = history(lambda status: status["state"].get("waiting", {}).get("reason") == "CrashLoopBackOff")
    assert last["lastState"] == earlier[-1]["state"]
    assert last["lastState"]["terminated"].items() >= {"exitCode": 3, "message": "first\nlast\n"}.items()


def test_a_container_that_never_ran_ends_with_an_unknown_status(history, start, delete):
    start("true", {"secret": {"secretName": "absent"}})
    history(lambda status: "waiting" in status["state"])
    delete(30)
    *_, last = history(lambda status: "terminated" in status["state"])
    assert last["state"]["terminated"]["reason"] == "ContainerStatusUnknown"


def test_the_readiness_probe_continues_while_a_container_stops(history, start, delete):
    probe = {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "failureThreshold": 1}
    server = "openssl s_server -quiet -nocert -accept 8080"
    start(f"trap 'kill $!' TERM; {server} & wait", readinessProbe=probe)
    history(lambda status: status["ready"])
    delete(20)
    *_, last = history(lambda status: not status["ready"])
    assert "running" in last["state"]
    delete(1)


def test_a_pod_waits_for_its_secret_and_sees_updates(control_plane, namespace, create, start, expect):
    start("while sleep 0.2; do cat /volume/key; done", {"secret": {"secretName": "secret", "defaultMode": 0o400}})
    create("secrets", "secret", stringData={"key": "first"})
    expect("first")
    control_plane.api.patch(f"/api/v1/namespaces/{namespace}/secrets/secret", {"stringData": {"key": "second"}})
    expect("second")


def test_a_failed_liveness_probe_restarts_with_a_fresh_environment(control_plane, namespace, create, start, expect):
    create("configmaps", "map", data={"KEY": "first"})
    probe = {"httpGet": {"port": 80}, "failureThreshold": 1}
    start("echo $KEY", envFrom=[{"configMapRef": {"name": "map"}}], livenessProbe=probe)
    expect("first")
    control_plane.api.patch(f"/api/v1/namespaces/{namespace}/configmaps/map", {"data": {"KEY": "second"}})
    expect("second")


def test_a_volume_is_full_until_its_claim_grows(control_plane, namespace, create, start, expect):
    def size(storage):
        return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": storage}}}

    create("persistentvolumeclaims", "data", spec=size("1Mi"))
    script = "until head -c 2M /dev/zero >/volume/file; do sleep 0.2; done; echo written"
    start(script, {"persistentVolumeClaim": {"claimName": "data"}})
    expect("No space left")
    control_plane.api.patch(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/data", {"spec": size("3Mi")})
    expect("written")
