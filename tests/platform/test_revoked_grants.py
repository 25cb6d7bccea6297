"""An owner revokes a grant that another project's view needs, and everything else keeps working."""

import json

import pytest

import stoa
from consequences import ACCEPT_LOSSES
from documents import CUSTOMER, Document, N, ago, grant, group, project, table, view
from recovery_cluster import Cluster
from test_revocations import exported
from waiting import until

PEOPLE, RANK = "crm/people", "shop/rank"
M, SECRET = N | {"name": "m"}, N | {"name": "secret", "description": "confidential"}
REASON = "grant for n of feature group crm/people@1 was revoked"
WARNING = "warning: view shop/rank@1 (owner: ranking) loses n of crm/people@1"
REVOKE = "drop", "grant", f"{PEOPLE}@1", "--to", "shop"
ACCESS = {"owners": ["admin"]}


def crm(**fields: object) -> list[Document]:
    return [project("crm", access=ACCESS, **fields), CUSTOMER, group(PEOPLE, [N, M, SECRET], history=True)]


def shop(**fields: object) -> list[Document]:
    views = view(RANK, f"{PEOPLE}.n"), view("shop/other", f"{PEOPLE}.m")
    return [project("shop", access=ACCESS, owner="ranking", **fields), *views]


def share(home: Cluster, owners: list[Document], grantees: list[Document]) -> tuple[str, str]:
    """Returns an owner's API key for each project."""
    home.apply(*owners, grant(PEOPLE, "shop", "n", "m"), *grantees)
    return home.key("anna", "crm", "owner"), home.key("sam", "shop", "owner")


def fails(cluster: Cluster, name: str, key: str, reason: str = REASON) -> None:
    until(lambda: cluster.read(name, [1], key=key), lambda seen: str(seen).startswith("403") and reason in str(seen))


def grant_problems(cluster: Cluster, key: str) -> list[str]:
    report = json.loads(cluster.http("/v1/data-health", key=key).body)
    return [one["subject"] for one in report.get("problems", []) if one["reason"] == "grant"]


def test_reads_fail_with_the_reason_until_the_feature_is_granted_again(cluster: Cluster) -> None:
    chain = view("shop/chain", f"{PEOPLE}.n", "shop/own.n:linked")
    chain["entities"].append({"entity": "customer", "as": "friend", "keys": {"customer_id": {"feature": "n"}}})
    for feature, role in zip(chain["features"], ("customer", "friend"), strict=True):
        feature["of"] = role
    grantees = [*shop(), *table("shop/own"), chain]
    anna, sam = share(cluster, crm(), grantees)
    cluster.write(PEOPLE, {1: {"n": 10, "m": 20}}, 60, key=anna)
    cluster.write("shop/own", {10: 30}, key=sam)
    assert cluster.archive().code == 0
    # The holder of the certificate owns both projects, so only the view's own grant can stop it.
    opened = [
        client.view(f"{name}@1")
        for client in (cluster.client(api_key=sam), cluster.client())
        for name in (RANK, "shop/chain")
    ]
    assert [one.get([1], max_age=0).to_dict()["n"] for one in opened] == [[10]] * 4

    narrowed = cluster.definitions(*crm(), grant(PEOPLE, "shop", "m"))
    assert "keeps n of crm/people@1 through an earlier grant" in cluster.must("plan", narrowed, "--api-key", anna)
    for command in ("plan", "apply"):
        output = cluster.must(command, narrowed, "--delete", "--api-key", anna)
        assert WARNING in output and "shop/chain@1" in output and "shop/other" not in output
    for one in opened:
        with pytest.raises(stoa.Forbidden, match=REASON):
            one.get([1])
    fails(cluster, RANK, sam)
    assert REASON in cluster.train(RANK, [(1, ago())])
    cluster.reads("shop/other", {1: 20}, key=sam)
    until(lambda: grant_problems(cluster, sam), lambda found: found == ["shop/chain@1", "shop/rank@1"])
    assert grant_problems(cluster, anna) == []

    assert "shop/other@1" in cluster.must(*REVOKE, "--dry-run", "--api-key", anna)
    cluster.reads("shop/other", {1: 20}, key=sam)
    assert "shop/other@1" in cluster.must(*REVOKE, "--api-key", anna)
    fails(cluster, "shop/other", sam, "grant for m")
    described = cluster.http(f"/v1/views/{RANK}@1", key=sam).body
    assert REASON in described and "secret" not in described
    assert "secret" not in cluster.must("describe", f"{RANK}@1", "--json", "--api-key", sam)
    assert cluster.http(f"/v1/groups/{PEOPLE}@1/read", {"keys": {"customer_id": 1}}, key=sam).status == 403
    assert cluster.run("statistics", f"{RANK}@1", "--api-key", sam).code == 1

    grantees[1] |= {"tags": ["broken"]}
    changed = cluster.definitions(*grantees, *table("shop/new"))
    assert "3 defined" in cluster.must("apply", changed, "--delete", ACCEPT_LOSSES, "--api-key", sam)
    assert cluster.run("apply", cluster.definitions(view("shop/copy", f"{PEOPLE}.n")), "--api-key", sam).code == 1
    cluster.must("drop", "view", "shop/other@1", "--yes", "--api-key", sam)

    cluster.apply(grant(PEOPLE, "shop", "n"))
    assert [one.get([1], max_age=0).to_dict()["n"] for one in opened] == [[10]] * 4
    until(lambda: grant_problems(cluster, sam), lambda found: not found)


