"""The chart's optional components and the application in the notes run from their rendered specs.

Besides STOA_PROGRAM and STOA_CONTROLLER_PROGRAM, this needs STOA_INGEST_PROGRAM, a STOA_PYTHON that has
the package and its `offline` extra, and an earlier `deploy/kafka.sh fetch`.
"""

import json
import re
from pathlib import Path

import pytest
import yaml

from chart import VARIANTS, full, install, program
from e2e.release import Release
from kubernetes_cluster import provisioner
from kubernetes_cluster.network import GATEWAY
from kubernetes_cluster.tools import REPOSITORY, CommandError, run, wait_for

pytestmark = full

KAFKA = REPOSITORY / "deploy/kafka.sh"
EXAMPLE = REPOSITORY / "examples/kafka"
# The shell and the kubelet must both leave this name alone.
DIRECTORY = "a $(HOME) $$ 'b'"


@pytest.fixture(scope="module")
def release(control_plane, kubelet, tmp_path_factory):
    python = program("STOA_PYTHON")
    prefixes = run(python, "-c", "import sys; print(sys.prefix); print(sys.base_prefix)").splitlines()
    programs = {
        "stoa": program("STOA_PROGRAM"),
        "stoa-controller": program("STOA_CONTROLLER_PROGRAM"),
        "stoa-ingest": program("STOA_INGEST_PROGRAM"),
        "python3": f'#!/bin/sh\nexec "{python}" "$@"\n',
    }
    kubelet.add_image("stoa:workers", programs, [Path(prefix) for prefix in prefixes])
    release = Release(control_plane, kubelet, "workers")
    install(release.namespace, "-f", VARIANTS["one-machine"], "--set=image.tag=workers")
    wait_for("the cluster", lambda: kubelet.check() or release.is_settled(3))

    files = tmp_path_factory.mktemp("workers")
    (files / "prices.yaml").write_text(
        (EXAMPLE / "prices.yaml").read_text().replace("event_time: none", "history: true")
    )
    (files / "prices.csv").write_text("product_id,price,stock\n1,12.34,1\n")
    release.stoa("apply", str(files / "prices.yaml"))
    release.stoa("load", "shop/prices@1", str(files / "prices.csv"), "--no-wait-for-history")
    yield release
    release.helm("uninstall", "stoa")


@pytest.fixture
def broker(release, tmp_path, monkeypatch):
    listeners = "listeners=PLAINTEXT://:9092,CONTROLLER://127.0.0.1:9093"
    monkeypatch.setenv("STOA_KAFKA_PROPERTIES", f"{listeners}\nadvertised.listeners=PLAINTEXT://{GATEWAY}:9092")
    monkeypatch.setenv("STOA_KAFKA_PORT", "9092")
    monkeypatch.setenv("STOA_KAFKA_DIR", str(tmp_path))
    run(KAFKA, "start")
    yield f"{GATEWAY}:9092"
    run(KAFKA, "stop")


def enable(release, component, **values):
    install(release.namespace, "--reuse-values", values=json.dumps({component: {"enabled": True, **values}}))


def create_destination(control_plane, release, name):
    """Returns the values for a directory on a new volume, and its path outside the pod."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
    claims = f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims"
    claim = control_plane.api.create(claims, {"metadata": {"name": name}, "spec": spec})
    values = {
        "destination": f"/mnt/{DIRECTORY}",
        "extraVolumes": [{"name": name, "persistentVolumeClaim": {"claimName": name}}],
        "extraVolumeMounts": [{"name": name, "mountPath": "/mnt"}],
    }
    return values, provisioner.directory(claim) / DIRECTORY


def test_an_application_reads_as_the_notes_describe(control_plane, kubelet, release):
    notes = release.helm("get", "notes", "stoa")
    spec = yaml.safe_load(re.search(r"^  containers:.*?\n\n", notes, re.MULTILINE | re.DOTALL)[0])
    cli, python, curl = (re.search(each, notes)[0] for each in ("stoa get .*", r"stoa\.connect.*", "cd /etc.*\n.*"))
    node = release.pods()["stoa-shared-a-0"].manifest["spec"]
    spec |= {"securityContext": node["securityContext"], "restartPolicy": "Never"}
    spec["containers"][0] |= {
        "image": "stoa:workers",
        "securityContext": node["containers"][0]["securityContext"],
        "command": ["sh", "-c", f"{cli}; python3 -c 'import stoa; print({python})'; {curl} -sS; echo finished"],
    }
    control_plane.api.create(
        f"/api/v1/namespaces/{release.namespace}/pods", {"metadata": {"name": "app"}, "spec": spec}
    )
    wait_for("the application", lambda: "finished" in kubelet.logs(release.namespace, "app"))
    output = kubelet.logs(release.namespace, "app")
    assert output.count("12.34") == 3, output


@pytest.fixture(scope="module")
def backups(control_plane, release, tmp_path_factory):
    key = tmp_path_factory.mktemp("backups") / "key"
    key.write_text("0123456789abcdef" * 4)
    release.kubectl("create", "secret", "generic", "backup-key", f"--from-file={key}")
    values, directory = create_destination(control_plane, release, "backups")
    # The nodes cannot share the volume.
    backup = {"enabled": True, "keySecret": "backup-key", **values}
    install(
        release.namespace, "--reuse-values", values=json.dumps({"backup": backup, "config": {"external_record": {}}})
    )
    return values, directory, key


@pytest.fixture(scope="module")
def history(control_plane, release):
    values, directory = create_destination(control_plane, release, "history")
    enable(release, "archiver", extraArgs=["--interval=1"], **values)
    return directory


def back_up(release, job):
    release.kubectl("create", "job", job, "--from=cronjob/stoa-backup")
    release.kubectl("wait", f"job/{job}", "--for=condition=Complete", "--timeout=4m")


def wait_until_archived(history, price):
    # Only committed files, because the archiver deletes those of a baseline that it abandons.
    read = """
