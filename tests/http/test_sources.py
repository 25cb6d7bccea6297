"""The routes of Kafka sources, without a worker. tests/tests/node/source_monitoring.rs checks progress reports."""

import pytest

from cluster import Cluster

PATH = "/v1/sources/crm/people"
SOURCE = "{kind: source, project: crm, name: people, topic: crm.people, format: json, group: crm/people@1}"
CATALOG = """
{kind: project, name: crm, access: {owners: [admin]}}
---
{kind: project, name: other}
---
{kind: entity, name: person, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: crm, name: people, version: 1, entity: person, features: [{name: age, type: Int32}]}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sources")) as cluster:
        cluster.apply(CATALOG)
        yield cluster


@pytest.fixture(scope="module")
def keys(cluster):
    keys = {role: cluster.key("crm", role) for role in ("owner", "writer", "reader")}
    cluster.ask("POST", "/v1/definitions/apply", keys["owner"], data=SOURCE).raise_for_status()
    return {**keys, "stranger": cluster.key("other", "owner")}


def test_a_source_is_listed_exported_found_and_in_the_lineage(cluster, keys):
    def get(path):
        return cluster.ask("GET", path, keys["reader"])

    source = get(PATH).json()
    assert get("/v1/sources").json() == {"sources": [source]}
    assert (source["topic"], source["group"], source["state"]) == ("crm.people", "crm/people@1", "no_worker")
    assert ("source", "crm/people") in [(item["kind"], item["name"]) for item in get("/v1/catalog").json()["items"]]
    assert [found["name"] for found in get("/v1/search?kind=source").json()["found"]] == ["crm/people"]
    exported = get("/v1/definitions?kind=source&name=crm/people").text
    assert "crm.people" in exported and exported in get("/v1/definitions?project=crm").text
    assert get(f"{PATH}/lineage").json()["above"] == [{"from": "topic crm.people", "to": "source crm/people"}]
    assert get("/v1/sources/crm/none").status_code == 404


def test_generated_clients_get_one_type_for_the_status(cluster, keys):
    schemas = cluster.ask("GET", "/openapi.json").json()["components"]["schemas"]
    assert schemas["SourceList"]["properties"]["sources"]["items"] == {"$ref": "#/components/schemas/SourceSummary"}
    assert schemas["SourceSummary"]["properties"].keys() == cluster.ask("GET", PATH, keys["reader"]).json().keys()
    assert {"SourceWorker", "SourcePartition", "SourceField"} <= schemas.keys()


def test_a_writer_pauses_rewinds_and_resumes(cluster, keys):
    def post(action, **more):
        return cluster.ask("POST", f"{PATH}/{action}", keys["writer"], **more)

    assert post("pause").json()["state"] == "paused"
    for to in ("earliest", "latest", "2026-03-01T12:00:00Z"):
        assert post("rewind", json={"to": to}).json()["state"] == "paused"
    assert '"to":"2026-03-01T12:00:00' in cluster.stoa("audit", "export")
    assert [post("rewind", json=body).status_code for body in ({"to": "yesterday"}, {})] == [422, 400]
    assert post("resume").json()["state"] == "no_worker"


def test_a_reader_changes_nothing_and_another_project_sees_nothing(cluster, keys):
    for action in ("pause", "resume", "rewind"):
        for who in ("reader", "stranger"):
            assert cluster.ask("POST", f"{PATH}/{action}", keys[who], json={"to": "latest"}).status_code == 403
    assert cluster.ask("GET", "/v1/sources", keys["stranger"]).json() == {"sources": []}
    for path in (PATH, f"{PATH}/lineage", "/v1/sources/crm/none"):
        assert cluster.ask("GET", path, keys["stranger"]).status_code == 403
    assert cluster.ask("GET", "/v1/sources").status_code == 401


def test_only_an_owner_drops_a_source(cluster, keys):
    cluster.apply(SOURCE.replace("name: people", "name: spare"))
    drops = [cluster.ask("DELETE", "/v1/sources/crm/spare", keys[who]) for who in ("writer", "owner", "owner")]
    assert [drop.status_code for drop in drops] == [403, 204, 404]