def test_restores_and_rollbacks_keep_the_view_and_the_revocation(cluster: Cluster, backups: str) -> None:
    anna, sam = share(cluster, crm(), shop())
    cluster.write(PEOPLE, {1: 10}, 60, key=anna)
    cluster.must("backup", backups)
    assert WARNING in cluster.must(*REVOKE)
    definitions = exported(cluster)
    assert "0 defined" in cluster.must("apply", cluster.dir / "exported", "--delete")

    for command in (("restore", backups, "--overwrite"), ("rollback", f"{PEOPLE}@1", "--to", "previous", "--yes")):
        cluster.must(*command)
        assert exported(cluster) == definitions
        fails(cluster, RANK, sam)

    cluster.must("backup", backups)
    cluster.lose()
    cluster.up()
    cluster.must("restore", backups)
    assert exported(cluster) == definitions
    fails(cluster, RANK, sam)
    cluster.apply(grant(PEOPLE, "shop"))
    cluster.reads(RANK, {1: 10}, key=sam)

    dropped = cluster.definitions(group(PEOPLE, [N, M | {"dropped": True}, SECRET], history=True))
    assert "view shop/other@1 (owner: ranking) is dropped" in cluster.must(
        "apply", dropped, ACCEPT_LOSSES, "--api-key", anna
    )
    assert cluster.run("drop", "group", f"{PEOPLE}@1", "--yes", "--api-key", anna).code == 1
    cluster.must(*REVOKE, "--api-key", anna)
    assert "view shop/rank@1 (owner: ranking) is dropped" in cluster.must(
        "drop", "group", f"{PEOPLE}@1", "--yes", "--api-key", anna
    )
    assert "feature_view" not in exported(cluster)
    assert any("shop/rank@1" in line and "anna" in line for line in cluster.must("audit", "export").splitlines())


@pytest.mark.parametrize("grantee", ["ranking", pytest.param("home", marks=pytest.mark.full)])
def test_a_view_in_another_cluster_outlives_its_mirror(federation: tuple[Cluster, Cluster], grantee: str) -> None:
    home, member = federation
    source, target = (home, member) if grantee == "ranking" else (member, home)
    anna, sam = share(home, crm(cluster=source.name), shop(cluster=grantee))
    source.write(PEOPLE, {1: 10}, 60, key=anna)
    target.reads(RANK, {1: 10}, key=sam)

    assert WARNING in home.must(*REVOKE, "--require-confirmation")
    for cluster in (target, home):
        fails(cluster, RANK, sam)
    home.until_ok("federation", "status")
    until(lambda: grant_problems(home, sam), lambda found: found == ["shop/other@1", "shop/rank@1"])
    assert json.loads(target.http("/v1/data-health", key=sam).body)["unknown"] == []
    source.write(PEOPLE, {1: 11}, key=anna)
    home.apply(grant(PEOPLE, "shop"))
    target.reads(RANK, {1: 11}, key=sam)
    if target is home:
        return

    # A member that misses all of this must not serve the rows of the earlier feature group.
    member.kill()
    home.must(*REVOKE)
    home.must("drop", "group", f"{PEOPLE}@1", "--yes")
    home.apply(*crm(), grant(PEOPLE, "shop", "n", "m"), *shop(cluster=grantee))
    home.write(PEOPLE, {2: 22}, key=anna)
    member.up()
    member.reads(RANK, {1: "not_found", 2: 22}, key=sam)
    home.until_ok("federation", "status")


def test_commands_fail_on_request_while_a_node_has_not_confirmed(cluster: Cluster) -> None:
    share(cluster, crm(), shop())
    option = "--require-confirmation"
    cluster.must("key", "delete", "sam", "--project", "shop", option)
    cluster.kill(3)
    unchanged = "apply", cluster.definitions(*crm())
    until(lambda: cluster.run(*unchanged), lambda result: result.code == 0)
    for command in (unchanged, REVOKE, ("key", "delete", "anna", "--project", "crm")):
        code, output = cluster.run(*command, option)
        assert code == 4 and "node 3 has not confirmed" in output, output
    assert "kind: grant" not in exported(cluster)
    cluster.up()
    cluster.must(*unchanged, option)


def test_a_revocation_for_a_mistyped_name_warns(cluster: Cluster) -> None:
    share(cluster, crm(), shop())
    warning = "warning: project shpo has no grant on crm/people@1; these projects keep theirs: shop"
    for flags in (["--dry-run"], []):
        assert warning in cluster.must(*REVOKE[:-1], "shpo", *flags)
    assert "has no grant" not in cluster.must(*REVOKE)
    assert "has no grant" not in cluster.must(*REVOKE)

    cluster.apply(project("lab", access=ACCESS | {"readers": ["ranker"]}))
    assert "warning: no project lists rankr" in cluster.until_ok("certificate", "revoke", "rankr")
    assert "no project lists" not in cluster.until_ok("certificate", "revoke", "ranker")
