"""examples/gitops applies its values and definitions, and detects drift in both."""

import shutil
import subprocess

import pytest

from chart import full, program
from kubernetes_cluster.tools import REPOSITORY, run

DRIFT = 3


@pytest.fixture
def repository(tmp_path):
    root = shutil.copytree(REPOSITORY / "examples/gitops", tmp_path / "repository")
    (root / "vendor").mkdir()
    (root / "vendor/stoa").symlink_to(REPOSITORY)
    return root


@pytest.fixture
def reconcile(repository):
    def reconcile(arguments, status=0):
        done = subprocess.run([repository / "reconcile", *arguments.split()], capture_output=True, text=True)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    return reconcile


@pytest.fixture
def local_cluster(repository, tmp_path, monkeypatch):
    (tmp_path / "stoa").symlink_to(program("STOA_PROGRAM"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    for name in ("STOA_SEEDS", "STOA_CERTS", "STOA_PRINCIPAL", "STOA_API_KEY", "STOA_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(repository)
    with subprocess.Popen(["stoa", "dev", "--no-guests"], stdout=subprocess.PIPE, text=True) as cluster:
        try:
            assert any("stoa apply" in line for line in cluster.stdout)
            run("stoa", "certificate", "git")
            monkeypatch.setenv("STOA_PRINCIPAL", "git")
            yield
        finally:
            cluster.kill()


def test_definitions_are_applied_and_drift_is_reverted(local_cluster, repository, reconcile, tmp_path):
    assert "shop/prices" in reconcile("check definitions", DRIFT)
    reconcile("apply definitions")
    reconcile("check definitions")

    shop = (repository / "definitions/shop.yaml").read_text()
    for old, new in [("ranker", "visitor"), ("offer", "experiment")]:
        (tmp_path / "manual.yaml").write_text(shop.replace(old, new))
        run("stoa", "apply", tmp_path / "manual.yaml")
        assert new in reconcile("check definitions", DRIFT)
        reconcile("apply definitions")
        reconcile("check definitions")

    (repository / "definitions/broken.yaml").write_text("kind: nothing")
    reconcile("check definitions", 1)


@full
def test_values_are_applied_and_drift_is_reverted(namespace, repository, reconcile, monkeypatch):
    monkeypatch.setenv("STOA_NAMESPACE", namespace)
    kubectl = ("kubectl", "-n", namespace)
    reconcile("check cluster", 1)
    reconcile("apply cluster")
    # Scaling is the controller's job, and is not drift.
    run(*kubectl, "scale", "statefulset/stoa-shared-a", "--replicas=2")
    reconcile("check cluster")

    run(*kubectl, "set", "image", "statefulset/stoa-shared-a", "stoa=hotfix")
    run(*kubectl, "delete", "poddisruptionbudget/stoa")
    differences = reconcile("check cluster", DRIFT)
    assert "image: hotfix" in differences
    assert "+kind: PodDisruptionBudget" in differences
    reconcile("apply cluster")
    reconcile("check cluster")
    assert run(*kubectl, "get", "statefulset/stoa-shared-a", "-o=jsonpath={.spec.replicas}") == "2"

    with (repository / "cluster/values.yaml").open("a") as values:
        values.write("networkPolicy: {enabled: false}\n")
    assert "-kind: NetworkPolicy" in reconcile("check cluster", DRIFT)
