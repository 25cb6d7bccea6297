"""The shipped alert rules in a real Prometheus. Only their durations are changed, to a thirtieth."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import requests
import yaml

from cluster import NODES, REPOSITORY, Cluster, until
from data_faults import BRANDS, READ, Shop
from ports import free_ports

RULES = (REPOSITORY / "deploy/prometheus/alerts.yml").read_text()
# The other alerts are about the machine, which may be slow and has no backup.
DATA_ALERTS = "|".join(re.findall(r"alert: (\w+)\n(?:.*>-\n)?.*(?:stoa_data_|MemoryFull)", RULES))


@contextmanager
def prometheus(cluster: Cluster) -> Iterator[str]:
    seconds = {"m": 2, "h": 120}
    rules = re.sub(r"(for: |\[|offset )(\d+)([mh])\b", lambda of: f"{of[1]}{int(of[2]) * seconds[of[3]]}s", RULES)
    (cluster.dir / "alerts.yml").write_text(rules)
    targets = [f"127.0.0.1:{port}" for port in cluster.ports.values()]
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{"job_name": "stoa", "static_configs": [{"targets": targets}]}],
    }
    (cluster.dir / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
    with subprocess.Popen(["prometheus", "--log.level=warn", *options], cwd=cluster.dir) as process:
        try:
            until("Prometheus", lambda: requests.get(f"http://{address}/-/ready", timeout=60).ok)
            yield f"http://{address}"
        finally:
            process.kill()


def query(url: str, expression: str) -> list[dict[str, str]]:
    answer = requests.get(f"{url}/api/v1/query", {"query": expression}, timeout=60).json()
    return [series["metric"] for series in answer["data"]["result"]]


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("prometheus"), reason="Debian has it in the package prometheus")
def test_each_fault_fires_its_alert_and_a_healthy_run_fires_none(tmp_path):
    active = f'ALERTS{{alertname=~"{DATA_ALERTS}"}}'
    ever_fired = f'max_over_time(ALERTS{{alertname=~"{DATA_ALERTS}", alertstate="firing"}}[1h])'
    with Cluster(tmp_path) as cluster, Shop(cluster) as shop, prometheus(cluster) as url:
        shop.wait_healthy()
        until("ten scrapes", lambda: query(url, "count_over_time(stoa_freshness_target_seconds[1h]) >= 10"))
        until("no pending alert", lambda: not query(url, active))
        assert query(url, ever_fired) == []

        faults = {
            "StoaGroupStale": shop.stop_job(),
            "StoaCheckFailing": shop.prices_in_cents(),
            "StoaRowsMissing": shop.lose_keys(),
            "StoaQuotaFull": shop.fill_quota(),
        }
        until("four alerts", lambda: {alert["alertname"] for alert in query(url, ever_fired)} >= faults.keys(), 180)
        fired = query(url, ever_fired)
        assert sorted(alert["alertname"] for alert in fired) == sorted(faults)
        for alert in fired:
            fields = faults[alert["alertname"]]
            assert all(alert[name] == fields[name] for name in fields.keys() - {"kind", "reason"}), alert
            shop.wait_for(fields)

        # A restart does not make the lost keys the baseline.
        for node in NODES:
            cluster.kill(node)
        for node in NODES:
            cluster.start(node)
        problems = {alert: shop.wait_for(fields) for alert, fields in faults.items()}
        assert problems["StoaRowsMissing"]["figures"] == pytest.approx({"share": 0.88, "usual_share": 0.3}, abs=0.05)

        # Nor does a node that has seen nothing else.
        shop.read_node = 2
        rows = f'stoa_read_rows_total{{instance="127.0.0.1:{cluster.ports[2]}", group="{BRANDS}"}}'
        until("a minute of reads", lambda: query(url, f"sum({rows}) > {60 * READ}"), 300)
        assert shop.wait_for(faults["StoaRowsMissing"])["figures"]["usual_share"] == pytest.approx(0.3, abs=0.05)

        shop.repair()
        cluster.apply("{kind: project, name: lab, quota: {memory_mib: 100}}")
        shop.wait_healthy()
        until("the alerts to resolve", lambda: not query(url, active))
