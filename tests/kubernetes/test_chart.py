"""What the chart renders and refuses, without a Kubernetes cluster."""

import json
import re
import shutil
import subprocess
import tomllib

import pytest
import yaml

from chart import CHART, VARIANTS, render, settings, template
from kubernetes_cluster.tools import REPOSITORY, CommandError, run

AUTOSCALED = "serviceMonitor: {enabled: true}\ningest: {enabled: true, brokers: ['k:1'], "
INGRESS = "ingress: {enabled: true, host: stoa.example.com}\n"
JOIN = "join: {enabled: true, name: ranking, homeSeeds: ['h:1'], "
REFUSALS = {
    "minNodes: 5": "minNodes: 5 is above maxNodes, 4",
    "storage: {minSize: 1Ti}": "storage.minSize: 1Ti is above maxSize",
    "resources: {limits: {cpu: 1500m}}": "resources.limits.cpu: 1500m",
    "resources: {limits: {memory: 2G}}": "resources.requests.memory: 2Gi",
    "zones: [{name: a}, {name: b}, {name: a}]": "zones: the name a",
    "zones: [{name: a-1}, {name: b}, {name: a_1}]": "zones: the name a_1",
    "pools: {shared: {id: 1}}": "pools.shared:",
    "pools: {p: {id: 1}, q: {id: 1}}": "pools.q.id: 1 is also the id of pools.p",
    "pools: {p: {id: 1, storage: {maxSize: 1Gi}}}": "pools.p.storage.initialSize:",
    f"pools: {{{'p' * 46}: {{id: 1}}}}": "longer than 52 characters",
    "{pools: {shared_x: {id: 1}}, zones: [{name: a}, {name: x_a}, {name: c}]}": "named stoa-shared-x-a",
    "fullnameOverride: 1st": "fullnameOverride:",
    "tls: {clients: [a_b, a-b]}": "tls.clients: two Secrets would be named stoa-client-a-b",
    "tls: {caSecret: stoa-client-app}": "tls.caSecret:",
    "tls: {validity: 90s}": "tls.validity: 90s must be at least five times tls.trustDelay",
    "config: {data_dir: /x}": "config.data_dir: the chart manages this key",
    "config: {capacity: {max_nodes: 3}}": "config.capacity.max_nodes: the chart manages this key; use maxNodes",
    "config: {capacity: {keys_per_s: 1, keys_per_core_per_s: 1}}": "config.capacity: set either",
    "node: {extraEnv: [{name: POD_IP}]}": "node.extraEnv: the name POD_IP",
    "clusterId: abc": "clusterId",
    "{image: {architecture: arm64}, nodeSelector: {kubernetes.io/arch: amd64}}": "image.architecture: arm64, but",
    "backup: {enabled: true}": "backup.destination:",
    "archiver: {enabled: true, destination: /ab, extraVolumeMounts: [{name: a, mountPath: /a}]}": "archiver.dest",
    "ingress: {enabled: true}": "ingress.host:",
    "alerts: {enabled: true}": "alerts.enabled: needs serviceMonitor",
    "{alerts: {enabled: true, disabled: [Typo]}, serviceMonitor: {enabled: true}}": "no alert named Typo",
    "join: {enabled: true}": "join.name: required",
    JOIN + "}": "join.homeSecret: required",
    JOIN + "homeSecret: stoa-client-admin}": "join.homeSecret: stoa-client-admin belongs to this release",
    JOIN + "homeSecret: s, homeName: ranking}": "join.name: ranking is the name of the home cluster",
    JOIN + "homeSecret: s}\nclusterVersion: 12": "join.enabled: needs clusterVersion 13",
    "ingest: {enabled: true}": "ingest.brokers:",
    AUTOSCALED + "autoscaling: {enabled: true}}": "ingest.autoscaling.prometheusUrl:",
    AUTOSCALED + "autoscaling: {enabled: true, prometheusUrl: 'http://p', metadata: {query: up}}}": "metadata.query:",
    AUTOSCALED + "replicas: 0, autoscaling: {enabled: true, prometheusUrl: 'http://p'}}": "ingest.replicas:",
}
PEAK = "config: {capacity: {schedule: [{from: '2027-01-01', until: '2027-02-01', "
WARNINGS = {
    "zones: [{name: x-1}, {name: x-2}, {name: x-3, nodeSelector: {disk: ssd}}]": "zone x_3 names no availability zone",
    "zones: [{name: x-1}, {name: x-2}, {name: c, nodeSelector: {topology.kubernetes.io/zone: x-1}}]": "x_1 and c are",
    PEAK + "min_nodes: 2, pool: shard}]}}": "the pool shard, which does not exist",
    PEAK + "min_nodes: 9}]}}": "asks for 9 nodes, but maxNodes allows only 8",
    "config: {memory: {max_mib: 55297}}": "max_mib is above resources.limits.memory",
    "{serviceMonitor: {enabled: true}, config: {http: {metrics_readers: []}}}": "lacks prometheus",
    "rbac: {clusterRole: false}": "Karpenter may stop all",
}


