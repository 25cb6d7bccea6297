"""Reading a history by period, and using it as labels."""

import json
import os
import random
import re
import subprocess
from contextlib import closing
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import DAY_US, append, create_table, definition_of
from spark_support import from_spark
from stoa.errors import Conflict, InvalidInput
from stoa.offline._archive.retention import apply_retention
from stoa.offline._engines.duckdb import DuckDB
from stoa.offline._erasure.forget import _labels_have
from stoa.offline._queries.history_query import HistoryQuery
from stoa.offline._tables.pins import Pin
from support import command, python_with_older_package
from test_aggregates import NOW
from test_backfill import table_of
from test_history_event_ids import NOW_US, events
from test_history_event_ids import orders as orders
from test_history_switches import END, KEYS, WITH_LOADS, random_table, switch


def day(number):
    return datetime(2024, 3, number, tzinfo=UTC)


def column(group, name, *period, **options):
    return group.history.read(*period, **options).to_arrow()[name].to_pylist()


def select(table, start, end, spark=None):
    """Returns rows of a time, a key and the features, and the counts."""
    if spark:
        from stoa.offline._engines.spark import Spark
    with closing(Spark(spark) if spark else DuckDB()) as engine:
        found = HistoryQuery(engine, Pin.of(table), start, end).run(table.spec.features)
        values = ", ".join(f"_value_{one.position}" for one in table.spec.features)
        time = engine.microseconds("_event_time")
        return engine.fetch(f"SELECT {time}, _key_0, {values} FROM {found.relation} ORDER BY 1, 2"), found


@pytest.fixture(scope="module")
def daily(define):
    group, view = define({"x": "Int32", "y": "Bool"}, event_time="at", history=True)
    group.write([{"id": 1, "at": day(n), "x": n, "y": None if n == 2 else True} for n in (3, 1, 2, 4)])
    return group, view


def test_writes_of_one_key_and_time_merge_as_in_the_store(joiner):
    draw, table = random.Random(0), create_table("t", definition_of(dict.fromkeys("xyz", "Int64")))
    writes = []
    for _ in range(500):
        values = {name: draw.choice([1, 2, None]) for name in draw.choice(["x", "y", "xy", ""])}
        place = {"id": draw.randrange(9), "_event_time": draw.randrange(20), "_sequence": draw.choice([0, 0, 1, -1])}
        writes.append(place | (values or {"_deleted": True}))
    append(table, writes)
    state = {}
    for row in sorted(writes, key=lambda row: row["_sequence"] % 2**64):
        place = row["_event_time"], row["id"]
        state[place] = {} if "_deleted" in row else state.get(place, {}) | row
    state = {place: row for place, row in sorted(state.items()) if row and 3 <= place[0] < 17}
    rows, found = select(table, 3, 17, joiner.spark)
    assert rows == [(*place, *map(row.get, "xyz")) for place, row in state.items()]
    assert found.unwritten == {at: sum(name not in row for row in state.values()) for at, name in enumerate("xyz")}
    assert found.corrected == sum(
        any(
            one[name] != row.get(name)
            for one in writes
            for name in {*"xy"} & {*one}
            if (one["_event_time"], one["id"]) == place
        )
        for place, row in state.items()
    )
    assert select(table, 30, 40, joiner.spark)[0] == []


@pytest.mark.full
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 8))])
def test_rows_across_switches_are_those_that_training_sees(seed):
    table, expected = random_table(seed, WITH_LOADS)
    values = {divmod(at, len(KEYS)): value for at, value in enumerate(expected[False])}
    rows = select(table, 1, 33)[0] + select(table, 33, END)[0]
    assert len(set(rows)) == len(rows) and all(values[time, key] == x for time, key, x in rows)
    # A switch, every ten steps, changes values without a row.
    changes = {(t, key, x) for (t, key), x in values.items() if t % 10 and x not in (None, values[t - 1, key])}
    assert changes and changes <= set(rows)


def test_a_replacement_removes_only_rows_that_are_dated_after_it():
    table = create_table("t", definition_of({"x": "Int64"}))
    append(table, [{"id": 1, "_event_time": at, "_arrival_time": 1, "x": at} for at in (4, 5)])
    switch(table, "replace", 5, [{"id": 2, "_event_time": at, "x": at} for at in (3, 6)])
    assert select(table, 0, 9)[0] == [(3, 2, 3), (4, 1, 4), (6, 2, 6)]


def test_files_of_other_periods_are_not_read():
    table = create_table("t", definition_of({"x": "Int64"}))
    append(table, [{"id": 1, "_event_time": at * 40 * DAY_US, "x": at} for at in range(3)])
    for file in table.files:
        if "1970-02" not in file.path:
            table.storage.delete(file.path)
    assert select(table, 1, 80 * DAY_US)[0] == [(40 * DAY_US, 1, 1)]


