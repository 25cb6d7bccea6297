"""The OpenTofu module with the real Helm provider, which STOA_HELM_PROVIDER names."""

import json
import shutil
import uuid

import pytest

from chart import full, program, render, settings
from kubernetes_cluster.tools import REPOSITORY, CommandError, run

ROOT_MODULE = """
provider "helm" {
  experiments = { manifest = var.drift }
}
variable "drift" { default = false }
variable "ids" {
  type    = list(string)
  default = null
}
variable "namespace" {}
variable "values" { default = "maxNodes: 7" }
variable "zones" {
  type    = list(string)
  default = ["x", "y", "z"]
}
module "stoa" {
  source             = "./tofu"
  name               = "features"
  namespace          = var.namespace
  image              = { repository = "registry.example.com/stoa", tag = "1.10" }
  availability_zones = var.zones
  clients            = ["web_shop"]
  values             = [var.values]
  wait               = false

  availability_zone_ids = var.ids
}
output "stoa" { value = module.stoa }
"""


@pytest.fixture
def namespace(control_plane):
    """A namespace that does not exist yet."""
    name = f"tofu-{uuid.uuid4().hex[:8]}"
    yield name
    run("kubectl", "delete", "namespace", name, "--ignore-not-found", "--wait=false")


@pytest.fixture
def tofu(need, control_plane, namespace, tmp_path, monkeypatch):
    # A provider is installed as VERSION/PLATFORM/PROGRAM.
    version = program("STOA_HELM_PROVIDER").parents[1]
    mirror = tmp_path / "plugins/registry.opentofu.org/hashicorp/helm"
    shutil.copytree(version, mirror / version.name)
    for directory in ("tofu", "helm"):
        shutil.copytree(REPOSITORY / "deploy" / directory, tmp_path / directory)
    (tmp_path / "main.tf").write_text(ROOT_MODULE)
    (tmp_path / "empty.tfrc").touch()
    monkeypatch.setenv("TF_CLI_CONFIG_FILE", str(tmp_path / "empty.tfrc"))
    monkeypatch.setenv("KUBE_CONFIG_PATH", str(control_plane.kubeconfig))
    monkeypatch.setenv("TF_VAR_namespace", namespace)
    monkeypatch.chdir(tmp_path)
    run(need("tofu"), "init", "-plugin-dir=plugins")
    return lambda command, *options: run("tofu", command, "-no-color", *options)


def test_the_module_is_formatted(need):
    assert ".tf" not in run(need("tofu"), "fmt", "-write=false", "-recursive", REPOSITORY / "deploy/tofu")


def test_the_eks_rules_open_the_native_ports_between_machines(need, tmp_path):
    shutil.copytree(REPOSITORY / "deploy/tofu/eks", tmp_path, dirs_exist_ok=True)
    tofu = (need("tofu"), f"-chdir={tmp_path}")
    run(*tofu, "apply", "-auto-approve")
    rules = json.loads(run(*tofu, "output", "-json", "node_security_group_rules")).values()
    native = [port for port in render()["Service/stoa-nodes"]["spec"]["ports"] if port["name"] != "metrics"]
    opened = {(rule["protocol"].upper(), rule["from_port"], rule["to_port"]) for rule in rules if rule["self"]}
    assert opened == {(port["protocol"], port["port"], port["port"]) for port in native}


@full
def test_the_module_installs_the_chart_and_keeps_the_volumes(tofu, control_plane, namespace, tmp_path):
    get = control_plane.api.get
    tofu("apply", "-auto-approve")
    installed = settings(get(f"/api/v1/namespaces/{namespace}/configmaps/features-controller"))
    assert installed["pools"]["shared"]["maxNodes"] == 7
    assert json.loads(tofu("output", "-json", "stoa")) == {
        "seeds": ",".join(installed["seeds"]),
        "client_secrets": installed["tls"]["clients"],
        "url": f"https://{installed['tls']['hosts'][3]}:8080",
        "zone_urls": {zone: f"https://features-zone-{zone}.{namespace}.svc.cluster.local:8080" for zone in "abc"},
    }
    zone_b = get(f"/apis/apps/v1/namespaces/{namespace}/statefulsets/features-shared-b")
    assert zone_b["spec"]["template"]["spec"]["nodeSelector"] == {"topology.kubernetes.io/zone": "y"}

    assert "No changes" in tofu("plan")
    with (tmp_path / "helm/stoa/files/start-node.sh").open("a") as script:
        script.write("# A newer chart.\n")
    assert "1 to change" in tofu("plan")

    tofu("destroy", "-auto-approve")
    remaining = run("kubectl", "-n", namespace, "get", "statefulsets,persistentvolumeclaims", "-o=name")
    assert "statefulset" not in remaining
    assert "data-features-shared-b-0" in remaining


@full
def test_drift_is_reverted_and_scaling_is_not(tofu, namespace, monkeypatch):
    monkeypatch.setenv("TF_VAR_drift", "true")
    run("kubectl", "create", "namespace", namespace)
    kubectl, zone_b = ("kubectl", "-n", namespace), "statefulset/features-shared-b"
    tofu("apply", "-auto-approve")
    run(*kubectl, "scale", zone_b, "--replicas=2")
    assert "No changes" in tofu("plan")
    run(*kubectl, "set", "image", zone_b, "stoa=hotfix")
    assert "1 changed" in tofu("apply", "-auto-approve")
    assert run(*kubectl, "get", zone_b, "-o=jsonpath={.spec.replicas} {..image}") == "2 registry.example.com/stoa:1.10"


@full
def test_conflicting_variables_are_refused(tofu):
    with pytest.raises(CommandError, match="module's variables"):
        tofu("plan", "-var=values=tls: {clients: [other]}")
    with pytest.raises(CommandError, match="three different zones"):
        tofu("plan", '-var=zones=["x", "x", "z"]')


@full
def test_zone_ids_join_the_selectors(tofu, control_plane, namespace):
    tofu("apply", "-auto-approve", '-var=ids=["use1-az4", "use1-az6", "use1-az1"]')
    zone_b = control_plane.api.get(f"/apis/apps/v1/namespaces/{namespace}/statefulsets/features-shared-b")
    selector = zone_b["spec"]["template"]["spec"]["nodeSelector"]
    assert selector == {"topology.kubernetes.io/zone": "y", "topology.k8s.aws/zone-id": "use1-az6"}
