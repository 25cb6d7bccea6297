"""Offline-only and logged rows follow their replica while the archiver is stopped."""

import json
from itertools import count

import pytest

from documents import CUSTOMER, WIDE, ago, group, project, view
from recovery_cluster import Cluster
from test_offline_writers import FULL, NAME, NOISE, OFFLINE, SMALL_LOG, flood, flood_until_spooled, spool, spooled
from test_previous_release import previous_release
from testbed import Testbed
from waiting import poll, until

pytestmark = pytest.mark.full

LOGGED = view(NOISE) | {"logging": {"predictions": [{"name": "label", "type": "String"}]}}
LOG = f"{NOISE}_log"
# Each MiB of writes causes a snapshot.
CONFIG = {"log": SMALL_LOG | {"replay_mib_max": 1}, "placement": {"balance": False}, "rebuild_after_s": 1}
OLD, NEW = (1, 2, 3), (4, 5, 6)
BATCH_ROWS = 20


class Rows:
    """The acknowledged rows of an offline-only feature group and of a log."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.numbers = cluster, count()
        self.texts: dict[int, str] = {}
        self.labels: list[str] = []
        cluster.apply(project("shop"), CUSTOMER, group(NAME, WIDE, **OFFLINE), group(NOISE, WIDE), LOGGED)
        assert cluster.archive().code == 0

    def write(self) -> list[str]:
        """Writes to every partition. Returns the values."""
        keys = [next(self.numbers) for _ in range(BATCH_ROWS)]
        texts, labels = {key: f"<text {key}>" for key in keys}, [f"<label {key}>" for key in keys]
        self.cluster.write(NAME, {key: {"n": key, "text": text} for key, text in texts.items()})
        rows = [{"request_id": label, "log_position": 0, "log_time": ago(), "label": label} for label in labels]
        assert self.cluster.http(f"/v1/groups/{LOG}@1/write", {"rows": rows}).status == 200
        self.texts |= texts
        self.labels += labels
        return [*texts.values(), *labels]

    def write_before_a_snapshot(self) -> list[str]:
        """Leaves some rows in the spool, and some only in the part of the log that the last snapshot covers."""
        flood_until_spooled(self.cluster, *(first := self.write()))
        second = self.write()
        flood(self.cluster, 1)
        return first + second

    def holders(self, values: list[str]) -> set[int]:
        """The nodes whose spool has all these values."""
        nodes = set.intersection(*(spooled(self.cluster, value) for value in values))
        return {int(node.removeprefix("node-")) for node in nodes}

    def check_archived_once(self) -> None:
        """Reading a history with a gap fails."""
        self.cluster.archiver()
        client = self.cluster.client()
        table = client.group(FULL).history.read(progress=False).to_arrow().to_pydict()
        assert sorted(zip(table["customer_id"], table["text"], strict=True)) == sorted(self.texts.items())
        table = client.group(f"{LOG}@1").history.read(progress=False).to_arrow().to_pydict()
        assert sorted(table["label"]) == sorted(self.labels)
        # A file without rows stays until the archiver's next commit.
        until(lambda: spool(self.cluster), lambda files: all(file.name.endswith("-0") for file in files))


@pytest.fixture
def rows(testbed: Testbed) -> Rows:
    return Rows(testbed.cluster(partitions=1, **CONFIG))


def add_nodes(cluster: Cluster, *nodes: int) -> None:
    for node in nodes:
        cluster.start(node)
    for node in nodes:
        until(lambda: cluster.http("/readyz", node=node).status == 200)  # noqa: B023


def move(cluster: Cluster, node: int, to: int) -> None:
    partition = cluster.first_partition()
    cluster.must("replica", "replace", "--partition", partition, "--node", node, "--to-node", to, "--wait", 120)


def drain(cluster: Cluster, node: int) -> None:
    cluster.until_ok("node", "drain", node, "--wait", 120)


def test_rows_follow_moves_and_leave_the_old_nodes(rows: Rows) -> None:
    values = rows.write_before_a_snapshot()
    add_nodes(rows.cluster, *NEW)
    for old, new in zip(OLD, NEW, strict=True):
        move(rows.cluster, old, new)
        assert new in rows.holders(values[: 2 * BATCH_ROWS])
        rows.write()
    until(lambda: spooled(rows.cluster, values[0]) == {f"node-{node}" for node in NEW})
    rows.check_archived_once()


def test_rows_survive_compaction_a_restart_and_rebuilds_while_their_feature_group_is_dropped(rows: Rows) -> None:
    rows.write_before_a_snapshot()
    values = rows.write()[:BATCH_ROWS]
    rows.cluster.must("drop", "group", FULL, "--yes")
    flood_until_spooled(rows.cluster, *values)
    rows.cluster.kill()
    rows.cluster.up()
    for node in OLD:
        move(rows.cluster, node, node)
    rows.cluster.must("rollback", FULL, "--dropped", "group")
    rows.write()
    rows.check_archived_once()


@pytest.mark.parametrize("is_undone", [True, False])
def test_a_split_keeps_the_rows_of_a_dropped_feature_group_unless_it_is_discarded(rows: Rows, is_undone: bool) -> None:
    values = rows.write()[:BATCH_ROWS]
    rows.cluster.must("drop", "group", FULL, "--yes")
    rows.cluster.must("partition", "split", rows.cluster.first_partition(), "--wait", 120)
    until(lambda: rows.holders(values) == set(OLD))
    if is_undone:
        rows.cluster.must("rollback", FULL, "--dropped", "group")
        rows.check_archived_once()
    else:
        rows.cluster.must("rollback", FULL, "--discard", "dropped", "--yes")
    until(lambda: not spooled(rows.cluster, values[0]))


def test_rows_survive_rebuilds_in_place(rows: Rows) -> None:
    rows.write_before_a_snapshot()
    for node in OLD:
        move(rows.cluster, node, node)
    rows.check_archived_once()


def test_rows_survive_the_drain_and_removal_of_every_node(testbed: Testbed) -> None:
    rows = Rows(cluster := testbed.cluster(**CONFIG))
    rows.write_before_a_snapshot()
    add_nodes(cluster, *NEW)
    cluster.seeds = cluster.env["STOA_SEEDS"] = ",".join(map(cluster.addr, NEW))
    for node in OLD:
        drain(cluster, node)
        cluster.until_ok("node", "remove", node)
        cluster.lose(node)
    rows.check_archived_once()


def test_rows_survive_the_automatic_repair_of_every_disk(rows: Rows) -> None:
    values = rows.write_before_a_snapshot()
    for node in OLD:
        rows.cluster.lose(node)
        rows.cluster.launch()
        until(lambda: node in rows.holders(values[: 2 * BATCH_ROWS]))  # noqa: B023
        rows.cluster.wait_until_healthy()
    rows.check_archived_once()


def test_rows_follow_rebalancing(testbed: Testbed) -> None:
    rows = Rows(cluster := testbed.cluster(**CONFIG | {"placement": {"settle_s": 0}}))
    values = rows.write_before_a_snapshot()[: 2 * BATCH_ROWS]
    add_nodes(cluster, *NEW)
    copies = until(
        lambda: [spooled(cluster, value) for value in values],
        lambda copies: len(set.union(*copies)) == 6 and all(len(nodes) == 3 for nodes in copies),
    )
    assert all({int(node[-1]) % 3 for node in nodes} == {0, 1, 2} for nodes in copies), "one copy in each zone"
    rows.check_archived_once()


def test_a_follower_that_needs_a_snapshot_gets_the_rows_that_it_missed(rows: Rows) -> None:
    cluster = rows.cluster
    before = rows.write()
    cluster.kill(3)
    missed = rows.write()
    flood(cluster, SMALL_LOG["live_mib_max"])
    cluster.up()
    assert rows.holders(before + missed) == set(OLD)
    for file in spool(cluster):
        if "node-3" not in file.parts:
            file.unlink()
    rows.check_archived_once()


def test_a_transfer_continues_after_crashes_and_its_rows_can_be_erased(testbed: Testbed) -> None:
    rows = Rows(cluster := testbed.cluster(partitions=1, erasure={"purge_within_s": 10}, **CONFIG))
    for _ in range(3):
        rows.write_before_a_snapshot()
    add_nodes(cluster, *NEW)
    cluster.must("replica", "replace", "--partition", cluster.first_partition(), "--node", 1, "--to-node", 4)
    assert poll(lambda: any((cluster.dir / "node-4").glob("spool-*")), interval=0)
    cluster.kill(4, 2)
    add_nodes(cluster, 4, 2)
    until(lambda: spooled(cluster, rows.texts[0]) == {"node-2", "node-3", "node-4"})

    cluster.forget(0)
    erased = rows.texts.pop(0)
    for old, new in (2, 5), (3, 6):
        move(cluster, old, new)
    until(lambda: not spooled(cluster, erased))
    assert rows.holders([rows.texts[1]]) >= set(NEW)
    rows.check_archived_once()


def test_a_purge_waits_for_the_rows_of_split_and_merged_partitions_that_have_moved(testbed: Testbed) -> None:
    rows = Rows(cluster := testbed.cluster(partitions=1, erasure={"purge_within_s": 10}, **CONFIG))
    rows.write_before_a_snapshot()
    cluster.must("partition", "split", cluster.first_partition(), "--wait", 120)
    rows.write_before_a_snapshot()
    cluster.until_ok("partition", "merge", cluster.first_partition(), "--wait", 120)
    add_nodes(cluster, *NEW)
    for node in OLD:
        drain(cluster, node)
    cluster.forget(-1)

    def waits() -> str:
        return json.dumps(json.loads(cluster.must("forget", "status", "--json"))["erasures"])

    until(waits, lambda waits: "partition " in waits)
    # The source of a split is kept for 90 s in any case.
    reasons = poll(waits, lambda waits: "partition " not in waits, 100)
    rows.check_archived_once()
    assert "has rows that are not archived; run `stoa archive`" in reasons
    until(waits, lambda waits: "partition " not in waits)


def test_rows_move_from_nodes_of_the_previous_release(testbed: Testbed) -> None:
    cluster = testbed.cluster(partitions=1, start=False, **CONFIG)
    with previous_release(cluster):
        cluster.up()
        rows = Rows(cluster)
    values = rows.write_before_a_snapshot()[: 2 * BATCH_ROWS]
    with previous_release(cluster):
        add_nodes(cluster, 4)
    move(cluster, 1, 4)
    assert 4 not in rows.holders(values)
    cluster.kill(4)
    add_nodes(cluster, *NEW)
    until(lambda: 4 in rows.holders(values))
    for old, new in (2, 5), (3, 6):
        move(cluster, old, new)
    cluster.kill(*OLD)
    cluster.launch()
    rows.check_archived_once()