@pytest.mark.full
def test_a_table_in_object_storage_is_read(s3):
    table = create_table("s3://stoa/table", definition_of({"x": "Int64"}))
    append(table, [{"id": 1, "_event_time": at, "x": at} for at in (1, 2, 2)])
    switch(table, "replace", 9, [{"id": 1, "_event_time": at, "x": 7} for at in (2, 3)])
    assert select(table, 0, 3)[0] == [(1, 1, 1), (2, 1, 7)]


@pytest.mark.full
def test_a_period_is_half_open_in_every_spelling(daily):
    group, _ = daily
    assert column(group, "x") == [1, 2, 3, 4]
    for start, end in [
        (day(2), datetime(2024, 3, 4)),
        ("2024-03-02", "2024-03-04T01:00:00+01:00"),
        (date(2024, 3, 2), pd.Timestamp("2024-03-04 09:00", tz="Asia/Tokyo")),
        (np.datetime64("2024-03-02"), int(day(4).timestamp())),
        ("2024-03-02 00:00:00 UTC", "2024-03-03T00:00:00.000001Z"),
        (NOW - day(1) - timedelta(hours=6), f"{(NOW - day(3)) // timedelta(hours=1) - 6}h ago"),
    ]:
        assert column(group, "x", start, end, wait=False) == [2, 3]
    assert column(group, "x", day(2), day(2), wait=False) == []


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *(({"start": time}, "expected a time") for time in ("soon", "", "03/04/2024", "2024", 30, pd.NaT)),
        ({"start": day(3), "end": day(2)}, "is after end"),
        ({"columns": ["z"]}, "no feature z, only x, y"),
        ({"rename": {"z": "a"}}, "the columns are id, at, x, y"),
        ({"rename": {"x": "id"}}, "no other column has"),
    ],
)
def test_mistakes_are_refused(daily, options, message):
    with pytest.raises(InvalidInput, match=message):
        daily[0].history.read(**options)


@pytest.mark.full
def test_every_format_keeps_the_types(define):
    values = {"Int8": 1, "Int64": 2**60 + 1, "Float32": 0.5, "Bool": True, "String": "a", "Date": date(2020, 1, 1)}
    values |= {"Decimal128(2)": Decimal("1.25"), "Array<Int32>": [1], "FixedArray<Float32, 2>": [1.0, 2.0]}
    group, view = define({f"f{at}": kind for at, kind in enumerate(values)}, history=True)
    empty = group.history.read().to_arrow()
    group.write({"id": [1, 2]} | {f"f{at}": [value, None] for at, value in enumerate(values.values())})
    rows, served, names = group.history.read(), view.get([1, 2]), list(view.features)
    assert empty.column_names == ["id", "_event_time", *names] and empty.schema == rows.to_arrow().schema
    assert pa.table(rows).select(names) == served.to_arrow() and rows.to_polars().shape == (2, 11)
    pd.testing.assert_frame_equal(rows.to_pandas()[names], served.to_pandas())
    rows.to_parquet("rows.parquet")
    pd.testing.assert_frame_equal(pd.read_parquet("rows.parquet"), rows.to_pandas())


@pytest.mark.full
def test_own_rows_as_labels_need_other_names_and_an_earlier_cutoff(client, daily, recwarn):
    group, view = daily
    with pytest.raises(InvalidInput, match=re.escape("rename={'x': 'label_x', 'y': 'label_y'}")):
        view.training_set(group.history.read(), "at")
    labels = group.history.read(day(2), rename={"x": "label_x", "y": "label_y"})
    frame = view.training_set(labels, "at", strictly_before=True, name="own").to_pandas()
    assert (list(frame.label_x), list(frame.x), frame.label_y.dtype) == ([2, 3, 4], [1, 2, 3], "boolean")
    pd.testing.assert_frame_equal(client.training_set("own").to_pandas(), frame)
    client.drop_training_set("own")
    view.training_set(labels, "at", as_served=True, wait=False)
    assert not [one for one in recwarn if one.category is UserWarning]
    labels.to_parquet("own.parquet")
    for form in (labels, labels.to_pandas(), "own.parquet"):
        with pytest.raises(stoa.Unaccepted, match="3 of 3 labels .* own time.*strictly_before=True") as refusal:
            view.training_set(form, "at", wait=False)
        assert len(refusal.value.consequences) == 1
    assert len(view.training_set(group.history.read(day(9), columns=[]), "at", delay="1s").to_arrow()) == 0


