"""The backup job, the archiver, a Kafka worker and the application in the notes run from their rendered specs.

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
from harness import provisioner
from harness.network import GATEWAY
from harness.tools import REPOSITORY, CommandError, run, wait_for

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


def test_the_backup_job_writes_an_encrypted_backup(control_plane, release, tmp_path):
    key = tmp_path / "key"
    key.write_text("0123456789abcdef" * 4)
    release.kubectl("create", "secret", "generic", "backup-key", f"--from-file={key}")
    values, directory = create_destination(control_plane, release, "backups")
    enable(release, "backup", keySecret="backup-key", **values)
    release.kubectl("create", "job", "now", "--from=cronjob/stoa-backup")
    release.kubectl("wait", "job/now", "--for=condition=Complete", "--timeout=4m")
    verify = (program("STOA_PROGRAM"), "backup", "verify", directory)
    run(*verify, "--key-file", key)
    with pytest.raises(CommandError, match="encrypted"):
        run(*verify)


def test_the_archiver_writes_a_table(control_plane, release):
    values, directory = create_destination(control_plane, release, "history")
    enable(release, "archiver", extraArgs=["--interval=1"], **values)
    table = wait_for("archived rows", lambda: next(directory.glob("shop/prices_v1/_month=*/*.parquet"), None))
    read = "import sys, pyarrow.parquet as p; print(p.read_table(sys.argv[1]))"
    assert "12.34" in run(program("STOA_PYTHON"), "-c", read, table)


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
