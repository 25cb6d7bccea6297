"""Changes are refused until their losses are accepted, and a shortened TTL can be undone."""

import json
import re
import subprocess
import urllib.request
from pathlib import Path

import pytest

import stoa
from documents import CUSTOMER, N, ago, group, project, table, view
from recovery_cluster import Cluster
from stoa._consequences import KINDS
from stoa._program import PROGRAM
from testbed import Testbed

DAY = 86400
ROWS = {key: key for key in range(100)}


def test_a_change_that_deletes_rows_counts_them_and_must_be_accepted(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, group("shop/scores", ttl="30d"))
    cluster.write("shop/scores", ROWS, 10 * DAY)
    cluster.write("shop/scores", {200: 1, 201: 1})
    cluster.write("shop/scores", {300: 1}, 31 * DAY)
    cluster.must("delete", "shop/scores@1", "customer_id=0")
    assert "!" not in cluster.must("plan", cluster.definitions(group("shop/scores", ttl="31d")))

    typo = cluster.definitions(group("shop/scores", ttl="30m"))
    message = "the shorter TTL expires 99 rows"
    loss = {"kind": "expired_rows", "count": 99, "message": message}
    assert f"    ! {message}\n" in cluster.must("plan", typo)
    assert json.loads(cluster.must("plan", typo, "--json"))[0]["loss"] == loss
    owner = {"Authorization": f"Bearer {cluster.key('ci', 'shop', 'owner')}"}
    request = urllib.request.Request(f"http://{cluster.http_addr(1)}/v1/definitions/plan", typo.read_bytes(), owner)
    with urllib.request.urlopen(request) as response:
        assert json.load(response)["changes"][0]["loss"] == loss
    with cluster.client() as client:
        assert message in repr(client.plan(typo))
        with pytest.raises(stoa.Unaccepted, match=message):
            client.apply(typo, accept="delete-rows")
        assert "--accept expire-rows" in cluster.run("apply", typo).output
        assert "ttl: 30d" in client.plan(typo)[0].before
        assert vars(client.apply(typo, accept="expire-rows").losses["group shop/scores@1"]) == loss

    cluster.apply(view("shop/scores"))
    refused = cluster.run("drop", "group", "shop/scores@1", "--dry-run")
    assert refused.code == 0 and "deletes 102 rows" in refused.output and "is read by views" in refused.output
    cluster.must("drop", "view", "shop/scores@1")
    empty = cluster.definitions(project("shop"))
    assert "deletes 102 rows" in cluster.must("plan", empty, "--delete")
    assert cluster.run("apply", empty, "--delete").code == 1
    assert "deletes 102 rows" in cluster.must("apply", empty, "--delete", "--accept=delete-rows")
    assert cluster.run("drop", "group", "shop/scores@1", "--dry-run").code == 1

    harmless = group("shop/scores", [N, {"name": "unwritten", "type": "Int64"}])
    cluster.apply(harmless)
    cluster.write("shop/scores", ROWS)
    harmless["features"][1]["dropped"] = True
    assert cluster.try_apply(harmless).code == 0
    assert "expires 100 rows early" in cluster.try_apply(harmless | {"ttl": "1d"}).output
    harmless["features"] = [N | {"dropped": True}, harmless["features"][1], {"name": "m", "type": "Int64"}]
    assert "clears n in 100 rows" in cluster.try_apply(harmless).output


def test_a_feature_whose_values_cannot_be_counted_is_cleared_only_once_that_is_accepted(cluster: Cluster) -> None:
    salary = {"name": "salary", "type": "Int64", "personal": True}
    offline = group("shop/labels", [N, salary], history=True, online=False)
    closed = project("shop", access={"owners": ["admin"], "personal": ["admin"]})
    cluster.apply(closed, CUSTOMER, group("shop/people", [N, salary]), offline)
    offline["features"] = [N | {"dropped": True}, salary]
    assert "clears n in an unknown number of rows" in cluster.try_apply(offline).output

    people = cluster.client(api_key=cluster.key("nightly", "shop", "writer")).group("shop/people@1")
    with pytest.raises(stoa.Unaccepted, match="salary, which clears them in an unknown number of rows"):
        people.write({"customer_id": [1], "at": [ago()], "n": [1]}, replace=True)


def test_the_program_the_package_and_the_manual_have_the_same_kinds() -> None:
    refused = subprocess.run([PROGRAM, "apply", "-", "--accept", "all"], capture_output=True, text=True, check=False)
    assert f"[possible values: {', '.join(KINDS)}]" in refused.stderr
    manual = (Path(__file__).parents[2] / "docs/guides/consequences.md").read_text()
    assert tuple(re.findall(r"^\| `([a-z-]+)` \|", manual, re.MULTILINE)) == KINDS


@pytest.mark.full
def test_a_rollback_undoes_much_later_writes_only_once_that_is_accepted(testbed: Testbed) -> None:
    cluster = testbed.cluster(clocks=True)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    cluster.write("shop/scores", {1: 1}, 60)
    night = cluster.dir / "night.csv"
    night.write_text(f"customer_id,at,n\n1,{ago(30)},2\n")
    cluster.must("load", "shop/scores@1", night, "--replace")
    assert cluster.run("rollback", "shop/scores@1", "--dry-run").code == 0
    cluster.shift(3700)
    cluster.until_ok("clock", "accept", "--force")
    cluster.must("rollback", "shop/scores@1", "--dry-run")
    cluster.write("shop/scores", {2: 2})
    assert "--accept undo-writes" in cluster.run("rollback", "shop/scores@1", "--yes").output
    cluster.reads("shop/scores", {1: 2, 2: 2})
    cluster.must("rollback", "shop/scores@1", "--yes", "--accept", "undo-writes")
    cluster.reads("shop/scores", {1: 1, 2: "not_found"})


@pytest.mark.full
def test_rows_survive_a_shortened_ttl_for_an_hour(testbed: Testbed) -> None:
    cluster = testbed.cluster(clocks=True)
    ttls = {"shop/scores": {"ttl": "30d"}, "shop/forever": {}, "shop/shortened": {"ttl": "30d"}}
    cluster.apply(project("shop"), CUSTOMER)
    for name, ttl in (ttls | {"shop/brief": {"ttl": "1s"}}).items():
        cluster.apply(*table(name, late_horizon="1s", **ttl))
        cluster.write(name, ROWS, 10 * DAY)
    cluster.apply(*(group(name, ttl="1s", late_horizon="1s") for name in ttls))
    cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
    cluster.kill()
    cluster.up()
    # Sweeps reach the newest feature group last.
    cluster.write("shop/brief", ROWS, DAY)
    cluster.reads("shop/brief", dict.fromkeys(ROWS, "not_found"))
    for name in ("shop/scores", "shop/forever"):
        cluster.reads(name, dict.fromkeys(ROWS, "expired"))
        cluster.apply(group(name, late_horizon="1s", **ttls[name]))
        cluster.reads(name, ROWS)

    cluster.shift(3601, 1, 2, 3)
    cluster.until_ok("clock", "accept", "--force")
    cluster.reads("shop/shortened", dict.fromkeys(ROWS, "not_found"))
    cluster.reads("shop/scores", ROWS)


@pytest.mark.full
def test_a_plan_at_home_counts_the_rows_in_a_member(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster=member.name), CUSTOMER, group("shop/scores"))
    member.write("shop/scores", ROWS)
    assert "deletes 100 rows" in home.run("drop", "group", "shop/scores@1").output
    assert "deletes 100 rows" in home.must("drop", "group", "shop/scores@1", "--accept=delete-rows")
