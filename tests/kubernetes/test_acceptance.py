"""The parts of the acceptance test that need no cluster: its question, its invariants, its values and its faults."""

import json
import os
import pty
import re
import subprocess

import pytest

from acceptance import user_values
from acceptance.faults import FAULTS
from acceptance.pods import KILLED, Pods
from acceptance.release import VALUES
from chart import CHART, template
from kubernetes_cluster.tools import REPOSITORY, run


def node(name, ready=True, restarts=0, **terminated):
    container = {"restartCount": restarts, "state": {"terminated": terminated} if terminated else {"running": {}}}
    return {
        "metadata": {"name": name, "uid": name, "labels": {"app.kubernetes.io/component": "node"}},
        "status": {"conditions": [{"type": "Ready", "status": str(ready)}], "containerStatuses": [container]},
    }


@pytest.fixture
def pods():
    pods = Pods()
    for ready in (False, True):
        for name in ("a-0", "b-0", "c-0", "a-1", "b-1"):
            pods.observe("MODIFIED", node(name, ready))
    return pods


@pytest.mark.parametrize("answer", [None, b"\n", b"no\n"])
def test_without_consent_it_only_reads_the_kubeconfig(tmp_path, answer):
    for name in ("kubectl", "helm"):
        (tmp_path / name).write_text(f'#!/bin/sh\necho "$@" >>"{tmp_path}/calls"\necho production\n')
        (tmp_path / name).chmod(0o755)
    env = os.environ | {"STOA_KUBERNETES_TOOLS": str(tmp_path), "STOA_WORKLOAD_PROGRAM": "/bin/sh"}
    keyboard, terminal = pty.openpty()
    os.write(keyboard, answer or b"")
    stdin = terminal if answer else subprocess.DEVNULL
    done = subprocess.run(REPOSITORY / "deploy/acceptance.sh", env=env, stdin=stdin, capture_output=True, text=True)
    os.close(keyboard)
    os.close(terminal)
    assert done.returncode == 1
    assert "The current context is production" in done.stdout
    assert ("Nothing was changed" if answer else "pass --yes") in done.stderr
    assert all({"config", "template"} & set(call.split()) for call in (tmp_path / "calls").read_text().splitlines())


@pytest.mark.parametrize(
    ("context", "values", "message"),
    [
        ("", "{}", "there is no current context"),
        ("absent", "{}", "cannot locate context absent"),
        ("closed", "image: [", "mine.yaml"),
        ("closed", "image: {pullPolicy: Sometimes}", "pullPolicy"),
        ("closed", "{}", "127.0.0.1:1 was refused"),
    ],
)
def test_a_mistake_is_named_before_anything_is_created(need, tmp_path, context, values, message):
    need("kubectl"), need("helm")
    config = {
        "current-context": context,
        "contexts": [{"name": "closed", "context": {"cluster": "closed"}}],
        "clusters": [{"name": "closed", "cluster": {"server": "http://127.0.0.1:1"}}],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    (tmp_path / "mine.yaml").write_text(values)
    env = os.environ | {"KUBECONFIG": str(tmp_path / "config"), "STOA_WORKLOAD_PROGRAM": "/bin/sh"}
    command = [REPOSITORY / "deploy/acceptance.sh", "--yes", "--values", tmp_path / "mine.yaml"]
    done = subprocess.run(command, env=env, capture_output=True, text=True)
    assert done.returncode == 1
    assert message in done.stderr
    assert "Traceback" not in done.stderr


def test_production_values_reach_nothing_outside_the_namespace(need, tmp_path):
    need("helm")
    mine = tmp_path / "mine.yaml"
    mine.write_text("image: {repository: mine}\nbackup: {destination: 's3://production', nodeSelector: {a: b}}\n")
    used, ignored = user_values.select(
        user_values.read([CHART / "ci/all-values.yaml", CHART / "values-eks.yaml", mine])
    )
    assert {"backup.destination", "resources", "controller.replicas", "ingress"} <= set(ignored)
    assert (used["image"]["repository"], used["backup"]["nodeSelector"]["a"]) == ("mine", "b")
    mine.write_text(json.dumps(used))
    rendered = template("--values", VALUES, "--values", mine)
    assert f'storageClassName: "{used["storage"]["className"]}"' in rendered
    assert not re.search("s3://|kind: Ingress|LoadBalancer", rendered)


def test_zones_may_stop_in_turn_but_not_together(pods):
    for name in ("a-1", "b-1", "a-0"):
        pods.observe("DELETED", node(name, False, exitCode=0))
    pods.observe("ADDED", node("a-0"))
    pods.observe("DELETED", node("b-0", False, exitCode=0))
    with pytest.raises(AssertionError, match="several zones are down: b-0, c-0"):
        pods.observe("MODIFIED", node("c-0", False))


@pytest.mark.parametrize(
    ("state", "message"),
    [({"restarts": 1}, "restarted"), ({"exitCode": 1}, "status 1"), ({"exitCode": KILLED}, "status 137")],
)
def test_a_container_must_not_fail(pods, state, message):
    with pytest.raises(AssertionError, match=message):
        pods.observe("MODIFIED", node("a-0", False, **state))


def test_a_missing_image_fails_at_once(pods):
    pod = node("a-2", False)
    pod["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": "ImagePullBackOff", "message": "absent"}}
    with pytest.raises(AssertionError, match="a-2 cannot get its image: absent"):
        pods.observe("ADDED", pod)


def test_a_deliberate_kill_does_not_excuse_an_oom_kill(pods):
    pods.killed.add("a-0")
    pods.observe("MODIFIED", node("a-0", False, exitCode=KILLED))
    with pytest.raises(AssertionError, match="memory limit"):
        pods.observe("MODIFIED", node("a-0", False, exitCode=KILLED, reason="OOMKilled"))


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_a_fault_changes_what_the_chart_renders(need, tmp_path, fault):
    broken = run(need("helm"), "template", "stoa", fault.inject(CHART, tmp_path), "--values", VALUES)
    assert broken.count(fault.old) < template("--values", VALUES).count(fault.old)
