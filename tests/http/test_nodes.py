"""Node lifecycle, placement, capacity and revocation through the CLI, the HTTP API and the console."""

import json
import re
import shutil
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

import test_console
from cluster import NODES, REPOSITORY, Cluster, until
from test_console import press, region

browser, page = test_console.browser, test_console.page
UNCONFIRMED = "Stoa-Unconfirmed-Nodes"
SHOP = REPOSITORY / "server/runtime/src/dev/example/shop.yaml"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, "guests: true", "placement: {balance: false, moves_per_node: 1}\n") as cluster:
        cluster.load_example()
        yield cluster


def succeeds(cluster: Cluster, command: str) -> str:
    return cluster.stoa(*command.split())


def fails(cluster: Cluster, command: str) -> str:
    done = cluster.run(*command.split())
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stdout + done.stderr


def output(cluster: Cluster, command: str) -> Any:
    return json.loads(succeeds(cluster, f"{command} --json"))


def api(cluster: Cluster, method: str, path: str, status: int = 200, node: int = 1) -> Any:
    response = cluster.ask(method, f"/v1/cluster{path}", node=node)
    assert response.status_code == status, response.text
    return response.json()


def per_node(cluster: Cluster, field: str) -> dict[int, Any]:
    return {node["node"]: node[field] for node in output(cluster, "node list")["nodes"]}


def assert_rows(cluster: Cluster, node: int) -> None:
    read = {"keys": {"product_id": [1, 2, 3]}, "linearizable": True}
    rows = cluster.ask("POST", "/v1/views/shop/rank@1/read", node=node, json=read).json()["rows"]
    assert [row["status"]["title"] for row in rows] == ["present"] * 3


def test_impossible_requests_are_refused_without_waiting(cluster: Cluster) -> None:
    cluster.add(4)
    version = output(cluster, "status --wait 90")["map_version"]
    for command, reason in {
        **{f"node {action} 9": "no node 9" for action in ("drain", "undrain", "remove", "can-stop")},
        "node drain 2": "add a node",
        "node remove 1": "stoa node drain 1",
        "replica replace --node 1 --to-node 9": "no node 9",
        "replica replace --node 1 --to-node 1": "another node",
        "replica replace --node 2 --to-node 4": "zone",
    }.items():
        (message,) = fails(cluster, f"{command} --wait 90").splitlines()
        assert reason in message
    for method, action in (("POST", "/drain"), ("POST", "/undrain"), ("DELETE", ""), ("GET", "/can-stop")):
        api(cluster, method, f"/nodes/9{action}?wait=20", 404)
        api(cluster, method, f"/nodes/1{action}?wait=-1", 400)
    api(cluster, "POST", "/nodes/2/drain?wait=20", 409)
    assert api(cluster, "DELETE", "/nodes/1?wait=20", 409)["code"] == "Conflict"
    assert [cluster.run("node", *rest).returncode for rest in ([], ["--config", "x", "list"])] == [2, 2]
    assert output(cluster, "status --wait 90")["map_version"] == version


@pytest.mark.full
def test_cli_drain_and_remove_wait_through_a_pause_and_a_failover(cluster: Cluster) -> None:
    cluster.add(4)
    assert output(cluster, "placement pause") == {"paused": True}
    progress = output(cluster, "node drain 1")
    assert (progress["state"], progress["done"], progress["replicas_left"]) == ("draining", False, 5)
    until("the planner", lambda: output(cluster, "placement status")["moves_left"] == 5)
    late = cluster.run("node", "drain", "1", "--wait", "5", "--json")
    assert (late.returncode, json.loads(late.stdout)["done"]) == (1, False)
    assert re.search(r"5 replicas \(.* MiB\) left to move, about \d+ s; waiting: placement is paused", late.stderr)
    assert "still has 5 replicas" in fails(cluster, "node remove 1 --wait 1")
    assert re.search(r"(?s)draining +│.*placement is paused", succeeds(cluster, "status --wait 90"))

    with ThreadPoolExecutor() as pool:
        drain, remove = (pool.submit(output, cluster, f"node {action} 1 --wait 150") for action in ("drain", "remove"))
        leader = until("a leader", lambda: api(cluster, "GET", "")["partitions"][0]["leader"])
        cluster.kill(leader)
        assert len(output(cluster, "capacity")["zones"]) == 3
        cluster.start(leader)
        succeeds(cluster, "placement resume")
        assert drain.result()["done"]
        assert remove.result()["state"] == "removed"
    cluster.kill(1)
    succeeds(cluster, "node remove 1")
    succeeds(cluster, "status --wait 90")
    assert per_node(cluster, "has_metadata") == {2: True, 3: True, 4: True}
    assert_rows(cluster, 4)


