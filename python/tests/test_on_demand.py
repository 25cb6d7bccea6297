"""On-demand features through definitions, reads, the CLI, training sets and backups."""

import asyncio
import json
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import stoa
from stoa._consequences import KINDS
from support import command

ENTITY = stoa.Entity("od_item", keys={"id": "Int64"})
FEATURES = [stoa.Feature("price", "Float32"), stoa.Feature("taste", "FixedArray<Float32, 2>")]
GROUP = stoa.FeatureGroup("items", project="od", entity=ENTITY, features=FEATURES, event_time="at", history=True)
VIEW = stoa.FeatureView(
    "rank",
    project="od",
    entities=[ENTITY],
    features=[GROUP],
    inputs={"budget": "Float64", "query": "FixedArray<Float32, 2>", "zip": "String"},
    on_demand=[
        stoa.OnDemandFeature("rest", 'CAST(budget -- "a}: #\n - price AS Float32)', description="Affordability"),
        stoa.OnDemandFeature("score", "dot(taste, query)"),
        stoa.OnDemandFeature("near", "zip = '10115'"),
    ],
)
INPUTS = {"budget": 10, "query": np.array([1, 10], np.float32), "zip": "10115"}
AT = datetime(2025, 1, 1, tzinfo=UTC)


@pytest.fixture(scope="module")
def view(client):
    client.apply(stoa.Project("od"), ENTITY, GROUP, VIEW)
    client.group(GROUP).write({"id": [1, 2], "at": [AT] * 2, "price": [2, 4], "taste": [[1, 2], [3, 4]]})
    return client.view(VIEW)


def test_every_form_of_a_result_has_them(view):
    answer = asyncio.run(view.get_async([1, 3], inputs=INPUTS))
    assert answer.columns == list(view.features) == ["price", "taste", "rest", "score", "near"]
    matrix = answer.to_numpy(["near", "price", "rest", "score"], dtype=np.float32, missing=-1)
    assert matrix.tolist() == [[1, 2, 8, 21], [1, -1, -1, -1]]
    assert (answer.status("rest"), answer.event_time("rest")) == (["present", "null"], [AT, None])
    for query in (np.full(2, np.nan), pd.Series([np.nan] * 3)):
        assert view.get([1, 2, 3], inputs=INPUTS | {"query": query}).to_dict()["score"] == [None] * 3


def test_series_must_have_the_index_of_the_keys(view):
    frame = pd.DataFrame({"id": [2, 1], "budget": [10, 20]})
    inputs = INPUTS | {"budget": frame.budget, "query": pd.Series({"x": 1.0, "y": 2.0})}
    assert view.get(frame, inputs=inputs).to_dict()["rest"] == [6, 18]
    ordered = frame.sort_values("id")
    for keys in (ordered, ordered.id, {"id": ordered.id}):
        with pytest.raises(stoa.InvalidInput, match="different indexes"):
            view.get(keys, inputs=inputs)