import deltalake, pyarrow.parquet, sys
for uri in deltalake.DeltaTable(sys.argv[1]).file_uris():
    print(pyarrow.parquet.read_table(uri)["price"])
"""
    table = history / "shop/prices_v1"
    wait_for("the table", lambda: any(table.glob("_delta_log/*.json")))
    wait_for("archived rows", lambda: price in run(program("STOA_PYTHON"), "-c", read, table))


def test_the_backup_job_writes_an_encrypted_backup(release, backups):
    _, directory, key = backups
    back_up(release, "now")
    verify = (program("STOA_PROGRAM"), "backup", "verify", directory)
    run(*verify, "--key-file", key)
    with pytest.raises(CommandError, match="encrypted"):
        run(*verify)


def test_the_archiver_writes_a_table(history):
    wait_until_archived(history, "12.34")


def follow_manual(release, heading):
    section = (REPOSITORY / "docs/operations/kubernetes.md").read_text().split(f"## {heading}\n")[1]
    commands = re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1]
    run("sh", "-ec", commands.replace("kubectl ", f"kubectl --namespace={release.namespace} "))


def restore_and_continue(release, backups, history, price, missing="shop"):
    volumes = dict(backups[0])
    destination = volumes.pop("destination")
    enable(release, "toolbox", **volumes)
    release.kubectl("rollout", "status", "deploy/stoa-toolbox", "--timeout=4m")
    [toolbox] = release.pods("toolbox").values()
    with pytest.raises(CommandError, match=missing):
        release.stoa("get", "shop/offer@1", "product_id=1")
    toolbox.execute("stoa", "restore", destination, "--yes", "--continue-history")
    assert "12.34" in toolbox.execute("stoa", "get", "shop/offer@1", "product_id=1")

    toolbox.execute("sh", "-c", f"printf 'product_id,price,stock\\n3,{price},1\\n' >prices.csv")
    toolbox.execute("stoa", "load", "shop/prices@1", "prices.csv")
    wait_until_archived(history, price)
    back_up(release, f"after-{price}")
    assert release.get("configmaps", "stoa-state")["data"]["bootstrap-nodes"] == "0"


def test_backups_and_history_continue_after_all_volumes_are_lost(release, backups, history):
    install(release.namespace, "--reuse-values", "--set=minNodes=2,maxNodes=2")
    wait_for("more nodes than a bootstrap needs", lambda: release.is_settled(6))
    wait_until_archived(history, "12.34")
    back_up(release, "before-volume-loss")
    release.kubectl("delete", "pvc,pods", "--selector=app.kubernetes.io/component=node")
    wait_for("the remedy", lambda: "run `stoa restore` in the toolbox" in release.status()["message"])
    restore_and_continue(release, backups, history, "43.21", missing="has not been formed")


def test_backups_and_history_continue_after_the_whole_installation_is_lost(release, backups, history):
    _, directory, key = backups
    wait_until_archived(history, "12.34")
    back_up(release, "before-total-loss")
    values = json.loads(release.helm("get", "values", "stoa", "--output=json"))
    release.helm("uninstall", "stoa", "--cascade=foreground", "--wait")
    follow_manual(release, "Stop, start and uninstall")

    listed = json.loads(run(program("STOA_PROGRAM"), "backup", "list", directory, "--key-file", key, "--json"))
    install(release.namespace, values=json.dumps(values | {"clusterId": listed["backups"][-1]["cluster"]}))
    wait_for("the cluster", lambda: release.is_settled(3 * values.get("minNodes", 1)))
    restore_and_continue(release, backups, history, "87.65")


def test_a_kafka_worker_writes_records(release, broker):
    run(KAFKA, "produce", "prices", stdin='{"product_id": 2, "price": 56.78}\n')
    release.kubectl(
        "create", "secret", "generic", "kafka", f"--from-literal=client.properties=bootstrap.servers={broker}"
    )
    enable(release, "ingest", configSecret="kafka", sources=["shop/prices"])
    release.stoa("source", "status", "--wait=240")
    assert "56.78" in release.stoa("get", "shop/offer@1", "product_id=2")


def test_prometheus_can_scrape_with_its_certificate(release):
    install(release.namespace, "--reuse-values", "--set=tls.clients={app,prometheus}")
    wait_for("the certificate", lambda: release.get("secrets", "stoa-client-prometheus"))
    assert b"stoa_ready 1" in release.https("/metrics", "prometheus")[1]
    assert release.https("/metrics", None)[0] == 401
