"""The CLI, HTTP API and console across three clusters. The last tests stop clusters, so the order matters."""

import json
import shutil
import ssl
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from playwright.sync_api import Page, expect, sync_playwright

from cluster import Cluster, until
from dev_cluster import DevCluster

MARKUP = "<img src=x onerror=alert(1)>"
DOCUMENTS = (
    "kind: project, name: crm",
    "kind: project, name: shop, cluster: ranking",
    "kind: project, name: risk, cluster: fraud",
    "kind: entity, name: person, keys: [{name: id, type: Int64}]",
    "kind: entity, name: card, keys: [{name: card_id, type: Int64}]",
    "kind: feature_group, project: crm, name: people, version: 1, entity: person, features: [{name: age, type: Int32}]",
    "kind: feature_group, project: risk, name: cards, version: 1, entity: card, history: true, "
    + "features: [{name: score, type: Int32}]",
    "kind: feature_group, project: shop, name: carts, version: 1, entity: person, features: [{name: n, type: Int32}]",
    "kind: grant, project: crm, group: people@1, features: [age], to: shop",
    "kind: feature_view, project: shop, name: rank, version: 1, entities: [person], "
    + "features: [{group: shop/carts@1, feature: n}, {group: crm/people@1, feature: age}]",
    "kind: source, project: shop, name: feed, topic: carts, format: json, group: shop/carts@1",
)
expect.set_options(timeout=60_000)


class Clusters(NamedTuple):
    home: Cluster
    ranking: Cluster
    fraud: Cluster


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clusters]:
    at = tmp_path_factory.mktemp("federation")
    home, config = Cluster(at, http="guests: true", partitions=1), at / "node-2.yaml"
    config.write_text(config.read_text().replace("guests: true", "tls: true"))
    with DevCluster(at / "ranking") as ranking, DevCluster(at / "fraud") as fraud, home:
        assert get(home, "federation") == {"cluster": None, "clusters": []}
        ranking.join(home)
        fraud.join(home)
        home.apply("\n---\n".join(f"{{{document}}}" for document in DOCUMENTS))
        load(home, "crm/people@1", "id,age\n1,31\n2,32\n3,33\n")
        load(home, "shop/carts@1", "id,n\n1,11\n2,12\n")
        ranking.stoa("federation", "deny", MARKUP)
        until("the mirror", lambda: row(ranking, 2) == {"n": 12, "age": 32})
        until("the end of its first copy", lambda: "streaming" in home.run("federation", "status").stdout)
        yield Clusters(home, ranking, fraud)


@pytest.fixture(scope="module")
def home(clusters: Clusters) -> Cluster:
    return clusters.home


@pytest.fixture(scope="module")
def page(home: Cluster) -> Iterator[Page]:
    if not (chromium := shutil.which("chromium")):
        pytest.skip("needs chromium")
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=chromium).new_page(base_url=home.url())
        errors: list[str] = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
    assert not errors


def get(cluster: Cluster, path: str, key: str = "") -> Any:
    response = cluster.ask("GET", f"/v1/{path}", key)
    assert response.ok, response.text
    return response.json()


def as_admin(home: Cluster, path: str) -> Any:
    """Only a client certificate makes an HTTP caller `admin`, and only node 2 has TLS."""
    host = f"node.stoa.internal:{home.ports[2]}"
    files = ["--cacert", "ca.pem", "--cert", "client-admin.pem", "--key", "client-admin.key"]
    command = ["curl", "-sSf", "--noproxy", "*", "--resolve", f"{host}:127.0.0.1", *files, f"https://{host}/v1/{path}"]
    return json.loads(subprocess.check_output(command, cwd=home.certs))


def cli(cluster: Cluster, *arguments: str | Path, status: int = 0) -> Any:
    done = cluster.run(*arguments, "--json")
    assert done.returncode == status, done.stdout + done.stderr
    return json.loads(done.stdout)


def load(cluster: Cluster, group: str, rows: str) -> None:
    (cluster.dir / "rows.csv").write_text(rows)
    cluster.stoa("load", group, cluster.dir / "rows.csv")


