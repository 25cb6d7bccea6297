"""Runs the tests of java, with a real cluster for ClusterTest and CertificatesTest."""

import datetime as dt
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from requests.adapters import HTTPAdapter

from cluster import NODES, REPOSITORY, Cluster
from test_rows import ARROW, AT, CATALOG, GROUP, READ, TYPES, ok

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
    {
        **GROUP,
        "kind": "feature_view",
        "name": "taxed",
        "entities": ["land"],
        "features": [{"group": "lab/lands@1", "feature": "tax"}],
        "inputs": [{"name": "v", "type": "FixedArray<Float32, 2>"}, {"name": "at", "type": "Timestamp"}],
        "on_demand": [{"name": "sum", "expression": "tax + dot(v, v) + hour(at)"}],
    },
    {
        **GROUP,
        "kind": "feature_view",
        "name": "numbers",
        "entities": ["item"],
        "features": [
            {"group": "lab/all@1", "feature": name}
            for name in ("flag", "vector", "tiny", "small", "count", "big", "rate", "ratio", "price")
        ],
    },
    {
        **GROUP,
        "name": "origins",
        "entity": "item",
        "event_time": "none",
        "features": [{"name": "origin", "type": "String"}],
        "checks": [{"name": "known", "expression": "origin = 'de'", "on_failure": "warn"}],
    },
    {
        **GROUP,
        "kind": "feature_view",
        "name": "chained",
        "entities": ["item", {"entity": "land", "keys": {"land": {"feature": "origin"}}}],
        "features": [
            {"group": "lab/origins@1", "feature": "origin", "hidden": True},
            {"group": "lab/lands@1", "feature": "tax"},
        ],
        "inputs": [{"name": "basket", "type": "Array<Int64>"}],
        "on_demand": [
            {"name": "items", "expression": "len(basket)"},
            {"name": "in_basket", "expression": "list_contains(basket, id)"},
        ],
    },
]
EVENTS = {
    **GROUP,
    "entity": "item",
    "event_time": "at",
    "features": [{"name": "n", "type": "Int64"}],
    "event_id": "none",
    "aggregates": [{"name": "seen", "function": "count", "window": "1d"}],
}
VIEW = {**GROUP, "kind": "feature_view", "entities": ["item"]}
BUFFERED = [
    {**EVENTS, "name": "clicks", "checks": [{"name": "positive", "expression": "n > 0"}]},
    {**EVENTS, "name": "orders", "event_id": "n"},
    {**VIEW, "name": "clicked", "features": [{"group": "lab/clicks@1", "feature": "seen"}]},
    {**VIEW, "name": "ordered", "features": [{"group": "lab/orders@1", "feature": "seen"}]},
    {**VIEW, "name": "origin", "features": [{"group": "lab/origins@1", "feature": "origin"}]},
]


class TlsCluster(Cluster):
    """As in the Helm chart, each node has its own IP address and the same HTTP port."""

    def host(self, node: int) -> str:
        return f"127.0.0.{node}"

    def http_address(self, node: int) -> str:
        return f"{self.host(node)}:{self.ports[1]}"

    def url(self, node=1):
        return super().url(node).replace("http:", "https:")

    def ask(self, method, path, key="", node=1, **more):
        adapter = HTTPAdapter()
        adapter.init_poolmanager(1, 1, server_hostname="node.stoa.internal")
        with requests.Session() as session:
            session.trust_env = False
            session.mount("https://", adapter)
            session.headers.update({"Authorization": f"Bearer {key}", "Stoa-Deadline-Ms": "30000"})
            return session.request(method, self.url(node) + path, verify=str(self.certs / "ca.pem"), timeout=60, **more)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A copy, so that no earlier build counts and none is left behind."""
    copy = tmp_path_factory.mktemp("maven") / "java"
    return shutil.copytree(REPOSITORY / "java", copy, ignore=shutil.ignore_patterns("target"))


def maven(project, *arguments, **given):
    # The JVM's second compiler costs a short run more than it gains.
    env = {"MAVEN_OPTS": "-XX:TieredStopAtLevel=1", **os.environ}
    env |= {f"STOA_TEST_{name.upper()}": str(value) for name, value in given.items()}
    subprocess.run(["mvn", "--batch-mode", "-ntp", *arguments], cwd=project, env=env, timeout=900, check=True)


def fill(cluster):
    """Gives a writer's key and the position of the last write."""
    cluster.apply("\n---\n".join(map(json.dumps, CATALOG + KEYED + BUFFERED)))
    key = cluster.key("lab", "writer")

    def write(group, rows):
        return ok(cluster.ask("POST", f"/v1/groups/lab/{group}@1/write", key, json={"rows": rows})).json()

    write(
        "all", [{"id": n, "at": AT, **{name: of[1] if n == 1 else None for name, of in TYPES.items()}} for n in (1, 2)]
    )
    write("lands", [{"land": "de", "tax": 19}])
    write("origins", [{"id": 1, "origin": "de"}])
    return key, write("keyed", [{"n": 7, **{name: of[1] for name, of in KEYS.items()}}])["position"]


