"""Certificates, authentication and the controller's permissions."""

import re
import socket
import ssl
import time

from kubernetes_cluster.sandbox import SCRATCH
from kubernetes_cluster.tools import run

from ..release import CHART, Release, merged
from ..scenario import Scenario
from .lifecycle import VALUES, programs

# Verb, API group, resource and name.
_FORBIDDEN = [
    ("list", "", "secrets", ""),
    ("get", "", "secrets", "sh.helm.release.v1.stoa.v1"),
    ("create", "", "secrets", "other"),
    ("delete", "", "secrets", "stoa-ca"),
    ("patch", "", "configmaps", "stoa-controller"),
    ("create", "", "pods", ""),
    ("patch", "", "pods", "stoa-shared-a-0"),
    ("create", "", "pods/exec", "stoa-shared-a-0"),
    ("create", "", "serviceaccounts/token", "default"),
    ("delete", "", "persistentvolumes", ""),
    ("patch", "", "nodes", ""),
    ("patch", "apps", "statefulsets", "stoa-shared-a"),
    ("delete", "apps", "statefulsets", "stoa-shared-a"),
    ("patch", "apps", "statefulsets/scale", "other"),
    ("create", "rbac.authorization.k8s.io", "rolebindings", ""),
]


def permissions(test: Scenario) -> None:
    """The controller's service account cannot read other Secrets, run code or act in other namespaces."""
    own = test.release.namespace
    account = next(iter(test.release.pods("controller").values())).manifest["spec"]["serviceAccountName"]

    def allowed(namespace: str, verb: str, group: str, path: str, name: str) -> bool:
        resource, _, subresource = path.partition("/")
        action = dict(
            namespace=namespace, verb=verb, group=group, resource=resource, subresource=subresource, name=name
        )
        spec = {"user": f"system:serviceaccount:{own}:{account}", "resourceAttributes": action}
        review = test.plane.api.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
        return bool(review["status"]["allowed"])

    for action in [("get", "", "secrets", "stoa-ca"), ("delete", "", "persistentvolumeclaims", "")]:
        assert allowed(own, *action), f"the controller may not {action}"
        assert not allowed("default", *action), f"the controller may {action} in another namespace"
    for action in _FORBIDDEN:
        assert not allowed(own, *action), f"the controller may {action}"


def certificate_renewal(test: Scenario) -> None:
    """After the first certificates have expired, every node still accepts new connections."""
    test.wait("the first certificates to expire", lambda: time.time() > test.first_expiry)
    assert any(event["reason"] == "CertificateRenewed" for event in test.release.events()), "no renewal was reported"
    _connect_to_all(test.release)


def ca_rotation(test: Scenario) -> None:
    """Deleting the CA's Secret moves nodes and clients to a new CA, without a restart."""
    release, pods = test.release, test.release.pods()
    old = release.secret("stoa-ca")["tls.crt"]
    release.kubectl("delete", "secret", "stoa-ca", "--wait=false")
    test.expect("AuthorityCreated")
    test.expect("TrustUpdated")
    test.wait("a new CA", lambda: release.secret("stoa-ca").get("tls.crt", old) != old)
    tls = ssl.create_default_context(cadata=release.secret("stoa-ca")["tls.crt"].decode())

    def has_rotated(pod: str) -> bool:
        # Whichever certificates are in use by now, both sides must already trust them.
        _connect_to_all(release)
        try:
            tls.wrap_socket(
                socket.create_connection((release.host(pod), 8080)), server_hostname=release.service
            ).close()
        except ssl.SSLCertVerificationError:
            return False
        return True

    test.wait("all nodes to use the new CA", lambda: all(map(has_rotated, pods)))
    assert release.pods() == pods, "a pod was restarted"


def ca_retirement(test: Scenario) -> None:
    """The previous CA leaves the bundle once its certificates have expired."""
    release = test.release
    if not any("the CA has changed" in event["message"] for event in release.events()):
        ca_rotation(test)
    current = release.secret("stoa-ca")["tls.crt"].split()
    names = ("stoa-client-app", "stoa-shared-a-tls")
    test.wait("only the new CA", lambda: all(release.secret(name)["ca.pem"].split() == current for name in names))
    _connect_to_all(release)


def intermediate_ca(test: Scenario) -> None:
    """Under an intermediate CA, OpenSSL verifies a node with the root or with `https-ca.pem`."""
    release, root, issuer = test.release, SCRATCH / "root", SCRATCH / "issuer"
    create = ("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-addext", "keyUsage=critical,keyCertSign")
    for ca, signer in {root: [], issuer: ["-CA", f"{root}.pem", "-CAkey", f"{root}.key"]}.items():
        run(*create, "-subj", f"/CN={ca.name}", "-keyout", f"{ca}.key", "-out", f"{ca}.pem", *signer)
    # As cert-manager writes it.
    files = (f"tls.crt={issuer}.pem", f"tls.key={issuer}.key", f"ca.crt={root}.pem")
    release.kubectl("create", "secret", "generic", "company", *(f"--from-file={file}" for file in files))
    release.apply(merged(VALUES, {"tls": {"caSecret": "company", "serveChain": True}}))
    test.settle()
    test.start_workload("shared")

    for anchors in (root.with_suffix(".pem").read_text(), release.secret("stoa-client-app")["https-ca.pem"].decode()):
        tls = ssl.create_default_context(cadata=anchors)
        tls.verify_flags &= ~ssl.VERIFY_X509_PARTIAL_CHAIN
        tls.wrap_socket(socket.create_connection((release.service, 8080)), server_hostname=release.service).close()
    trusted = release.secret("stoa-shared-a-tls")["ca.pem"]
    assert trusted == issuer.with_suffix(".pem").read_bytes(), "the nodes trust more than the intermediate CA"


def default_values(test: Scenario) -> None:
    """An installation without any values works, and refuses callers without credentials."""
    for image in set(re.findall(r'(?m)^ +image: "?([^"\s]+)', run("helm", "template", "stoa", CHART))):
        test.kubelet.add_image(image, programs())
    release = Release(test.plane, test.kubelet, "defaults")
    release.apply({})
    test.wait("the second cluster", lambda: release.is_settled(3))
    _connect_to_all(release)
    for path in ("/v1/cluster", "/v1/catalog"):
        assert release.https(path, "app")[0] == 200
        assert release.https(path, None)[0] == 401, f"{path} needs no credentials"
    release.helm("uninstall", "stoa")


def _connect_to_all(release: Release) -> None:
    for pod in release.pods():
        status, body = release.https("/v1/catalog", "app", release.host(pod))
        assert status == 200, f"{pod} answered {status}: {body!r}"
