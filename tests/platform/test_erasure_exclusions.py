"""Pets have the key column of customers. An erasure of customers that nobody has extended to pets deletes none."""

from pathlib import Path

import pyarrow.parquet as pq
import pytest

from documents import CUSTOMER, Document, group, project, table, view
from recovery_cluster import Cluster
from test_erasure_completeness import GONE, finish, online_waits
from test_external_record import wait_for
from testbed import Testbed
from waiting import until

PEOPLE, PETS = "crm/people", "vet/pets"
ROWS = {1: 10, 2: 20}


def pets(**fields: object) -> list[Document]:
    return [CUSTOMER | {"name": "pet"}, group(PETS, entity="pet", **fields), view(PETS) | {"entities": ["pet"]}]


def define(cluster: Cluster, **fields: object) -> None:
    cluster.apply(project("crm"), project("vet"), CUSTOMER, *table(PEOPLE), *pets(**fields))
    for name in PEOPLE, PETS:
        cluster.write(name, ROWS, 60)


def back_up_an_erasure(origin: Cluster, backups: str) -> None:
    origin.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    assert origin.forget(1).code == 0
    origin.must("backup", backups, "--project=shop")
    origin.kill()


def assert_only_the_customer_is_erased(cluster: Cluster) -> None:
    cluster.reads(PEOPLE, {1: GONE, 2: 20})
    until(lambda: not online_waits(cluster))
    assert until(lambda: cluster.read(PETS, ROWS), lambda seen: isinstance(seen, list)) == [10, 20]


@pytest.mark.full
def test_a_volume_rollback_keeps_the_rows_of_a_dropped_entity_that_a_request_excluded(testbed: Testbed) -> None:
    cluster = testbed.cluster(external_record={"destination": "record"})
    define(cluster)
    cluster.save_volumes()
    for kind in "view", "group":
        cluster.until_ok("drop", kind, f"{PETS}@1", "--yes")
    until(lambda: cluster.forget(1, "--exclude-history=pet").code == 0)
    wait_for(cluster, "current")

    cluster.revert_volumes()
    assert_only_the_customer_is_erased(cluster)
    until(lambda: cluster.forget(1, "--include=pet").code == 0)
    cluster.reads(PETS, {1: GONE, 2: 20})


@pytest.mark.full
def test_a_decision_outlasts_a_volume_rollback_a_recovery_and_a_rebuild(testbed: Testbed, backups: str) -> None:
    back_up_an_erasure(testbed.cluster("origin"), backups)
    cluster = testbed.cluster(external_record={"destination": "record"})
    define(cluster)
    cluster.save_volumes()
    cluster.must("restore", backups, "--merge")
    cluster.must("forget", "--purge", "--exclude-history=pet")
    wait_for(cluster, "current")

    cluster.revert_volumes()
    assert_only_the_customer_is_erased(cluster)

    cluster.lose(2, 3)
    cluster.launch(bootstrap={"nodes": 0})
    cluster.until_ok("recover", "--lost=2,3", "--yes")
    wait_for(cluster, "current")
    assert_only_the_customer_is_erased(cluster)

    cluster.wait_until_healthy()
    cluster.must("backup", "own")
    cluster.lose()
    cluster.up()
    cluster.must("restore", "own")
    assert_only_the_customer_is_erased(cluster)


@pytest.mark.full
def test_a_reapplication_keeps_the_history_of_an_excluded_entity(testbed: Testbed, backups: str) -> None:
    back_up_an_erasure(testbed.cluster("origin"), backups)
    cluster = testbed.cluster(external_record={"destination": "record"})
    define(cluster, history=True)
    cluster.until_ok("archive", "--to", cluster.history, "--once", "--name", "archiver")
    cluster.save_volumes()
    cluster.must("restore", backups, "--merge")
    cluster.run("forget", "--purge", "--exclude-history=pet", "--purge-timeout=0")
    wait_for(cluster, "current")

    cluster.revert_volumes()
    cluster.archiver()
    finish(cluster)
    files = Path(cluster.history).glob("vet/*/*=*/*.parquet")
    assert {key for file in files for key in pq.read_table(file)["customer_id"].to_pylist()} == {1, 2}


@pytest.mark.full
def test_a_join_keeps_the_rows_of_an_excluded_entity(testbed: Testbed, backups: str) -> None:
    back_up_an_erasure(testbed.cluster("origin"), backups)
    home, member = testbed.federation()
    home.apply(project("crm", cluster="ranking"), project("vet", cluster="ranking"), CUSTOMER, *table(PEOPLE), *pets())
    for name in PEOPLE, PETS:
        member.write(name, ROWS, 60)
    home.must("restore", backups, "--merge")
    home.run("forget", "--purge", "--exclude-history=pet", "--purge-timeout=0")
    until(lambda: member.join(home, "--ambiguous-erasures", "merge"), lambda result: result.code == 0)
    assert_only_the_customer_is_erased(member)
