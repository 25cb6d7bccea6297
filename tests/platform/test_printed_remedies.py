"""Provokes errors that name a remedy, and follows it."""

import os
import subprocess
from pathlib import Path

import pytest

from documents import CUSTOMER, ago, project, table
from waiting import until

SCORES = "shop/scores"

pytestmark = pytest.mark.full


def test_an_earlier_backup_restores_when_the_newest_is_damaged(cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES))
    cluster.write(SCORES, {1: 10})
    cluster.must("backup", backups)
    earlier = set(Path(backups).rglob("*.rows"))
    cluster.write(SCORES, {1: 11})
    cluster.must("backup", backups)
    for file in set(Path(backups).rglob("*.rows")) - earlier:
        file.write_bytes(b"damaged")

    code, output = cluster.run("restore", backups, "--overwrite")
    assert code != 0 and "`stoa backup list`" in output and "with --backup" in output
    cluster.must("backup", "list", backups)
    cluster.must("restore", backups, "--overwrite", "--backup", 1)
    cluster.reads(SCORES, {1: 10})


def test_a_pipe_loads_once_it_is_saved_to_a_file(cluster):
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES))
    rows = f"customer_id,at,n\n1,{ago()},10\n"
    load = cluster.spawn("pipe", "load", f"{SCORES}@1", "/dev/stdin", stdin=subprocess.PIPE)
    load.communicate(rows, timeout=60)
    assert load.returncode != 0 and "save it to a file" in cluster.log("pipe")

    (cluster.dir / "rows.csv").write_text(rows)
    cluster.must("load", f"{SCORES}@1", "rows.csv")
    cluster.reads(SCORES, {1: 10})


def test_a_node_starts_once_its_data_directory_is_writable(testbed):
    cluster = testbed.cluster(start=False)
    if os.geteuid() == 0:
        # With this capability, root ignores file modes.
        wrapper = cluster.dir / "stoa"
        wrapper.write_text(f'#!/bin/sh\nexec setpriv --bounding-set=-dac_override "{cluster.program}" "$@"\n')
        wrapper.chmod(0o700)
        cluster.program = str(wrapper)
    data = cluster.dir / "node-1"
    data.mkdir(mode=0o500)
    cluster.start(1)
    until(lambda: "must be writable by this process's user" in cluster.log("node-1"))
    cluster.kill(1)

    data.chmod(0o700)
    cluster.up()