def row(cluster: Cluster, key: int, of: str = "views/shop/rank@1") -> Any:
    response = cluster.ask("POST", f"/v1/{of}/read", json={"keys": {"id": [key]}, "linearizable": True})
    return response.json()["rows"][0]["values"] if response.ok else response.text


def by_cluster(status: Any, field: str) -> dict[str, Any]:
    return {cluster["name"]: cluster[field] for cluster in status["clusters"]}


def names(items: Any) -> set[str]:
    return {item["cluster"] for item in items}


def forget(cluster: Cluster, key: int, *more: str, status: int = 0) -> Any:
    receipt = [] if "--lift" in more else [f"--receipt={cluster.dir}/receipt.json"]
    return cli(cluster, "forget", "person", f"id={key}", "--yes", *receipt, *more, status=status)


def test_the_status_has_every_cluster(home: Cluster) -> None:
    text = until("healthy clusters", lambda: (done := home.run("federation", "status")).returncode == 0 and done.stdout)
    assert "crm/people@1" in text and f"cluster ranking: denies {MARKUP}" in text
    status = get(home, "federation")
    assert by_cluster(status, "projects") == {"home": ["crm"], "ranking": ["shop"], "fraud": ["risk"]}
    [mirror] = by_cluster(status, "mirrors")["ranking"]
    assert (mirror["group"], mirror["source"], mirror["state"]) == ("crm/people@1", "home", "streaming")
    assert "federation of 3 clusters: home is the home cluster" in home.run("status").stdout


def test_credentials_that_are_not_valid_everywhere(clusters: Clusters) -> None:
    home, ranking, _ = clusters
    status = json.loads(ranking.run("federation", "status", "--json").stdout)
    assert by_cluster(status, "health")["home"] == "no_access"
    assert "member's own certificates" in by_cluster(status, "problem")["fraud"]

    key = home.stoa("key", "create", "k", "--project=shop", "--role=reader").strip()
    assert get(ranking, "session", key)["cluster"] == "ranking"
    status = get(home, "federation", key)
    assert "API key is valid only" in by_cluster(status, "problem")["fraud"]
    assert by_cluster(status, "projects") == {"home": [], "ranking": ["shop"], "fraud": []}
    assert by_cluster(status, "denied")["ranking"] == []
    assert "unreachable_clusters" not in get(home, "overview", key)
    assert get(home, "views/shop/rank@1/row?id=1", key)["rows"][0]["values"]["n"] == 11
    for path in ("federation/audit", "audit?cluster=ranking&node=1", "groups/risk/cards@1/facts"):
        assert home.ask("GET", f"/v1/{path}", key).status_code == 403, path
    assert "Stoa-Unconfirmed-Clusters" not in home.ask("DELETE", "/v1/projects/shop/keys/k").headers
    assert ranking.ask("GET", "/v1/session", key).status_code == 401


def test_commands_find_the_cluster_of_a_project(home: Cluster) -> None:
    assert cli(home, "search", "carts", "--kind=group")[0]["cluster"] == "ranking"
    assert cli(home, "lineage", "shop/rank@1")["clusters"] == {"crm": "home", "shop": "ranking"}
    assert cli(home, "describe", "shop/carts@1").items() >= {"cluster": "ranking", "rows": 2}.items()
    assert [feature["stored"] for feature in cli(home, "statistics", "shop/rank@1")["features"]] == [2, 3]
    assert cli(home, "dump", "shop/carts@1", home.dir / "carts.parquet")["rows"] == 2
    home.stoa("delete", "shop/carts@1", "id=9")
    until("the tombstone", lambda: "deleted" in home.stoa("get", "shop/rank@1", "id=9"))
    home.stoa("source", "pause", "shop/feed")
    for only in ([], ["shop/feed"]):
        assert [source["state"] for source in cli(home, "source", "status", *only)["sources"]] == ["paused"]
    for only in ([], ["risk/cards@1"]):
        assert cli(home, "history", "status", *only, status=1)["histories"][0]["group"] == "risk/cards@1"
    assert cli(home, "backup", home.dir / "shop", "--project=shop")["rows"] == 2
    whole = cli(home, "backup", home.dir / "all")
    assert (whole["rows"], whole["projects_in_other_clusters"]) == (3, {"fraud": ["risk"], "ranking": ["shop"]})


