"""Causes each disaster of docs/operations/disaster-recovery.md, and recovers with the commands on that page."""

import json
import re
import shlex
from pathlib import Path
from string import Template

import pytest

from documents import CUSTOMER, SUMS, ago, project, table
from waiting import until

PAGE = Path(__file__).parents[2] / "docs/operations/disaster-recovery.md"
TEXTS = {
    "test_" + re.sub(r"\W", "_", section.splitlines()[0].lower()): section
    for section in PAGE.read_text().split("\n## ")[1:]
}
BLOCK = re.compile(r"```sh\n(.*?)```", re.DOTALL)
SECTIONS = {name: BLOCK.findall(text) for name, text in TEXTS.items()}
FEDERATED = {"test_lost_member", "test_lost_home", "test_rolled_back_federation"}
BUYS, SOURCE = "shop/buys", {"kind": "source", "project": "shop", "name": "scores", "topic": "t", "format": "json"}
SCORES, ROWS, DAY = "shop/scores", {1: 10, 2: 20}, 86400


@pytest.fixture
def next_block(request, backups):
    """Runs the next block of commands in the section that the test is named after. None may be left over."""
    blocks = list(SECTIONS[request.node.originalname])

    def run(cluster, home=None, when=None):
        variables = {"BACKUPS": backups} | ({"WHEN": when} if when else {})
        variables |= {"HOME_SEEDS": home.seeds, "HOME_CERTS": home.certs} if home else {}
        for line in blocks.pop(0).splitlines():
            program, *arguments = shlex.split(Template(line).substitute(variables))
            assert program == "stoa"
            cluster.must(*arguments)

    yield run
    assert not blocks


def fill(cluster, backups, *others, **fields):
    """Returns a time after the backup."""
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES, **fields), *others)
    cluster.write(SCORES, ROWS, 10 * DAY)
    cluster.must("backup", backups)
    return ago()


def fill_with_history(cluster, backups, *others):
    cluster.apply(project("shop"), CUSTOMER, *table(BUYS, history=True, aggregates=SUMS))
    cluster.write(BUYS, {1: 1})
    cluster.archiver()
    return fill(cluster, backups, *table(BUYS, history=True, aggregates=SUMS), *others, history=True)


def buy(cluster, amount):
    """Adds an event that only history will have."""
    cluster.write(BUYS, {1: amount})
    cluster.client().group(f"{BUYS}@1").history.flush()


def score(cluster, value):
    """Updates key 1 with a value that only history will have."""
    cluster.write(SCORES, {1: value})
    cluster.client().group(f"{SCORES}@1").history.flush()


def assert_history_continues(cluster, scores, buys):
    """Needs no command, and no restart of the archiver."""
    until(lambda: cluster.run("history", "status"), lambda status: not status.code and "takeover" not in status.output)
    assert cluster.train(SCORES, [(key, ago()) for key in scores], wait=True) == list(scores.values())
    cluster.reads(SCORES, {key: value or "not_found" for key, value in scores.items()})
    cluster.reads(BUYS, {1: buys})
    assert cluster.train(BUYS, [(1, ago())], wait=True) == [buys]


def test_every_procedure_has_a_test():
    assert SECTIONS.keys() - globals().keys() == {"test_rolled_back_federation"}
    assert [name for name, blocks in SECTIONS.items() if not blocks] == ["test_rolled_back_federation"]


@pytest.mark.parametrize("name", sorted(SECTIONS.keys() - FEDERATED))
def test_a_procedure_outside_a_federation_has_at_most_two_commands(name):
    commands = "".join(SECTIONS[name]).splitlines()
    assert 1 <= len(commands) <= 2 and not any(re.search(r"[;&|`]|\$\(", command) for command in commands)
    prose = " ".join(BLOCK.sub("", TEXTS[name]).split())
    assert set(re.findall(r"`stoa [^`]*`", prose)) <= {"`stoa status`"}
    assert not re.search(r"(?i)\b(repeat|rewind|reapply|adopt`|accept the|afterwards)\b", prose)


@pytest.mark.full
def test_bad_data(cluster, backups, next_block):
    when = fill(cluster, backups)
    cluster.write(SCORES, {1: 666, 3: 666})
    cluster.must("backup", backups)
    next_block(cluster, when=when)
    assert cluster.read(SCORES, [1, 2, 3]) == [10, 20, "not_found"]


@pytest.mark.full
def test_mistaken_restore(cluster, backups, next_block):
    fill(cluster, backups)
    cluster.write(SCORES, {1: 11, 3: 30})
    cluster.must("restore", backups, "--overwrite")
    next_block(cluster)
    assert cluster.read(SCORES, [1, 2, 3]) == [11, 20, 30]


