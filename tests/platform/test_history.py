"""History across restores, rollbacks and losses. python/tests/test_history_switches.py checks the joins in detail."""

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from consequences import ACCEPT_LOSSES
from documents import CUSTOMER, SUMS, N, ago, group, project, table, view
from node_processes import stop
from recovery_cluster import Cluster
from stoa._consequences import KINDS
from stoa.offline._archive.archiver import Options
from stoa.offline._archive.placement import table_for
from stoa.offline._tables.state import State
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from waiting import until

SCORES, BUYS = GROUPS = "shop/scores", "shop/buys"
KEYS = 1, 2, 3
DEFINITIONS = project("shop"), CUSTOMER, *table(SCORES, history=True), *table(BUYS, history=True, aggregates=SUMS)
Moment = tuple[str, dict[str, list[Any]]]


def write(cluster: Cluster, values: dict[int, int]) -> None:
    for name in GROUPS:
        cluster.write(name, values)


def archive(cluster: Cluster, *options: str) -> None:
    code, output = cluster.archive(*options)
    assert code == 0 and "Traceback" not in output, output


def state(cluster: Cluster, name: str = SCORES) -> State:
    return Table(Storage(cluster.history).child(f"{name}_v1")).state


def observe(cluster: Cluster) -> Moment:
    """The present time, and what is served."""
    rows = {name: until(lambda name=name: cluster.read(name, KEYS), lambda r: isinstance(r, list)) for name in GROUPS}
    return ago(), json.loads(json.dumps(rows).replace('"not_found"', "null"))


def check(cluster: Cluster, moments: list[Moment], **options: Any) -> None:
    labels = [(key, at) for at, _ in moments for key in KEYS]
    for name in GROUPS:
        assert cluster.train(name, labels, **options) == [row for _, rows in moments for row in rows[name]], options


def roll_back(cluster: Cluster) -> None:
    for name in GROUPS:
        cluster.must("rollback", f"{name}@1", "--yes")


def test_a_restore_before_the_first_commit_is_a_late_start(cluster: Cluster, backups: str) -> None:
    cluster.apply(*DEFINITIONS)
    write(cluster, {1: 1})
    cluster.must("backup", backups)
    with cluster.client() as client:
        for status in client._link.connection().histories():
            table_for(client._link, Options(str(cluster.history)), status)
    cluster.must("restore", backups, "--overwrite")
    archive(cluster)
    for name in GROUPS:
        assert [(gap.cause, gap.repaired) for gap in state(cluster, name).gaps] == [("late_start", True)]
    assert cluster.train(SCORES, [(1, ago())], accept_gaps=True) == observe(cluster)[1][SCORES][:1]


@pytest.mark.full
def test_a_running_archiver_follows_a_restore_and_its_rollback(cluster: Cluster, backups: str) -> None:
    cluster.apply(*DEFINITIONS)
    cluster.archiver()
    client = cluster.client()
    history, views = client.group(f"{SCORES}@1").history, [client.view(f"{name}@1") for name in GROUPS]
    write(cluster, {1: 10})
    good = observe(cluster)
    check(cluster, [good], wait=True)
    cluster.must("backup", backups)
    write(cluster, {1: 666, 2: 666})
    bad = observe(cluster)
    assert cluster.train(SCORES, [(2, bad[0])], name="before", wait=True) == [666]
    assert json.loads(state(cluster).to_json())["format"] == 1

    cluster.must("restore", backups, "--overwrite")
    write(cluster, {3: 30})
    restored = observe(cluster)
    check(cluster, [good, (bad[0], good[1]), restored], wait=True)
    assert cluster.train(SCORES, [(2, bad[0]), (3, ago())], name="between") == [None, 30]
    assert [one.compare(progress=False).differences for one in views] == [[], []]
    assert history.refill(progress=False).rows_written == 0

    roll_back(cluster)
    write(cluster, {1: 11})
    last = observe(cluster)
    check(cluster, [good, bad, (restored[0], bad[1]), last], wait=True)
    check(cluster, [good, bad, restored, last], as_served=True)
    for name, values in [("before", [666]), ("between", [None, 30])]:
        assert client.training_set(name, progress=False).to_arrow()["n"].to_pylist() == values
    assert (history.gaps, Path(history.location).name) == ([], "scores_v1")
    cluster.until_ok("history", "status")


