"""Rows that change under a constant event time are refused by training sets, and `stoa infer` avoids such a time."""

import subprocess
from pathlib import Path

import pandas as pd
import pytest

import stoa
from offline_support import append, create_table, definition_of
from stoa._program import PROGRAM
from training_support import Joiner, pins_of, times, view_of

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

CREATED = pd.Timestamp("2024-01-01 10:11:12.131415", tz="UTC")
REWRITTEN = {"x": "p/g@1"}


def write(arrival, event=1, **values):
    return {"id": 1, "_event_time": event, "_arrival_time": arrival, **values}


def rewritten(joiner, here, writes, **options):
    """For a label at 100."""
    table = create_table(here, definition_of({"x": "Int8", "y": "Array<String>"}))
    append(table, writes)
    joiner(view_of(table), pins_of(table), {"id": [1], "t": times([100])}, **options)
    return joiner.report.rewritten


def test_only_the_changed_features_are_named(joiner, here):
    writes = [write(50, x=1, y=["a"]), write(150, x=2, y=["a"])]
    assert rewritten(joiner, here, writes, delay="10us") == REWRITTEN


@pytest.mark.parametrize(
    "writes",
    [
        pytest.param([write(50, x=None), write(150, x=2)], id="from null"),
        pytest.param([write(50, x=1), write(150, x=2), write(160, x=2)], id="loaded again afterwards"),
        pytest.param([write(40, x=1), write(50, x=2), write(150, x=1)], id="changed back"),
        pytest.param([write(120, x=1), write(150, x=2)], id="a label before the first load"),
        pytest.param([write(None, x=1), write(150, x=2)], id="after a backfill"),
        pytest.param([write(50, x=1), write(60, y=["a"]), write(150, x=2)], id="partial writes"),
        pytest.param([write(20, x=0), write(50, 2, x=1), write(150, 2, x=2)], id="a served row among others"),
    ],
)
def test_changes_after_the_label_are_reported(here, writes):
    assert rewritten(Joiner(None), here, writes) == REWRITTEN


@pytest.mark.parametrize(
    "writes",
    [
        pytest.param([write(150, x=1)], id="loaded late"),
        pytest.param([write(50, x=1), write(150, x=1)], id="loaded again unchanged"),
        pytest.param([write(40, x=1), write(50, x=2), write(150, x=2)], id="changed before the label"),
        pytest.param([write(50, x=1), write(150, x=2), write(160, x=1)], id="the served value again"),
        pytest.param([write(50, x=1), write(150, 140, x=2)], id="an event time that advances"),
        pytest.param([write(50, y=["a"]), write(150, x=2, y=["a"])], id="a new feature"),
        pytest.param([write(150, x=1), write(150, x=2)], id="duplicates in one load"),
        pytest.param([write(120, x=0), write(120, 2, x=1), write(150, 2, x=2)], id="a corrected load of the past"),
    ],
)
def test_honest_tables_are_quiet(here, writes):
    assert rewritten(Joiner(None), here, writes) == {}


def test_a_row_behind_a_link_is_reported(joiner, here):
    links = create_table(here / "links", definition_of({"to": "Int32"}, id=2, name="p/links@1"))
    table = create_table(here / "linked", definition_of({"x": "Int8"}))
    append(links, [write(5, id=7, to=1)])
    append(table, [write(50, x=1), write(150, x=2)])
    view = view_of(links, (table, ["to"], ""))
    view["columns"][1] |= {"links": ["to"], "round": 1}
    joiner(view, pins_of(links, table), {"id": [7], "t": times([100])})
    assert joiner.report.rewritten == REWRITTEN


def load_twice(group, view):
    """One customer churns after the labels."""
    rows = pd.DataFrame({"id": [1, 2], "created_at": CREATED, "churned": False})
    group.write(rows, ignore_unknown=True)
    labels = {"id": [1, 2], "t": times([group._open().now_us()] * 2)}
    group.history.flush()
    group.write(rows.assign(churned=[True, False]), ignore_unknown=True)
    return lambda **options: view.training_set(labels, "t", **options).to_arrow()["churned"].to_pylist()


def test_the_refusal_and_training_as_served(define):
    group, view = define({"churned": "Bool"}, event_time="created_at", history=True)
    churned = load_twice(group, view)
    with pytest.raises(stoa.Unaccepted, match=f"leakage in churned: rows of {group.name} changed .* as_served=True"):
        churned()
    assert churned(as_served=True, wait=False) == [False, False]


@pytest.mark.full
def test_an_offline_only_group_is_refused(define):
    churned = load_twice(*define({"churned": "Bool"}, event_time="created_at", history=True, online=False))
    with pytest.raises(stoa.Unaccepted, match="kept their event time"):
        churned()


@pytest.mark.full
def test_offline_writes_are_found_on_spark(define, spark):
    group, view = define({"x": "Int8"}, event_time="at", history=True, online=False)
    for x in (1, 2):
        group.write([{"id": 1, "at": CREATED, "x": x}])
    with pytest.raises(stoa.Unaccepted, match="kept their event time"):
        view.training_set(spark.sql("SELECT 1 AS id, TIMESTAMP'2024-02-01' AS t"), "t")


def test_an_inferred_group_has_no_event_time_and_does_not_leak(client):
    rows = pd.DataFrame({"id": [1, 2], "created_at": CREATED, "churned": False})
    with pytest.warns(UserWarning, match="created_at is not used as the event time.* set `event_time` to created_at"):
        group = stoa.FeatureGroup.from_frame(rows, "updated_in_place", project="p", history=True)
    view = stoa.FeatureView(group.name, project="p", entities=[group.entity], features=[group])
    client.apply(group.entity, group, view)
    assert load_twice(client.group(group), client.view(view))() == [False, False]


@pytest.mark.parametrize(
    ("column", "keys", "given", "is_used"),
    [
        ("signed_up_at", [1, 2], None, False),
        ("Registration Time", [1, 2], None, False),
        ("created_at", [1, 1], None, False),
        ("created_at", [1, 2], "created_at", True),
        ("modified_at", [1, 2], None, True),
        ("last_opened_at", [1, 2], None, True),
    ],
)
def test_inference_uses_a_creation_time_only_if_it_is_told_to(column, keys, given, is_used):
    rows = pd.DataFrame({"id": keys, column: [CREATED, CREATED + pd.Timedelta(days=1)], "x": 1})
    with pytest.warns(UserWarning, match="inferring"):
        assert bool(stoa.FeatureGroup.from_frame(rows, "g", project="p", event_time=given).event_time) == is_used


def test_the_command_explains_its_choice_and_succeeds():
    Path("a.csv").write_text("id,created_at,x\n1,2024-01-01 10:11:12,1\n")
    ended = subprocess.run([PROGRAM, "infer", "a.csv"], text=True, capture_output=True, check=True)
    assert "event_time" not in ended.stdout and "set --event-time to created_at" in ended.stderr
