"""Provokes errors that name a remedy, and follows it."""

import json
import os
import re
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


def test_the_advice_for_a_lost_node_works_with_one_node_per_zone(cluster):
    def advice():
        return [one["advice"] for one in json.loads(cluster.http("/v1/cluster").body)["findings"]]

    cluster.apply(project("shop"), CUSTOMER, *table(SCORES))
    cluster.write(SCORES, {1: 10})
    cluster.lose(3)
    [text] = until(lambda: [text for text in advice() if "gone for good" in text])
    for command in re.findall("`stoa (.*?)`", text):
        cluster.must(*command.split())
    assert "same ID and zone and an empty data directory" in text
    cluster.up()
    until(lambda: not advice())
    cluster.kill(1)
    cluster.reads(SCORES, {1: 10})


def test_a_member_leaves_a_lost_home_while_another_member_serves_its_mirrored_project(testbed, federation):
    (home, member), owner = federation, testbed.cluster("people")
    until(lambda: owner.join(home), lambda result: result.code == 0)
    home.apply(project("shop", cluster="people", mirrors=["ranking"]), CUSTOMER, *table(SCORES))
    owner.write(SCORES, {1: 10})
    member.reads(SCORES, {1: 10})
    home.lose()

    leave = "federation", "leave", "--force", "--yes"
    refusal = member.run(*leave).output
    [promote] = re.findall("`stoa (.*?)`", refusal)
    assert "cluster people still serves" in member.run(*promote.split(), "--yes").output
    [option] = re.findall(r"If cluster people still serves it, pass (--[\w-]+)", refusal)
    member.must(*leave, option)
    owner.reads(SCORES, {1: 10})
