"""Tokens as real issuers make them, console sessions, and what API keys can see."""

import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
import requests

from cluster import NODES, Cluster, until
from mock_issuer import ANNA, Issuer
from mock_server import serving

PROJECT = """{kind: project, name: crm, access: {owners: [admin], personal: ["%s"],
  readers: ["user:anna@example.com", "group:ranking", "key:reader"]}}"""
CATALOG = """
---
{kind: project, name: ads, access: {owners: [admin], personal: ["key:reader"]}}
---
{kind: entity, name: customer, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: crm, name: people, version: 1, entity: customer, event_time: none, features: [
  {name: visits, type: Int32}, {name: income, type: Int32, personal: true}]}
---
{kind: grant, project: crm, group: people@1, features: [visits, income], to: ads}
---
{kind: source, project: crm, name: feed, topic: people, format: json, group: crm/people@1}
---
{kind: feature_view, project: crm, name: visits, version: 1, entities: [customer], features: [
  {group: crm/people@1, feature: visits}]}
---
{kind: feature_view, project: crm, name: income, version: 1, entities: [customer], features: [
  {group: crm/people@1, feature: income}]}
---
{kind: feature_view, project: ads, name: income, version: 1, entities: [customer], features: [
  {group: crm/people@1, feature: income}]}
"""
ROW = "/v1/views/crm/visits@1/row?id=1"
GET = ("get", "crm/visits@1", "id=1")
Keys = dict[str, str]


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    issuer = Issuer()
    with serving(issuer) as issuer.url:
        yield issuer


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Iterator[Cluster]:
    """Node 3 has the settings that the others leave at their defaults."""
    directory = tmp_path_factory.mktemp("sign_in")
    (directory / "secret").write_text("sesame\n")
    (directory / "keys-token").write_text("first\n")
    oidc = f"""oidc: {{issuer: "{issuer.url}", keys: "{issuer.url}/keys", keys_token_file: keys-token,
      audience: stoa, extra_audiences: ["api://default"], fallback_audience_claim: client_id,
      user_claim: email, fallback_user_claim: sub, groups_claim: realm_access.roles}}"""
    http = 'open_metrics: false, login: {url: "$URL", secret_file: secret, client_id: console}'
    cluster = Cluster(directory, http, oidc, partitions=1)
    for node, section, setting in (
        *((node, "tls", "client_certificates: optional") for node in NODES),
        (3, "oidc", "assume_email_verified: true"),
        (3, "login", "auth_method: client_secret_basic"),
        (3, "http", 'metrics_readers: ["key:ads/reader", "group:sre"]'),
    ):
        file = directory / f"node-{node}.yaml"
        file.write_text(file.read_text().replace(f"{section}: {{", f"{section}: {{{setting}, "))
    with cluster:
        cluster.apply(PROJECT % "key:reader" + CATALOG)
        (directory / "rows.csv").write_text("id,visits,income\n1,4711,5\n")
        cluster.stoa("load", "crm/people@1", directory / "rows.csv")
        yield cluster


@pytest.fixture(scope="module")
def keys(cluster: Cluster) -> Keys:
    names = ("crm/reader", "crm/writer", "crm/owner", "ads/reader", "ads/writer")
    return {name: cluster.key(*name.split("/")) for name in names}


@pytest.mark.parametrize(
    ("claims", "node", "status", "text"),
    [
        (ANNA, 1, 200, '"user:anna@example.com"'),
        ({"email": "a@b"}, 1, 401, "oidc.assume_email_verified"),
        ({"email": "a@b"}, 3, 200, '"user:a@b"'),
        ({"email": "a@b", "xms_edov": True}, 1, 200, '"user:a@b"'),
        ({"email": "a@b", "xms_edov": False}, 3, 401, "has not verified"),
        ({"email": "a@b", "email_verified": "false"}, 3, 401, "has not verified"),
        ({"aud": ["other", "api://default"]}, 1, 200, '"user:sub:1"'),
        ({"aud": None, "client_id": "stoa"}, 1, 200, '"user:sub:1"'),
        ({"aud": None, "client_id": "other"}, 1, 401, "audience does not include"),
        ({"aud": "other", "client_id": "stoa"}, 1, 401, "audience does not include"),
        ({"aud": None}, 1, 401, "claim aud"),
        ({"sub": "anna@example.com"}, 1, 200, '"roles":{}'),
        (ANNA | {"email": "sub:1"}, 1, 401, "claim email"),
        ({"realm_access": {"roles": ["ranking"]}}, 1, 200, '"crm":"reader"'),
        ({"realm_access.roles": ["ranking"], "realm_access": {"roles": []}}, 1, 200, '"crm":"reader"'),
    ],
)
def test_claims_decide_who_the_caller_is(
    cluster: Cluster, issuer: Issuer, claims: dict[str, Any], node: int, status: int, text: str
) -> None:
    response = cluster.ask("GET", "/v1/session", issuer.token(**claims), node)
    assert response.status_code == status and text in response.text, response.text


def test_a_denial_says_why_the_token_has_no_groups(cluster: Cluster, issuer: Issuer) -> None:
    overflowed = issuer.token(_claim_names={"realm_access.roles": "src1"})
    for token, hint in ((issuer.token(), "oidc.groups_claim"), (overflowed, "too many groups")):
        assert hint in cluster.ask("GET", ROW, token).text
        assert hint in cluster.run(*GET, "--token", token).stderr


