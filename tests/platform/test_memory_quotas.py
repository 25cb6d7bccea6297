"""A project that reaches its memory quota stops only its own upserts, and every printed remedy lets it write again."""

import json
import os
import re
import signal
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

import pyarrow as pa
import pytest

import stoa
from documents import CUSTOMER, SUMS, WIDE, ago, grant, group, project, table, view
from recovery_cluster import Cluster
from testbed import Testbed
from waiting import until

MIB = 1 << 20
REFUSED = "memory quota reached"
# With this text, a row takes about 4 KiB.
WIDTH = 4000
ROWS_PER_MIB = 250
VECTOR = {"name": "vector", "type": "FixedArray<Float32, 1000>"}
_numbers = count()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Testbed(tmp_path_factory.mktemp("quotas")) as testbed:
        yield testbed.cluster()
        testbed.print_logs()


def define(cluster: Cluster, mib: int) -> tuple[str, str]:
    """A new project with a quota, and the name of its feature group and view."""
    name = f"team{next(_numbers)}"
    cluster.apply(project(name, quota={"memory_mib": mib}), CUSTOMER, *table(f"{name}/rows", features=WIDE))
    return name, f"{name}/rows"


def usage(cluster: Cluster, name: str) -> dict[str, Any]:
    report = json.loads(cluster.until_ok("quotas", "--json"))
    return next(one for one in report["memory"] if one["project"] == name)


def overfill(cluster: Cluster, rows: str, mib: int, *options: str) -> str:
    code, output = cluster.load(rows, range(mib * ROWS_PER_MIB), WIDTH, "--rows-per-batch=25", *options)
    assert code == 1 and REFUSED in output, output
    return output


def verdict(cluster: Cluster, rows: str) -> int:
    return until(lambda: cluster.try_write(rows, {-1: 1}), lambda response: response.status in (200, 429)).status


def accepts(cluster: Cluster, rows: str) -> None:
    until(lambda: verdict(cluster, rows) == 200)


def delete(cluster: Cluster, rows: str, keys: range) -> None:
    with cluster.client() as client:
        client.group(f"{rows}@1").delete({"customer_id": list(keys)})


@pytest.mark.full
def test_a_load_of_ten_times_the_quota_fails_alone(shared: Cluster) -> None:
    (name, rows), (_, other) = define(shared, 8), define(shared, 8)
    shared.write(other, {1: 0})
    with ThreadPoolExecutor() as pool:
        load, value = pool.submit(shared.load, rows, range(80 * ROWS_PER_MIB), WIDTH), 0
        while not load.done():
            value += 1
            assert shared.try_write(other, {1: value}).status == 200
            assert shared.read(other, [1]) == [value]
    code, output = load.result()
    assert code == 1 and f"{REFUSED}: project {name} uses" in output and "its quota is 8 MiB" in output, output
    # Each of the two leaders can add a batch, and be a batch behind the other.
    assert 8 * MIB <= usage(shared, name)["used_bytes"] <= 16 * MIB
    assert (verdict(shared, rows), verdict(shared, other)) == (429, 200)
    assert shared.read(rows, [0]) == [0]

    assert f"upserts are rejected: project {name}" in shared.until_ok("status")
    assert json.loads(shared.http(f"/v1/projects/{name}/memory").body)["blocked"]
    metrics = "".join(shared.http("/metrics", node=node).body for node in shared.nodes)
    assert f'stoa_project_memory_limit_bytes{{project="{name}"}} {8 * MIB}' in metrics
    assert f'stoa_project_memory_blocked{{project="{name}"}} 1' in metrics
    assert all(line.endswith(" 0") for line in metrics.splitlines() if 'code="MemoryFull"' in line)

    shared.apply(project(name, quota={"memory_mib": 20}))
    accepts(shared, rows)


@pytest.mark.full
def test_a_refused_load_counts_its_stored_rows_and_marks_the_others(shared: Cluster) -> None:
    _, rows = define(shared, 1)
    output = overfill(shared, rows, 4)
    assert "unconfirmed (some may be written)" in output and "not written" not in output
    assert "unconfirmed rows may be written" in shared.must("loads", f"{rows}@1")
    with shared.client() as client:
        opened = client.group(f"{rows}@1")
        assert f" {sum(map(len, opened.scan()))} written" in output
        with pytest.raises(stoa.StoaError, match="Unconfirmed rows may have been written"):
            opened.write(shared.dir / "rows.csv")