@pytest.mark.full
def test_inputs_stay_with_their_rows_across_batches(client, view, monkeypatch):
    rows = 9000
    labels = pd.DataFrame({"id": [1, 2] * (rows // 2), "at": AT, "budget": range(rows), "zip": pd.NA})
    labels["query"] = list(np.ones((rows, 2)))
    labels = labels.sample(frac=1, random_state=1)
    labels.to_parquet("labels.parquet", row_group_size=1000)
    expected = list(labels.budget - 2 * labels.id)
    assert view.get(labels, inputs=labels, timeout=60).to_dict()["rest"] == expected
    assert list(view.training_set("labels.parquet", "at", accept="label-leak").to_pandas().rest) == expected
    saved = view.training_set(labels, "at", name="saved", accept="label-leak")
    assert saved.statistics().loc["rest", "max"] == max(expected)
    assert list(client.training_set("od/saved").to_pandas().rest) == expected
    assert view.training_set(labels, "at", name="saved").report.rows == rows
    # A restore can replace the expressions of a version.
    restored = view._open().definition()
    restored["on_demand"]["features"][2]["expression"] = "zip = '20095'"
    monkeypatch.setattr("stoa.offline._training.build.authorize", lambda _, as_served=False: restored)
    with pytest.raises(stoa.Conflict, match="other on-demand features"):
        view.training_set(labels, "at", name="saved")
    client.drop_training_set("od/saved")


def test_labels_from_csv_without_rows_or_with_wrong_columns(view):
    lines = ["id,at,budget,query,zip", '1,2025-02-01,,"[1, 1]",10115', '1,2025-02-01,"","",""', "1,2025-02-01,,,"]
    Path("labels.csv").write_text("\n".join(lines))
    rows = view.training_set("labels.csv", "at").to_arrow().select(["rest", "score", "near"]).to_pylist()
    assert [list(row.values()) for row in rows] == [[None, 3, True], [None, None, False], [None, None, None]]
    assert view.training_set([], "at").to_arrow().column_names[-3:] == ["rest", "score", "near"]
    with pytest.raises(stoa.InvalidInput, match="no column budget, query, zip"):
        view.training_set({"id": [1], "at": AT}, "at")
    with pytest.raises(stoa.InvalidInput, match="both have a column score"):
        view.training_set([{"id": 1, "at": AT, "score": 1} | INPUTS], "at")


@pytest.mark.parametrize(
    ("inputs", "message"),
    [
        (None, "input budget is missing"),
        ({"budget": 1}, "input query is missing"),
        (INPUTS | {"budget": [1, 2, 3]}, "3 values for 2 rows"),
        (INPUTS | {"budget": "much"}, "'much' is not a value of type Float64"),
        (INPUTS | {"query": [1, 2, 3]}, "not a value of type FixedArray"),
        (INPUTS | {"zip": "1" * 4097}, "the limit is 4096"),
    ],
)
def test_wrong_inputs_are_refused(view, inputs, message):
    with pytest.raises(stoa.InvalidInput, match=message):
        view.get([1, 2], inputs=inputs)


@pytest.mark.parametrize(
    ("name", "expression", "message"),
    [
        ("f", "price +\n )", r"on_demand\[0\].expression: line 2, column 2 of the expression: expected a value"),
        ("f", "price + zip", "on-demand feature f, line 1, column 7 of the expression"),
        ("price", "1", "unique in the view"),
        ("id", "1", "id is a key column"),
    ],
)
def test_plan_refuses_wrong_definitions(client, view, name, expression, message):
    with pytest.raises(stoa.StoaError, match=message):
        client.plan(replace(VIEW, version=2, on_demand=[stoa.OnDemandFeature(name, expression)]))


def test_a_version_cannot_change_or_lose_its_expressions(client, view):
    for changed in (replace(VIEW, on_demand=VIEW.on_demand[1:]), replace(VIEW, inputs=None, on_demand=None)):
        with pytest.raises(stoa.StoaError, match="different definition"):
            client.apply(changed)


@pytest.mark.full
def test_commands_show_them(client, view):
    def run(*arguments):
        return json.loads(command(client, *arguments, "--json"))

    rows = run("get", view.name, "id=1,2", "--input=budget=5,", "--input=query=[1,0],[0,1]", '--input=zip=""')["rows"]
    values = [[row["features"][name]["value"] for name in ("rest", "score", "near")] for row in rows]
    assert values == [[3, 1, False], [None, 4, False]]
    assert [one["type"] for one in run("describe", view.name)["on_demand"]] == ["Float32", "Float64", "Bool"]
    assert view.name in command(client, "search", "affordability")
    above, below = (command(client, "lineage", name) for name in ("od/rank@1.score", "od/items@1.price"))
    assert "input od/rank@1.query" in above and "od/items@1.taste" in above and "price" not in above
    assert "expression od/rank@1.rest" in below and "score" not in below


def test_compare_reports_what_a_stored_difference_changes(client, view):
    client.group(GROUP).history.backfill({"id": [7], "at": [AT], "price": [3.0]})
    comparison = view.compare()
    found = {(one.feature, one.online, one.history, one.cause) for one in comparison.differences}
    assert found == {("price", None, 3, "backfill"), ("rest", None, -2, "stored_feature")}
    assert comparison.values == 3 * 5


@pytest.mark.full
def test_they_survive_export_restore_widening_and_a_restart(here):
    client, group = stoa.local(here / "data"), replace(GROUP, history=None)
    try:
        client.apply(stoa.Project("od"), ENTITY, group, VIEW)
        client.group(group).write({"id": [1], "at": [AT], "price": [2]})
        command(client, "export", "exported")
        assert any("dot(taste, query)" in file.read_text() for file in Path("exported").rglob("*.yaml"))
        command(client, "plan", "exported", "--check")
        command(client, "backup", "saved")
        client.drop("view", VIEW.full_name, accept=KINDS)
        command(client, "restore", "saved", "--overwrite")
        # This one replaces the feature group under the view.
        command(client, "restore", "saved", "--overwrite", f"--group={group.full_name}")
        client.stop()
        client = stoa.local(here / "data")
        view = client.view(VIEW)
        client.apply(replace(group, features=[stoa.Feature("price", "Float64"), FEATURES[1]]))
        client.group(group).write({"id": [2], "at": [AT], "price": [4.5]})
        assert view.get([1, 2], inputs=INPUTS, max_age=0, timeout=60).to_dict()["rest"] == [8, 5.5]
    finally:
        client.stop()