def test_a_new_signing_key_causes_no_final_error(cluster: Cluster, issuer: Issuer) -> None:
    def final_status(token: str) -> int:
        return until("a fetch", lambda: (code := cluster.ask("GET", "/v1/session", token).status_code) != 503 and code)

    old = issuer.token(**ANNA)
    issuer.keys_token = "second"
    issuer.rotate()
    assert cluster.ask("GET", ROW, issuer.token(**ANNA)).status_code == 503
    (cluster.dir / "keys-token").write_text("second")
    assert final_status(issuer.token(**ANNA)) == 200
    assert "4711" in cluster.stoa(*GET, "--zone=b", "--token", issuer.token(**ANNA))
    assert final_status(old) == 401
    before = issuer.fetches
    with ThreadPoolExecutor(20) as pool:
        assert set(pool.map(final_status, [Issuer().token() for _ in range(20)])) == {401}
    assert issuer.fetches - before < 15


def sign_in(cluster: Cluster, node: int = 1) -> requests.Response:
    browser = requests.Session()
    redirect = browser.get(f"{cluster.url(node)}/login", allow_redirects=False)
    query = dict(parse_qsl(urlsplit(redirect.headers["location"]).query))
    assert query["client_id"] == "console"
    return browser.get(f"{query['redirect_uri']}?code=1&state={query['state']}", allow_redirects=False)


def test_a_failed_sign_in_shows_the_issuers_error(cluster: Cluster) -> None:
    response = sign_in(cluster, 3)
    assert response.status_code == 401 and "invalid_client: send the secret in the body" in response.text


def test_a_session_is_renewed_until_the_issuer_refuses(cluster: Cluster, issuer: Issuer) -> None:
    def expired_session() -> requests.Response:
        issuer.claims, issuer.error = ANNA | {"exp": time.time() - 1}, None
        return sign_in(cluster)

    def status(session: requests.Response) -> int:
        return cluster.ask("GET", ROW, cookies=session.cookies).status_code

    session = expired_session()
    assert (status(session), issuer.refreshes) == (200, 1)
    issuer.error = (503, {})
    assert status(session) == 503
    issuer.claims, issuer.error = ANNA, None
    with ThreadPoolExecutor(8) as pool:
        assert (set(pool.map(status, [session] * 8)), issuer.refreshes) == ({200}, 2)

    for claims, error in ((ANNA, (400, {"error": "invalid_grant"})), (ANNA | {"email": "bert@example.com"}, None)):
        session = expired_session()
        issuer.claims, issuer.error = claims, error
        assert status(session) == 401
        issuer.claims, issuer.error = ANNA, None
        assert status(session) == 401


def test_the_cli_needs_only_the_ca_with_a_key_or_token(
    cluster: Cluster, issuer: Issuer, keys: Keys, tmp_path: Path
) -> None:
    shutil.copy(cluster.certs / "ca.pem", tmp_path)
    ca = f"--certs={tmp_path}"
    assert "4711" in cluster.stoa(*GET, ca, "--token", issuer.token(**ANNA))
    assert "client-admin.pem" in cluster.run(*GET, ca).stderr
    key = cluster.stoa("key", "create", "brief", "--project=crm", "--role=reader").strip()
    until("the key", lambda: "4711" in cluster.run(*GET, ca, "--api-key", key).stdout)
    deleted = cluster.run("key", "delete", key[5:17], "--project=crm", ca, "--api-key", keys["crm/owner"])
    assert deleted.returncode == 0 and "without a certificate" not in deleted.stderr, deleted.stderr
    assert "unknown API key" in cluster.run(*GET, ca, "--api-key", key).stderr


def test_a_certificate_named_like_a_key_reads_no_personal_feature(cluster: Cluster) -> None:
    command = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=key:reader
        -addext subjectAltName=DNS:client.stoa.internal -addext basicConstraints=CA:FALSE
        -CA ca.pem -CAkey ca.key -keyout client-twin.key -out client-twin.pem"""
    subprocess.run(command.split(), cwd=cluster.certs, check=True)
    assert "4711" in cluster.stoa(*GET, "--principal=twin")
    assert "may not read personal" in cluster.run("get", "crm/income@1", "id=1", "--principal=twin").stderr


def test_personal_names_only_the_projects_own_keys(cluster: Cluster, keys: Keys) -> None:
    def readers() -> set[str]:
        path = "/v1/views/{}/income@1/row?id=1"
        return {name for name, key in keys.items() if cluster.ask("GET", path.format(name.split("/")[0]), key).ok}

    cluster.apply(PROJECT % "*")
    assert readers() == {"crm/owner"}
    cluster.apply(PROJECT % "key:reader")
    assert readers() == {"crm/owner", "crm/reader"}


def test_metrics_hide_closed_projects_and_keep_the_totals(cluster: Cluster, issuer: Issuer, keys: Keys) -> None:
    def scrape(key: str, *nodes: int) -> str:
        responses = [cluster.ask("GET", "/metrics", key, node) for node in nodes]
        assert all(response.ok for response in responses)
        return "".join(response.text for response in responses)

    def total(text: str, name: str) -> int:
        return sum(map(int, re.findall(rf"^{name}{{.*}} (\d+)$", text, re.MULTILINE)))

    for node in NODES:
        for path in (ROW, ROW.replace("visits", "income")):
            assert cluster.ask("GET", path, keys["crm/owner"], node).ok
    own, other = scrape(keys["crm/reader"], *NODES), scrape(keys["ads/writer"], *NODES)
    assert all(f'{label}="crm/' in own for label in ("view", "group", "source"))
    assert "crm" not in other + scrape(issuer.token(), *NODES) + scrape(keys["ads/reader"], 1)
    for name in ("stoa_read_keys_total", "stoa_read_duration_seconds_bucket", "stoa_read_duration_seconds_count"):
        assert total(other, name) == total(own, name) > 0
    for listed in (keys["ads/reader"], issuer.token(realm_access={"roles": ["sre"]})):
        assert "crm/" in scrape(listed, 3)