@pytest.mark.full
def test_own_rows_of_a_snapshot_are_known_from_their_source(define):
    group, view = define({"x": "Int8"}, event_time="at", history=True)
    group.history.backfill({"id": range(20), "at": [day(1)] * 20, "x": range(20)})
    labels = group.history.read(columns=[])
    with pytest.raises(stoa.Unaccepted, match="own row.*strictly_before=True"):
        view.training_set(labels, "At", wait=False)
    with pytest.raises(stoa.Unaccepted, match="own row.*leave it out of current_values"):
        view.training_set(labels, "at", current_values=[group], wait=False)


@pytest.mark.full
def test_an_output_name_of_another_format_is_refused(client, daily, here, capfd):
    group, view = daily
    with pytest.raises(subprocess.CalledProcessError):
        command(client, "history", "read", group.name, "--to=out.csv")
    assert "always Parquet" in capfd.readouterr().err and not os.path.exists("out.csv")
    (here / "labels.csv").write_text("id,t,x\n1,2024-03-09,7\n")
    arguments = "training-set", view.name, "labels.csv", "--time=t", "--map", "x=label_x"
    with pytest.raises(subprocess.CalledProcessError):
        command(client, *arguments, "--to=out.csv")
    assert "a name that ends in .parquet" in capfd.readouterr().err and not os.path.exists("out.csv")
    command(client, *arguments, "--to=out.parquet")
    assert pq.read_table("out.parquet", columns=["label_x", "x"]).to_pylist() == [{"label_x": 7, "x": 4}]


@pytest.mark.full
def test_exports_are_recorded_for_erasure_receipts(client, define):
    group, _ = define({"history_item": "Int64"}, {"history_buyer": "Int64"}, event_time="at", history=True)
    _, items = define({"price": "Int64"}, {"history_item": "Int64"}, history=True)
    group.write([{"history_buyer": 1, "at": day(n), "history_item": n} for n in (1, 2, 3)])
    options = [
        "--start=2024-03-02",
        "--end=2024-03-03",
        "--column=history_item",
        "--rename=at=t",
        "--to=a.parquet",
        "--json",
    ]
    assert json.loads(command(client, "history", "read", group.name, *options))["rows"] == 1
    assert pq.read_table("a.parquet").to_pylist() == [{"history_buyer": 1, "t": day(2), "history_item": 2}]
    items.training_set(group.history.read(), "at").to_parquet("b.parquet")
    recorded = client._link.connection().training_exports()
    listed = [os.path.basename(one["path"]) for one in recorded if group.entity in one["entities"]]
    assert listed == ["a.parquet", "b.parquet"]


@pytest.mark.full
def test_a_named_set_remembers_whose_history_its_labels_are(client, define):
    group, view = define({"history_item": "Int64"}, {"history_payer": "Int64"}, event_time="at", history=True)
    _, items = define({"price": "Int64"}, {"history_item": "Int64"}, history=True)
    group.write([{"history_payer": 1, "at": day(1), "history_item": 1}])
    items.training_set(group.history.read(rename={"history_payer": "who"}), "at", name="paid")
    client.training_set("paid").to_parquet("again.parquet")
    [export] = [one for one in client._link.connection().training_exports() if group.entity in one["entities"]]
    assert export["path"].endswith("again.parquet") and len(export["entities"]) == 2
    [saved] = [one for one in client.training_sets() if one.name == "p/paid"]
    assert _labels_have(saved.storage, ["history_payer"]) and not _labels_have(saved.storage, ["other"])

    command(client, "drop", "view", view.name, "--yes")
    command(client, "drop", "group", group.name, "--yes")
    with pytest.warns(UserWarning, match="erasure receipts .* will not list .*later.parquet") as caught:
        client.training_set("paid").to_parquet("later.parquet")
    assert caught[0].filename == __file__
    client.drop_training_set("paid")


def test_current_values_of_the_labels_own_aggregates_are_a_leak(orders):
    group, view = orders()
    group.history.backfill(events(1, 2))
    with pytest.raises(stoa.Unaccepted, match="leakage.*leave it out of current_values"):
        view.training_set(group.history.read(columns=[]), "at", strictly_before=True, current_values=[group])


def test_the_command_refuses_an_older_package(client, here, monkeypatch, capfd):
    monkeypatch.setenv("STOA_PYTHON", python_with_older_package(here))
    with pytest.raises(subprocess.CalledProcessError):
        command(client, "history", "read", "p/any@1", "--to=a.parquet")
    assert "has an older one" in capfd.readouterr().err


