"""Restores and joins undo no revocation and no erasure."""

import json
import shutil
from pathlib import Path

import pytest

from documents import CUSTOMER, SUMS, N, grant, group, project, table, view
from waiting import until

PERSONAL = [N | {"personal": True}]
UNKNOWN = "may be unknown to this cluster"


def shop(*readers, **fields):
    return project("shop", access={"owners": ["admin"], "readers": list(readers)}, **fields)


def copy_backups(backups: str, copy: Path) -> Path:
    """Leaves out the external record, which the nodes may be writing."""
    return shutil.copytree(backups, copy, ignore=shutil.ignore_patterns("_revocations"))


def exported(cluster):
    directory = cluster.dir / "exported"
    shutil.rmtree(directory, ignore_errors=True)
    cluster.must("export", directory)
    return "".join(file.read_text() for file in sorted(directory.rglob("*.yaml"))).replace("cluster: home\n", "")


def refuses(cluster, key):
    until(lambda: cluster.read("shop/scores", [1], key=key), lambda seen: str(seen).startswith("401"))


def json_of(output):
    return json.loads(output.splitlines()[-1])


def test_a_restore_keeps_current_access_unless_asked_and_then_names_each_change(cluster, backups):
    old = [shop("former"), project("ads"), project("lab"), CUSTOMER, *table("shop/scores"), grant("shop/scores", "ads")]
    cluster.apply(*old)
    leaked = cluster.key("leaked", "shop", "owner")
    cluster.write("shop/scores", {1: 10}, key=leaked)
    cluster.must("backup", backups)
    before = exported(cluster)

    fresh = cluster.key("fresh", "shop", "owner")
    cluster.must("key", "delete", "leaked", "--project", "shop")
    cluster.must("drop", "grant", "shop/scores@1", "--to", "ads")
    cluster.apply(shop("newcomer"), project("ads", access={"owners": ["admin"]}), group("shop/scores", PERSONAL))
    cluster.apply(grant("shop/scores", "lab"), view("lab/copy", "shop/scores.n"))
    after = exported(cluster)
    kept = json_of(cluster.must("restore", backups, "--overwrite", "--json"))
    assert (exported(cluster), kept["access_changes"], kept["warnings"]) == (after, [], [])
    cluster.reads("shop/scores", {1: 10}, key=fresh)
    refuses(cluster, leaked)

    reset = "restore", backups, "--overwrite", "--restore-access", "--json"
    assert "view lab/copy@1 needs; drop the view first" in cluster.run(*reset).output
    cluster.must("drop", "view", "lab/copy@1", "--yes")
    assert kept["access_changes_skipped"] == [
        "remove the access rules of project ads",
        "remove owner admin of project ads",
        "add reader former of project shop",
        "remove reader newcomer of project shop",
        f"remove API key fresh ({fresh[5:17]}) of project shop",
        f"add API key leaked ({leaked[5:17]}) of project shop",
        "remove the personal mark on n of group shop/scores@1",
        "add the grant of n of group shop/scores@1 to project ads",
        "remove the grant of n of group shop/scores@1 to project lab",
    ]
    assert json_of(cluster.must(*reset, "--dry-run"))["access_changes"] == kept["access_changes_skipped"]
    cluster.must(*reset)
    assert exported(cluster) == before
    cluster.reads("shop/scores", {1: 10}, key=leaked)
    refuses(cluster, fresh)


@pytest.mark.full
def test_revocations_outlive_their_feature_group_and_their_cluster(cluster, backups):
    cluster.apply(project("shop"), project("ads"), CUSTOMER, *table("shop/scores"), grant("shop/scores", "ads"))
    leaked, valid = (cluster.key(name, "shop", "owner") for name in ("leaked", "valid"))
    cluster.write("shop/scores", {1: 10})
    cluster.must("backup", backups)
    cluster.must("key", "delete", "leaked", "--project", "shop")
    cluster.must("drop", "grant", "shop/scores@1", "--to", "ads")
    cluster.apply(shop("former"), group("shop/scores", PERSONAL))
    cluster.apply(shop("newcomer"))
    expected = exported(cluster)

    def restore(*options):
        cluster.must("restore", backups, "--backup=1", *options)
        assert exported(cluster) == expected
        cluster.reads("shop/scores", {1: 10}, key=valid)
        refuses(cluster, leaked)

    cluster.must("drop", "view", "shop/scores@1", "--yes")
    cluster.must("drop", "group", "shop/scores@1", "--yes")
    restore()

    # Definitions that are applied to a new cluster have no API keys, so the valid one must come from the backup.
    cluster.must("backup", backups)
    cluster.lose()
    cluster.up()
    cluster.apply(shop("newcomer"))
    restore("--overwrite")


