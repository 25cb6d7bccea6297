"""A check that is newer than the rows stops no recovery and no mirror."""

import json

import pytest

from documents import CUSTOMER, N, ago, group, project, table
from recovery_cluster import Cluster
from waiting import until

NAME, FULL = "shop/scores", "shop/scores@1"
SMALL = {"name": "small", "expression": "n < 10"}
ODD = {"name": "odd", "expression": "n IN (1, 3)", "on_failure": "warn"}


def checks(cluster: Cluster) -> list[str]:
    return [one["name"] for one in json.loads(cluster.must("describe", FULL, "--json"))["checks"]]


def test_http_writes_are_checked_and_restores_and_rollbacks_are_not(cluster: Cluster, backups: str) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME))
    cluster.write(NAME, {1: 100})
    scores = cluster.client().group(FULL)
    scores.write([{"customer_id": 1, "n": 200, "at": ago()}], replace=True)
    newer = {"name": "newer", "expression": "m > 0"}
    cluster.apply(group(NAME, [N, N | {"name": "m"}], checks=[SMALL, ODD, newer]))
    until(lambda: cluster.http(f"/v1/groups/{FULL}", node=1), lambda response: "n < 10" in str(response))

    refusal = cluster.try_write(NAME, {key: key for key in range(2, 11)}, node=1)
    assert refusal.status == 422 and "row 8, feature n: fails check small" in str(refusal)
    assert len(scores.scan().to_arrow()) == 1
    warned = cluster.try_write(NAME, {2: 2, 3: 3}, node=1)
    assert warned.status == 200 and "warned" in str(warned)

    scores.rollback("previous")
    cluster.reads(NAME, {1: 100})
    assert checks(cluster) == ["small", "odd"]
    cluster.must("backup", backups)
    cluster.write(NAME, {1: 1})
    positive = {"name": "positive", "expression": "n > 0"}
    cluster.apply(group(NAME, [N, N | {"name": "m"}], checks=[SMALL, ODD, positive, newer]))
    cluster.must("restore", backups, "--overwrite")
    cluster.reads(NAME, {1: 100})
    assert checks(cluster) == ["small", "odd", "positive"]


@pytest.mark.full
def test_a_mirror_copies_rows_that_fail_a_check(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=["ranking"]), CUSTOMER, *table(NAME, history=True))
    home.archiver()
    scores = home.client().group(FULL)
    scores.history.backfill([{"customer_id": 1, "n": 100, "at": ago()}])
    home.apply(group(NAME, checks=[SMALL]))
    home.write(NAME, {2: 2})
    member.reads(NAME, {2: 2})
    until(lambda: member.http(f"/v1/groups/{FULL}"), lambda response: "n < 10" in str(response))
    scores.history.refill()
    member.reads(NAME, {1: 100})
