"""`stoa import`, on what the real packages have exported. test_rondb.py reads what comes of Hopsworks'."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from cluster import Cluster

FEAST, HOPSWORKS = ((Path(__file__).parent / f"exports/{name}.json").read_text() for name in ("feast", "hopsworks"))


def run(system, export, *more):
    command = [os.environ["STOA_PROGRAM"], "import", system, "-", *more]
    return subprocess.run(command, input=export, capture_output=True, text=True, check=False)


def left_out(done):
    return {line.split(":")[0] for line in done.stderr.splitlines() if ": skipped: " in line}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("import")) as cluster:
        yield cluster


def test_a_service_of_feast_is_read_by_its_own_keys(cluster):
    cluster.apply(run("feast", FEAST).stdout)
    cluster.stoa("plan", "--check", cluster.dir / "definitions.yaml")
    key = cluster.key("rides", "writer")
    rows = [{"city": city, "rate": rate, "seen": "2026-01-01"} for city, rate in (("Oslo", 1.5), ("Rome", 2.5))]
    assert cluster.ask("POST", "/v1/groups/rides/weather@1/write", key, json={"rows": rows}).ok
    asked = {"keys": {"from_city": "Rome", "to_city": "Oslo"}, "linearizable": True}
    got = cluster.ask("POST", "/v1/views/rides/route@1/read", key, json=asked).json()
    assert got["rows"][0]["values"] == {"from__rate": 2.5, "to__rate": 1.5}


def test_what_feast_has_is_kept_or_named():
    done = run("feast", FEAST)
    for kept in ("ttl: 2d", "event_time: seen", "FixedArray<Float32, 3>", "Array<String>", "team=Driver Performance"):
        assert kept in done.stdout
    assert "Km is renamed to km" in done.stderr and "vectorIndex" in done.stderr
    views = {"feature view archive", "feature view world", "feature service boosted", "onDemandFeatureViews boost"}
    assert left_out(done) == views | {"dataSources trips", "dataSources pushed"}


def test_offline_groups_of_hopsworks_are_kept_and_all_groups_have_history():
    done = run("hopsworks", HOPSWORKS)
    groups = [document for document in done.stdout.split("---\n") if document.startswith("kind: feature_group")]
    [offline] = [group for group in groups if "\nonline: false\n" in group]
    assert "\nname: history\n" in offline and "\nname: past\n" in done.stdout and not left_out(done)
    assert all("\nhistory: true\n" in group for group in groups)
    assert "the label bought" in done.stderr


def test_a_view_over_a_shared_store_gets_its_grants(cluster):
    view = {**json.loads(HOPSWORKS)[0], "featurestoreId": 68}
    assert "specify --project" in run("hopsworks", json.dumps(view)).stderr
    cluster.apply(run("hopsworks", json.dumps({"items": [view]}), "--project", "ads").stdout)
    assert "u_age" in cluster.stoa("describe", "ads/rank@1")


def test_expectations_become_checks_or_are_reported(cluster):
    expectations = [
        ("values_to_be_between", {"column": "price", "min_value": 0, "max_value": 99.5, "strict_min": True}),
        ("values_to_be_in_set", {"column": "end", "value_set": ["it's", None, "b"]}),
        ("values_to_not_be_null", {"column": "price", "mostly": 0.95}),
        ("value_lengths_to_be_between", {"column": "end", "min_value": None, "max_value": 4, "mostly": 0.9}),
        ("mean_to_be_between", {"column": "price", "min_value": 1}),
        ("values_to_be_null", {"column": "price", "row_condition": "id > 1"}),
        ("values_to_be_between", {"column": "id", "min_value": 0}),
    ]
    listed = [{"expectationType": f"expect_column_{kind}", "kwargs": json.dumps(of)} for kind, of in expectations]
    types = {"id": "bigint", "price": "float", "end": "string"}
    features = [{"name": name, "type": of, "primary": name == "id"} for name, of in types.items()]
    group = {"type": "cachedFeaturegroupDTO", "id": 1, "name": "items", "version": 1, "features": features}

    def imported(**suite):
        export = group | {"onlineEnabled": True, "expectationSuite": {"expectations": listed, **suite}}
        return run("hopsworks", json.dumps(export), "--project", "checked")

    done = imported(validationIngestionPolicy="STRICT")
    cluster.apply(done.stdout.replace(": id\n", ": checked_id\n"))
    cluster.stoa("plan", "--check", cluster.dir / "definitions.yaml")
    checks = json.loads(cluster.stoa("describe", "checked/items@1", "--json"))["checks"]
    assert [(one["name"], one["expression"], one["mostly"]) for one in checks] == [
        ("price_range", "price > 0 AND price <= 99.5", None),
        ("end_in_set", "\"end\" IN ('it''s', 'b')", None),
        ("price_not_null", "price IS NOT NULL", 0.95),
        ("end_length", 'length("end") <= 4', 0.9),
    ]
    assert done.stderr.count("nulls now count as passing") == 1
    assert len(left_out(done)) == 3 and "warn" not in done.stdout
    assert imported(validationIngestionPolicy="ALWAYS").stdout.count('"warn"') == 4
    assert "checks:" not in imported(runValidation=False).stdout


@pytest.fixture(scope="module")
def transformations(tmp_path_factory):
    if not (python := os.environ.get("STOA_TEST_HOPSWORKS_PYTHON")):
        pytest.skip("STOA_TEST_HOPSWORKS_PYTHON names no Python with requirements-hopsworks.txt")
    script, env = Path(__file__).with_name("hopsworks_transformations.py"), {"HOME": tmp_path_factory.mktemp("home")}
    return json.loads(subprocess.check_output([python, script], env=env))


def test_built_in_transformations_give_the_values_of_hopsworks(cluster, transformations):
    export, rows, expected = (transformations[part] for part in ("export", "rows", "expected"))
    done = run("hopsworks", json.dumps(export).replace("shop_featurestore", "goods_featurestore"))
    assert not left_out(done) and "winsorize_price_ has the defaults" in done.stderr
    cluster.apply(done.stdout)
    key = cluster.key("goods", "writer")
    assert cluster.ask("POST", "/v1/groups/goods/goods@1/write", key, json={"rows": rows}).ok
    asked = {"keys": {"id": [row["id"] for row in rows]}, "linearizable": True}
    found = cluster.ask("POST", "/v1/views/goods/goods_transformed@1/read", key, json=asked).json()["rows"]
    assert set(found[0]["values"]) == {"kept", *expected}
    for name, values in expected.items():
        wanted = [pytest.approx(value, rel=1e-12) if isinstance(value, float) else value for value in values]
        assert [row["values"][name] for row in found] == wanted, name


def test_transformations_are_converted_together_or_not_at_all(transformations):
    export = transformations["export"]
    custom = json.dumps(export).replace('"name": "winsorize"', '"name": "mine"')
    for text, why in (
        (json.dumps(export | {"transformationStatistics": None}), "lacks the min"),
        (custom, "mine is not"),
    ):
        done = run("hopsworks", text)
        assert left_out(done) == {"feature view goods@1, transformations"} and why in done.stderr
        assert "kind: feature_view" in done.stdout and "goods_transformed" not in done.stdout


def test_serving_keys_are_not_guessed():
    done = run("hopsworks", json.dumps({**json.loads(HOPSWORKS)[0], "servingKeys": None}))
    assert left_out(done) == {"feature view rank@1"} and "servingKeys" in done.stderr


def test_a_serving_key_that_hopsworks_generated_keeps_its_spelling():
    assert "twins@1: 0_id is renamed to x0_id" in run("hopsworks", HOPSWORKS).stderr
    twins = json.loads(HOPSWORKS)[-1]
    twins["servingKeys"][1]["prefix"] = "fgId_73_1_"
    assert "rondb:fgId_73_1_id=fgid_73_1_id" in run("hopsworks", json.dumps(twins)).stdout


def test_a_group_that_was_exported_without_its_features_is_named():
    rank = json.loads(HOPSWORKS)[0]
    listed = {**rank["query"]["leftFeatureGroup"], "features": []}
    done = run("hopsworks", json.dumps([listed, {**listed, "id": 99, "name": "lone"}, rank]))
    assert left_out(done) == {"feature group lone@1"} and "fs.get_feature_group(name, version)" in done.stderr


def test_another_file_is_refused():
    for system, export, why in ("feast", HOPSWORKS, "nothing"), ("hopsworks", FEAST, "nothing"), ("feast", "a", "JSON"):
        done = run(system, export)
        assert (done.returncode, done.stdout) == (1, "") and why in done.stderr


def test_the_interface_of_rondb_is_off_unless_asked_for(cluster):
    assert cluster.ask("GET", "/0.1.0/ping").status_code == 404
