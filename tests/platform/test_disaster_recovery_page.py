"""Causes each disaster of docs/operations/disaster-recovery.md, and recovers with the commands on that page."""

import re
import shlex
from pathlib import Path
from string import Template

import pyarrow.parquet as pq
import pytest

from documents import CUSTOMER, ago, project, table
from waiting import until

PAGE = Path(__file__).parents[2] / "docs/operations/disaster-recovery.md"
SECTIONS = {
    "test_" + re.sub(r"\W", "_", section.splitlines()[0].lower()): re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    for section in PAGE.read_text().split("\n## ")[1:]
}
SCORES, ROWS, DAY = "shop/scores", {1: 10, 2: 20}, 86400


@pytest.fixture
def next_block(request, backups):
    """Runs the next block of commands in the section that the test is named after. None may be left over."""
    blocks = list(SECTIONS[request.node.originalname])

    def run(cluster, home=None):
        variables = {"BACKUPS": backups} | ({"HOME_SEEDS": home.seeds, "HOME_CERTS": home.certs} if home else {})
        for line in blocks.pop(0).splitlines():
            program, *arguments = shlex.split(Template(line).substitute(variables))
            assert program == "stoa"
            cluster.must(*arguments)

    yield run
    assert not blocks


def fill(cluster, backups, **fields):
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, **fields))
    cluster.write(SCORES, ROWS, 10 * DAY)
    cluster.must("backup", backups)


def test_every_procedure_has_a_test():
    assert SECTIONS and all(SECTIONS.values()) and SECTIONS.keys() <= globals().keys()


@pytest.mark.full
def test_bad_data(cluster, backups, next_block):
    fill(cluster, backups)
    cluster.write(SCORES, {1: 666, 3: 666})
    next_block(cluster)
    assert cluster.read(SCORES, [1, 2, 3]) == [10, 20, "not_found"]
    next_block(cluster)
    next_block(cluster)
    assert cluster.read(SCORES, [1, 2, 3]) == [666, 20, 666]
    assert sorted(pq.read_table(cluster.dir / "before.parquet")["n"].to_pylist()) == [10, 20]


@pytest.mark.full
def test_dropped_feature_group(cluster, backups, next_block):
    fill(cluster, backups)
    cluster.must("drop", "view", f"{SCORES}@1")
    cluster.must("drop", "group", f"{SCORES}@1")
    next_block(cluster)
    cluster.reads(SCORES, ROWS)


@pytest.mark.full
def test_wrong_ttl(cluster, backups, next_block):
    fill(cluster, backups, ttl="30d")
    cluster.apply(*table(SCORES, ttl="30m"))
    cluster.reads(SCORES, dict.fromkeys(ROWS, "expired"))
    cluster.definitions(*table(SCORES, ttl="30d"))
    next_block(cluster)
    cluster.reads(SCORES, ROWS)
    cluster.write(SCORES, {2: 21})
    next_block(cluster)
    cluster.reads(SCORES, {1: 10, 2: 21})


@pytest.mark.full
def test_wrong_clocks(testbed, backups, next_block):
    cluster = testbed.cluster(clocks=True)
    fill(cluster, backups, ttl="30d")
    cluster.kill()
    cluster.shift(40 * DAY)
    cluster.launch()
    cluster.write(SCORES, {3: 30})
    cluster.reads(SCORES, dict.fromkeys(ROWS, "expired"))
    cluster.shift(0)
    until(lambda: cluster.run("status"), lambda status: status.code and "stoa clock accept" in status.output)
    next_block(cluster)
    cluster.reads(SCORES, ROWS | {3: 30})
    cluster.wait_until_healthy()


@pytest.mark.full
def test_lost_node(cluster, backups, next_block):
    fill(cluster, backups)
    cluster.lose(3)
    cluster.start(3)
    until(lambda: cluster.log("node-3").count("node is serving") == 2)
    next_block(cluster)
    cluster.wait_until_healthy()
    cluster.kill(1)
    cluster.reads(SCORES, ROWS, node=3)


