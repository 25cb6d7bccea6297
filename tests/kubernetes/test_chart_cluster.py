"""The chart against a real API server and scheduler, and its node pod with the real `stoa`."""

import json
import re
import shutil
import subprocess

import pytest

from chart import VARIANTS, full, install, program, render
from kubernetes_cluster.control_plane import ZONE_LABEL
from kubernetes_cluster.tools import REPOSITORY, CommandError, run, wait_for

CUSTOM_RESOURCES = ("ServiceMonitor", "PrometheusRule", "ScaledObject")


def apply(objects, *options):
    """Pod Security violations in pod templates are warnings, so those fail too."""
    items = "".join(json.dumps(each) for each in objects if each["kind"] not in CUSTOM_RESOURCES)
    return run("kubectl", "apply", "--server-side", "--warnings-as-errors", *options, "-f", "-", stdin=items)


@pytest.mark.parametrize("variant", VARIANTS)
def test_the_api_server_accepts_the_chart_under_the_restricted_profile(namespace, variant):
    objects = render("-n", namespace, "-f", VARIANTS[variant])
    assert "statefulset.apps/stoa-shared-c" in apply(objects.values(), "--dry-run=server")


def test_the_restricted_profile_refuses_the_capabilities(namespace):
    objects = render("-n", namespace, "--set=node.lowLatencyCapabilities=true")
    with pytest.raises(CommandError, match="violate PodSecurity.*SYS_NICE"):
        apply([objects["StatefulSet/stoa-shared-a"]], "--dry-run=server")


def test_an_upgrade_cannot_remove_or_renumber_nodes(namespace):
    # The API server stores this size as 1Gi.
    install(namespace, values="{pools: {p: {id: 1}}, storage: {initialSize: 1024Mi}}")
    for values, message in {
        "zones: [{name: a}, {name: b}, {name: d}]": "stop all nodes of the StatefulSet stoa-p-c.*a nodeSelector",
        "pools: {p: {id: 2}}": "renumber the nodes of stoa-p-a",
        "storage: {initialSize: 2Gi}": "storage.initialSize: cannot change from 1Gi",
        "storage: {className: fast}": "storage.className: cannot change",
    }.items():
        with pytest.raises(CommandError, match=message):
            install(namespace, "--reuse-values", values=values)
    assert "REVISION: 2" in install(namespace, "--reuse-values", values="storage: {minSize: 2Gi}")


@full
def test_an_upgrade_cannot_change_the_key_of_a_backup_destination(namespace):
    def upgrade(values):
        return install(namespace, "--reuse-values", values=f"backup: {{{values}}}")

    for name, key in {"first": "a", "copy": "a", "other": "b"}.items():
        run("kubectl", "-n", namespace, "create", "secret", "generic", name, f"--from-literal=key={key}")
    backup = "backup: {enabled: true, destination: 's3://b/plain', allowUnencrypted: true}"
    install(namespace, values=backup + "\nconfig: {external_record: {}}")
    with pytest.raises(CommandError, match='Keep backup.keySecret="", or also set a new backup.destination'):
        upgrade("keySecret: first")
    upgrade("keySecret: first, destination: 's3://b/encrypted'")
    for secret in "other", "absent", "''":
        with pytest.raises(CommandError, match='Keep backup.keySecret="first"') as error:
            upgrade(f"keySecret: {secret}")
    upgrade("keySecret: copy")
    run(*re.search("first run `(.*)`", str(error.value))[1].split())
    assert "REVISION: 4" in upgrade("keySecret: other")
    assert '"external_record":{}' in run("helm", "-n", namespace, "get", "values", "stoa", "--output=json")


@full
def test_each_zone_keeps_to_an_availability_zone_of_its_own(control_plane, kubelet, namespace):
    assert "WARNING: Without zones" in install(namespace, values="{pools: {p: {id: 1}}, controller: {replicas: 0}}")
    run("kubectl", "-n", namespace, "scale", "statefulsets", "--all", "--replicas=2")
    wait_for("all pods to be scheduled", lambda: len(kubelet.pods(namespace)) == 12)
    placed = set()
    for pod in kubelet.pods(namespace):
        machine = control_plane.api.get(f"/api/v1/nodes/{pod.manifest['spec']['nodeName']}")
        placed.add(
            (pod.manifest["metadata"]["labels"]["stoa.internal/zone"], machine["metadata"]["labels"][ZONE_LABEL])
        )
    assert sorted(availability_zone for _, availability_zone in placed) == ["a", "b", "c"]


@pytest.mark.parametrize(("name", "ip", "pin"), [("shared-a", "127.0.0.1", "11"), ("low-latency-c", "::1", "")])
def test_the_node_starts_with_the_rendered_configuration(control_plane, tmp_path, name, ip, pin):
    """`control_plane` implies the sandbox, in which the node's fixed ports are free."""
    workload = render("-f", VARIANTS["all"])[f"StatefulSet/stoa-{name}"]["spec"]["template"]
    config = workload["metadata"]["annotations"]["stoa.internal/config"]
    config = config.replace("/var/lib/stoa", ".").replace("/etc/stoa/tls", "certs, create: true")
    (tmp_path / "node.yaml").write_text(config)
    (container,) = workload["spec"]["containers"]
    command = [re.sub("/etc/stoa/config|/var/lib/stoa", ".", word).replace("$$", "$") for word in container["command"]]
    env = {each["name"]: each.get("value", "") for each in container["env"]} | {
        "POD_NAME": f"stoa-{name}-0",
        "POD_IP": ip,
        "STOA_CLUSTER_ID": "0" * 30 + "17",
        "STOA_BOOTSTRAP_NODES": "3",
        "STOA_VERSION_PIN": pin,
        "STOA_BINARY": program("STOA_PROGRAM"),
    }
    with subprocess.Popen(command, cwd=tmp_path, env=env) as node:
        try:
            wait_for("the node to start", lambda: node.poll() is not None or (tmp_path / "data/identity").exists())
        finally:
            node.terminate()
    assert node.returncode == 0


def test_the_capabilities_take_effect_for_a_non_root_process(control_plane, need, tmp_path):
    """`cat` stands in for the image's binary, and `setpriv` for the container runtime."""
    workload = render("--set=node.lowLatencyCapabilities=true")["StatefulSet/stoa-shared-a"]
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    capabilities, binary = re.search(r"setcap (\S+) (\S+)", (REPOSITORY / "Dockerfile").read_text()).groups()
    assert {"name": "STOA_BINARY", "value": binary} in container["env"]
    run(need("setcap"), capabilities, shutil.copy(need("cat"), tmp_path))
    tmp_path.chmod(0o755)
    security = container["securityContext"]
    bounding = "".join(f",+{name.lower()}" for name in security["capabilities"]["add"])
    runtime = ["setpriv", "--reuid=10001", f"--bounding-set=-all{bounding}"]
    runtime += [] if security["allowPrivilegeEscalation"] else ["--no-new-privs"]
    status = subprocess.check_output([*runtime, "sh", "-c", "exec ./cat /proc/self/status"], cwd=tmp_path, text=True)
    ipc_lock, sys_nice = 1 << 14, 1 << 23
    assert f"CapEff:\t{ipc_lock | sys_nice:016x}" in status
