"""The chart takes no API key over plain HTTP, unless the values allow it."""

import json
import re

import pytest

from chart import VARIANTS, render
from kubernetes_cluster.tools import CommandError

PORTS = "alb.ingress.kubernetes.io/listen-ports"
HTTPS_ONLY = {
    PORTS: '[{"HTTPS":443}]',
    "konghq.com/protocols": "https",
    "kubernetes.io/ingress.allow-http": "false",
    "nginx.ingress.kubernetes.io/force-ssl-redirect": "true",
    "traefik.ingress.kubernetes.io/router.tls": "true",
}


@pytest.fixture(scope="module", autouse=True)
def helm(need):
    need("helm")


def annotations(**ingress):
    objects = render(values=json.dumps({"ingress": {"enabled": True, "host": "stoa.example.com", **ingress}}))
    return objects["Ingress/stoa"]["metadata"]["annotations"] | objects["Service/stoa"]["metadata"]["annotations"]


# With --reuse-values, a release from an earlier chart lacks the key.
@pytest.mark.parametrize("ingress", [{}, {"allowHttp": None}], ids=["default", "missing"])
def test_an_ingress_uses_only_https_whatever_its_class(ingress):
    assert annotations(**ingress) == HTTPS_ONLY | {
        "alb.ingress.kubernetes.io/backend-protocol": "HTTPS",
        "appgw.ingress.kubernetes.io/backend-protocol": "https",
        "cloud.google.com/app-protocols": '{"https":"HTTPS"}',
        "konghq.com/protocol": "https",
        "nginx.ingress.kubernetes.io/backend-protocol": "HTTPS",
        "projectcontour.io/upstream-protocol.tls": "https",
    }


@pytest.mark.parametrize(
    ("name", "value"),
    [
        (PORTS, '[{"HTTP": 80}, {"HTTPS": 443}]'),
        ("konghq.com/protocols", "http,https"),
        ("kubernetes.io/ingress.allow-http", "true"),
        ("traefik.ingress.kubernetes.io/router.tls", "false"),
    ],
)
def test_an_annotation_opens_plain_http_only_if_that_is_allowed(name, value):
    with pytest.raises(CommandError, match=f"{re.escape(name)} lets API keys.*ingress.allowHttp=true"):
        annotations(annotations={name: value})
    allowed = annotations(annotations={name: value}, allowHttp=True)
    assert {key: allowed[key] for key in HTTPS_ONLY if key in allowed} == {name: value}


def test_another_https_port_is_kept():
    assert annotations(annotations={PORTS: '[{"HTTPS": 8443}]'})[PORTS] == '[{"HTTPS": 8443}]'


def test_an_application_gateway_needs_a_certificate():
    with pytest.raises(CommandError, match="ingress.tlsSecret: without a certificate"):
        annotations(className="azure-application-gateway")
    assert annotations(className="azure-application-gateway", tlsSecret="public")


def test_only_the_native_port_leaves_the_cluster_without_the_ingress():
    objects = render("-f", VARIANTS["all"], values="seedService: {networks: [10.0.0.0/16]}").values()
    exposed = [each["spec"] for each in objects if each["kind"] == "Service" and "type" in each["spec"]]
    assert [port["port"] for service in exposed for port in service["ports"]] == [7001]
    for values in "config: {http: {tls: false}}", "service: {type: NodePort}":
        with pytest.raises(CommandError, match="config.http.tls|'type'"):
            render(values=values)