@pytest.mark.full
def test_lost_quorum(cluster, backups, next_block):
    fill(cluster, backups)
    cluster.lose(2, 3)
    cluster.launch(bootstrap={"nodes": 0})
    until(lambda: cluster.run("recover", "--lost", "2,3").output, lambda plan: "--yes" in plan)
    next_block(cluster)
    cluster.write(SCORES, {3: 30})
    cluster.reads(SCORES, ROWS | {3: 30})
    cluster.wait_until_healthy()


@pytest.mark.full
@pytest.mark.parametrize("history", [False, True])
def test_lost_cluster(cluster, backups, next_block, history):
    fill(cluster, backups, history=history)
    if history:
        assert cluster.archive().code == 0
    assert cluster.forget(2).code == 0
    cluster.lose()
    cluster.launch(bootstrap={"nodes": 0})
    until(lambda: cluster.run("restore", backups).output, lambda output: "bootstrap.nodes is 0; remove" in output)
    cluster.kill()
    cluster.up()
    next_block(cluster)
    cluster.reads(SCORES, {1: 10, 2: "not_found"})
    if history:
        cluster.archiver()
        labels = [(key, ago()) for key in (1, 2)]
        until(lambda: cluster.train(SCORES, labels, wait=True), lambda result: "gap" in result)
        cluster.must("history", "gaps", f"{SCORES}@1", "--accept")
        assert cluster.train(SCORES, labels, wait=True) == [10, None]


@pytest.mark.full
def test_rolled_back_volumes(cluster, backups, next_block):
    fill(cluster, backups, history=True)
    cluster.write(SCORES, {4: 40}, 60)
    cluster.save_volumes()
    cluster.write(SCORES, {2: 21})
    cluster.must("backup", backups)
    assert cluster.archive().code == 0
    assert cluster.forget(4).code == 0
    cluster.revert_volumes()
    next_block(cluster)
    assert cluster.read(SCORES, [4]) == ["not_found"]
    cluster.write(SCORES, {3: 30})
    next_block(cluster)
    cluster.reads(SCORES, {1: 10, 2: 21, 3: 30, 4: "not_found"})
    cluster.archiver()
    labels = [(key, ago()) for key in (1, 2, 3, 4)]
    until(lambda: cluster.train(SCORES, labels, wait=True), lambda result: "gap" in result)
    next_block(cluster)
    assert cluster.train(SCORES, labels, wait=True) == [10, 21, 30, None]


def lose_owner(home, owner, mirror, backups):
    """`shop` has a mirror that is newer than the backup, and `ads` has only the backup."""
    projects = project("shop", cluster=owner.name, mirrors=[mirror.name]), project("ads", cluster=owner.name)
    home.apply(*projects, CUSTOMER, *table(SCORES), *table("ads/clicks"))
    owner.write(SCORES, {1: 10})
    owner.write("ads/clicks", ROWS)
    owner.must("backup", backups)
    owner.write(SCORES, {2: 20})
    # Home forwards reads until its mirror is complete.
    mirror.until_ok("dump", f"{SCORES}@1", "mirror.parquet", "--mirror")
    mirror.reads(SCORES, ROWS)
    owner.lose()


def assert_recovered(home, member):
    member.write(SCORES, {3: 30})
    for cluster in (member, home):
        cluster.reads(SCORES, ROWS | {3: 30})
    home.reads("ads/clicks", ROWS)
    home.until_ok("federation", "status")


@pytest.mark.full
def test_lost_member(testbed, backups, next_block):
    home, member = testbed.federation()
    lose_owner(home, member, home, backups)
    next_block(home)
    member = testbed.cluster("ranking")
    next_block(member, home)
    next_block(home)
    assert_recovered(home, member)


@pytest.mark.full
def test_lost_home(testbed, backups, next_block):
    home, member = testbed.federation()
    lose_owner(home, home, member, backups)
    next_block(member)
    home = testbed.cluster("home")
    next_block(home)
    next_block(member, home)
    assert_recovered(home, member)