@pytest.mark.full
def test_dropped_feature_group(cluster, backups, next_block):
    when = fill_with_history(cluster, backups)
    score(cluster, 11)
    cluster.must("drop", "view", f"{SCORES}@1", "--yes")
    cluster.must("drop", "group", f"{SCORES}@1", "--yes")
    cluster.must("backup", backups, "--allow-shrink")
    next_block(cluster, when=when)
    assert_history_continues(cluster, ROWS | {1: 11}, [1, 1])


@pytest.mark.full
def test_wrong_ttl(cluster, backups, next_block):
    when = fill(cluster, backups, ttl="30d")
    cluster.apply(*table(SCORES, ttl="30m"))
    cluster.reads(SCORES, dict.fromkeys(ROWS, "expired"))
    cluster.definitions(*table(SCORES, ttl="30d"))
    next_block(cluster)
    cluster.reads(SCORES, ROWS)
    cluster.write(SCORES, {2: 21})
    next_block(cluster, when=when)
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
    when = fill_with_history(cluster, backups, SOURCE | {"group": f"{SCORES}@1"})
    cluster.kill(1)
    buy(cluster, 2)
    score(cluster, 11)
    cluster.lose(2, 3)
    cluster.launch(bootstrap={"nodes": 0})
    until(lambda: cluster.run("recover", "--lost", "2,3").output, lambda plan: "--yes" in plan)
    next_block(cluster, when=when)
    cluster.write(SCORES, {3: 30})
    assert_history_continues(cluster, ROWS | {1: 11, 3: 30}, [2, 3])
    [source] = json.loads(cluster.run("source", "status", "--json").output)["sources"]
    assert source["state"] == "no_worker"
    cluster.wait_until_healthy()


@pytest.mark.full
@pytest.mark.parametrize("cluster_id", ["old", "new"])
def test_lost_cluster(cluster, backups, next_block, cluster_id):
    fill_with_history(cluster, backups)
    buy(cluster, 2)
    score(cluster, 11)
    assert cluster.forget(2).code == 0
    cluster.lose()
    if cluster_id == "new":
        cluster.id = cluster.id[::-1]
    cluster.launch(bootstrap={"nodes": 0})
    until(lambda: cluster.run("restore", backups).output, lambda output: "have not formed a cluster" in output)
    next_block(cluster)
    if cluster_id == "new":
        # A client belongs to one cluster ID.
        cluster.archiver()
    cluster.reads(SCORES, {2: "not_found"})
    assert_history_continues(cluster, {1: 11, 2: None}, [2, 3])


@pytest.mark.full
def test_a_restore_warns_if_the_history_directory_is_not_mounted(cluster, backups, tmp_path):
    fill(cluster, backups, history=True)
    assert cluster.archive().code == 0
    cluster.must("backup", backups)
    plan = "restore", backups, "--merge", "--dry-run"
    assert "does not exist here" not in cluster.must(*plan)
    Path(cluster.history).rename(tmp_path / "unmounted")
    assert "does not exist here" in cluster.must(*plan)


@pytest.mark.full
def test_rolled_back_volumes(cluster, backups, next_block):
    fill_with_history(cluster, backups)
    cluster.write(SCORES, {4: 40}, 60)
    cluster.save_volumes()
    cluster.write(SCORES, {2: 21})
    cluster.must("backup", backups)
    buy(cluster, 2)
    score(cluster, 11)
    assert cluster.forget(4).code == 0
    when = ago()
    cluster.revert_volumes()
    assert cluster.read(SCORES, [4]) == ["not_found"]
    cluster.write(SCORES, {3: 30})
    next_block(cluster, when=when)
    assert_history_continues(cluster, {1: 11, 2: 21, 3: 30, 4: None}, [2, 3])


@pytest.mark.full
def test_drill_or_staging_copy(cluster, testbed, backups, next_block):
    fill_with_history(cluster, backups)
    copy = testbed.cluster(start=False)
    copy.launch(bootstrap={"nodes": 0})
    until(lambda: copy.run("restore", backups).output, lambda output: "have not formed a cluster" in output)
    next_block(copy)
    copy.reads(SCORES, ROWS)
    copy.write(BUYS, {1: 100})
    assert copy.archive().code == 0
    assert "takeover" not in copy.run("health").output
    buy(cluster, 2)
    assert_history_continues(cluster, ROWS, [2, 3])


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