def test_the_home_cluster_forwards_http_reads_but_not_writes(home: Cluster) -> None:
    assert row(home, 1) == {"n": 11, "age": 31}
    assert row(home, 1, "groups/shop/carts@1") == {"n": 11}
    assert get(home, "groups/shop/carts@1/facts")["rows"] == 2
    assert [feature["live"]["max"] for feature in get(home, "views/shop/rank@1/statistics")["features"]] == [12, 33]
    assert {"id": 1} in get(home, "views/shop/rank@1/examples")["rows"]
    assert home.ask("POST", "/v1/sources/shop/feed/resume").json()["state"] == "no_worker"
    projects = get(home, "overview")["projects"]
    assert [(one["name"], one["cluster"]) for one in projects if one["groups"][0]["history"]] == [("risk", "fraud")]
    refused = home.ask("POST", "/v1/groups/shop/carts@1/write", json={"rows": [{"id": 1, "n": 0}]})
    assert refused.status_code == 421 and "is in cluster ranking" in refused.json()["detail"]


def test_a_merged_audit_export_can_be_verified(home: Cluster) -> None:
    lines, file = home.stoa("audit", "export").splitlines(), home.dir / "audit.jsonl"
    records = [json.loads(line) for line in lines]
    assert names(records) == set(Clusters._fields)
    [denial] = [record for record in records if record.get("denied") == MARKUP]
    found = as_admin(home, f"audit?cluster=ranking&node={denial['node']}&cursor={denial['number']}")["records"][0]
    assert {"cluster": "ranking"} | found == denial

    def verify(lines: list[str]) -> str:
        file.write_text("\n".join(lines))
        return home.run("audit", "verify", file).stdout

    assert verify(lines).endswith("nodes verified\n")
    assert "the record was changed" in verify([line.replace(MARKUP, "bob") for line in lines])
    assert "of cluster ranking, changes: records are missing" in verify([*lines, lines[records.index(denial)]])


def test_the_console_shows_all_clusters(home: Cluster, page: Page) -> None:
    page.goto("/#/?q=carts&kind=group")
    expect(page.locator(".results li").first).to_contain_text("in ranking")
    page.goto("/#/project/shop")
    expect(page.locator(".eyebrow")).to_have_text("Project in cluster ranking")
    page.goto("/#/view/shop/rank@1?tab=lineage")
    expect(page.locator(".summary").first).to_contain_text("Clusterranking")
    expect(page.get_by_role("region", name="Lineage")).to_contain_text("in home")
    page.get_by_role("link", name="Federation").click()
    expect(page.get_by_role("region", name="Recent changes")).to_contain_text("Cluster ranking is not included")
    for path in ("federation", "federation/audit"):
        page.route(f"**/v1/{path}", lambda route, _, path=path: route.fulfill(json=as_admin(home, path)))
    page.reload()
    expect(page.get_by_role("article", name="Cluster ranking")).to_contain_text(MARKUP)
    expect(page.get_by_role("region", name="Mirrors")).to_contain_text("crm/people@1homerankingstreaming")
    expect(page.get_by_role("row").filter(has_text=MARKUP)).to_contain_text("ranking")
    page.unroute_all(behavior="wait")


def test_an_erasure_reaches_members_and_mirrors(clusters: Clusters) -> None:
    home, ranking, _ = clusters
    groups = forget(home, 2)["groups"]
    assert [(one["group"], one["cluster"], one.get("mirror") or one["rows"]) for one in groups] == [
        ("crm/people@1", "home", 1),
        ("crm/people@1", "ranking", True),
        ("shop/carts@1", "ranking", 1),
    ]

    def write_again() -> Any:
        ranking.ask("POST", "/v1/groups/shop/carts@1/write", json={"rows": [{"id": 2, "n": 5}]}).raise_for_status()
        return row(ranking, 2)

    assert write_again() == {"n": None, "age": None}
    assert forget(home, 2, "--lift") == {"lifted": 1}
    assert write_again() == {"n": 5, "age": None}
    [problem] = forget(ranking, 8, status=3)["problems"]
    assert "originals of crm/people@1; run the command in cluster home" in problem

    # The key is not valid in `ranking`, which has no cards.
    owner = home.stoa("key", "create", "owner", "--project=risk", "--role=owner").strip()
    assert cli(home, "forget", "card", "card_id=1", "--lift", "--yes", "--api-key", owner) == {"lifted": 0}


