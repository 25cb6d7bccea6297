"""The past results of drift checks: their figures, who sees them, and what they outlast."""

import json
from typing import Any

import pytest

from documents import CUSTOMER, N, ago, group, project, view
from recovery_cluster import Cluster
from waiting import until

PEOPLE, PAY = "crm/people", "crm/pay"
FEATURES = [N, {"name": "salary", "type": "Int64", "personal": True}, {"name": "tier", "type": "String"}]
VIEW = view(PAY, *(f"{PEOPLE}.{feature['name']}" for feature in FEATURES)) | {"drift_interval": "1s"}
TRENDS = f"/v1/views/{PAY}@1/trends"
Points = list[dict[str, Any]]


def monitor(cluster: Cluster) -> str:
    """Defines the view, and saves a training set. Returns an owner's API key."""
    cluster.apply(project("crm", access={"owners": ["admin"]}), CUSTOMER, group(PEOPLE, FEATURES, history=True), VIEW)
    owner = cluster.key("o", "crm", "owner")
    rows = {key: {"n": key, "salary": 1000 + key, "tier": "gold" if key % 4 else None} for key in range(200)}
    rows[199]["salary"] = 10**9
    cluster.write(PEOPLE, rows, 60, key=owner)
    assert json.loads(cluster.http(TRENDS, key=owner).body) == {"name": f"{PAY}@1", "features": []}
    assert cluster.archive().code == 0
    assert isinstance(cluster.train(PAY, [(key, ago()) for key in range(200)], name="march"), list)
    return owner


def trends(cluster: Cluster, key: str, query: str = "") -> dict[str, Points]:
    status, body = cluster.http(TRENDS + query, key=key)
    return {one["name"]: one["points"] for one in json.loads(body)["features"]} if status == 200 else {}


def nodes_with_files(cluster: Cluster) -> set[str]:
    return {file.parents[1].name for file in cluster.dir.glob("node-*/trends/*")}


@pytest.mark.full
def test_checks_are_kept_for_those_who_may_read_them_until_the_view_is_dropped(cluster: Cluster) -> None:
    owner = monitor(cluster)
    first = {name: points[0] for name, points in until(lambda: trends(cluster, owner)).items()}
    assert list(first) == ["n", "salary", "tier"] and {point["level"] for point in first.values()} == {"none"}
    # One row's salary of a billion leaves no trace.
    assert [point["mean"] for point in first.values()] == [pytest.approx(mean, abs=0.5) for mean in (99.5, 1099.5)] + [
        None
    ]
    assert [point["null_share"] for point in first.values()] == [0, 0, 0.25]

    cluster.write(PEOPLE, {key: {"n": 100 * key} for key in range(200)}, key=owner)
    found = until(lambda: trends(cluster, owner, "?features=n"), lambda found: found["n"][-1]["mean"] > 9000)
    last = found["n"][-1]
    assert list(found) == ["n"] and found["n"][0] == first["n"]
    assert (last["level"], last["ignored"]) == ("major", False) and last["psi"] > 0.25
    cluster.apply(VIEW | {"ignore_drift": ["n"]})
    until(lambda: trends(cluster, owner)["n"][-1]["ignored"])

    reader = cluster.key("r", "crm")
    partial = until(lambda: trends(cluster, reader))
    assert list(partial) == ["n", "tier"] and partial["n"][0] == first["n"] | {"level": None, "psi": None}
    assert {point["level"] for point in partial["n"]} == {None}
    assert cluster.http(f"{TRENDS}?features=salary", key=reader).status == 403
    assert cluster.http(TRENDS).status == 403
    status, body = cluster.http(f"{TRENDS}?features=typo", key=owner)
    assert status == 404 and "no stored feature" in body

    until(lambda: len(nodes_with_files(cluster)) == 3)
    cluster.must("drop", "view", f"{PAY}@1", "--yes")
    cluster.apply(VIEW)
    until(lambda: not nodes_with_files(cluster))
    assert json.loads(cluster.http(TRENDS, key=owner).body)["features"] == []


@pytest.mark.full
def test_checks_outlast_restarts_new_leaders_and_damaged_files(cluster: Cluster) -> None:
    owner = monitor(cluster)
    first = until(lambda: trends(cluster, owner))["n"][0]

    def wait_for_a_new_check() -> None:
        known = until(lambda: trends(cluster, owner))["n"][-1]["at_us"]
        found = until(lambda: trends(cluster, owner), lambda found: found and found["n"][-1]["at_us"] > known)
        assert found["n"][0] == first

    until(lambda: len(nodes_with_files(cluster)) == 3)
    # One of them is the leader. Each comes back without its copy, so the first check survives only if it is repaired.
    for node in cluster.nodes:
        cluster.kill(node)
        [file] = cluster.dir.glob(f"node-{node}/trends/*[0-9]")
        file.write_bytes(damaged := file.read_bytes()[:-1])
        wait_for_a_new_check()
        cluster.up()
        until(file.read_bytes, damaged.__ne__)
        wait_for_a_new_check()
    cluster.kill()
    cluster.up()
    wait_for_a_new_check()