def issue(
    file: Path, issuer: str | None, key: Any = None, name: str = "app", days: int = 1, dns: str = "client.stoa.internal"
) -> None:
    """Writes FILE.pem and FILE.key. Without an issuer the certificate is self-signed; without `dns` it is a CA."""
    key, subject = key or ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
    signer, signer_name, chain = key, subject, b""
    if issuer:
        chain = file.with_name(f"{issuer}.pem").read_bytes()
        signer = load_pem_private_key(file.with_name(f"{issuer}.key").read_bytes(), None)
        signer_name = x509.load_pem_x509_certificate(chain).subject
    now, day = dt.datetime.now(dt.UTC), dt.timedelta(days=1)
    draft = x509.CertificateBuilder().subject_name(subject).issuer_name(signer_name).public_key(key.public_key())
    draft = draft.serial_number(1).not_valid_before(now - 2 * day).not_valid_after(now + days * day)
    extension = x509.SubjectAlternativeName([x509.DNSName(dns)]) if dns else x509.BasicConstraints(True, None)
    pem = draft.add_extension(extension, critical=False).sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM)
    file.with_suffix(".pem").write_bytes(pem if issuer == "ca" else pem + chain)
    form = PrivateFormat.TraditionalOpenSSL if file.name.startswith(("pkcs1", "sec1")) else PrivateFormat.PKCS8
    file.with_suffix(".key").write_bytes(key.private_bytes(Encoding.PEM, form, NoEncryption()))


def make_certificates(certs: Path) -> None:
    issue(certs / "stranger", None, name="stranger")
    issue(certs / "foreign", None)
    issue(certs / "pkcs1", "ca", rsa.generate_private_key(65537, 2048))
    issue(certs / "sec1-p256", "ca")
    issue(certs / "sec1-p384", "ca", ec.generate_private_key(ec.SECP384R1()))
    issue(certs / "ed25519", "ca", ed25519.Ed25519PrivateKey.generate())
    issue(certs / "expired", "ca", days=-1)
    issue(certs / "nameless", "ca", dns="example.org")
    issue(certs / "proxy", "ca", dns="localhost")
    issue(certs / "old-ca", "ca", name="old", days=-1, dns="")
    issue(certs / "under-old-ca", "old-ca")
    (certs / "bundle.pem").write_text((certs / "old-ca.pem").read_text() + (certs / "ca.pem").read_text())


def test_the_client_is_formatted_and_copes_with_faulty_mocks(project):
    maven(project, "spotless:check", "test")


@pytest.mark.full
def test_the_client_reads_a_cluster_over_tls_and_outlives_a_node(project, tmp_path):
    with TlsCluster(tmp_path, http="tls: true") as cluster:
        writer, position = fill(cluster)
        read = {"keys": {"land": "de", "id": [3, 1, 2]}, "linearizable": True}
        (tmp_path / "response").write_bytes(ok(cluster.ask("POST", READ, writer, json=read, headers=ARROW)).content)
        make_certificates(cluster.certs)
        maven(
            project,
            "test",
            "-Dtest=ClusterTest,CertificatesTest",
            urls=",".join(map(cluster.url, NODES)),
            certs=cluster.certs,
            key=cluster.key("lab", "reader"),
            writer=writer,
            response=tmp_path / "response",
            position=position,
            pid=cluster.processes[1].pid,
        )
        assert cluster.processes[1].poll() is not None, "the test kills this node"
    for name in ("ClusterTest", "CertificatesTest"):
        report = ElementTree.parse(project / f"target/surefire-reports/TEST-stoa.client.{name}.xml")
        assert report.getroot().get("skipped") == "0"
