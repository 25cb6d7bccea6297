"""Runs the tests of clients/java, with a real cluster for its ClusterTest."""

import datetime as dt
import json
import os
import shutil
import subprocess
from xml.etree import ElementTree

import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from requests.adapters import HTTPAdapter

from cluster import NODES, REPOSITORY, Cluster
from test_rows import AT, CATALOG, GROUP, TYPES, ok

pytestmark = pytest.mark.skipif(not (shutil.which("mvn") and shutil.which("javac")), reason="needs Maven and a JDK")

KEYS = {"text": ("String", '"ä\\😀'), **{name: TYPES[name] for name in ("flag", "day", "seen", "blob", "big")}}
KEYED = [
    {"kind": "entity", "name": "mix", "keys": [{"name": name, "type": of[0]} for name, of in KEYS.items()]},
    {**GROUP, "name": "keyed", "entity": "mix", "event_time": "none", "features": [{"name": "n", "type": "Int8"}]},
    {
        **GROUP,
        "kind": "feature_view",
        "name": "by_all",
        "entities": ["mix"],
        "features": [{"group": "lab/keyed@1", "feature": "n"}],
    },
]


class TlsCluster(Cluster):
    def url(self, node=1):
        return super().url(node).replace("http:", "https:")

    def ask(self, method, path, key="", node=1, **more):
        adapter = HTTPAdapter()
        adapter.init_poolmanager(1, 1, server_hostname="node.stoa.internal")
        with requests.Session() as session:
            session.mount("https://", adapter)
            session.headers.update({"Authorization": f"Bearer {key}", "Stoa-Deadline-Ms": "30000"})
            return session.request(method, self.url(node) + path, verify=str(self.certs / "ca.pem"), timeout=60, **more)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A copy, so that no earlier build counts and none is left behind."""
    copy = tmp_path_factory.mktemp("maven") / "java"
    return shutil.copytree(REPOSITORY / "clients/java", copy, ignore=shutil.ignore_patterns("target"))


def maven(project, *arguments, **given):
    # The JVM's second compiler costs a short run more than it gains.
    env = {"MAVEN_OPTS": "-XX:TieredStopAtLevel=1", **os.environ}
    env |= {f"STOA_TEST_{name.upper()}": str(value) for name, value in given.items()}
    subprocess.run(["mvn", "--batch-mode", "-ntp", *arguments], cwd=project, env=env, timeout=900, check=True)


def fill(cluster):
    """Gives the position of the last write."""
    cluster.apply("\n---\n".join(map(json.dumps, CATALOG + KEYED)))
    key = cluster.key("lab", "writer")

    def write(group, rows):
        return ok(cluster.ask("POST", f"/v1/groups/lab/{group}@1/write", key, json={"rows": rows})).json()

    write(
        "all", [{"id": n, "at": AT, **{name: of[1] if n == 1 else None for name, of in TYPES.items()}} for n in (1, 2)]
    )
    write("lands", [{"land": "de", "tax": 19}])
    return write("keyed", [{"n": 7, **{name: of[1] for name, of in KEYS.items()}}])["position"]


def make_stranger(directory):
    """A certificate that is its own authority, and names no node."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=stranger")
    now, day = dt.datetime.now(dt.UTC), dt.timedelta(days=1)
    draft = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    draft = draft.serial_number(1).not_valid_before(now - day).not_valid_after(now + day)
    draft = draft.add_extension(x509.SubjectAlternativeName([x509.DNSName("client.stoa.internal")]), critical=False)
    (directory / "stranger.pem").write_bytes(draft.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM))
    (directory / "stranger.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))


def test_the_client_is_formatted_and_copes_with_faulty_mocks(project):
    maven(project, "spotless:check", "test")


def test_the_client_reads_a_cluster_over_tls_and_outlives_a_node(project, tmp_path):
    with TlsCluster(tmp_path, http="tls: true") as cluster:
        position = fill(cluster)
        make_stranger(cluster.certs)
        maven(
            project,
            "test",
            "-Dtest=ClusterTest",
            urls=",".join(map(cluster.url, NODES)),
            certs=cluster.certs,
            key=cluster.key("lab", "reader"),
            position=position,
            pid=cluster.processes[1].pid,
        )
        assert cluster.processes[1].poll() is not None, "the test kills this node"
    report = ElementTree.parse(project / "target/surefire-reports/TEST-stoa.client.ClusterTest.xml")
    assert report.getroot().get("skipped") == "0"
