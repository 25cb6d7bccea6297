"""A rolling upgrade from the previous release, while its CLI, Python client and archiver stay in use."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from documents import CUSTOMER, SUMS, WIDE, ago, project, table
from node_processes import stop
from recovery_cluster import Cluster
from test_purge import mark, markers
from testbed import Testbed

pytestmark = pytest.mark.full

SCORES, BUYS, PEOPLE = "shop/scores", "shop/buys", "shop/people"
# For each line with a customer, it writes an event. It answers with that customer's served and trained totals.
APPLICATION = f"""
import json, sys
from datetime import UTC, datetime
import stoa

client = stoa.connect()
group, view = client.group("{BUYS}@1"), client.view("{BUYS}@1")
print(json.dumps(stoa.__file__), flush=True)
for customer in map(int, sys.stdin):
    group.write({{"customer_id": [customer], "at": [datetime.now(UTC)], "n": [100]}})
    served = view.get([customer], max_age=0, timeout=60).to_dict()["total"]
    trained = view.training_set({{"customer_id": [customer], "at": [datetime.now(UTC)]}}, "at", progress=False)
    print(json.dumps(served + trained.to_arrow()["total"].to_pylist()), flush=True)
"""


def released_package() -> Path:
    directory = os.environ.get("STOA_TEST_RELEASED_PACKAGE") or pytest.skip("STOA_TEST_RELEASED_PACKAGE is not set")
    return Path(directory).resolve()


@contextmanager
def previous_release(cluster: Cluster) -> Iterator[None]:
    """Nodes, commands and archivers that start in this block are those of the previous release."""
    current, package = (cluster.program, cluster.env), released_package()
    cluster.program, cluster.env = str(package / "stoa/bin/stoa"), cluster.env | {"PYTHONPATH": str(package)}
    try:
        yield
    finally:
        cluster.program, cluster.env = current


class Application:
    """A Python client of the previous release, which stays connected."""

    def __init__(self, testbed: Testbed, cluster: Cluster) -> None:
        with previous_release(cluster):
            command = sys.executable, "-c", APPLICATION
            self._process = subprocess.Popen(
                command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
        testbed.enter_context(self._process)
        testbed.callback(stop, self._process)
        assert Path(json.loads(self._process.stdout.readline())).is_relative_to(released_package())

    def buy(self, customer: int) -> list[int]:
        print(customer, file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())


def restart(cluster: Cluster, node: int) -> None:
    cluster.until_ok("node", "can-stop", node)
    cluster.kill(node, by=signal.SIGTERM)
    cluster.up()


def load(cluster: Cluster, name: str, values: dict[int, int], *options: str) -> None:
    rows = "".join(f"{customer},{ago()},{n}\n" for customer, n in values.items())
    (cluster.dir / "rows.csv").write_text(f"customer_id,at,n\n{rows}")
    cluster.must("load", f"{name}@1", "rows.csv", *options)


def test_the_released_clients_and_archiver_work_through_the_upgrade(testbed: Testbed) -> None:
    cluster = testbed.cluster(start=False)
    definitions = project("shop"), CUSTOMER, *table(BUYS, aggregates=SUMS, event_id=None, history=True)
    with previous_release(cluster):
        cluster.up()
        cluster.apply(*definitions)
        archiver = cluster.archiver()
    application = Application(testbed, cluster)

    for node in cluster.nodes:
        restart(cluster, node)
        cluster.write(BUYS, {node: 1}, node=node)
        with previous_release(cluster):
            load(cluster, BUYS, {node: 10})
        assert application.buy(node) == [111, 111]

    assert "0 defined" in cluster.apply(*definitions)
    # A load that the released CLI has finished does not count again.
    cluster.must("load", f"{BUYS}@1", "rows.csv")
    stop(archiver, signal.SIGTERM)
    cluster.archiver()
    assert application.buy(3) == [211, 211]
    assert cluster.train(BUYS, [(node, ago()) for node in cluster.nodes], wait=True) == [[3, 111], [3, 111], [4, 211]]


def test_the_upgrade_keeps_generations_and_erasures(testbed: Testbed, backups: str) -> None:
    cluster = testbed.cluster(start=False)
    with previous_release(cluster):
        cluster.up()
        cluster.apply(project("shop"), CUSTOMER, *table(SCORES), *table(PEOPLE, features=WIDE))
        cluster.write(SCORES, {1: 1, 2: 2}, 60)
        cluster.must("backup", backups)
        cluster.write(SCORES, {1: 10})
        cluster.must("restore", backups, f"--group={SCORES}@1", "--overwrite")
        mark(cluster, PEOPLE, "erased", key=2)
        mark(cluster, PEOPLE, "kept", key=8)
        assert cluster.forget(2).code == 0
    assert markers(cluster) == {"erased", "kept"}

    for node in cluster.nodes:
        restart(cluster, node)
        cluster.write(SCORES, {2: 2}, 60, node=node)
        for reader in cluster.nodes:
            assert cluster.read(SCORES, [1, 2], node=reader) == [1, "not_found"]

    cluster.must("rollback", f"{SCORES}@1", "--yes")
    cluster.reads(SCORES, {1: 10, 2: "not_found"})
    with previous_release(cluster):
        load(cluster, SCORES, {3: 3}, "--replace")
        cluster.reads(SCORES, {1: "not_found", 3: 3})
        cluster.must("restore", backups, f"--group={SCORES}@1", "--overwrite")
    cluster.reads(SCORES, {1: 1, 2: "not_found", 3: "not_found"})
    cluster.must("forget", "--purge", "--purge-timeout", 200)
    assert markers(cluster) == {"kept"}