def test_deletes_reopen_a_project_below_95_percent(shared: Cluster) -> None:
    name, rows = define(shared, 4)
    overfill(shared, rows, 8)
    excess = usage(shared, name)["used_bytes"] - 4 * MIB
    assert excess < MIB // 2
    delete(shared, rows, range(excess // 4096 + 20))
    assert until(lambda: usage(shared, name), lambda now: now["used_bytes"] < 4 * MIB)["blocked"]
    assert verdict(shared, rows) == 429
    delete(shared, rows, range(300))
    accepts(shared, rows)


def test_deletes_of_keys_without_rows_cannot_fill_the_node(shared: Cluster) -> None:
    name, rows = define(shared, 4)
    shared.apply(group(rows, [*WIDE, VECTOR]))
    assert shared.load(rows, range(500), 2).code == 0
    shared.apply(project(name, quota={"memory_mib": 1}))
    until(lambda: verdict(shared, rows) == 429)
    delete(shared, rows, range(490, 510))
    with pytest.raises(stoa.StoaError, match="Delete only keys that have rows"):
        for first in range(1000, 3000, 20):
            delete(shared, rows, range(first, first + 20))
    assert usage(shared, name)["used_bytes"] < 5 * MIB
    delete(shared, rows, range(500))
    assert shared.read(rows, [0, 499]) == ["not_found"] * 2


def test_a_narrow_batch_counts_with_the_full_width_of_its_new_rows(shared: Cluster) -> None:
    name, rows = define(shared, 8)
    shared.apply(group(rows, [*WIDE, VECTOR]))
    refused = shared.try_write(rows, dict.fromkeys(range(16000), 1))
    assert refused.status == 429 and "more than the whole quota" in refused.body, refused
    assert usage(shared, name)["used_bytes"] < MIB
    until(lambda: "A batch that needs at least" in shared.run("health")[1])
    shared.write(rows, dict.fromkeys(range(1900), 1), 60)
    shared.write(rows, dict.fromkeys(range(1900), 2))


def test_apply_warns_of_a_schema_change_that_exceeds_the_quota(shared: Cluster) -> None:
    name, rows = define(shared, 2)
    assert shared.load(rows, range(1000), 2).code == 0
    wider = shared.definitions(group(rows, [*WIDE, VECTOR])).read_bytes()
    owner = {"Authorization": f"Bearer {shared.key('ci', name, 'owner')}"}
    request = urllib.request.Request(f"http://{shared.http_addr(1)}/v1/definitions/plan", wider, owner)
    with urllib.request.urlopen(request) as response:
        assert any("widens the stored rows" in warning for warning in json.load(response)["warnings"])
    code, output = shared.try_apply(group(rows, [*WIDE, VECTOR]))
    assert code == 0 and f"warning: the change widens the stored rows of {rows}@1 by about 3.8 MiB" in output, output
    until(lambda: verdict(shared, rows) == 429)
    shared.apply(project(name, quota={"memory_mib": 5}))
    accepts(shared, rows)


@pytest.mark.full
def test_a_restore_stops_at_the_quota_and_finishes_once_it_is_raised(cluster: Cluster, backups: str) -> None:
    def restore(*options: str) -> tuple[int, str]:
        return cluster.run("restore", backups, *options)

    keys = range(10 * ROWS_PER_MIB)
    cluster.apply(project("shop"), CUSTOMER, *table("shop/rows", features=WIDE))
    assert cluster.load("shop/rows", keys, WIDTH).code == 0
    cluster.apply(project("shop", quota={"memory_mib": 2}))
    cluster.must("backup", backups)
    cluster.must("drop", "view", "shop/rows@1", "--yes")
    cluster.must("drop", "group", "shop/rows@1", "--yes")
    cluster.must("rollback", "shop/rows@1", "--discard", "dropped", "--yes")
    code, output = restore()
    assert code == 1 and REFUSED in output and "Raise quota.memory_mib" in output, output
    assert usage(cluster, "shop")["used_bytes"] < 4 * MIB
    # The rows fill the quota, as those of a full project do.
    cluster.apply(project("shop", quota={"memory_mib": 9}))
    assert (resumed := restore())[0] == 0, resumed
    cluster.reads("shop/rows", {key: key for key in keys[::100]})

    code, output = restore("--overwrite")
    assert code == 1 and "nothing was restored" in output and "quota.memory_mib to at least 20 " in output, output
    cluster.apply(project("shop", quota={"memory_mib": 20}))
    cluster.must("restore", backups, "--overwrite")
    assert usage(cluster, "shop")["limit_bytes"] == 20 * MIB

    cluster.must("backup", backups)
    cluster.apply(project("shop", quota={"memory_mib": 2}))
    cluster.must("restore", backups, "--overwrite", "--in-place")
    assert usage(cluster, "shop")["limit_bytes"] == 20 * MIB


def previous_bytes(cluster: Cluster, name: str) -> dict[str, int]:
    return {one["group"]: one["hidden_bytes"] for one in usage(cluster, name)["groups"]}


@pytest.mark.full
def test_a_previous_generation_gives_way_to_a_replacement(shared: Cluster) -> None:
    name, rows = define(shared, 3)
    writer = "--api-key", shared.key("nightly", name, "writer")
    for options in [], ["--replace"]:
        assert shared.load(rows, range(300), WIDTH, *options).code == 0
    for keys, why in [(range(600), "no room for both copies"), (range(140), "--max-shrink")]:
        code, output = shared.load(rows, keys, WIDTH, "--replace")
        assert code == 1 and why in output, output
    assert shared.load(rows, range(1, 301), WIDTH, "--replace", "--dry-run").code == 0
    until(lambda: previous_bytes(shared, name)[f"{rows}@1"] > MIB)
    code, output = shared.load(rows, range(1, 301), WIDTH, "--replace", *writer)
    assert code == 0 and f"previous generation of {rows}@1 was discarded" in output, output
    shared.must("rollback", f"{rows}@1", "--to", "previous", "--yes")
    shared.reads(rows, {0: 0, 300: "not_found"})


@pytest.mark.full
def test_a_rollback_without_room_for_both_copies_is_refused_before_it_starts(cluster: Cluster) -> None:
    cluster.apply(project("shop", quota={"memory_mib": 3}), CUSTOMER, *table("shop/rows", features=WIDE, history=True))
    cluster.archiver()
    assert cluster.load("shop/rows", range(2 * ROWS_PER_MIB), WIDTH).code == 0
    rollback = "rollback", "shop/rows@1", "--to", ago()
    cluster.write("shop/rows", {0: 7})
    until(lambda: usage(cluster, "shop")["used_bytes"] > 1.5 * MIB)
    for option in "--dry-run", "--yes":
        code, output = cluster.run(*rollback, option)
        assert code == 1 and "no room for both copies" in output and "raise quota.memory_mib" in output, output
    assert cluster.try_write("shop/rows", {1: 8}).status == 200

    cluster.apply(project("shop", quota={"memory_mib": 6}))
    cluster.must(*rollback, "--yes")
    cluster.reads("shop/rows", {0: 0, 1: 1})

    # Without current rows to measure, the size comes from history.
    delete(cluster, "shop/rows", range(2 * ROWS_PER_MIB))
    cluster.apply(project("shop", quota={"memory_mib": 1}))
    code, output = cluster.run(*rollback, "--dry-run")
    assert code == 1 and "no room for both copies" in output, output


@pytest.mark.full
def test_a_previous_generation_gives_way_to_other_feature_groups_and_writes(shared: Cluster) -> None:
    name, rows = define(shared, 4)
    shared.apply(group(other := f"{name}/other", WIDE))
    for target in rows, other:
        for options in [], ["--replace"]:
            code, output = shared.load(target, range(280), WIDTH, *options)
            assert code == 0, output
    assert f"previous generation of {rows}@1 was discarded" in output, output
    # The load fails at the quota, and succeeds once the cluster has discarded the other previous generation.
    until(lambda: shared.load(rows, range(600), WIDTH, "--rows-per-batch=10").code == 0)
    assert not any(previous_bytes(shared, name).values())


def test_a_refused_replacement_keeps_the_rows_and_frees_its_memory(shared: Cluster) -> None:
    name, rows = define(shared, 2)
    assert shared.load(rows, range(-2000, 0), 2).code == 0
    assert "nothing was replaced" in overfill(shared, rows, 6, "--replace")
    assert "staged" not in shared.until_ok("quotas")
    accepts(shared, rows)
    frame = pa.table({"customer_id": range(4000), "at": [ago()] * 4000, "text": ["x" * WIDTH] * 4000})
    with shared.client() as client, pytest.raises(stoa.StoaError, match=REFUSED):
        client.group(f"{rows}@1").write(frame.to_reader(), replace=True, name="nightly", accept="clear-features")
    assert "staged" not in shared.until_ok("quotas")
    accepts(shared, rows)
    assert shared.read(rows, [-5, 0]) == [-5, "not_found"]
    assert usage(shared, name)["used_bytes"] < MIB


def test_a_dropped_feature_group_gives_way_to_the_quota_only_once_it_is_discarded(shared: Cluster) -> None:
    name, rows = define(shared, 1)
    shared.apply(group(f"{name}/large", WIDE))
    overfill(shared, f"{name}/large", 3)
    assert verdict(shared, rows) == 429
    assert "--discard dropped" in shared.must("drop", "group", f"{name}/large@1", "--yes")
    assert f"{name}/large@1 (dropped)" in shared.must("quotas")
    with pytest.raises(stoa.StoaError) as refused:
        shared.client().group(f"{rows}@1").write({"customer_id": [1], "at": [ago()], "n": [1]})
    loads = [shared.load(rows, range(10), WIDTH, *options).output for options in ([], ["--replace"])]
    for refusal in (shared.try_write(rows, {1: 1}).body, str(refused.value), *loads):
        remedy = re.search(rf"`stoa (rollback {name}/large@1 --discard [^`]+)`", refusal)
        assert remedy, refusal
    shared.must(*remedy[1].split())
    accepts(shared, rows)


SHAPES: dict[str, tuple[str, int, Callable[[int], Any]]] = {
    "number": ("Int64", 1, lambda row: row),
    "wide": ("Float32", 30, float),
    "vector": ("FixedArray<Float32, 32>", 1, lambda row: [float(row)] * 32),
    "text": ("String", 1, lambda row: os.urandom(20 + row % 100).hex()),
    "category": ("String", 3, lambda row: f"a category with a long name {row % 20}"),
    "sparse_list": ("Array<Int64>", 1, lambda row: None if row % 2 else [row] * (row % 40)),
    "aggregates": ("Int64", 1, lambda row: row),
}


@pytest.mark.parametrize(
    "shape", [pytest.param(one, marks=() if one == "text" else pytest.mark.full) for one in SHAPES]
)
def test_a_dry_run_estimates_the_measured_usage(shared: Cluster, shape: str) -> None:
    (kind, columns, value), rows, now = SHAPES[shape], range(6000), datetime.now(UTC)
    names = ["n", *(f"n{column}" for column in range(1, columns))]
    options: dict[str, Any] = {"aggregates": SUMS} if shape == "aggregates" else {}
    definition = group(f"{shape}/rows", [{"name": name, "type": kind} for name in names], **options)
    shared.apply(project(shape, quota={"memory_mib": 50}), CUSTOMER, definition)
    keys = {"customer_id": [row % 3000 for row in rows], "at": [now - timedelta(seconds=row * 5) for row in rows]}
    frame = pa.table(keys | {name: [value(row) for row in rows] for name in names})
    with shared.client() as client:
        target = client.group(f"{shape}/rows@1")
        estimate = target.write(frame, dry_run=True).memory
        assert estimate and (estimate["fits"], estimate["limited_by"]) == (True, "quota")
        assert f"{estimate['needed_bytes'] / MIB:.1f} MiB" in repr(target.write(frame.to_reader(), dry_run=True))
        target.write(frame)
    until(lambda: estimate["needed_bytes"] / usage(shared, shape)["used_bytes"], lambda ratio: 0.8 < ratio < 1.2, 20)


def test_a_dry_run_compares_the_estimate_with_what_is_free(shared: Cluster) -> None:
    _, rows = define(shared, 2)
    assert shared.load(rows, range(300), WIDTH).code == 0
    assert "they do not fit" in shared.load(rows, range(600), WIDTH, "--dry-run").output
    assert "only if they overwrite" in shared.load(rows, range(300), WIDTH, "--dry-run").output
    assert "no room for both copies" in shared.load(rows, range(300), WIDTH, "--dry-run", "--replace").output
    memory = json.loads(shared.load(rows, range(160), WIDTH, "--dry-run", "--replace", "--json").output)["memory"]
    assert memory["fits"] and MIB // 2 < memory["needed_bytes"] < memory["free_bytes"] < MIB


def test_only_admin_changes_the_quota(cluster: Cluster) -> None:
    access = {"owners": ["admin"]}
    cluster.apply(project("shop", access=access, quota={"memory_mib": 5, "at_once": 9}))
    key = cluster.key("owner", "shop", "owner")
    exported = until(lambda: cluster.http("/v1/definitions", key=key), lambda response: response.status == 200).body
    assert "\nquota: {memory_mib: 5, at_once: 9}" in exported
    with cluster.client(api_key=key) as owner:
        assert not owner.plan(exported)
        for quota in stoa.Quota(memory_mib=6, at_once=9), stoa.Quota(at_once=9):
            with pytest.raises(stoa.Forbidden):
                owner.apply(stoa.Project("shop", quota=quota))
        owner.apply(stoa.Project("shop", documentation="https://wiki.example/shop"))
    assert usage(cluster, "shop")["limit_bytes"] == 5 * MIB
    assert "quota.memory_mib" in cluster.try_apply(project("shop", quota={"memory_mib": 0})).output
    cluster.apply(project("shop", quota={}))
    assert "quota" not in cluster.http("/v1/definitions", key=key).body


@pytest.mark.full
def test_a_full_project_stays_full_through_maintenance(cluster: Cluster, backups: str) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table("shop/rows", features=WIDE))
    assert cluster.load("shop/rows", range(2500), WIDTH).code == 0
    cluster.must("backup", backups)
    cluster.apply(project("shop", quota={"memory_mib": 9}))
    until(lambda: verdict(cluster, "shop/rows") == 429)
    for by in signal.SIGKILL, signal.SIGTERM:
        cluster.kill(by=by)
        cluster.launch()
        assert verdict(cluster, "shop/rows") == 429
        cluster.wait_until_healthy()

    cluster.lose(3)
    cluster.start(3)
    until(lambda: cluster.log("node-3").count("node is serving") == 4)
    cluster.must("replica", "replace", "--node", 3, "--wait", 200)
    cluster.wait_until_healthy()
    until(lambda: 'stoa_project_memory_blocked{project="shop"} 1' in cluster.http("/metrics", node=3).body)

    cluster.must("partition", "split", cluster.first_partition())
    until(lambda: len(cluster.partition_rows()) == 3)
    assert usage(cluster, "shop")["used_bytes"] < 11 * MIB
    cluster.forget(1)
    delete(cluster, "shop/rows", range(2, 3))
    cluster.must("restore", backups, "--overwrite", "--in-place")
    cluster.reads("shop/rows", {1: "not_found", 2: 2})
    assert verdict(cluster, "shop/rows") == 429


@pytest.mark.full
def test_a_leader_with_room_refuses_for_a_full_follower(testbed: Testbed) -> None:
    cluster = testbed.cluster(start=False, bootstrap={"partitions": 6, "nodes": 4})
    cluster.start(4)
    cluster.up()
    name, rows = define(cluster, 4)
    overfill(cluster, rows, 12)
    assert usage(cluster, name)["used_bytes"] < 5 * MIB
    # Nodes 1 and 4 share the replicas of their zone, and lead a third of the partitions.
    for node in 1, 4:
        assert f'stoa_project_memory_blocked{{project="{name}"}} 0' in cluster.http("/metrics", node=node).body
    until(lambda: {cluster.try_write(rows, {key: 1}).status for key in range(40)} == {429})


@pytest.mark.full
def test_a_mirror_stops_before_it_fills_a_member(testbed: Testbed) -> None:
    home, member = testbed.federation(memory={"max_mib": 128})
    people = group("crm/people", WIDE), grant("crm/people", "shop", "n", "text"), view("shop/copy", "crm/people.n")
    home.apply(project("shop", cluster="ranking"), project("crm"), CUSTOMER, *table("shop/scores"), *people)
    member.write("shop/scores", {1: 1})
    assert home.load("crm/people", range(5000), WIDTH).code == 0
    member.reads("shop/copy", {4999: 4999})

    def status(**options: Any) -> str:
        request = {"keys": {"customer_id": [2]}, "max_staleness_ms": 2000} | options
        return member.http("/v1/views/shop/copy@1/read", request).body

    assert home.load("crm/people", range(5000, 30000), WIDTH).code == 0
    until(lambda: home.run("federation", "status").output, lambda output: REFUSED in output)
    until(status, lambda body: '"n":"stale"' in body)
    assert '"n":2' not in status(refuse_stale=True)
    assert [member.try_write("shop/scores", {key: 2}).status for key in range(5)] == [200] * 5
    assert home.forget(0).code == 0
    delete(home, "crm/people", range(1, 2))
    member.reads("shop/copy", {0: "not_found", 1: "not_found", 29999: "not_found"})

    delete(home, "crm/people", range(3, 29000))
    member.reads("shop/copy", {1: "not_found", 2: 2, 28999: "not_found", 29999: 29999})
    until(status, lambda body: '"n":"present"' in body)


@pytest.mark.full
def test_a_stopped_mirror_deletes_without_growing_until_a_remedy_is_followed(testbed: Testbed) -> None:
    home, member = testbed.federation(memory={"max_mib": 128})
    wide = [*WIDE, VECTOR]
    people = group("crm/people", wide), grant("crm/people", "shop", "n", "vector"), view("shop/copy", "crm/people.n")
    sums = group("crm/sums", aggregates=SUMS), grant("crm/sums", "shop", "total"), view("shop/sums", "crm/sums.total")
    own = table("shop/own", features=wide)
    home.apply(project("shop", cluster="ranking"), project("crm"), CUSTOMER, *own, *people, *sums)
    for name, copy in ("crm/people", "shop/copy"), ("crm/sums", "shop/sums"):
        home.write(name, {key: 1 for key in range(-20, 0)}, 60)
        member.reads(copy, {key: 1 for key in range(-20, 0)})

    def fill(first: int) -> int:
        while not usage(member, "crm")["blocked"]:
            assert home.load("crm/people", range(first, first + 2000), 2).code == 0
            first += 2000
        assert home.load("crm/people", range(first, first + 2000), 2).code == 0
        return first + 2000

    end = fill(0)
    until(lambda: REFUSED in home.run("federation", "status").output)
    used = usage(member, "crm")["used_bytes"]
    for first in range(-6010, -10, 500):
        delete(home, "crm/people", range(first, first + 500))
    member.reads("shop/copy", {key: "not_found" for key in range(-20, -10)})
    assert usage(member, "crm")["used_bytes"] < used + 16 * MIB

    home.write("crm/sums", {-1: 6})
    member.kill()
    member.up(memory={"max_mib": 192})
    member.reads("shop/copy", {-11: "not_found", -10: 1, end - 1: end - 1})
    member.reads("shop/sums", {-1: 7})

    fill(end)
    home.write("crm/sums", {-2: 7})
    home.must("drop", "view", "shop/copy@1", "--yes")
    home.must("drop", "grant", "crm/people@1", "--to", "shop")
    member.reads("shop/sums", {-2: 8})
    # More than the reserve, so it needs the memory that the mirror had.
    assert member.load("shop/own", range(50 * ROWS_PER_MIB), 2, "--rows-per-batch=250").code == 0
    assert member.try_write("shop/own", {1: 2}).status == 200
