"""The data health report and its metrics. Rows get old event times, so that no test waits for them to age."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest

from cluster import NODES, Cluster, until
from test_metrics import LEVELS, samples, scrape, total

CATALOG = """
{kind: project, name: crm, owner: sales, access: {owners: [admin]}}
---
{kind: project, name: ads, access: {owners: [admin]}}
---
{kind: entity, name: person, keys: [{name: id, type: Int64}]}
"""
A, B = {"name": "a", "type": "Int64"}, {"name": "b", "type": "Int64"}
OLD = timedelta(days=3)
ROWS = "stoa_read_rows_total"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("health")) as cluster:
        cluster.apply(CATALOG)
        yield cluster


@pytest.fixture(scope="module")
def key(cluster):
    return cluster.key("crm", "writer")


class Group:
    def __init__(self, cluster, key, name, **options):
        self.cluster, self.key, self.name = cluster, key, f"crm/{name}@1"
        self.definition = {"kind": "feature_group", "project": "crm", "name": name, "version": 1, "entity": "person"}
        self.define(**{"event_time": "at", "features": [A, B], **options})

    def define(self, **options):
        self.definition |= options
        self.cluster.apply(json.dumps(self.definition))

    def load(self, ids, age=timedelta(0), features="ab", options=()):
        at, path = (datetime.now(UTC) - age).isoformat(), self.cluster.dir / "rows.csv"
        path.write_text(f"id,at,{','.join(features)}\n" + "".join(f"{n},{at}{',1' * len(features)}\n" for n in ids))
        self.cluster.stoa("load", self.name, path, *options)

    def report(self, key=""):
        return self.cluster.ask("GET", f"/v1/data-health?group={self.name}", key or self.key).json()

    def expect(self, *reasons):
        """Waits for a complete report with exactly these problems, and returns them."""

        def matching():
            report = self.report()
            found = sorted(f"{of['kind']}/{of['reason']}" for of in report.get("problems", []))
            return report.get("unknown") == [] and found == sorted(reasons) and report

        return until(f"{self.name} to have {reasons}", matching)["problems"]


@pytest.mark.full
def test_one_recent_or_future_row_does_not_hide_a_stopped_job(cluster, key):
    group = Group(cluster, key, "nightly", freshness="26h")
    group.expect("stale/group", "empty/unused")
    group.load(range(500), OLD)
    assert "freshness_share" not in group.expect("stale/group")[0]["remedy"]
    group.load([1])
    group.load([2], -timedelta(minutes=4))
    until("the recent row to be noticed", lambda: "freshness_share" in group.expect("stale/group")[0]["remedy"])
    [problem] = group.expect("stale/group")
    assert problem["owner"] == "sales"
    assert problem["figures"]["age_seconds"] == pytest.approx(OLD.total_seconds(), rel=0.01)
    facts = cluster.ask("GET", f"/v1/groups/{group.name}/facts", key).json()
    for found in (facts, json.loads(cluster.stoa("describe", group.name, "--json"))):
        assert (found["fresh"], found["freshness"][0]["fresh"]) == (True, False)
    assert "not met" in cluster.stoa("describe", group.name)
    done = cluster.run("health", "--group", group.name)
    assert done.returncode == 3
    assert "`freshness_share: 0`" in done.stdout

    group.define(freshness_share=0)
    group.expect()
    report = json.loads(cluster.stoa("health", "--group", group.name, "--json"))
    assert report["freshness"][0]["as_of_us"] < report["evaluated_us"] + 60e6
    group.define(freshness_share=0.9)
    group.load(range(449))
    group.expect("stale/group")
    group.load([449])
    group.expect()


def test_a_stream_does_not_hide_the_stopped_job_of_another_feature(cluster, key):
    features = [A | {"freshness": "1h", "freshness_share": 0}, B | {"freshness": "26h", "owner": "scoring"}]
    group = Group(cluster, key, "mixed", features=features)
    group.load(range(20_000), OLD)
    group.expect("stale/feature", "stale/feature")
    # One row is unlikely to be in the sample.
    for ids in ([7], range(2_000)):
        group.load(ids, features="a")
        [problem] = group.expect("stale/feature")
        assert (problem["feature"], problem["owner"]) == ("b", "scoring")
    labels = {"group": group.name, "feature": "b", "owner": "scoring", "project": "crm"}
    until("the target", lambda: total(scrape(cluster), "stoa_freshness_target_seconds", **labels) == 26 * 3600)
    group.load(range(2_000), features="b")
    group.expect()

    group.define(features=[*features, {"name": "c", "type": "Int64", "freshness": "1h"}])
    assert "No `c` has been written" in group.expect("stale/feature")[0]["cause"]
    cluster.stoa("export", cluster.dir / "export")
    cluster.stoa("plan", "--check", cluster.dir / "export")


def test_one_event_is_enough_for_streams_and_write_times_stand_in_for_event_times(cluster, key):
    counts = [{"name": "n", "function": "count", "window": "7d"}]
    counted = Group(cluster, key, "counted", freshness="1h", aggregates=counts, event_id="none")
    counted.load(range(300), OLD)
    counted.expect("stale/group")
    counted.load([1])
    counted.expect()
    untimed = Group(cluster, key, "untimed", freshness="1h", event_time="none")
    untimed.load(range(10), OLD)
    untimed.expect()


@pytest.mark.parametrize("options", [{"freshness_share": 0.5}, {"freshness": "1h", "freshness_share": 50}])
def test_a_share_must_be_a_fraction_next_to_a_target(cluster, key, options):
    for wrong in (options, {"features": [A | options]}):
        with pytest.raises(AssertionError, match="freshness_share"):
            Group(cluster, key, "invalid", **wrong)


def test_a_check_fails_until_a_load_passes_it_and_direct_writes_count_too(cluster, key):
    group = Group(cluster, key, "checked", checks=[{"name": "large", "expression": "a > 5"}])
    with pytest.raises(AssertionError, match="large"):
        group.load(range(10))
    group.expect("failing/check", "empty/unused")
    group.load(range(10), features="b")
    assert group.expect("failing/check")[0]["figures"] == {"rows_failed": 10, "rows_checked": 10}
    group.define(checks=[{"name": "large", "expression": "a > 0", "on_failure": "warn"}])
    group.load(range(10))
    group.expect()
    rows = [{"id": 1, "at": datetime.now(UTC).isoformat(), "a": 0}]
    cluster.ask("POST", f"/v1/groups/{group.name}/write", key, json={"rows": rows}).raise_for_status()
    [problem] = group.expect("failing/check")
    assert problem["severity"] == "warning"
    assert "clears 15 minutes after the last failing write" in problem["remedy"]


def test_a_grant_shows_only_the_state_of_the_granted_data(cluster, key):
    group = Group(cluster, key, "shared", history=True, features=[A | {"freshness": "1h"}, B | {"freshness": "1h"}])
    group.load(range(10), OLD)
    group.expect("stale/feature", "stale/feature", "failing/history")
    outsider = cluster.key("ads", "reader")
    report = cluster.ask("GET", "/v1/data-health", outsider).json()
    assert "crm" not in json.dumps(report)
    assert not any(report["totals"].values())
    for scope in ("project=crm", f"group={group.name}"):
        assert cluster.ask("GET", f"/v1/data-health?{scope}", outsider).status_code == 403
    for node in NODES:
        # Under this name, the metrics need authentication.
        text = cluster.ask("GET", "/metrics", outsider, node, headers={"Host": "stoa.example"}).text
        assert "stoa_ready" in text
        assert not [labels for _, labels, _ in samples(text) if "crm" in str(labels) or "sales" in str(labels)]
    cluster.apply("{kind: grant, project: crm, group: shared@1, features: [a], to: ads}")
    report = group.report(outsider)
    assert [of["feature"] for of in report["problems"] + report["freshness"]] == ["a", "a"]


@pytest.mark.parametrize("level", LEVELS)
def test_rows_are_counted_once_by_status(cluster, key, level):
    group = Group(cluster, key, level, ttl="30d", on_expired="serve_last")
    unwritten = Group(cluster, key, f"{level}_unwritten")
    group.load(range(11))
    group.load(range(11, 16), OLD)
    group.define(ttl="71h")
    cluster.apply(
        f"{{kind: feature_view, project: crm, name: {level}, version: 1, entities: [person],"
        f" features: [{{group: {group.name}, feature: a}}, {{group: {unwritten.name}, feature: b}}]}}"
    )

    def counted():
        before = scrape(cluster)
        cluster.ask("POST", f"/v1/views/crm/{level}@1/read", key, json={"keys": {"id": [*range(19)]}, **LEVELS[level]})
        after = scrape(cluster)
        series = [
            {"view": f"crm/{level}@1", "group": name, "status": status}
            for name in (group.name, unwritten.name)
            for status in ("found", "missing", "expired")
        ]
        return [total(after, ROWS, **labels) - total(before, ROWS, **labels) for labels in series]

    # A hedged read counts at two nodes. A wrong count is wrong in every round.
    until("a round with exact counts", lambda: counted() == [11, 3, 5, 0, 19, 0])
    unwritten.expect("empty/no_rows")


@pytest.mark.full
def test_a_new_leader_exports_problems_while_it_waits_for_the_old_one(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.apply(CATALOG)
        Group(cluster, "", "late", freshness="1h").load(range(10), OLD)
        old = until("a leader", lambda: next((n for n in NODES if "stoa_data_unknown{" in scrape(cluster, n)), None))
        cluster.kill(old)
        until("a new leader", lambda: cluster.run("health", "--group", "crm/late@1").returncode == 3)
        assert total(scrape(cluster, *set(NODES) - {old}), "stoa_data_problems", kind="stale") == 1


@pytest.mark.full
def test_problems_beyond_the_limits_are_still_counted(tmp_path):
    features = [{"name": f"f{n}", "type": "Int8", "freshness": "1h"} for n in range(700)]
    with Cluster(tmp_path) as cluster:
        cluster.apply(CATALOG)
        for name in "xyz":
            Group(cluster, "", name, features=features)
        report = json.loads(cluster.run("health", "--json").stdout)
        assert (len(report["problems"]), report["totals"]["stale"]) == (1_000, 2_100)
        text = scrape(cluster)
        assert total(text, "stoa_data_problems", kind="stale", project="crm", owner="sales") == 2_100
        assert total(text, "stoa_data_problems", kind="stale", group="other") == 100


@pytest.mark.full
def test_freshness_follows_replacements_rollbacks_restores_splits_and_restarts(cluster, key):
    fresh, stale = (Group(cluster, key, name, freshness="26h") for name in ("kept", "replaced"))
    fresh.load(range(100))
    stale.load(range(100), OLD)
    backup = cluster.dir / "backup"
    cluster.stoa("backup", backup)
    for undo in (["rollback", stale.name, "--yes"], ["restore", backup, "--group", stale.name, "--overwrite"]):
        stale.load(range(100), options=["--replace"])
        stale.expect()
        cluster.stoa(*undo)
        stale.expect("stale/group")

    partition = re.findall(r"^│[^┆]*┆ (\d+) ", cluster.stoa("partition", "list"), re.MULTILINE)[0]
    cluster.stoa("partition", "split", partition, "--wait", "90")
    for node in NODES:
        cluster.kill(node)
        try:
            until("an incomplete report", lambda: cluster.run("health", "--group", fresh.name).returncode == 4)
            until("the problem", lambda: cluster.run("health", "--group", stale.name).returncode == 3)
        finally:
            cluster.start(node)
        cluster.stoa("status", "--wait", "90")
        fresh.expect()
        stale.expect("stale/group")


@pytest.mark.full
def test_an_erasure_is_overdue_while_a_node_is_down(tmp_path):
    with Cluster(tmp_path, config="erasure: {purge_within_s: 10}") as cluster:
        cluster.apply(CATALOG)
        Group(cluster, "", "people").load(range(10))
        cluster.kill(3)
        cluster.run("forget", "person", "id=1", "--yes", "--receipt", tmp_path / "receipt.json")
        until("the problem", lambda: total(scrape(cluster), "stoa_data_problems", kind="erasure") == 1)
        assert "`stoa forget purge`" in cluster.run("health").stdout
        cluster.start(3)
        cluster.stoa("forget", "--purge")
        until("a healthy report", lambda: cluster.run("health").returncode == 0)