@pytest.mark.full
def test_a_node_is_retired_through_its_own_http_api(cluster: Cluster, page: Page) -> None:
    cluster.add(4)
    assert api(cluster, "POST", "/placement/pause") == {"paused": True}
    assert api(cluster, "POST", "/nodes/1/drain", 202)["replicas_left"] == 5
    assert api(cluster, "POST", "/nodes/1/undrain?wait=20")["state"] == "active"
    cut_short = cluster.ask("POST", "/v1/cluster/nodes/1/drain?wait=600", headers={"Stoa-Deadline-Ms": "8000"})
    assert cut_short.status_code == 202
    assert api(cluster, "DELETE", "/nodes/1?wait=1", 409)["code"] == "MoveUnderWay"
    assert api(cluster, "GET", "/placement")["paused"]
    assert all(zone["wanted"] and zone["reasons"] for zone in api(cluster, "GET", "/capacity")["zones"])

    page.goto("/#/cluster")
    card = page.get_by_role("article", name="Node 1")
    expect(card).to_contain_text("draining")
    expect(region(page, "Replica moves")).to_contain_text(re.compile("paused.*5 moves left.*about"))
    expect(region(page, "Capacity").get_by_role("row")).to_have_count(4)
    api(cluster, "POST", "/placement/resume")
    until("the drain", lambda: cluster.ask("POST", "/v1/cluster/nodes/1/drain?wait=20").status_code == 200)
    expect(card).to_contain_text("drained")
    removal = api(cluster, "DELETE", "/nodes/1")
    assert removal["state"] == "removed"
    assert removal["certificates_revoked_before"]
    # Another node learns of the removal a moment after the response.
    until("the removal on node 4", lambda: len(api(cluster, "GET", "/nodes", node=4)["nodes"]) == 3)
    listed = api(cluster, "GET", "/nodes?wait=20", node=4)
    assert listed["settled"] and [node["node"] for node in listed["nodes"]] == [2, 3, 4]


@pytest.mark.full
def test_a_dead_node_blocks_stopping_others_until_it_is_replaced(cluster: Cluster) -> None:
    cluster.add(6)
    cluster.add(9)
    assert output(cluster, "node can-stop 1 --wait 90") == {"node": 1, "can_stop": True, "reasons": []}
    cluster.kill(3)
    assert "because of node 3" in fails(cluster, "node can-stop 1")
    assert not api(cluster, "GET", "/nodes/1/can-stop?wait=1")["can_stop"]
    succeeds(cluster, "node can-stop 3 --wait 90")
    for status in (json.loads(fails(cluster, "status --json")), api(cluster, "GET", "")):
        assert (status["healthy"], status["nodes"][2]["faults"][0]["cause"]) == (False, "unreachable")
    assert "cannot receive replicas" in fails(cluster, "replica replace --node 6 --to-node 3")

    succeeds(cluster, "replica replace --node 3 --to-node 9 --wait 150")
    assert per_node(cluster, "replicas") == {1: 5, 2: 5, 3: 0, 6: 0, 9: 5}
    assert "drained, unreachable" in succeeds(cluster, "status --memory --wait 90")
    until("no findings", lambda: (status := api(cluster, "GET", ""))["healthy"] and not status["findings"])
    assert_rows(cluster, 9)


@pytest.mark.full
def test_replacing_a_node_copes_with_planner_moves(cluster: Cluster) -> None:
    cluster.add(4)
    cluster.add(5)
    succeeds(cluster, "node drain 2")
    moves = until("a move", lambda: api(cluster, "GET", "/placement")["moves"])
    assert (moves[0]["from"], moves[0]["to"], moves[0]["reason"]) == (2, 5, "drain")
    succeeds(cluster, "replica replace --node 1 --to-node 4 --wait 150")
    succeeds(cluster, "placement status --wait 150")
    assert per_node(cluster, "replicas") == {1: 0, 2: 0, 3: 5, 4: 5, 5: 5}
    assert_rows(cluster, 4)