@pytest.mark.full
def test_a_stopped_archiver_catches_up_with_several_switches(cluster: Cluster, backups: str) -> None:
    cluster.apply(*DEFINITIONS)
    archive(cluster)
    write(cluster, {1: 10})
    first = observe(cluster)
    cluster.must("backup", backups)
    moments = []
    for number, options in enumerate([[], None, [], ["--in-place"]]):
        write(cluster, {1: 20 + number, 2 + number % 2: number})
        moments.append(observe(cluster))
        roll_back(cluster) if options is None else cluster.must("restore", backups, "--overwrite", *options)
        moments.append(observe(cluster))
        if options is None:
            assert "does not show that yet" in cluster.train(SCORES, [(1, ago())])
    write(cluster, {1: 40})
    archive(cluster)
    check(cluster, [*moments, observe(cluster)], as_served=True)
    check(cluster, [*((at, first[1]) for at, _ in moments), observe(cluster)])
    assert [switch.cause for switch in state(cluster).switches] == ["restore", "rollback", "restore", "restore"]


@pytest.mark.full
@pytest.mark.parametrize("options", [[], ["--in-place"]])
def test_a_first_archiver_reports_rows_that_a_restore_removed(cluster: Cluster, backups: str, options) -> None:
    cluster.apply(*DEFINITIONS)
    cluster.must("backup", backups)
    write(cluster, {1: 10})
    before = ago()
    cluster.must("restore", backups, "--overwrite", *options)
    archive(cluster)
    for name in GROUPS:
        assert "history gaps" in str(cluster.train(name, [(1, before)], as_served=True))
        cluster.must("history", "gaps", f"{name}@1", "--accept")
        assert isinstance(cluster.train(name, [(1, before)], as_served=True), list)


@pytest.mark.full
def test_writes_during_a_backup_and_a_restore_end_up_as_served(cluster: Cluster, backups: str) -> None:
    cluster.apply(*DEFINITIONS)
    archive(cluster)
    cluster.archiver()
    count = 0
    for command in (["backup", backups], ["status"], ["restore", backups, "--overwrite"]):
        process = cluster.spawn("commands", *command)
        while process.poll() is None:
            cluster.write(SCORES, {(count := count + 1): count, -(count % 7): count})
        assert process.returncode == 0 or command == ["status"]
    keys, now = range(-6, count + 1), ago()
    served = [None if value == "not_found" else value for value in cluster.read(SCORES, keys)]
    assert None in served
    for as_served in (False, True):
        assert cluster.train(SCORES, [(key, now) for key in keys], wait=True, as_served=as_served) == served


@pytest.mark.full
def test_generations_share_columns_by_name_and_type(cluster: Cluster, backups: str) -> None:
    def define(**types: str) -> None:
        features = [N, *({"name": name, "type": kind} for name, kind in types.items())]
        cluster.apply(group(SCORES, features, history=True), view("shop/all", *(f"{SCORES}.{one}" for one in types)))

    cluster.apply(*DEFINITIONS)
    archive(cluster)
    cluster.archiver()
    cluster.must("backup", backups)
    define(salary="Int64", tier="Int64")
    cluster.write(SCORES, {1: {"salary": 90_000, "tier": 1}})
    before, client = ago(), cluster.client()
    client.drop("view", "shop/all@1", accept=KINDS)
    cluster.must("restore", backups, "--overwrite")
    define(visits="Int64", tier="String", salary="Int64")
    cluster.write(SCORES, {1: {"visits": 3, "tier": "gold"}})
    served = cluster.train("shop/all", [(1, before), (1, ago())], wait=True, as_served=True)
    assert served == [[None, None, 90_000], [3, "gold", None]]
    history = client.group(f"{SCORES}@1").history
    history.backfill([{"customer_id": 2, "at": before, "tier": "old"}], progress=False)
    assert history.refill(progress=False).rows_written == 1
    cluster.reads("shop/all", {1: [3, "gold", "null"], 2: ["null", "old", "null"]})


