"""A volume rollback, a quorum recovery or a rebuild brings back no revoked access and no erased row."""

import json
import shutil
import signal
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from documents import CUSTOMER, N, grant, group, project, table, view
from node_processes import stop
from recovery_cluster import Cluster
from s3_recorder import Recorder
from test_revocations import UNKNOWN, exported, json_of, shop
from testbed import Testbed
from waiting import until

SCORES, FLAGS = "shop/scores", "shop/flags"
FIXTURE = Path(__file__).parent.parent / "fixtures/external-record-1.tar.gz"


class Shop:
    """Customers 1 and 2, and four callers who can read them."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        cluster.apply(shop("former", "stolen"), CUSTOMER, *table(SCORES))
        self.owner, self.leaked = cluster.key("owner", "shop", "owner"), cluster.key("leaked", "shop")
        for name in "former", "stolen":
            cluster.must("certificate", name)
        cluster.write(SCORES, {1: 10, 2: 20}, 60, key=self.owner)

    def revoke_and_erase(self) -> None:
        self.cluster.must("key", "delete", "leaked", "--project", "shop")
        self.cluster.apply(shop("stolen"))
        # Status 4 means that a node is down.
        assert self.cluster.run("certificate", "revoke", "stolen").code == (
            0 if len(self.cluster.processes) == 3 else 4
        )
        # Unlike the command, this request writes to no destination itself.
        request = {"entity": "customer", "keys": {"customer_id": [1]}}
        assert self.cluster.http("/v1/erasures", request, self.owner).status == 202

    def reads(self, principal: str) -> bool:
        return self.cluster.run("get", f"{SCORES}@1", "customer_id=2", f"--principal={principal}").code == 0

    def first_responses(self) -> tuple[object, object]:
        """What the owner and the deleted key get as soon as any node serves them."""
        seen = {}

        def poll() -> bool:
            for node in self.cluster.processes:
                for key in self.owner, self.leaked:
                    response = self.cluster.read(SCORES, [1, 2], key=key, node=node)
                    if isinstance(response, list) or response.startswith("401"):
                        seen.setdefault(key, response if isinstance(response, list) else "401")
            return len(seen) == 2

        until(poll)
        return seen[self.owner], seen[self.leaked]

    def assert_nobody_is_back(self) -> None:
        assert self.first_responses() == (["not_found", 20], "401")
        assert [self.reads(name) for name in ("admin", "former", "stolen")] == [True, False, False]


def record(cluster: Cluster) -> dict:
    return json_of(cluster.run("status", "--json").output)["external_record"]


def wait_for(cluster: Cluster, state: str) -> dict:
    return until(lambda: record(cluster), lambda seen: seen["state"] == state)


def roll_back(cluster: Cluster) -> None:
    """Does not wait for the nodes."""
    cluster.kill()
    cluster.copy_volumes("saved", "node")
    cluster.launch()


def files(directory: str) -> set[Path]:
    return set(Path(directory).glob("_*/*/*"))


@pytest.mark.full
def test_a_volume_rollback_brings_nobody_back(cluster: Cluster, backups: str) -> None:
    people = Shop(cluster)
    assert "no external record" in cluster.must("status")
    cluster.must("backup", backups)
    for node in cluster.nodes:
        until(lambda node=node: 'stoa_external_record{state="current"} 1' in cluster.http("/metrics", node=node).body)
    cluster.save_volumes()
    assert people.reads("former") and people.reads("stolen")
    people.revoke_and_erase()

    roll_back(cluster)
    people.assert_nobody_is_back()
    assert wait_for(cluster, "current") == {"state": "current", "destination": backups, "problem": None}
    assert "external record" not in cluster.until_ok("status")


@pytest.mark.full
def test_a_node_whose_metadata_file_names_no_record_withholds_a_read_that_it_began(
    cluster: Cluster, backups: str
) -> None:
    people = Shop(cluster)
    cluster.kill()
    cluster.copy_volumes("node", "early")
    cluster.up()
    cluster.must("backup", backups)
    wait_for(cluster, "current")
    cluster.save_volumes()
    people.revoke_and_erase()

    cluster.kill()
    cluster.copy_volumes("saved", "node")
    for name in "root-state", "root-changes":
        (cluster.dir / "node-1" / name).unlink(missing_ok=True)
        if (cluster.dir / "early-1" / name).exists():
            shutil.copy(cluster.dir / "early-1" / name, cluster.dir / "node-1")
    cluster.start(1)
    until(lambda: cluster.http("/healthz", node=1).status)
    with ThreadPoolExecutor() as pool:
        read = pool.submit(cluster.read, SCORES, [1, 2], key=people.owner, node=1, deadline_ms=20_000)
        cluster.launch()
        assert read.result() != [10, 20]
    people.assert_nobody_is_back()


@pytest.mark.full
def test_restrictions_and_lifts_return_and_access_that_was_given_again_stays(testbed: Testbed) -> None:
    cluster = testbed.cluster(external_record={"destination": "record"})
    cluster.apply(shop("returning"), project("ads"), project("lab"), CUSTOMER, *table(SCORES))
    cluster.apply(*table(FLAGS, event_time="none"), grant(SCORES, "ads"), grant(SCORES, "lab"))
    owner = cluster.key("owner", "shop", "owner")
    assert cluster.forget(3).code == 0
    cluster.save_volumes()

    # Enough changes to merge the files.
    for _ in range(17):
        cluster.apply(shop())
        cluster.apply(shop("returning"))
    cluster.must("drop", "grant", f"{SCORES}@1", "--to", "ads")
    cluster.apply(project("lab", access={"owners": ["admin"]}), group(SCORES, [N | {"personal": True}]))
    assert cluster.forget(3, "--lift").code == 0
    expected = exported(cluster)
    assert len(list((cluster.dir / "record/_revocations").glob("*/*"))) < 10

    cluster.revert_volumes()
    assert exported(cluster) == expected and "returning" in expected
    cluster.write(FLAGS, {3: 3}, None, key=owner)
    assert cluster.read(FLAGS, [3], key=owner) == [3]

    # The counts continue from the record's, so the next revocation is newer than all of those changes.
    cluster.apply(shop())
    cluster.revert_volumes()
    assert "returning" not in exported(cluster)


@pytest.mark.full
def test_a_bucket_that_does_not_respond_delays_clients_and_is_reported(testbed: Testbed, monkeypatch) -> None:
    bucket = testbed.enter_context(closing(Recorder(monkeypatch)))._process
    testbed.callback(bucket.send_signal, signal.SIGCONT)
    (testbed.dir / "key").write_text("k" * 64)
    cluster = testbed.cluster(external_record={"destination": "s3://backups/stoa", "key_file": "../key"})
    people = Shop(cluster)
    cluster.save_volumes()
    people.revoke_and_erase()

    bucket.send_signal(signal.SIGSTOP)
    roll_back(cluster)
    until(lambda: "waits for the comparison" in cluster.run("status").output)
    assert "waits for the comparison" in cluster.read(SCORES, [1], key=people.leaked)
    assert cluster.http("/readyz").status == 503

    assert "does not respond" in wait_for(cluster, "failing")["problem"]
    assert "warning: the external record in s3://backups/stoa is failing" in cluster.until_ok("status")
    assert 'stoa_external_record{state="failing"} 1' in cluster.http("/metrics").body
    cluster.reads(SCORES, {2: 20}, key=people.owner)

    bucket.send_signal(signal.SIGCONT)
    wait_for(cluster, "current")
    people.assert_nobody_is_back()

    # A cluster that keeps running needs no comparison, even when its metadata leader changes.
    bucket.send_signal(signal.SIGSTOP)
    for node in cluster.nodes:
        cluster.kill(node)
        for _ in range(10):
            assert "comparison" not in str(cluster.read(SCORES, [2], key=people.owner))
        cluster.up()
        cluster.reads(SCORES, {2: 20}, key=people.owner, node=node)


@pytest.mark.full
def test_a_revocation_made_before_a_late_comparison_is_not_lost(testbed: Testbed) -> None:
    cluster = testbed.cluster(external_record={"destination": "record"})
    cluster.apply(shop("twice"))
    cluster.save_volumes()
    cluster.apply(shop())
    cluster.apply(shop("twice"))

    cluster.kill()
    unmounted = (cluster.dir / "record").rename(cluster.dir / "unmounted")
    cluster.revert_volumes()
    assert "its files are gone" in wait_for(cluster, "failing")["problem"]
    cluster.apply(shop())
    unmounted.rename(cluster.dir / "record")
    wait_for(cluster, "current")
    cluster.revert_volumes()
    assert "twice" not in exported(cluster)

    # The remedies for a damaged file and for a record that is gone.
    damaged = next((cluster.dir / "record/_revocations").iterdir()) / "damaged"
    damaged.write_text("x")
    cluster.revert_volumes()
    assert f"{damaged} is damaged" in wait_for(cluster, "failing")["problem"]
    assert "twice" not in exported(cluster)
    shutil.rmtree(cluster.dir / "record")
    until(lambda: "take a backup" in record(cluster)["problem"])
    cluster.must("backup", testbed.backups)
    wait_for(cluster, "current")


@pytest.mark.full
def test_a_recovery_from_a_node_that_lagged_brings_nobody_back(cluster: Cluster, backups: str) -> None:
    people = Shop(cluster)
    cluster.must("backup", backups)
    wait_for(cluster, "current")
    cluster.kill(1)
    cluster.write(SCORES, {3: 30}, key=people.owner)
    people.revoke_and_erase()

    cluster.lose(2, 3)
    cluster.launch(bootstrap={"nodes": 0})
    cluster.until_ok("recover", "--lost=2,3", "--yes")
    people.assert_nobody_is_back()
    assert cluster.read(SCORES, [3], key=people.owner) == ["not_found"]
    wait_for(cluster, "current")


@pytest.mark.full
def test_a_recovery_that_keeps_the_list_and_loses_the_deletes_repeats_them(testbed: Testbed) -> None:
    cluster = testbed.cluster(external_record={"destination": "record"})
    people = Shop(cluster)
    # With a second entity, only the comparison deletes rows after a recovery. The erasure's new record would wait.
    cluster.apply(CUSTOMER | {"name": "pet"}, group("shop/probe"))
    wait_for(cluster, "current")

    # The command waits for node 3 between listing the key and deleting its rows.
    cluster.kill(3)
    command = cluster.spawn("forget", "forget", "customer", "customer_id=1", "--yes")
    ages = iter(range(9_000, 0, -1))
    until(lambda: '"older":[0]' in cluster.try_write("shop/probe", {1: 1}, next(ages), key=people.owner).body)
    stop(command)

    cluster.lose(2, 3)
    cluster.launch(bootstrap={"nodes": 0})
    cluster.until_ok("recover", "--lost=2,3", "--yes")
    wait_for(cluster, "current")
    served = until(lambda: cluster.read(SCORES, [1, 2], key=people.owner), lambda seen: isinstance(seen, list))
    assert served == ["not_found", 20]
    assert not any("reapplied lost erasures" in log.read_text() for log in cluster.dir.glob("node*.log"))


@pytest.mark.full
def test_a_cluster_that_kept_running_makes_no_client_wait_for_a_new_destination(testbed: Testbed, monkeypatch) -> None:
    stalled = testbed.enter_context(closing(Recorder(monkeypatch)))
    testbed.callback(stalled._process.send_signal, signal.SIGCONT)
    stalled._process.send_signal(signal.SIGSTOP)
    # Only the command reaches a bucket that responds.
    testbed.enter_context(closing(Recorder(monkeypatch)))
    cluster = testbed.cluster(start=False)
    cluster.node_env = {node: {"AWS_ENDPOINT_URL": stalled.endpoint} for node in cluster.nodes}
    cluster.up()
    people, serving = Shop(cluster), set()

    def all_serve() -> bool:
        for node in cluster.nodes:
            response = cluster.read(SCORES, [2], key=people.owner, node=node)
            # A node that has just started does not know yet that the others kept running.
            assert node not in serving or "waits for the comparison" not in response, response
            serving.update([node] if response == [20] else [])
        return len(serving) == 3

    def gave_up_on(destination: str) -> bool:
        seen = all_serve() and record(cluster)
        return seen and seen["destination"] == destination and "does not respond" in (seen["problem"] or "")

    until(all_serve)
    cluster.must("backup", "s3://backups/first")
    until(lambda: gave_up_on("s3://backups/first"))

    for node in cluster.nodes:
        cluster.kill(node)
        serving.remove(node)
        cluster.launch(external_record={"destination": "s3://backups/second"})
        until(all_serve)
    until(lambda: gave_up_on("s3://backups/second"))


@pytest.mark.full
def test_a_restore_applies_the_record_and_only_the_same_cluster_continues_it(testbed, cluster, backups) -> None:
    people = Shop(cluster)
    cluster.must("backup", backups)
    people.revoke_and_erase()
    cluster.lose()
    cluster.up()
    output = cluster.must("restore", backups)
    assert UNKNOWN not in output and "has the ID of the original" in output
    people.assert_nobody_is_back()
    wait_for(cluster, "current")
    assert UNKNOWN in cluster.must("restore", shutil.copytree(backups, testbed.dir / "copy"), "--merge", "--dry-run")
    cluster.kill()

    before = files(backups)
    staging = testbed.cluster("staging", external_record={"destination": backups})
    staging.must("restore", backups)
    staging.reads(SCORES, {1: "not_found", 2: 20}, key=people.owner)
    assert staging.read(SCORES, [2], key=people.leaked).startswith("401")
    staging.must("key", "delete", "owner", "--project", "shop")
    assert "holds backups of another cluster" in wait_for(staging, "failing")["problem"]
    assert files(backups) == before


@pytest.mark.full
def test_backups_that_the_nodes_cannot_read_get_no_record_until_they_have_the_key(cluster, backups) -> None:
    (cluster.dir / "key").write_text("k" * 64)
    cluster.apply(shop("former"))
    cluster.must("backup", backups, "--key-file=key")
    cluster.apply(shop())
    until(lambda: "external_record.key_file" in (record(cluster)["problem"] or ""))
    assert "no external record" in cluster.must("status") and not files(backups)
    cluster.must("certificate", "other")
    seen = json_of(cluster.must("status", "--json", "--principal=other"))["external_record"]
    assert seen == {"state": "none", "destination": None, "problem": None}

    cluster.kill()
    cluster.up(external_record={"key_file": "key"})
    wait_for(cluster, "current")
    cluster.lose()
    cluster.up()
    cluster.must("restore", backups, "--key-file=key")
    assert "former" not in exported(cluster)


@pytest.mark.full
def test_a_home_cluster_brings_nobody_back_and_its_member_can_join_again(federation, backups) -> None:
    home, member = federation
    people = Shop(home)
    home.apply(project("ads", cluster="ranking", access={"owners": ["admin"]}))
    home.apply(grant(SCORES, "ads"), view("ads/scores", f"{SCORES}.n"))
    reader, gone = home.key("reader", "ads"), home.key("gone", "ads")
    member.reads("ads/scores", {1: 10, 2: 20}, key=gone)
    home.must("backup", backups)
    home.save_volumes()
    people.revoke_and_erase()
    home.must("key", "delete", "gone", "--project", "ads")
    until(lambda: str(member.read("ads/scores", [2], key=gone)).startswith("401"))

    roll_back(home)
    people.assert_nobody_is_back()
    until(lambda: member.join(home, "--replace"), lambda result: result.code == 0)
    member.reads("ads/scores", {1: "not_found", 2: 20}, key=reader)
    assert member.read("ads/scores", [2], key=gone).startswith("401")


@pytest.mark.full
def test_a_record_in_format_1_is_applied(testbed: Testbed) -> None:
    with tarfile.open(FIXTURE) as archive:
        archive.extractall(testbed.dir, filter="data")
    cluster = testbed.cluster()
    people = json.loads((testbed.dir / "fixture/keys.json").read_text())
    cluster.must("restore", testbed.dir / "fixture/backups")
    cluster.reads(SCORES, {1: "not_found", 2: 20}, key=people["owner"])
    assert cluster.read(SCORES, [2], key=people["leaked"]).startswith("401")
    assert "former" not in exported(cluster) and "stolen" in cluster.must("certificate", "revoked")
