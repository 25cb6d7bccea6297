"""History, training sets and mirrors agree with a feature group whose change events have times that run backward."""

import shutil
from datetime import datetime

import pytest

from documents import CUSTOMER, Document, ago, project, table
from recovery_cluster import Cluster
from testbed import Testbed

NAME = "crm/people"


def change(op: str, key: int, n: int, committed_ago: int, updated_ago: int) -> Document:
    row = {"customer_id": key, "n": n, "at": ago(updated_ago)}
    source = {"ts_ms": int(datetime.fromisoformat(ago(committed_ago)).timestamp() * 1000)}
    return {"customer_id": key, "op": op, "before" if op == "d" else "after": row, "source": source}


@pytest.mark.full
def test_no_change_is_lost_or_seen_before_its_commit(federation: tuple[Cluster, Cluster], testbed: Testbed) -> None:
    (home, member), program, kafka = federation, shutil.which("stoa-ingest"), testbed.kafka()
    assert program, "this test needs stoa-ingest on the PATH"
    labels = [(key, ago(age)) for key in (1, 2) for age in (850, 650, 550, 450, 0)]
    events = [change("r", 1, 1, 700, 900), change("d", 1, 1, 600, 900), change("c", 1, 2, 500, 900)]
    events += [change("u", 1, 3, 400, 400), change("r", 2, 1, 700, 900), change("u", 2, 2, 600, 950)]
    kafka.produce("people", events)
    source = {"kind": "source", "project": "crm", "name": "people", "topic": "people", "format": "debezium"}
    crm = project("crm", cluster="home", mirrors=["ranking"])
    home.apply(crm, CUSTOMER, *table(NAME, history=True), source | {"group": f"{NAME}@1"})
    home.archiver()
    home.spawn("worker", "ingest", "--brokers", kafka.address, env={"STOA_INGEST_PROGRAM": program})
    for _ in range(2):
        home.must("source", "status", "--wait", "120")
        for cluster in (home, member):
            cluster.reads(NAME, {1: 3, 2: 2})
        assert home.train(NAME, labels, wait=True) == [1, 1, None, 2, 3, 1, 1, 2, 2, 2]
        home.must("source", "rewind", NAME, "--to", "earliest")