def test_revoking_a_certificate_ends_its_https_connection(home: Cluster) -> None:
    home.stoa("certificate", "leaver")
    context = ssl.create_default_context(cafile=home.certs / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(home.certs / "client-leaver.pem", home.certs / "client-leaver.key")

    def connect() -> HTTPConnection:
        connection = HTTPConnection("127.0.0.1", home.ports[2], timeout=30)
        connection.connect()
        connection.sock = context.wrap_socket(connection.sock, server_hostname="node.stoa.internal")
        return connection

    def status(connection: HTTPConnection) -> int:
        connection.request("GET", "/v1/cluster/nodes")
        response = connection.getresponse()
        response.read()
        return response.status

    with closing(connect()) as connection:
        assert status(connection) == 200
        home.run("certificate", "revoke", "leaver")
        with pytest.raises((ConnectionError, ssl.SSLError)):
            status(connection)
    with pytest.raises((ConnectionError, ssl.SSLError)), closing(connect()) as connection:
        status(connection)


def test_an_unreachable_member_is_named_and_the_rest_answer(clusters: Clusters, page: Page) -> None:
    home, _, fraud = clusters
    fraud.kill(1)
    (home.dir / "more.yaml").write_text("{kind: project, name: more}")
    page.goto("/#/federation?again")

    def status() -> bool:
        found = cli(home, "federation", "status", status=1)
        return by_cluster(found, "health") == {"home": "healthy", "ranking": "healthy", "fraud": "unreachable"}

    def apply() -> bool:
        return names(cli(home, "apply", home.dir / "more.yaml")["unconfirmed_clusters"]) == {"fraud"}

    def key() -> bool:
        created = home.ask("POST", "/v1/projects/risk/keys", json={"name": f"k{time.time_ns()}", "role": "reader"})
        return created.headers["Stoa-Unconfirmed-Clusters"] == "fraud"

    def audit() -> bool:
        done = home.run("audit", "export")
        assert done.returncode == 1 and "cluster fraud is not included" in done.stderr
        return names(map(json.loads, done.stdout.splitlines())) == {"home", "ranking"}

    def erasure() -> bool:
        assert "cluster fraud" in str(forget(home, 1, status=3)["problems"])
        return row(home, 1) == {"n": None, "age": None}

    def facts() -> bool:
        failed = home.ask("GET", "/v1/groups/risk/cards@1/facts")
        return failed.status_code == 503 and "cluster fraud" in failed.text

    def listed(path: str, rest: str) -> bool:
        found = as_admin(home, path)
        return names(found["unreachable_clusters"]) == {"fraud"} and rest in str(found)

    lists = {"sources": "shop/feed", "groups/risk/cards@1/lineage": "risk/cards@1", "federation/audit": "ranking"}
    checks = [status, apply, key, audit, erasure, facts, *(partial(listed, *one) for one in lists.items())]
    # Each waits for a deadline, which a running cluster can also miss on a busy machine.
    with ThreadPoolExecutor(len(checks)) as pool:
        list(pool.map(until, map(repr, checks), checks))
    expect(page.get_by_role("article", name="Cluster fraud")).to_contain_text("unreachable")


def test_a_member_reports_while_the_home_cluster_is_down(clusters: Clusters) -> None:
    for node in list(clusters.home.processes):
        clusters.home.kill(node)
    status = cli(clusters.ranking, "federation", "status", status=1)
    assert by_cluster(status, "health")["home"] == "unreachable"
    assert by_cluster(status, "projects")["ranking"] == ["shop"]
    assert by_cluster(status, "catalog")["ranking"]["age_seconds"] is not None
