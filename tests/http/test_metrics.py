"""Metrics count what happened, and fit the dashboard and the alerts of deploy/."""

import json
import os
import re
import shutil
import subprocess

import pytest
import yaml

from cluster import REPOSITORY, Cluster, until
from dev_cluster import DevCluster


def read_rules(path):
    return [rule for group in yaml.safe_load(path.read_text())["groups"] for rule in group["rules"]]


PROMETHEUS = REPOSITORY / "deploy/prometheus"
DASHBOARD = json.loads((REPOSITORY / "deploy/grafana/stoa.json").read_text())
RULES = read_rules(PROMETHEUS / "alerts.yml")
CONTROLLER_RULES = read_rules(REPOSITORY / "deploy/helm/stoa/files/controller-alerts.yml")
RUNBOOK = "docs/operations/runbook.md"
LEVELS = {"local": {}, "bounded": {"max_staleness_ms": 600_000}, "linearizable": {"linearizable": True}}
RANK, PRICES = "shop/rank@1", "shop/prices@1"
MORE = """
{kind: feature_view, project: shop, name: prices, version: 1, entities: [product],
 features: [{group: shop/products@1, feature: price}]}
---
{kind: source, project: shop, name: products, topic: products, format: json, group: shop/products@1}
---
{kind: feature_group, project: shop, name: stock, version: 1, entity: product, history: true, freshness: 1h,
 features: [{name: units, type: Int32}]}
---
{kind: project, name: ads, cluster: member, mirrors: [home]}
---
{kind: feature_group, project: ads, name: clicks, version: 1, entity: product, features: [{name: n, type: Int32}]}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("metrics")
    with DevCluster(directory / "member") as member, Cluster(directory) as cluster:
        member.join(cluster)
        cluster.load_example()
        cluster.apply(MORE)
        yield cluster


@pytest.fixture(scope="module")
def key(cluster):
    return cluster.key("shop", "writer")


@pytest.fixture(scope="module")
def served(cluster, key):
    """The metrics of the metadata leader after a read and a planner run, both of which add series."""

    def complete(node):
        cluster.ask("GET", f"/v1/views/{RANK}/row?product_id=1", key, node).raise_for_status()
        text = scrape(cluster, node)
        series = (
            "stoa_read_keys_total{",
            "stoa_capacity_wanted_nodes{",
            "stoa_source_state{",
            "stoa_freshness_target_seconds{",
            "stoa_mirror_lag_seconds{",
        )
        return all(one in text for one in series) and text

    return until("all series", lambda: next(filter(None, map(complete, cluster.processes)), None))


def read(cluster, key, view, ids, **options):
    return cluster.ask("POST", f"/v1/views/{view}/read", key, json={"keys": {"product_id": ids}, **options})


def write(cluster, key, ids):
    rows = [{"product_id": n, "title": "Wool scarf"} for n in ids]
    return cluster.ask("POST", "/v1/groups/shop/products@1/write", key, json={"rows": rows})


def scrape(cluster, *nodes):
    answers = [cluster.ask("GET", "/metrics", node=node) for node in nodes or cluster.processes]
    assert all(answer.ok for answer in answers)
    return "".join(answer.text for answer in answers)


def samples(text):
    for name, labels, value in re.findall(r"^(\w+)(\{.*\})? (\S+)$", text, re.MULTILINE):
        yield name, dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)


def total(text, metric, **wanted):
    return sum(value for name, labels, value in samples(text) if name == metric and wanted.items() <= labels.items())


def rise_from_now(cluster):
    before = scrape(cluster)
    return lambda metric, **labels: total(scrape(cluster), metric, **labels) - total(before, metric, **labels)


def promtool(*arguments, text=""):
    if not shutil.which("promtool"):
        pytest.skip("no promtool; Debian has it in the package prometheus")
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def dashboard_queries():
    """Those of panels and variables, as Prometheus gets them."""
    variables = DASHBOARD["templating"]["list"]
    values = {"__rate_interval": "1m", **{variable["name"]: "any" for variable in variables}}
    queries = [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
    lists = [variable["query"] for variable in variables if variable["type"] == "query"]
    queries += [re.sub(r"label_values\((.*), (\w+)\)", r"count by (\2) (\1)", query) for query in lists]
    return [re.sub(r"\$(\w+)", lambda name: values[name[1]], query) for query in queries]


def test_a_node_keeps_the_conventions_of_prometheus(served):
    promtool("check", "metrics", text=served)


def test_the_example_configuration_and_the_rules_are_well_formed():
    promtool("check", "config", "--syntax-only", PROMETHEUS / "prometheus.yml")
    promtool("check", "rules", "--lint-fatal", PROMETHEUS / "alerts.yml")


@pytest.mark.full
def test_every_alert_fires_when_it_should_and_says_what_to_do():
    tests = yaml.safe_load((PROMETHEUS / "alerts.test.yml").read_text())["tests"]
    fired = {case["alertname"] for test in tests for case in test["alert_rule_test"] if case["exp_alerts"]}
    assert fired == {rule["alert"] for rule in RULES}
    assert all(rule["annotations"]["description"] for rule in RULES)
    promtool("test", "rules", PROMETHEUS / "alerts.test.yml")


def test_every_alert_links_to_its_own_runbook_section() -> None:
    rules = RULES + CONTROLLER_RULES
    sections = re.findall(r"(?m)^### (\w+)\n\n((?:[^#\n].*\n)*)", (REPOSITORY / RUNBOOK).read_text())
    assert sorted(name for name, _ in sections) == sorted(rule["alert"] for rule in rules)
    for rule in rules:
        name, severity = rule["alert"], rule["labels"]["severity"]
        assert rule["annotations"]["runbook"] == f"{RUNBOOK}#{name.lower()}"
        parts = re.findall(r"(?m)^- (\*\*.*?:\**) \S", dict(sections)[name])
        assert parts == [f"**Impact** ({severity}):", "**Remedy:**", "**Check:**"], name


def test_the_runbook_explains_every_fault_cause(served: str) -> None:
    explained = re.findall(r"^\| `(\w+)` \| .+ \| .+ \|$", (REPOSITORY / RUNBOOK).read_text(), re.MULTILINE)
    exported = {labels["cause"] for name, labels, _ in samples(served) if name == "stoa_node_fault"}
    # A node cannot detect these two in itself.
    assert set(explained) == exported | {"unreachable", "other"}


def test_every_query_of_the_dashboard_parses(tmp_path):
    rules = [{"record": f"query_{n}", "expr": query} for n, query in enumerate(dashboard_queries())]
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", tmp_path / "rules.yml")


def test_the_metrics_labels_and_codes_that_queries_use_are_served(served):
    labels_of = {name: set(labels) for name, labels, _ in samples(served)}
    for query in dashboard_queries() + [rule["expr"] for rule in RULES]:
        metrics = set(re.findall(r"\bstoa_\w+", query))
        assert metrics <= labels_of.keys(), query
        grouped = " ".join(re.findall(r"(?:by|without) \((.*?)\)", query))
        labels = {*re.findall(r"\w+", grouped), *re.findall(r'(\w+)[=!~]+"', query)}
        assert labels <= {"job", "instance"}.union(*(labels_of[name] for name in metrics)), query
        for label, values in re.findall(r'(code|level|cause|state)[=!~]+"(.*?)"', query):
            assert all(f'{label}="{value}"' in served for value in values.split("|")), query


def test_the_metrics_reference_is_current(served):
    labels_of = {name.removesuffix("_bucket"): labels.keys() - {"le"} for name, labels, _ in samples(served)}
    table = "\n| Metric | Type | Labels | Description |\n|---|---|---|---|\n"
    for name, description, kind in sorted(re.findall(r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)", served, re.MULTILINE)):
        labels = ", ".join(f"`{label}`" for label in sorted(labels_of[name]))
        table += f"| `{name}` | {kind} | {labels} | {description} |\n"
    assert table.count("| `stoa_") == served.count("# TYPE ")
    page = REPOSITORY / "docs/reference/metrics.md"
    introduction, marker, current = page.read_text().partition("-->\n")
    if "STOA_UPDATE_DOCS" in os.environ:
        page.write_text(introduction + marker + table)
    else:
        assert current == table, "run this test with STOA_UPDATE_DOCS=1"


@pytest.mark.parametrize("level", LEVELS)
def test_reads_are_counted_by_view_and_level(cluster, key, level):
    def counted():
        rise = rise_from_now(cluster)
        for view in [RANK] * 3 + [PRICES] * 5:
            assert read(cluster, key, view, [1, 2, 99], **LEVELS[level]).json()["complete"]
        assert rise("stoa_http_requests_total", route="/v1/views/{project}/{name}/read", status="200") == 8
        reads = [rise("stoa_read_duration_seconds_count", view=view, level=level) for view in (RANK, PRICES)]
        keys = [rise("stoa_read_keys_total", view=view) for view in (RANK, PRICES)]
        print(counts := (rise("stoa_read_duration_seconds_count"), reads, keys))
        return counts

    # A slow read is hedged, and rightly counts at two nodes. A wrong count is wrong in every round.
    until("a round with exact counts", lambda: counted() == (8, [3, 5], [9, 15]))


def test_a_row_counts_once_as_written_and_at_each_replica_as_held(cluster, key):
    rise = rise_from_now(cluster)
    write(cluster, key, [100]).raise_for_status()
    assert rise("stoa_write_duration_seconds_count") == 1
    write(cluster, key, range(101, 120)).raise_for_status()
    assert rise("stoa_written_rows_total") == 20
    assert rise("stoa_log_fsync_duration_seconds_count") > 0
    until("the rows at all replicas", lambda: rise("stoa_group_rows", group="shop/products@1") == 3 * 20)


def test_refusals_are_counted_by_code_and_status(cluster):
    reader = cluster.key("shop", "reader")
    rise = rise_from_now(cluster)
    assert [write(cluster, reader, [1]).status_code for _ in range(3)] == [403] * 3
    assert [read(cluster, reader, "shop/none@1", [1]).status_code for _ in range(2)] == [404] * 2
    assert read(cluster, "", RANK, [1]).status_code == 401
    assert [rise("stoa_refusals_total", code=code) for code in ("Forbidden", "NotFound")] == [3, 2]
    assert [rise("stoa_http_requests_total", status=status) for status in ("403", "404", "401")] == [3, 2, 1]
    assert rise("stoa_written_rows_total") == 0


def test_no_key_and_nothing_else_that_a_caller_sends_is_in_the_text(cluster, key):
    row_key = 918273645546372819
    assert cluster.ask("GET", f"/v1/views/{RANK}/row?product_id={row_key}", key).ok
    for path in ("/made_up", "/v1/views/shop/made_up@1/row", f"/v1/search?q={key}", f"/v1/projects/{key}/keys"):
        cluster.ask("GET", path, key)
    text = scrape(cluster)
    assert [sent for sent in (key[:16], key[-16:], str(row_key), "made_up") if sent in text] == []


def test_replication_lag_shows_while_a_node_is_gone(cluster, key):
    def lag():
        return total(scrape(cluster, 1, 2), "stoa_replication_lag_entries")

    until("no lag", lambda: lag() == 0)
    cluster.kill(3)
    try:
        # More than all logs have so far: a new leader takes its whole log for lacked.
        for _ in range(50):
            until("a write", lambda: write(cluster, key, [1]).ok)
        until("the lag", lambda: lag() >= 50)
    finally:
        cluster.start(3)
    cluster.stoa("status", "--wait", "90")
    until("the node to catch up", lambda: lag() == 0)