@pytest.mark.full
def test_a_removed_project_comes_back_with_its_last_access_rules(federation, backups):
    home, _ = federation
    home.apply(shop("former", cluster="ranking"))
    home.key("leaked", "shop")
    home.key("valid", "shop")
    home.must("backup", backups)
    home.must("key", "delete", "leaked", "--project", "shop")
    home.apply(shop("newcomer"))
    home.must("federation", "leave", "ranking", "--yes")
    assert "shop" not in exported(home)
    home.must("restore", backups)
    access = exported(home) + home.must("key", "list", "--project", "shop")
    assert [name in access for name in ("former", "newcomer", "leaked", "valid")] == [False, True, False, True]


def test_an_empty_cluster_gets_erasures_made_after_the_last_backup(cluster, backups):
    (cluster.dir / "key").write_text("k" * 64)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores"))
    cluster.write("shop/scores", {1: 10, 2: 20, 3: 30}, 60)
    cluster.must("backup", backups, "--key-file=key")
    without_key = json_of(cluster.forget(1, "--json").output)
    assert (without_key["recorded_in"], without_key["problems"]) == ([], [])
    assert "is encrypted" in without_key["warnings"][0]
    for _ in range(2):
        assert json_of(cluster.forget(2, "--json", "--key-file=key").output)["recorded_in"] == [str(backups)]
    cluster.lose()
    cluster.up()

    (file,) = Path(backups).glob("_erasures/*/*")
    file.with_name("damaged").write_bytes(file.read_bytes()[:-1])
    output = cluster.must("restore", backups, "--key-file=key")
    assert UNKNOWN in output and "the erasures recorded there are not applied" in output
    cluster.reads("shop/scores", {1: "not_found", 2: "not_found", 3: 30})


@pytest.mark.full
def test_erasures_recorded_beside_history_apply_to_a_copy_of_the_backups(testbed, cluster, backups):
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores", history=True))
    cluster.write("shop/scores", {1: 10, 2: 20}, 60)
    assert cluster.archive().code == 0
    cluster.must("backup", backups)
    offsite = copy_backups(backups, testbed.dir / "offsite")
    Path(testbed.history).chmod(0o770)
    assert cluster.forget(1).code == 0
    assert [path.stat().st_mode & 0o777 for path in sorted(Path(testbed.history, "_erasures").rglob("*"))] == [
        0o770,
        0o640,
    ]
    moved = shutil.copytree(testbed.history, testbed.dir / "moved")
    for options in [], ["--history", moved]:
        cluster.lose()
        cluster.up()
        cluster.must("restore", offsite, *options)
        cluster.reads("shop/scores", {1: "not_found", 2: 20})
        shutil.rmtree(testbed.history, ignore_errors=True)