def eks_warnings(values):
    output = run("helm", "install", "stoa", CHART, "--dry-run=client", "-f", VARIANTS["eks"], "-f-", stdin=values)
    return re.findall("^WARNING: .*", output, re.MULTILINE)


@pytest.fixture(scope="module", autouse=True)
def helm(need):
    need("helm")


@pytest.fixture(scope="module")
def everything(helm):
    return render("-n", "prod", "-f", VARIANTS["all"])


def pod(workload):
    return workload["spec"]["template"]["spec"]


@pytest.mark.parametrize("variant", VARIANTS)
def test_lint_passes(variant):
    assert "0 chart(s) failed" in run("helm", "lint", "--strict", CHART, "-f", VARIANTS[variant])


def test_rendering_is_deterministic():
    assert len({template("-f", VARIANTS["all"], *options) for options in ([], [], ["--is-upgrade"])}) == 1


@pytest.mark.parametrize(("values", "message"), REFUSALS.items(), ids=REFUSALS.values())
def test_inconsistent_values_are_refused_by_name(values, message):
    with pytest.raises(CommandError, match=re.escape(message)):
        template(values=values)


@pytest.mark.parametrize(("values", "message"), WARNINGS.items())
def test_likely_mistakes_get_a_warning(values, message):
    (warning,) = eks_warnings(values)
    assert message in warning


def test_corrected_values_get_no_warning():
    values = PEAK + "min_nodes: 8, pool: shared}]}, memory: {max_mib: 55296}, http: {metrics_readers: [prometheus]}}\n"
    values += "serviceMonitor: {enabled: true}\nrbac: {clusterRole: false}\n"
    values += "node: {podAnnotations: {karpenter.sh/do-not-disrupt: null}}"
    assert eks_warnings(values) == []
    rendered = template("-f", VARIANTS["eks"], values=values)
    assert "do-not-disrupt" not in rendered and "safe-to-evict" in rendered