@pytest.mark.full
def test_a_table_follows_its_project_there_and_back(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=[member.name]), *DEFINITIONS[1:])
    home.archiver(), member.archiver()
    write(home, {1: 1})
    labels, moments = [(1, ago())], [observe(home)]
    check(home, moments, wait=True)
    assert home.train(SCORES, labels, name="first", wait=True) == [1]
    for value, owner in [(2, member), (3, home)]:
        # These are not archived yet when the move begins.
        write(old := home if owner is member else member, {2: value})
        moments.append(observe(old))
        home.until_ok("federation", "promote", "shop", "--to", owner.name)
        write(owner, {1: value})
        moments.append(observe(owner))
        check(home, moments, wait=True)
        check(home, moments, as_served=True)
        labels.append((1, ago()))
        assert home.train(SCORES, labels, wait=True, as_served=True) == [1, 2, 3][:value]
        assert home.client().training_set("shop/first", progress=False).to_arrow()["n"].to_pylist() == [1]
    assert [state(home, name).gaps for name in GROUPS] == [(), ()]


@pytest.mark.full
def test_a_move_without_an_archiver_has_a_gap_only_for_unarchived_writes(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    home.apply(project("shop", cluster="home", mirrors=[member.name]), *DEFINITIONS[1:])
    write(home, {1: 1})
    member.reads(BUYS, {1: [1, 1]})
    archive(home)
    home.write(SCORES, {2: 2})
    home.until_ok("federation", "promote", "shop", "--to", member.name)
    write(member, {1: 3})
    # Enabling another history discards the start positions that no archiver needs.
    home.apply(group("shop/later", history=True))
    archive(member)
    assert [(gap.cause, gap.repaired) for gap in state(home).gaps] == [("moved", True)]
    assert home.train(BUYS, [(1, ago())]) == [[2, 4]]


@pytest.mark.full
@pytest.mark.parametrize("loss", ["drop", "rebuild", "volumes", "volumes and a switch", "another cluster"])
def test_a_table_continues_after_a_loss(cluster: Cluster, backups: str, loss: str) -> None:
    cluster.apply(*DEFINITIONS)
    write(cluster, {1: 10})
    cluster.must("backup", backups)
    if "volumes" in loss:
        cluster.save_volumes()
    archiver = cluster.archiver()
    if "switch" in loss:
        check(cluster, [observe(cluster)], wait=True)
        cluster.must("restore", backups, "--overwrite")
    write(cluster, {1: 20, 2: 20})
    before = observe(cluster)
    check(cluster, [before], wait=True)
    if "volumes" in loss:
        cluster.revert_volumes()
    elif loss == "drop":
        cluster.must("apply", cluster.definitions(project("shop")), "--delete-all", ACCEPT_LOSSES)
        cluster.must("restore", backups, "--merge")
    else:
        cluster.lose()
        if loss == "another cluster":
            stop(archiver, signal.SIGTERM)
            cluster.id = cluster.id[::-1]
        cluster.up()
        cluster.until_ok("restore", backups)
    write(cluster, {3: 30})
    after = observe(cluster)
    if loss == "another cluster":
        archive(cluster)
        assert cluster.train(SCORES, [(2, before[0]), (3, ago())], name="new", accept_gaps=True) == [None, 30]
        cluster.archiver(*(f"--adopt={name}@1" for name in GROUPS))
    assert "has a gap" in cluster.train(SCORES, [(1, ago())], wait=True)
    for as_served in (False, True):
        check(cluster, [before, (ago(), after[1])], wait=True, accept_gaps=True, as_served=as_served)
    client = cluster.client()
    if loss == "another cluster":
        assert client.training_set("new", progress=False).to_arrow()["n"].to_pylist() == [None, 30]
    client.group(f"{SCORES}@1").history.refill(progress=False)
    cluster.reads(SCORES, {1: 20, 2: 20, 3: 30})