@pytest.mark.full
@pytest.mark.parametrize("lost", ["home", pytest.param("ranking", marks=pytest.mark.full)])
def test_a_join_gives_a_restored_cluster_later_erasures_and_revocations(testbed, federation, backups, lost):
    clusters = {cluster.name: cluster for cluster in federation}
    (survivor,) = clusters.keys() - {lost}
    home, old = clusters["home"], clusters[lost]
    home.apply(
        *(shop("former", cluster="ranking"), project("own", cluster=lost), project("ads", cluster=survivor), CUSTOMER),
        *(*table("shop/scores"), grant("shop/scores", "own"), *table("own/sums", aggregates=SUMS)),
        *(group("own/pair", [N, N | {"name": "m"}]), view("own/pair", "own/pair.n", "own/pair.m")),
        *(grant("own/pair", "ads"), view("ads/copy", "own/pair.n")),
    )
    leaked = home.key("leaked", "shop")
    old.write("own/pair", {key: {"n": key, "m": key} for key in (1, 2, 3)}, 60)
    old.write("own/sums", {1: 1, 2: 2, 3: 3}, 4 * 3600)
    clusters[survivor].reads("ads/copy", {1: 1, 2: 2, 3: 3})
    old.must("backup", backups)
    offsite = copy_backups(backups, testbed.dir / "offsite")
    assert home.forget("1,2").code == 0
    home.must("key", "delete", "leaked", "--project", "shop")
    home.must("drop", "grant", "shop/scores@1", "--to", "own")
    home.apply(shop(cluster="ranking"))
    until(lambda: "former" not in exported(clusters["ranking"]))
    expected = exported(home)

    old.lose()
    new = clusters[lost] = testbed.cluster(lost)
    assert UNKNOWN in new.must("restore", offsite)
    # One person comes back. Her new value stays, but aggregates cannot give up single events.
    new.write("own/pair", {2: {"m": 22}})
    new.write("own/sums", {2: 22})
    joined = clusters["ranking"].join(clusters["home"], "--replace")
    assert joined.code == 0 and f"cluster {lost}: remove reader former" in joined.output, joined
    assert exported(clusters["home"]) == expected
    for cluster in clusters.values():
        refuses(cluster, leaked)
    assert new.read("own/pair", [1, 2, 3]) == [["not_found"] * 2, ["null", 22], [3, 3]]
    assert [total for _, total in new.read("own/sums", [1, 2, 3])] == ["not_found", 0, 3]
    clusters[survivor].reads("ads/copy", {1: "not_found", 2: "null", 3: 3})

    # Joining again leaves the rows that are newer than the erasure.
    new.write("own/sums", {1: 11})
    assert clusters["ranking"].join(clusters["home"]).code == 0
    assert new.read("own/sums", [1]) == [[1, 11]]


@pytest.mark.full
def test_a_join_asks_before_it_erases_another_entity_in_every_cluster(testbed, federation):
    (home, member), new = federation, testbed.cluster("people")
    home.apply(project("shop", cluster="ranking", mirrors=["home"]), CUSTOMER, *table("shop/scores"))
    member.write("shop/scores", {1: 10, 2: 20}, 60)
    new.apply(project("crm"), CUSTOMER | {"name": "client"}, group("crm/clients", entity="client"))
    new.must("forget", "client", "customer_id=1", "--yes")
    refused = new.join(home)
    assert refused.code == 1 and "entities client, customer; pass --ambiguous-erasures" in refused.output
    for action, value in ("skip", 10), ("merge", "not_found"):
        assert new.join(home, "--ambiguous-erasures", action).code == 0
        for cluster in home, member:
            cluster.reads("shop/scores", {1: value, 2: 20})


@pytest.mark.full
def test_a_feature_that_a_reverted_home_has_forgotten_stays_personal(federation):
    home, member = federation
    home.apply(shop(cluster="ranking"), CUSTOMER, group("shop/scores"))
    owner, reader = home.key("job", "shop", "owner"), home.key("app", "shop")
    home.save_volumes()
    current = group("shop/scores", [N, {"name": "salary", "type": "Int64", "personal": True}])
    home.apply(current)
    member.write("shop/scores", {1: {"n": 1, "salary": 987654321}}, key=owner)
    home.revert_volumes()
    until(lambda: "federation join" in member.run("federation", "status").output)
    joined = member.join(home)
    assert joined.code == 0, joined

    request = {"keys": {"customer_id": [1]}, "linearizable": True}
    seen = [member.http("/v1/groups/shop/scores@1/read", request, key).body for key in (owner, reader)]
    assert ["987654321" in body for body in seen] == [True, False], seen
    assert "apply them at home" in joined.output and "Revoke other access again" in joined.output
    home.apply(current)
    home.until_ok("federation", "status")