@pytest.mark.parametrize("component", ["controller", "archiver", "ingest"])
def test_replicas_prefer_different_availability_zones(everything, component):
    spec = everything[f"Deployment/stoa-{component}"]["spec"]
    (rule,) = spec["template"]["spec"]["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    assert rule["podAffinityTerm"] == {"topologyKey": "topology.kubernetes.io/zone", "labelSelector": spec["selector"]}


def test_the_schema_names_every_invalid_value():
    invalid = {
        "replicaCount: 3": "replicaCount",
        "maxNodes: 334": "/maxNodes",
        "zones: [{name: a}]": "/zones",
        "image: {repository: 'stoa:1'}": "/image/repository",
        "storage: {maxSize: 5GB}": "/storage/maxSize",
        "upgrade: {minReady: never}": "/upgrade/minReady",
        "pools: {Ranking: {id: 1}}": "Ranking",
        "config: {raft: {heartbeat: 1}}": "heartbeat",
        "join: {homeSeeds: [no-port]}": "/join/homeSeeds/0",
        "networkPolicy: {clients: [{}]}": "/networkPolicy/clients/0",
    }
    with pytest.raises(CommandError) as error:
        template(values="\n".join(invalid))
    assert [name for name in invalid.values() if f"'{name}'" not in str(error.value)] == []


def test_the_schema_has_every_documented_configuration_key():
    reference = (REPOSITORY / "docs/reference/configuration.md").read_text()
    keys = re.findall(r"^\| `([a-z0-9_.]+)` \|", reference, re.MULTILINE)
    assert "http.login.url" in keys
    config = json.loads((CHART / "values.schema.json").read_text())["definitions"]["config"]
    for key in keys:
        schema = config
        for part in key.split("."):
            if "$ref" not in schema:
                assert part in schema["properties"], f"add config.{key} to values.schema.json"
                schema = schema["properties"][part]


def test_versions_match_the_source():
    source = (REPOSITORY / "protocol/src/wire/versions.rs").read_text()
    highest = re.search(r"const SUPPORTED_VERSIONS.* = \(\w+, (\w+)\)", source)[1]
    assert f" {highest}: u32 = {yaml.safe_load(VARIANTS['default'].read_text())['clusterVersion']};" in source
    package = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == package["version"]
    assert f"/rust:{package['rust-version']}-" in (REPOSITORY / "Dockerfile").read_text()


def test_controller_settings_and_optional_components_restart_no_node():
    destination = "--set=backup.destination=s3://b,backup.keySecret=key"
    changed = render(
        destination,
        "--set=minNodes=2,maxNodes=9,storage.minSize=1Ti,storage.maxSize=2Ti,tls.clients={x},pools.p.id=1",
        "--set=controller.paused=true,serviceMonitor.enabled=true,backup.enabled=true",
        values=JOIN + "homeSecret: s}",
    )
    assert changed["StatefulSet/stoa-shared-a"] == render(destination)["StatefulSet/stoa-shared-a"]


def test_a_pool_inherits_what_it_does_not_override(everything):
    pool, shared = everything["StatefulSet/stoa-low-latency-b"], everything["StatefulSet/stoa-shared-b"]
    assert pool["metadata"]["annotations"]["stoa.internal/first-node"] == "7002"
    assert pod(pool)["containers"][0]["resources"]["limits"] == {"cpu": 2, "memory": "8Gi"}
    assert pod(shared)["containers"][0]["resources"]["limits"] == {"cpu": 2, "memory": "2Gi"}
    assert ("tolerations" in pod(shared), "tolerations" in pod(pool)) == (True, False)
    pools = settings(everything["ConfigMap/stoa-controller"])["pools"]
    assert pools["low_latency"]["storage"] == pools["shared"]["storage"] | {"maxSize": "1Ti"}


def test_sign_in_settings_reach_the_nodes():
    def node_config(**values):
        nodes = render(values=json.dumps(values))["StatefulSet/stoa-shared-a"]
        return yaml.safe_load(nodes["spec"]["template"]["metadata"]["annotations"]["stoa.internal/config"])

    assert node_config()["tls"] == {"dir": "/etc/stoa/tls"}
    config = {
        "oidc": {"issuer": "i", "audience": "a", "keys": "k", "extra_audiences": ["b"], "assume_email_verified": True},
        "traces": {"endpoint": "https://collector", "headers": {"x-api-key": "${COLLECTOR_KEY}"}},
    }
    rendered = node_config(tls={"clientCertificates": "optional"}, config=config)
    assert rendered["tls"]["client_certificates"] == "optional"
    assert {name: rendered[name] for name in config} == config


def test_each_zone_has_a_service_that_its_certificates_cover():
    objects = render("-n", "prod", values="{zones: [{name: a}, {name: nodes}, {name: eu_1c}], pools: {p: {id: 1}}}")
    hosts = settings(objects["ConfigMap/stoa-controller"])["tls"]["hosts"]
    pods = {name: each["spec"]["template"] for name, each in objects.items() if "template" in each.get("spec", {})}
    for zone in ("a", "nodes", "eu-1c"):
        service = objects[f"Service/stoa-zone-{zone}"]["spec"]
        selector = service["selector"].items()
        selected = {name for name, each in pods.items() if selector <= each["metadata"]["labels"].items()}
        assert selected == {f"StatefulSet/stoa-{pool}-{zone}" for pool in ("shared", "p")}
        # A port named `metrics` would have every node scraped twice.
        assert [port["name"] for port in service["ports"]] == ["https"]
        assert {f"stoa-zone-{zone}{end}" for end in ("", ".prod", ".prod.svc", ".prod.svc.cluster.local")} <= set(hosts)


@pytest.mark.parametrize(
    ("version", "values", "expected"),
    [
        ("1.30.9", "", None),
        ("1.31.0-eks-a737599", "", "PreferClose"),
        ("1.34.1", "", "PreferSameZone"),
        ("1.34.1", "service: {preferSameZone: false}", None),
        ("1.34.1", "service: {preferSameZone: null}", None),
    ],
)
def test_the_service_prefers_the_callers_zone_where_kubernetes_can(version, values, expected):
    service = render("--kube-version", version, values=values)["Service/stoa"]
    assert service["spec"].get("trafficDistribution") == expected


def test_every_pod_runs_on_any_architecture_or_on_that_of_the_image():
    def selectors(values):
        objects = render("-f", VARIANTS["all"], values=values).values()
        workloads = [one for one in objects if one["kind"] in ("StatefulSet", "Deployment", "Job", "CronJob")]
        return [pod(one["spec"].get("jobTemplate", one)).get("nodeSelector", {}) for one in workloads]

    anywhere = selectors("{}")
    assert len(anywhere) > 6 and not any("kubernetes.io/arch" in one for one in anywhere)
    pinned = [one | {"kubernetes.io/arch": "arm64"} for one in anywhere]
    assert selectors("image: {architecture: arm64}") == pinned


def test_a_cloud_zone_name_pins_its_zone():
    objects = render(values="zones: [{name: eu-north-1a}, {name: rack-2, nodeSelector: {rack: '2'}}, {name: c}]")
    nodes = objects["StatefulSet/stoa-shared-eu-north-1a"]
    assert pod(nodes)["nodeSelector"] == {"topology.kubernetes.io/zone": "eu-north-1a"}
    assert pod(objects["StatefulSet/stoa-shared-rack-2"])["nodeSelector"] == {"rack": "2"}
    config = yaml.safe_load(nodes["spec"]["template"]["metadata"]["annotations"]["stoa.internal/config"])
    # The controller looks up the capacity recommendation by this label.
    label = nodes["metadata"]["labels"]["stoa.internal/zone"]
    selector = objects["Service/stoa-zone-eu-north-1a"]["spec"]["selector"]["stoa.internal/zone"]
    assert {config["zone"], config["root"][0]["zone"], label, selector} == {"eu_north_1a"}


def test_pinned_zones_have_their_availability_zones_as_aliases():
    env = pod(render("-f", VARIANTS["eks"])["StatefulSet/stoa-shared-b"])["containers"][0]["env"]
    assert {"name": "STOA_ZONE_ALIASES", "value": "eu-north-1a=a,eu-north-1b=b,eu-north-1c=c"} in env


def test_an_aws_zone_id_pins_its_zone_and_is_an_alias():
    both = "{topology.k8s.aws/zone-id: use1-az4, topology.kubernetes.io/zone: us-east-1b}"
    objects = render(values=f"zones: [{{name: use1-az1}}, {{name: b, nodeSelector: {both}}}, {{name: dc1-az1}}]")
    nodes = pod(objects["StatefulSet/stoa-shared-use1-az1"])
    assert nodes["nodeSelector"] == {"topology.k8s.aws/zone-id": "use1-az1"}
    assert {"name": "STOA_ZONE_ALIASES", "value": "us-east-1b=b,use1-az4=b"} in nodes["containers"][0]["env"]
    assert pod(objects["StatefulSet/stoa-shared-dc1-az1"])["nodeSelector"] == {"topology.kubernetes.io/zone": "dc1-az1"}


def test_explicit_aliases_replace_those_of_the_chart():
    objects = render("-f", VARIANTS["eks"], values="node: {extraEnv: [{name: STOA_ZONE_ALIASES, value: x=a}]}")
    env = pod(objects["StatefulSet/stoa-shared-b"])["containers"][0]["env"]
    assert [entry["value"] for entry in env if entry["name"] == "STOA_ZONE_ALIASES"] == ["x=a"]


@pytest.mark.parametrize(("component", "service"), [("node", "stoa-nodes"), ("controller", "stoa-controller")])
def test_metrics_are_scraped_under_argo_cds_tracking_label(everything, component, service):
    labels = everything[f"Service/{service}"]["metadata"]["labels"] | {"app.kubernetes.io/instance": "prod-stoa"}
    assert everything[f"ServiceMonitor/stoa-{component}"]["spec"]["selector"]["matchLabels"].items() <= labels.items()


def test_keda_gets_the_credentials_for_prometheus(everything):
    (trigger,) = everything["ScaledObject/stoa-ingest"]["spec"]["triggers"]
    assert trigger["authenticationRef"] == {"name": "aws", "kind": "ClusterTriggerAuthentication"}
    assert {"awsRegion": "eu-north-1", "timeout": "1000"}.items() < trigger["metadata"].items()


@pytest.mark.parametrize(
    ("values", "drain_s"),
    [("", None), (INGRESS, 30), (INGRESS + "config: {http: {drain_s: 0}}", 0), ("config: {http: {drain_s: 9}}", 9)],
)
def test_nodes_behind_an_ingress_serve_until_it_has_noticed_their_shutdown(values, drain_s):
    pod = render(values=values)["StatefulSet/stoa-shared-a"]["spec"]["template"]
    assert yaml.safe_load(pod["metadata"]["annotations"]["stoa.internal/config"])["http"].get("drain_s") == drain_s
    assert pod["spec"]["terminationGracePeriodSeconds"] == 60 + (drain_s or 0)


def test_the_eks_values_make_an_alb_connect_as_the_readiness_probe_does():
    objects = render("-f", VARIANTS["eks"], values=INGRESS)
    annotations = objects["Ingress/stoa"]["metadata"]["annotations"]
    alb = {name.removeprefix("alb.ingress.kubernetes.io/"): value for name, value in annotations.items()}
    probe = objects["StatefulSet/stoa-shared-a"]["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]
    assert alb["backend-protocol"] == alb["healthcheck-protocol"] == probe["httpGet"]["scheme"]
    assert (alb["healthcheck-path"], alb["target-type"]) == (probe["httpGet"]["path"], "ip")
    assert "-TLS13-" in alb["ssl-policy"]
    assert json.loads(alb["listen-ports"]) == [{"HTTPS": 443}]


def test_large_numbers_stay_integers():
    text = template("-f", VARIANTS["all"])
    assert "keys_per_s: 3000000000\n" in text
    assert not re.search(r"\de\+\d", text)


def test_the_controller_can_write_only_its_own_secrets(everything):
    rules = [rule for rule in everything["Role/stoa-controller"]["rules"] if "secrets" in rule["resources"]]
    clients = {f"stoa-client-{name}" for name in ("admin", "archiver", "ingest", "prometheus", "web-shop")}
    nodes = {f"stoa-{pool}-{zone}-tls" for pool in ("shared", "low-latency") for zone in "abc"}
    assert [set(rule["resourceNames"]) for rule in rules] == [{"company-ca"}, clients | nodes]
    assert rules[0]["verbs"] == ["get"]


def test_empty_client_lists_admit_only_the_release():
    objects = render(values="networkPolicy: {clients: [], httpClients: []}").values()
    (rule,) = [rule for each in objects if each["kind"] == "NetworkPolicy" for rule in each["spec"].get("ingress", [])]
    assert [peer["podSelector"]["matchLabels"]["app.kubernetes.io/instance"] for peer in rule["from"]] == ["stoa"]
    assert {port["protocol"] for port in rule["ports"] if port["port"] == 7001} == {"TCP", "UDP"}


def test_other_clusters_reach_only_the_native_port(everything):
    rules = everything["NetworkPolicy/stoa-node"]["spec"]["ingress"]
    (rule,) = [rule for rule in rules if {"ipBlock": {"cidr": "10.8.0.0/16"}} in rule["from"]]
    assert rule["ports"] == [{"port": 7001, "protocol": "UDP"}, {"port": 7001, "protocol": "TCP"}]


def test_the_join_job_is_replaced_only_when_its_pod_changes():
    def job(*options):
        (name,) = [name for name in render(*options, values=JOIN + "homeSecret: s}") if name.startswith("Job/")]
        return name

    assert job("--set=maxNodes=9") == job() != job("--set=image.tag=next")


def test_values_of_earlier_releases_still_render():
    earlier = render(values="zoneSeparation: none")
    assert render(values="{join: null, zoneSeparation: null, networkPolicy: {federation: null}}") == earlier


def test_a_parent_chart_can_enable_and_disable_the_chart(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/stoa")
    dependency = {"name": "stoa", "version": "*", "condition": "stoa.enabled"}
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    enabled, disabled = (
        run("helm", "template", "stoa", tmp_path, f"--set=stoa.enabled={value}") for value in ("true", "false")
    )
    assert enabled.replace("# Source: parent/charts/", "# Source: ") == template()
    assert not disabled.strip()


def alert_annotations(*options):
    objects = render("--set=serviceMonitor.enabled=true,alerts.enabled=true", *options)
    groups = objects["PrometheusRule/stoa-alerts"]["spec"]["groups"]
    annotations = {rule["alert"]: rule["annotations"] for group in groups for rule in group["rules"]}
    assert {"StoaNodeDown", "StoaControllerDown", "StoaControllerWarning"} <= annotations.keys()
    return annotations


@pytest.mark.parametrize("url", ["https://docs.example.com/runbook/", "http://wiki/view?page=$1&space=stoa"])
def test_every_alert_links_to_its_section_of_the_runbook(url):
    links = {name: each["runbook_url"] for name, each in alert_annotations(f"--set=alerts.runbookUrl={url}").items()}
    assert links == {name: f"{url}#{name.lower()}" for name in links}


# With --reuse-values, a release from an earlier chart lacks the key.
@pytest.mark.parametrize("options", [[], ["--set=alerts.runbookUrl=null"]], ids=["default", "missing"])
def test_no_alert_has_a_link_without_a_runbook_url(options):
    assert [name for name, each in alert_annotations(*options).items() if "runbook_url" in each] == []


def test_the_alerts_are_a_copy_of_those_for_prometheus():
    original, copy = REPOSITORY / "deploy/prometheus/alerts.yml", CHART / "files/alerts.yml"
    assert copy.read_text() == original.read_text(), f"run: cp {original} {copy}"


def test_alerts_and_worker_scaling_see_only_their_own_release(everything, need, tmp_path):
    ours, theirs = (f'job="stoa",namespace="{name}",service="stoa-nodes"' for name in ("prod", "other"))
    series = {
        f"up{{{ours}}}": 0,
        f"stoa_ready{{{theirs}}}": 0,
        'stoa_controller_leader{namespace="other",service="stoa-controller"}': 1,
        'stoa_controller_warning{namespace="prod",service="stoa-controller",reason="VolumeLost"}': 1,
    }
    for scope, source, running, lag in [
        (ours, "stoa_shop/up", 1, 5),
        (ours, "shop/prices", 0, 10),
        (ours, "shop/unselected", 1, 20),
        (theirs, "shop/prices", 1, 40),
        (ours, "shop/captured", 1, 80),
    ]:
        series[f'stoa_source_workers_max{{{scope},source="{source}"}}'] = 1 if source == "shop/captured" else 4
        series[f'stoa_source_lag_records{{{scope},source="{source}"}}'] = lag
        series[f'stoa_source_state{{{scope},source="{source}",state="running"}}'] = running
    firing = ("StoaNodeDown", "StoaControllerDown", "StoaControllerWarning")
    expected = {
        "count by (alertname) (ALERTS)": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing],
        everything["ScaledObject/stoa-ingest"]["spec"]["triggers"][0]["metadata"]["query"]: [{"value": 5}],
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{value}+0x20"} for name, value in series.items()],
        "promql_expr_test": [{"expr": q, "eval_time": "15m", "exp_samples": each} for q, each in expected.items()],
    }
    rules = json.dumps(everything["PrometheusRule/stoa-alerts"]["spec"])
    (tmp_path / "rules.yml").write_text(rules)
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    assert "SUCCESS" in run(need("promtool"), "test", "rules", tmp_path / "test.yml")
    assert "StoaReadsSlow" not in rules


def test_sigterm_during_the_start_script_stops_the_container(tmp_path):
    """As PID 1, a shell without a handler would ignore the signal and start the node."""
    (tmp_path / "data").mkdir()
    (tmp_path / "data/identity").touch()
    (tmp_path / "od").write_text("#!/bin/sh\nkill -TERM $SCRIPT_PID\n")
    (tmp_path / "od").chmod(0o755)
    script = (CHART / "files/start-node.sh").read_text().replace("/var/lib/stoa", str(tmp_path))
    env = {"POD_NAME": "stoa-0", "POD_IP": "::1", "STOA_FIRST_NODE": "2", "STOA_REMOVED": "", "PATH": str(tmp_path)}
    # The node is not on this PATH, so an attempt to start it fails.
    assert subprocess.run(["/bin/sh", "-c", f"export SCRIPT_PID=$$\n{script}"], env=env).returncode == 0


def test_the_node_pool_loses_one_machine_at_a_time_for_every_reason() -> None:
    pool = yaml.safe_load((REPOSITORY / "deploy/karpenter/node-pool.yaml").read_text())
    # Karpenter's default for a budget without `reasons`.
    default = ["Empty", "Drifted", "Underutilized"]
    budgets = pool["spec"]["disruption"]["budgets"]
    limits = {reason: budget["nodes"] for budget in budgets for reason in budget.get("reasons", default)}
    assert limits == dict.fromkeys([*default, "Unhealthy"], "1")
