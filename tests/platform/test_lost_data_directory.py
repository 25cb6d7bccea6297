"""A node notices that its data directory is gone, and the remedy that it prints works."""

import os
import shlex
import shutil
import subprocess

import pytest

from documents import CUSTOMER, project, table
from waiting import until

RANK = "shop/rank"


def rows(value):
    return dict.fromkeys(range(20), value)


@pytest.fixture
def shop(testbed):
    cluster = testbed.cluster()
    cluster.apply(project("shop"), CUSTOMER, *table(RANK))
    cluster.write(RANK, rows(1))
    return cluster


def assert_reported(cluster, finding):
    status = until(lambda: cluster.run("status"), lambda status: "data directory is lost" in status.output, 30)
    assert status.code == 1 and "node 3: its data directory is lost" in status.output
    assert finding in status.output and "Put the directory back or empty it, and restart the node" in status.output
    assert 'stoa_node_fault{cause="data_missing"} 1' in cluster.http("/metrics", node=3).body
    until(lambda: cluster.http("/readyz", node=3), lambda ready: ready.status == 503 and "is lost" in ready.body)
    refusal = cluster.run("node", "can-stop", 1)
    assert refusal.code == 1 and "because of node 3" in refusal.output
    cluster.until_ok("node", "can-stop", 3)
    cluster.write(RANK, rows(2))


def assert_repaired(cluster):
    """Without node 1, a write needs the disk of node 3."""
    cluster.wait_until_healthy()
    cluster.kill(1)
    cluster.reads(RANK, rows(2), node=3)
    cluster.write(RANK, rows(3), node=3)


def empty(cluster, node):
    for path in (cluster.dir / f"node-{node}").iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()


@pytest.mark.full
def test_a_moved_directory_counts_toward_no_quorum_until_it_is_put_back(shop):
    data, moved = shop.dir / "node-3", shop.dir / "moved"
    shop.kill(1)
    shop.write(RANK, rows(1))
    data.rename(moved)
    # The first write after the loss, before any periodic check, has only one other copy.
    assert shop.try_write(RANK, rows(1), deadline_ms=3000).status != 200
    shop.launch()
    assert_reported(shop, "is missing")
    assert not data.exists()
    shop.kill(3)
    moved.rename(data)
    shop.launch()
    assert_repaired(shop)


@pytest.mark.full
@pytest.mark.parametrize(
    ("command", "finding"),
    [
        ("rm -r node-3/*", "is missing"),
        ("rm -r node-3/wal", "is missing"),
        ("rm node-3/wal/*.wal", ".wal is missing"),
        ("rm -r node-3/snapshots", "is missing"),
        ("cp -a node-3 copy; mv node-3 old && mv copy node-3", "node-3"),
    ],
)
def test_an_idle_node_reports_lost_files_and_is_rebuilt(shop, command, finding):
    subprocess.run(command, shell=True, cwd=shop.dir, check=True)
    assert_reported(shop, finding)
    shop.lose(3)
    shop.launch()
    assert_repaired(shop)


@pytest.mark.full
def test_rows_can_be_saved_after_all_nodes_have_lost_their_directories(shop):
    for node in shop.nodes:
        empty(shop, node)
    until(lambda: shop.run("status").output, lambda out: all(f"node {n}: its data" in out for n in shop.nodes))
    shop.until_ok("export", "definitions")
    shop.until_ok("dump", f"{RANK}@1", "rank.parquet")
    assert shop.try_write(RANK, rows(2)).status != 200
    shop.lose()
    shop.up()
    shop.until_ok("apply", "definitions")
    shop.must("load", f"{RANK}@1", "rank.parquet")
    shop.reads(RANK, rows(1))


def start_on_volume(cluster):
    """Starts node 3 in a private mount namespace, where `volume` is mounted on its data directory."""
    mount = shlex.quote('mount --bind volume node-3 && exec "$0" "$@"')
    program, wrapper = cluster.program, cluster.dir / "mounted"
    wrapper.write_text(f'#!/bin/sh\nexec unshare --mount sh -c {mount} {shlex.quote(program)} "$@"\n')
    wrapper.chmod(0o755)
    cluster.program = str(wrapper)
    cluster.start(3)
    cluster.program = program


@pytest.mark.full
@pytest.mark.parametrize(
    ("command", "finding"),
    [('umount --lazy "$0"', "is missing"), ('mount --bind -o ro "$0" "$0"', "is read-only")],
    ids=["unmounted", "read-only"],
)
def test_a_volume_is_mounted_again(shop, command, finding):
    if subprocess.run("unshare --mount mount --bind . .", shell=True, cwd=shop.dir, check=False).returncode:
        (pytest.fail if os.getenv("CI") == "true" else pytest.skip)("mounting needs CAP_SYS_ADMIN")
    data = shop.dir / "node-3"
    shop.kill(3)
    data.rename(shop.dir / "volume")
    data.mkdir()
    start_on_volume(shop)
    shop.wait_until_healthy()
    subprocess.run(["nsenter", "--mount", f"--target={shop.processes[3].pid}", "sh", "-c", command, data], check=True)
    assert_reported(shop, finding)
    shop.kill(3)
    start_on_volume(shop)
    assert_repaired(shop)
