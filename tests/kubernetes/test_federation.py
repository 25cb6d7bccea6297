"""Two releases form a federation through the join job. Needs STOA_PROGRAM and STOA_CONTROLLER_PROGRAM."""

import json

import pytest

from chart import full, program
from e2e.release import Release
from e2e.steps.lifecycle import VALUES
from kubernetes_cluster.tools import wait_for

pytestmark = full


@pytest.fixture(scope="module")
def releases(control_plane, kubelet):
    programs = {"stoa": program("STOA_PROGRAM"), "stoa-controller": program("STOA_CONTROLLER_PROGRAM")}
    kubelet.add_image("stoa:federation", programs)
    home, member = (Release(control_plane, kubelet, name) for name in ("home", "ranking"))
    values = {key: VALUES[key] for key in ("maxNodes", "storage", "config", "upgrade")}
    values |= {"image": {"tag": "federation"}, "tls": {"trustDelay": "30s"}}
    join = {"enabled": True, "name": "ranking", "homeName": "main", "homeSecret": "home-admin"}
    join |= {"homeSeeds": ["stoa-nodes.home.svc.cluster.local:7001"], "advertise": member.seeds.split(",")}
    # The job starts before either cluster or its Secret exists.
    member.apply(values | {"join": join})
    home.apply(values)
    wait_for("both clusters", lambda: kubelet.check() or (home.is_settled(3) and member.is_settled(3)))
    secret = {"metadata": {"name": "home-admin"}, "data": home.get("secrets", "stoa-client-admin")["data"]}
    control_plane.api.create("/api/v1/namespaces/ranking/secrets", secret)
    assert "cluster ranking has joined main" in completed_job(kubelet, member)
    yield home, member
    for release in (home, member):
        release.helm("uninstall", "stoa")


def job_log(kubelet, member):
    (job,) = json.loads(member.kubectl("get", "jobs", "-o", "json"))["items"]
    return kubelet.logs(member.namespace, job["metadata"]["name"])


def completed_job(kubelet, member):
    member.kubectl("wait", "jobs", "--all", "--for=condition=Complete", "--timeout=2m")
    return job_log(kubelet, member)


def test_the_job_does_not_join_twice(kubelet, releases):
    _, member = releases
    member.apply({"join": {"podLabels": {"run": "second"}}})
    assert completed_job(kubelet, member).strip() == "this cluster is already member ranking"


def test_the_job_reports_a_changed_name(kubelet, releases):
    _, member = releases
    member.apply({"join": {"name": "other"}})
    wait_for("the refusal", lambda: "join.name: this cluster is called ranking" in job_log(kubelet, member))
    member.roll_back()


def test_definitions_reach_the_member_after_both_rotate_their_ca(releases, tmp_path):
    def authorities():
        secrets = [release.secret(f"stoa-shared-{zone}-tls") for release in releases for zone in "abc"]
        return {json.loads(secret["issued.json"])["authority"] for secret in secrets}

    home, member = releases
    old = authorities()
    for release in releases:
        release.kubectl("delete", "secret", "stoa-ca", "--wait=false")
    wait_for("new certificates", lambda: not authorities() & old)
    # Open connections would hide a CA that is not trusted. This also changes every node's address.
    for release in releases:
        release.kubectl("delete", "pods", "-l", "app.kubernetes.io/component=node")
    wait_for("both clusters", lambda: home.is_settled(3) and member.is_settled(3))
    (tmp_path / "shop.yaml").write_text("{kind: project, name: shop, cluster: ranking}")
    home.stoa("apply", str(tmp_path / "shop.yaml"))
    wait_for("the project", lambda: b'"shop"' in member.https("/v1/catalog", "admin")[1])


def test_an_upgrade_needs_neither_the_home_cluster_nor_its_certificate(kubelet, releases):
    home, member = releases
    home.kubectl("delete", "deployments,statefulsets", "--all")
    wait_for("the home cluster to stop", lambda: not home.pods())
    member.kubectl("delete", "secret", "home-admin")
    member.apply({"join": {"podLabels": {"run": "alone"}}})
    assert "already member" in completed_job(kubelet, member)