@pytest.mark.full
def test_an_event_id_is_in_one_period_only(orders):
    group, _ = orders()
    group.history.backfill(events(3, 4, 4) + events(1, days=90))
    group.write(events(0, 1, 2, 3) + events(2, days=5), name="live")
    group.history.refill()
    cut = NOW - timedelta(3.5)
    assert (column(group, "order", None, cut), column(group, "order", cut)) == ([4], [3, 2, 1, 0])
    assert column(group, "order", None, NOW - timedelta(80)) == []
    with pytest.raises(InvalidInput, match="total is an aggregate"):
        group.history.read(columns=["total"])


@pytest.mark.full
def test_equal_events_without_ids_survive_every_kind_of_copy(client, orders):
    (group, _), (heir, _) = orders(event_id=None), orders(event_id=None)
    group.history.backfill(events(6))
    group.history.undo_backfill(table_of(group).state.backfills[0].block)
    group.history.backfill(events(4, 4))
    group.history.refill()
    group.write(events(1, 1), name="live")
    assert column(group, "order") == [4, 4, 1, 1]
    group.write(events(2), name="mistake")
    group.rollback()
    assert column(group, "order") == [4, 4, 1, 1]
    command(client, "rebuild", group.name)
    assert column(group, "order") == [4, 4, 1, 1]
    group.write(events(1, 1, 0), replace=True)
    heir.history.backfill(group.name)
    assert column(group, "order") == column(heir, "order") == [4, 4, 1, 1, 0]
    heir.history.refill()
    assert column(heir, "order") == [4, 4, 1, 1, 0]


@pytest.mark.full
@pytest.mark.parametrize("online", [True, False])
def test_corrections_rollbacks_and_schema_changes(client, online):
    entity = stoa.Entity("history_read", keys={"id": "Int64"})
    definition = stoa.FeatureGroup(
        f"read_{online:d}",
        project="p",
        entity=entity,
        features=[stoa.Feature("x", "Int8")],
        event_time="at",
        history=True,
        online=online,
    )
    client.apply(entity, definition)
    group = client.group(definition)
    group.write({"id": [1, 1], "at": [day(1), day(2)], "x": [1, 2]}, name="first")
    client.apply(replace(definition, features=[stoa.Feature("x", "Int32"), stoa.Feature("y", "String")]))
    assert column(group, "y") == [None, None]
    group.write({"id": [1], "at": [day(2)], "x": [999], "y": ["a"]}, name="correction")
    with pytest.warns(UserWarning, match="1 of 2 rows were written more than once"):
        rows = group.history.read()
    assert rows.to_arrow()["x"] == pa.chunked_array([[1, 999]], "int32") and "1 written without: y" in repr(rows)
    group.rollback()
    group.delete([1])
    assert column(group, "x") == [1, 2]


@pytest.mark.full
def test_gaps_and_retention_are_refused(client):
    entity = stoa.Entity("history_read", keys={"id": "Int64"})
    late = stoa.FeatureGroup(
        "read_late", project="p", entity=entity, features=[stoa.Feature("x", "Int8")], event_time="at"
    )
    client.apply(entity, late)
    group = client.group(late)
    group.write({"id": [1], "at": [NOW], "x": [3]})
    client.apply(replace(late, history=True))
    with pytest.raises(Conflict, match="has a gap"):
        group.history.read()
    assert "1 row\n  gap until" in repr(group.history.read(accept_gaps=True))
    group.history.accept_gaps()
    group.history.backfill({"id": [1, 1, 1], "at": [day(1), day(2), NOW], "x": [1, 2, 3]})
    apply_retention(table_of(group), DAY_US, NOW_US + 1)
    with pytest.raises(InvalidInput, match="retention has removed") as refused:
        group.history.read()
    assert column(group, "x", str(refused.value).split()[-3]) == [3]


@pytest.mark.full
def test_spark_returns_the_same_rows(spark, orders):
    group, _ = orders()
    group.history.backfill(events(1, 2, 2, 3))
    group.write(events(0, 1), replace=True)
    frame = group.history.read(end=NOW, rename={"x": "a b"}, spark=spark)
    assert from_spark(frame) == group.history.read(end=NOW, rename={"x": "a b"}).to_arrow()
    assert frame.history_report.rows == 3


@pytest.mark.full
def test_spark_rows_serve_as_labels(spark, daily):
    group, view = daily
    labels = group.history.read(day(2), columns=["x"], rename={"x": "label", "at": "_event_time"}, spark=spark)
    rows = from_spark(view.training_set(labels, "_event_time", strictly_before=True)).to_pydict()
    assert (rows["label"], rows["x"]) == ([2, 3, 4], [1, 2, 3])
    with pytest.raises(stoa.Unaccepted, match="own time"):
        view.training_set(labels, "_event_time")
