"""Feature statistics and the overview over HTTP: permissions, quotas, audit and paging."""

import json
from collections.abc import Iterator

import pytest

from cluster import Cluster, until

CATALOG = """
{kind: project, name: crm, description: Customers, access: {owners: [admin], audit_reads: 1}}
---
{kind: project, name: ads, access: {owners: [admin]}, quota: {rows_per_s: 1}}
---
{kind: project, name: other, access: {owners: [admin]}}
---
{kind: entity, name: person, keys: [{name: id, type: Int64}]}
---
kind: feature_group
project: crm
name: people
version: 1
entity: person
history: true
features:
  - {name: points, type: Int64}
  - {name: visits, type: Int64}
  - {name: income, type: Int64, personal: true}
---
{kind: grant, project: crm, group: people@1, features: [points], to: ads}
---
kind: feature_view
project: crm
name: churn
version: 1
entities: [person]
models: [churn@3]
features: [{group: crm/people@1, feature: points}, {group: crm/people@1, feature: income}]
"""
PEOPLE = "/v1/groups/crm/people@1"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("statistics"), http="guests: true") as cluster:
        cluster.apply(CATALOG)
        yield cluster


@pytest.fixture(scope="module")
def keys(cluster: Cluster) -> dict[str, str]:
    keys = {role: cluster.key("crm", role) for role in ("owner", "reader")}
    rows = [{"id": n, "points": n, "visits": 1, "income": 77_000 + n} for n in range(100)]
    cluster.ask("POST", f"{PEOPLE}/write", keys["owner"], json={"rows": rows}).raise_for_status()
    until(
        "the rows",
        lambda: cluster.ask("GET", f"{PEOPLE}/statistics", keys["owner"]).json()["features"][0]["stored"] == 100,
    )
    return keys | {project: cluster.key(project, "reader") for project in ("ads", "other")}


def test_statistics_cover_only_readable_features(cluster: Cluster, keys: dict[str, str]) -> None:
    def names(path: str, who: str) -> tuple[list[str], list[str]] | int:
        answer = cluster.ask("GET", path, keys[who])
        assert who == "owner" or "77000" not in answer.text
        if not answer.ok:
            return answer.status_code
        return [feature["name"] for feature in answer.json()["features"]], answer.json()["withheld"]

    assert names(f"{PEOPLE}/statistics", "owner") == (["points", "visits", "income"], [])
    assert names(f"{PEOPLE}/statistics", "reader") == (["points", "visits"], ["income"])
    assert names("/v1/views/crm/churn@1/statistics", "reader") == (["points"], ["income"])
    assert names(f"{PEOPLE}/statistics?features=income", "reader") == 403
    assert names(f"{PEOPLE}/statistics?features=nothing", "reader") == 422
    assert names(f"{PEOPLE}/statistics?against=crm/nothing", "owner") == 404
    assert names(f"{PEOPLE}/statistics", "other") == 403
    assert names("/v1/views/crm/churn@1/statistics", "ads") == 403
    granted = cluster.ask("GET", f"{PEOPLE}/statistics", keys["ads"])
    assert [feature["name"] for feature in granted.json()["features"]] == ["points"]
    assert "visits" not in granted.text
    until("the quota", lambda: cluster.ask("GET", f"{PEOPLE}/statistics", keys["ads"]).status_code == 429, limit_s=20)


def test_samples_are_audited_as_reads(cluster: Cluster, keys: dict[str, str]) -> None:
    until("the record", lambda: '"groups":["crm/people@1"]' in cluster.stoa("audit", "export"))


def test_the_overview_shows_what_the_caller_may_see(cluster: Cluster, keys: dict[str, str]) -> None:
    own, granted, other = (cluster.ask("GET", "/v1/overview", keys[who]).json() for who in ("reader", "ads", "other"))
    assert own["totals"] == {"projects": 1, "views": 1, "groups": 1, "features": 3, "training_sets": 0, "problems": 1}
    assert own["projects"][0]["views"][0]["models"] == ["churn@3"]
    assert own["problems"] == cluster.ask("GET", "/v1/histories", keys["reader"]).json()["histories"]
    assert own["problems"][0]["state"] == "no_archiver"
    crm = granted["projects"][1]
    assert (crm["name"], crm["description"], crm["views"], crm["groups"][0]["features"]) == ("crm", "", [], 1)
    assert "crm" not in json.dumps(other)


def test_the_overview_is_paged(cluster: Cluster) -> None:
    names = [f"team_{n:02}" for n in range(20)]
    cluster.apply("\n---\n".join(f"{{kind: project, name: {name}}}" for name in names))
    until("the projects", lambda: cluster.ask("GET", "/v1/overview").json()["totals"]["projects"] == 20)
    first = cluster.ask("GET", "/v1/overview").json()
    second = cluster.ask("GET", "/v1/overview", params={"after": first["next"]}).json()
    assert [project["name"] for page in (first, second) for project in page["projects"]] == names
    assert second["next"] is None


def test_other_replicas_are_sampled_while_a_node_is_down(cluster: Cluster, keys: dict[str, str]) -> None:
    for down, asked in ((1, 2), (2, 3)):
        cluster.kill(down)
        answer = cluster.ask("GET", f"{PEOPLE}/statistics?features=points", keys["owner"], node=asked).json()
        assert (answer["complete"], answer["features"][0]["live"]["mean"]) == (True, pytest.approx(49.5))