@pytest.mark.full
def test_replace_works_during_and_after_an_automatic_rebuild(cluster: Cluster) -> None:
    cluster.kill(3)
    shutil.rmtree(cluster.dir / "node-3")
    version = json.loads(fails(cluster, "status --json"))["map_version"]
    cluster.start(3)
    until("the rebuild", lambda: json.loads(cluster.run("status", "--json").stdout)["map_version"] > version)
    succeeds(cluster, "replica replace --node 3 --wait 150")
    succeeds(cluster, "status --wait 90")
    assert "node 3 to node 3" in succeeds(cluster, "replica replace --node 3 --wait 150")
    assert_rows(cluster, 3)


def test_a_key_that_revokes_itself_is_rejected_everywhere_on_return(cluster: Cluster) -> None:
    key = cluster.key("shop", "owner")
    assert cluster.ask("POST", "/v1/cluster/placement/pause", key).status_code == 403
    response = cluster.ask("DELETE", "/v1/projects/shop/keys/owner", key)
    assert (response.status_code, response.headers.get(UNCONFIRMED)) == (204, None)
    assert {cluster.ask("GET", "/v1/session", key, node).status_code for node in NODES} == {401}
    key = cluster.key("shop", "owner")
    done = cluster.run("key", "delete", "owner", "--project", "shop", "--api-key", key)
    assert (done.returncode, done.stderr) == (0, "")
    assert {cluster.ask("GET", "/v1/session", key, node).status_code for node in NODES} == {401}


@pytest.mark.full
def test_revocations_name_the_nodes_that_have_not_confirmed(cluster: Cluster, page: Page) -> None:
    for role in ("reader", "writer", "owner"):
        cluster.key("shop", role)
    cluster.kill(3)
    succeeds(cluster, "node can-stop 3 --wait 90")
    for command in ("key delete reader --project shop", "drop view shop/rank@1 --yes"):
        done = cluster.run(*command.split())
        assert (done.returncode, re.findall(r"warning: node (\d)", done.stderr)) == (0, ["3"]), done.stderr
    assert [node["node"] for node in json.loads(cluster.stoa("apply", SHOP, "--json"))["unconfirmed_nodes"]] == [3]
    for method, path, body, status in (
        ("DELETE", "projects/shop/keys/writer", None, 204),
        ("DELETE", "views/shop/rank@1?accept=break-readers", None, 204),
        ("POST", "definitions/apply", SHOP.read_bytes(), 200),
    ):
        response = cluster.ask(method, f"/v1/{path}", data=body)
        assert (response.status_code, response.headers[UNCONFIRMED]) == (status, "3")
    hurried = cluster.ask("DELETE", "/v1/views/shop/rank@1?accept=break-readers", headers={"Stoa-Deadline-Ms": "2900"})
    assert hurried.status_code == 204 and hurried.headers[UNCONFIRMED] == "3"

    page.goto("/#/project/shop?tab=access")
    press(page, "Revoke key", "Revoke permanently")
    expect(page.get_by_text("This project has no API keys")).to_be_visible()
    expect(page.get_by_role("alert")).to_contain_text("Not confirmed by node 3")
    press(page, "Dismiss")
    expect(page.get_by_role("alert")).to_have_count(0)


def test_only_the_administrator_operates_a_cluster_with_access_control(tmp_path: Path) -> None:
    def pause(certificate: str, node: int) -> int:
        tls = ssl.create_default_context(cafile=cluster.certs / "ca.pem")
        tls.check_hostname = False
        tls.load_cert_chain(cluster.certs / f"{certificate}.pem", cluster.certs / f"{certificate}.key")
        with closing(HTTPSConnection("127.0.0.1", cluster.ports[node], context=tls)) as connection:
            connection.request("POST", "/v1/cluster/placement/pause")
            return connection.getresponse().status

    with Cluster(tmp_path, "tls: true") as cluster:
        cluster.apply("{kind: project, name: crm, access: {owners: [admin, app]}}")
        assert {(pause("client-app", node), pause("node-2", node)) for node in NODES} == {(403, 401)}
        assert "only admin may" in fails(cluster, "node drain 1 --principal app --wait 90")
        assert not output(cluster, "placement status --principal app")["paused"]
        assert {pause("client-admin", node) for node in NODES} == {200}
        assert output(cluster, "placement status")["paused"]
