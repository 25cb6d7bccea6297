"""The number of partitions in new, upgraded and growing clusters, and the read target of their nodes."""

import re

import pytest

from documents import CUSTOMER, WIDE, project, table
from testbed import Testbed
from waiting import poll, until

pytestmark = pytest.mark.full
ROWS = {key: key for key in range(200)}


def test_an_upgraded_cluster_keeps_its_partitions_and_its_backup_fits_a_new_one(testbed: Testbed) -> None:
    old = testbed.cluster(start=False, bootstrap={"nodes": 3})
    old.up(cluster={"name": old.name, "id": old.id, "version_max": 19})
    old.apply(project("shop"), CUSTOMER, *table("shop/a"))
    old.write("shop/a", ROWS)
    old.must("backup", testbed.backups)
    before = [int(row[1]) for row in old.partition_rows()]
    assert len(before) == 64
    old.kill()
    old.up()
    old.start(4)
    until(lambda: "".join(old.log(f"node-{node}") for node in old.nodes), lambda log: "moving a replica" in log)
    until(lambda: old.read("shop/a", ROWS), lambda values: values == list(ROWS))
    assert [int(row[1]) for row in old.partition_rows()] == before
    old.kill()

    new = testbed.cluster(bootstrap={"nodes": 3})
    new.until_ok("restore", testbed.backups)
    assert len(new.partition_rows()) == 12
    assert new.read("shop/a", ROWS) == list(ROWS)
    until(lambda: new.run("capacity", "--json").output, re.compile(r"[12]000000 per node \(1000000 per core").search)


def test_a_fifth_node_in_a_zone_splits_partitions_and_a_new_pool_starts_small(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=13)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/a"))
    cluster.write("shop/a", ROWS)
    for node in (13, 14, 15):
        cluster.start(node, pool="articles")
    cluster.until_ok("apply", cluster.definitions(project("articles", pool="articles")))
    assert len(until(cluster.partition_rows, lambda rows: len(rows) > 13)) == 13 + 12
    for node in (4, 7, 10, 16):
        cluster.start(node)
    until(cluster.partition_rows, lambda rows: len(rows) >= 13 + 12 + 3)
    until(lambda: cluster.read("shop/a", ROWS), lambda values: values == list(ROWS))


def test_a_small_node_splits_early(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1, memory={"max_mib": 1024})
    cluster.apply(project("shop"), CUSTOMER, *table("shop/a", features=WIDE))
    assert cluster.load("shop/a", range(2_300), 60_000).code == 0
    assert len(poll(cluster.partition_rows, lambda rows: len(rows) > 1)) == 2
    assert cluster.read("shop/a", range(2_300)) == list(range(2_300))
