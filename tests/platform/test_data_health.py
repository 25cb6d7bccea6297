"""Freshness of offline-only feature groups and mirrors."""

import json

import pytest

from documents import CUSTOMER, ago, project, table
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

pytestmark = pytest.mark.full
NAME = "shop/scores"


def expect(cluster: Cluster, *problems: str) -> None:
    """Waits for a complete report with exactly these kinds of problems, each followed by its cluster."""

    def found() -> list[str] | str:
        code, output = cluster.run("health", "--json")
        if code not in (0, 3) or (report := json.loads(output))["unknown"]:
            return output
        return sorted(f"{of['kind']} {of.get('cluster', '')}".strip() for of in report["problems"])

    until(found, lambda found: found == sorted(problems))


def test_an_offline_group_is_as_fresh_as_its_last_large_load(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(NAME, history=True, online=False, freshness="1h"))
    cluster.archiver()
    expect(cluster, "empty", "stale")
    scores = cluster.client().group(f"{NAME}@1")

    def as_of() -> int:
        return int(json.loads(cluster.must("health", "--group", f"{NAME}@1", "--json"))["freshness"][0]["as_of_us"])

    def write(rows: int) -> int:
        scores.write([{"customer_id": key, "n": 1, "at": ago()} for key in range(rows)])
        return as_of()

    first = write(300)
    assert write(1) == first
    assert write(200) > first
    scores.rollback()
    assert as_of() == first


def test_a_mirror_is_judged_by_its_own_rows_and_home_reports_every_cluster(testbed: Testbed) -> None:
    home, member = testbed.federation()
    home.apply(project("shop", cluster=home.name, mirrors=[member.name]), CUSTOMER, *table(NAME, freshness="1h"))
    home.write(NAME, {1: 1, 2: 1, 3: 1}, age=7_200)
    expect(home, f"stale {home.name}", f"stale {member.name}")
    home.write(NAME, {1: 2, 2: 2, 3: 2})
    expect(home)
    member.kill()
    code, output = home.run("health")
    assert code == 4 and f"Cluster {member.name} is not included" in output
