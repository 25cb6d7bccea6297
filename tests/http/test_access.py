"""Who comes in, and what they get."""

import base64
import hashlib
import json
import socket
import ssl
import time
from http.client import HTTPConnection
from urllib.parse import parse_qsl, urlsplit

import jwt
import pytest
import requests
from cryptography.hazmat.primitives.asymmetric import rsa

from cluster import NODES, Cluster, until
from mock_server import serving

CATALOG = """
{kind: project, name: crm, access: {owners: [admin], readers: ["user:anna", app]}}
---
{kind: project, name: ads, access: {owners: [admin]}, quota: {requests_per_s: 1}}
---
{kind: entity, name: customer, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: crm, name: people, version: 1, entity: customer, event_time: none, features: [
  {name: visits, type: Int32}, {name: churn, type: Int32}, {name: income, type: Int32, personal: true}]}
---
{kind: grant, project: crm, group: people@1, features: [visits], to: ads}
---
{kind: feature_view, project: crm, name: rich, version: 1, entities: [customer], features: [
  {group: crm/people@1, feature: income}]}
"""
PEOPLE = "/v1/groups/crm/people@1"
ONE = {"keys": {"id": 1}, "linearizable": True}
SIGNER = rsa.generate_private_key(65537, 2048)


def issuer(url, path, headers, body):
    """Its codes are the challenges themselves, so that it needs no memory."""
    if path == "/keys":
        return {"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(SIGNER.public_key(), as_dict=True)]}
    if path == "/.well-known/openid-configuration":
        return {"authorization_endpoint": f"{url}/authorize", "token_endpoint": f"{url}/token"}
    form = dict(parse_qsl(body.decode()))
    assert headers["authorization"] == "Basic " + base64.b64encode(b"stoa:sesame").decode()
    assert base64.urlsafe_b64decode(form["code"] + "=") == hashlib.sha256(form["code_verifier"].encode()).digest()
    return {
        "id_token": jwt.encode(
            {"iss": url, "aud": "stoa", "sub": "anna", "exp": time.time() + 600}, jwt.Key.load(SIGNER, "RS256"), "RS256"
        )
    }


@pytest.fixture(scope="module")
def crm(tmp_path_factory):
    directory = tmp_path_factory.mktemp("access")
    (directory / "secret").write_text("sesame\n")
    with serving(issuer) as url:
        oidc = f'oidc: {{issuer: "{url}", audience: stoa, keys: "{url}/keys"}}\n'
        with Cluster(directory, 'guests: true, login: {url: "$URL", secret_file: secret}', oidc) as cluster:
            cluster.apply(CATALOG)
            rows = [{"id": 1, "visits": 2, "churn": 3, "income": 4}]
            assert cluster.ask("POST", f"{PEOPLE}/write", cluster.key("crm", "writer"), json={"rows": rows}).ok
            yield cluster


def test_each_gets_what_the_role_or_the_grant_gives_at_every_node(crm):
    owner, reader, granted = crm.key("crm", "owner"), crm.key("crm", "reader"), crm.key("ads", "owner")
    for node in NODES:
        for key, values in ((owner, [2, 3, 4]), (reader, [2, 3]), (granted, [2])):
            assert (
                list(crm.ask("POST", f"{PEOPLE}/read", key, node, json=ONE).json()["rows"][0]["values"].values())
                == values
            )
        for key in (owner, ""):
            for path in ("nodes/1/drain", "nodes/1/undrain", "placement/pause", "placement/resume"):
                assert crm.ask("POST", f"/v1/cluster/{path}", key, node).status_code == 403, path
            assert crm.ask("DELETE", "/v1/cluster/nodes/1", key, node).status_code == 403
        for key in (reader, granted, ""):
            for method, path, body in (
                ("POST", "/v1/views/crm/rich@1/read", ONE),
                ("POST", f"{PEOPLE}/delete", {"keys": {"id": 1}}),
                ("GET", f"{PEOPLE}/examples", None),
                ("DELETE", "/v1/views/crm/rich@1", None),
                ("POST", "/v1/projects/crm/keys", {"name": "mine", "role": "owner"}),
                ("POST", "/v1/definitions/apply", {"kind": "project", "name": "crm", "access": {"owners": ["*"]}}),
                ("GET", "/v1/audit", None),
            ):
                assert crm.ask(method, path, key, node, json=body).status_code == 403, path
    for path in (PEOPLE, f"{PEOPLE}/facts", "/v1/search", "/v1/definitions"):
        told = crm.ask("GET", path, granted).text
        assert "visits" in told and "churn" not in told and "income" not in told
        assert "visits" not in crm.ask("GET", path).text


def test_a_read_beyond_the_quota_is_told_when_to_come_again(crm):
    key, soon = crm.key("ads", "reader"), {"Stoa-Deadline-Ms": "200"}
    answers = (crm.ask("POST", f"{PEOPLE}/read", key, json={"keys": {"id": 1}}, headers=soon) for _ in range(50))
    assert next(answer for answer in answers if answer.status_code == 429).json()["retry_after_ms"] > 0
    with_guest = {"keys": {"id": [1, None]}}
    assert any(
        crm.ask("POST", f"{PEOPLE}/read", key, json=with_guest, headers=soon).status_code == 429 for _ in range(50)
    )


def test_no_name_is_believed_and_no_guest_comes_by_the_name_of_another_site(crm):
    for given in ("Bearer admin", "Bearer", "admin", "Bearer a.b.c", "Bearer stoa_" + "x" * 45):
        assert crm.ask("GET", "/v1/catalog", headers={"Authorization": given}).status_code == 401
    for path in ("/v1/catalog", "/metrics"):
        assert crm.ask("GET", path).ok
        assert crm.ask("GET", path, headers={"Host": "other.example"}).status_code == 401


def test_a_session_is_for_this_site_ends_with_its_key_and_leaves_no_secret(crm):
    owner = crm.key("crm", "owner")
    key = crm.ask("POST", "/v1/projects/crm/keys", owner, json={"name": "brief", "role": "reader"}).json()["secret"]
    first, second = (crm.ask("POST", "/v1/session", key) for _ in range(2))
    assert {"HttpOnly", "SameSite=Strict"} <= set(first.headers["set-cookie"].split("; "))

    def status(session, **headers):
        return crm.ask("POST", f"{PEOPLE}/read", json=ONE, cookies=session.cookies, headers=headers).status_code

    assert status(first, Origin=crm.url()) == 200
    assert status(first, Origin=crm.url(2)) == status(first, **{"Sec-Fetch-Site": "same-site"}) == 403
    crm.ask("DELETE", "/v1/session", cookies=first.cookies)
    assert (status(first), status(second)) == (403, 200)
    assert crm.ask("DELETE", f"/v1/projects/crm/keys/{key}", owner).ok
    assert status(second) == 401
    logs = [path.read_text() for path in crm.dir.glob("*.log")]
    assert not any(key[-20:] in text for text in [*logs, crm.stoa("audit", "export"), first.headers["set-cookie"]])


def test_a_person_signs_in_at_the_issuer_in_the_browser_that_began_it(crm):
    browser, other = requests.Session(), requests.Session()
    sent, _ = (one.get(f"{crm.url()}/login", allow_redirects=False) for one in (browser, other))
    asked = dict(parse_qsl(urlsplit(sent.headers["location"]).query))
    back = f"{asked['redirect_uri']}?code={asked['code_challenge']}&state={asked['state']}"
    assert other.get(back).status_code == 401
    assert browser.get(back).url == f"{crm.url()}/"
    me = browser.get(f"{crm.url()}/v1/session").json()
    assert (me["who"], me["roles"]) == ("user:anna", {"crm": "reader"})


def test_over_tls_a_certificate_says_who_asks_unless_it_is_of_a_node(tmp_path):
    def get(name, path, node=1):
        tls = ssl.create_default_context(cafile=cluster.certs / "ca.pem")
        if name:
            tls.load_cert_chain(cluster.certs / f"{name}.pem", cluster.certs / f"{name}.key")
        line = HTTPConnection("127.0.0.1")
        with tls.wrap_socket(
            socket.create_connection(("127.0.0.1", cluster.ports[node])), server_hostname="node.stoa.internal"
        ) as line.sock:
            line.request("GET", path)
            return line.getresponse().read().decode()

    def who(name):
        return json.loads(get(name, "/v1/session"))["who"]

    cluster = Cluster(tmp_path, "tls: true, open_metrics: false")
    cluster.http += ", metrics_readers: []"
    cluster.configure(2, cluster.seeds[1])
    with cluster:
        until("the node", lambda: who("client-app") == "app")
        assert who("") is None and who("node-2") is None
        assert "https://" in cluster.ask("GET", "/livez").text
        # Certificates see the metrics of closed projects unless `metrics_readers` is set.
        cluster.load_example()
        cluster.apply("{kind: project, name: shop, access: {owners: [anna]}}")
        until("metrics", lambda: "shop/" in get("client-app", "/metrics"))
        until("metrics", lambda: "shop/" in get("client-admin", "/metrics", 2))
        filtered = get("client-app", "/metrics", 2)
        assert "stoa_ready" in filtered and "shop/" not in filtered


def test_revoking_a_grant_names_the_views_that_it_breaks(crm: Cluster) -> None:
    crm.apply("""
{kind: project, name: lab, access: {owners: [admin]}}
---
{kind: grant, project: crm, group: people@1, features: [churn], to: lab}
---
{kind: feature_view, project: lab, name: risk, version: 1, entities: [customer], features: [
  {group: crm/people@1, feature: churn}]}""")
    owner, reader = crm.key("crm", "owner"), crm.key("crm", "reader")
    assert [crm.ask("GET", PEOPLE, key).json()["granted_views"] for key in (owner, reader)] == [["lab/risk@1"], []]
    dropped = crm.ask("DELETE", f"{PEOPLE}/grants/lab", owner)
    assert (dropped.status_code, dropped.headers["Stoa-Affected-Views"]) == (204, "lab/risk@1")
    read = crm.ask("POST", "/v1/views/lab/risk@1/read", crm.key("lab", "reader"), json=ONE)
    assert read.status_code == 403 and "was revoked" in read.text
