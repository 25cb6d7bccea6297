"""After a load of a Delta table, the feature group equals it, or the report and data health say how it differs."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import count

import pyarrow as pa
import pytest
from deltalake import DeltaTable, write_deltalake

import stoa
from stoa._consequences import KINDS
from stoa.errors import BadRows, InvalidInput
from support import eventually, table_problems

full = pytest.mark.full
NOW = datetime.now(UTC)
XY = {"x": "Int64", "y": "Int64"}
OFFLINE = {"history": True, "online": False}
DIFFERS = "differs from the input"
_numbers = count()

pytestmark = pytest.mark.filterwarnings("error::UserWarning:test_table_sync")


def put(mode="append", path="t", **columns):
    schema_mode = "overwrite" if mode == "overwrite" else None
    feed = {"delta.enableChangeDataFeed": "true"}
    write_deltalake(path, pa.table(columns), mode=mode, schema_mode=schema_mode, configuration=feed)
    return DeltaTable(path)


def stored(group, feature="x"):
    return {row["id"]: row[feature] for batch in group.scan() for row in batch.to_pylist()}


def trained(view, *keys, feature="x"):
    labels = {"id": list(keys), "at": [datetime.now(UTC)] * len(keys)}
    return view.training_set(labels, time="at").to_arrow()[feature].to_pylist()


@pytest.fixture
def redefine(client):
    """Each call applies another definition of the same feature group."""
    entity = stoa.Entity(f"sync{next(_numbers)}", keys={"id": "Int64"})

    def apply(features, **options):
        features = [stoa.Feature(*feature) for feature in features.items()]
        group = stoa.FeatureGroup(entity.name, project="p", entity=entity, features=features)
        client.apply(entity, replace(group, **options), accept=KINDS)
        return client.group(group)

    return apply


@full
@pytest.mark.parametrize("mode", ["replace", "changes"])
@pytest.mark.parametrize("more", [{"history": True}, OFFLINE], ids=["online", "offline"])
def test_a_lost_column_is_reported_until_it_returns(client, define, mode, more):
    group, view = define(XY, **more)
    put(id=[1, 2, 3], x=[1, 2, 3], y=[10, 20, 30])
    group.write("t", **{mode: True})
    put("overwrite", id=[1, 2], x=[4, 5])
    for dry_run in (True, False, False):
        with pytest.warns(UserWarning, match="no longer has a column for y"):
            group.write("t", dry_run=dry_run, accept="clear-features", **{mode: True})
        assert ["a column for y" in one for one in table_problems(client, group)] == [True] * (not dry_run)
    assert trained(view, 1, 3, feature="y") == [10 if mode == "changes" else None, None]
    put("overwrite", id=[1, 2], x=[4, 5], y=[40, 50])
    group.write("t", **{mode: True})
    assert (trained(view, 1, 2, 3, feature="y"), table_problems(client, group)) == ([40, 50, None], [])


@full
@pytest.mark.parametrize("successor", ["table", "application"])
def test_a_column_can_move_to_another_writer(client, define, successor):
    group, _ = define(XY)
    put(id=[1, 2, 3], x=[1, 2, 3], y=[10, 20, 30])
    group.write("t", changes=True)
    table = put("overwrite", id=[1, 2, 3], x=[1, 2, 3])
    with pytest.warns(UserWarning, match="load the table once with neither option"):
        group.write("t", changes=True)
    if successor == "table":
        put(path="u", id=[1, 2], y=[11, 21])
        group.write("u", changes=True)
    else:
        group.write({"id": [1, 2], "y": [11, 21]})
        table.delete("id = 1")
        with pytest.warns(UserWarning, match="1 removed key may still have values"):
            group.write("t", changes=True)
        group.write("t")
    assert table_problems(client, group) == []
    table.delete("id < 3")
    group.write("t", changes=True, max_shrink=1)
    assert (stored(group), stored(group, "y")) == ({1: None, 2: None, 3: 3}, {1: 11, 2: 21, 3: 30})


@full
def test_a_replacement_reports_that_it_clears_a_column_that_moved_to_another_writer(client, define):
    group, _ = define(XY)
    put(id=[1], x=[1], y=[10])
    group.write("t", replace=True)
    put("overwrite", id=[1], x=[2])
    group.write("t")
    group.write({"id": [1], "y": [11]})
    group.write("t", changes=True)
    assert (stored(group, "y"), table_problems(client, group)) == ({1: 11}, [])
    with pytest.warns(UserWarning, match="no longer has a column for y"):
        group.write("t", replace=True, accept="clear-features")
    assert (stored(group, "y"), len(table_problems(client, group))) == ({1: None}, 1)


@full
@pytest.mark.parametrize(
    ("remedy", "more"),
    [({"replace": True}, {}), pytest.param({}, {}, marks=full), pytest.param({"replace": True}, OFFLINE, marks=full)],
    ids=["replace", "keep", "offline"],
)
def test_changes_report_the_deletes_that_merges_have_missed(client, define, remedy, more):
    group, view = define({"x": "Int64"}, **more)
    put(id=[1, 2, 3], x=[1, 2, 3])
    group.write("t", changes=True)
    table = put("overwrite", id=[1, 2, 3], x=[4, 5, 6])
    group.write("t")
    assert group.write("t", changes=True).warning is None
    table.delete("id = 3")
    group.write("t")
    put(id=[4], x=[7])
    group.write("t")
    for _ in range(2):
        with pytest.warns(UserWarning, match="keys that were deleted from the table"):
            group.write("t", changes=True)
        assert len(table_problems(client, group)) == 1
    group.write("t", **remedy)
    assert (group.write("t", changes=True).warning, table_problems(client, group)) == (None, [])
    assert (trained(view, 3)[0] if more else stored(group).get(3)) == (None if remedy else 6)


@full
@pytest.mark.parametrize("cause", ["renamed column", pytest.param("older version", marks=full)])
def test_a_refused_sync_is_a_failed_load(client, define, cause):
    group, _ = define(XY)
    put(id=[1], x=[1], y=[10])
    put(id=[2], x=[2], y=[20])
    group.write("t", changes=True)
    put("overwrite", id=[1], x=[1], z=[10])
    with pytest.raises(InvalidInput):
        group.write("t", changes=True, **({"table_version": 0} if cause == "older version" else {}))
    assert (group.loads()[0].outcome, group.loads()[0].mode) == ("failed", "changes")
    assert table_problems(client, group, "load")[0].startswith("The last load, of t, failed")
    group.write("t", changes=True, map={"z": "y"})
    assert table_problems(client, group, "load") == []


@full
def test_keys_are_deleted_unless_another_writer_has_values_for_them(client, redefine):
    table = put(id=[1, 2, 3], x=[1, 2, 3])
    redefine({"x": "Int64"}).write("t", changes=True)
    group = redefine(XY)
    group.write({"id": [2], "y": [20]})
    table.delete("id = 1")
    assert "get null" not in str(group.write("t", changes=True))
    table.delete("id = 2")
    assert "get null" in str(group.write("t", changes=True))
    assert (stored(group), stored(group, "y"), table_problems(client, group)) == ({2: None, 3: 3}, {2: 20, 3: None}, [])


@full
@pytest.mark.parametrize("more", [{}, OFFLINE], ids=["online", "offline"])
def test_skipped_rows_are_written_once_a_check_is_relaxed(client, redefine, more):
    def define(limit):
        return redefine({"x": "Int64"}, checks=[stoa.Check("plausible", f"x < {limit}")], **more)

    group, table = define(100), put(id=[1, 2, 3], x=[1, 2, 3])
    group.write("t", changes=True)
    table.update({"x": "150"}, predicate="id = 2")
    with pytest.warns(UserWarning, match="has 1 invalid row,"):
        group.write("t", changes=True, on_bad="skip")
    put(id=[4], x=[4])
    for rows in (1, 0):
        with pytest.warns(UserWarning, match="has 1 invalid row,"):
            assert group.write("t", changes=True).rows_read == rows
    assert len(table_problems(client, group)) == 1
    group = define(1000)
    assert [group.write("t", changes=True).rows_written for _ in range(2)] == [4, 0]
    assert table_problems(client, group) == []
    assert more or stored(group) == {1: 1, 2: 150, 3: 3, 4: 4}


@full
def test_a_row_from_the_future_is_written_once_its_time_has_come(define):
    group, _ = define({"x": "Int64"}, event_time="at")
    valid_from = datetime.now(UTC) + timedelta(seconds=30)
    put(id=[1, 2, 3], x=[1, 2, 3], at=[NOW - timedelta(1), valid_from + timedelta(minutes=5), NOW + timedelta(1)])
    with pytest.warns(UserWarning, match="has 2 invalid rows"):
        group.write("t", changes=True, on_bad="skip")
    eventually(lambda: datetime.now(UTC) > valid_from + timedelta(seconds=1))
    for rows in (3, 0):
        with pytest.warns(UserWarning, match="has 1 invalid row,"):
            assert group.write("t", changes=True, on_bad="skip").rows_read == rows
    assert stored(group) == {1: 1, 2: 2}


@full
def test_deleting_a_row_with_an_invalid_time_removes_the_earlier_values(define):
    group, _ = define({"x": "Int64"}, event_time="at")
    put(id=[1, 2, 3], x=[1, 2, 3], at=[NOW] * 3)
    group.write("t", changes=True)
    table = put("overwrite", id=[1, 2, 3], x=[4, 2, 3], at=[NOW, NOW + timedelta(1), None])
    with pytest.warns(UserWarning, match="has 2 invalid rows"):
        group.write("t", changes=True, on_bad="skip")
    assert stored(group) == {1: 4, 2: 2, 3: 3}
    table.delete("id > 1")
    assert group.write("t", changes=True, max_shrink=1).rows_removed == 2
    assert stored(group) == {1: 4}


@full
def test_a_newer_check_does_not_hide_a_skipped_row(redefine):
    table = put(id=[1, 2, 3], x=[500, 2, 3])
    redefine({"x": "Int64"}).write("t", changes=True)
    group = redefine({"x": "Int64"}, checks=[stoa.Check("plausible", "x < 100")])
    for key, value in [(2, 200), (1, 1)]:
        table.update({"x": f"CASE WHEN id = {key} THEN {value} ELSE x + 1 END"}, predicate=f"id IN ({key}, 3)")
        with pytest.warns(UserWarning, match="has 1 invalid row,"):
            group.write("t", changes=True, on_bad="skip")


@full
def test_skipped_events_are_reported_until_a_replacement(client, redefine):
    def define(limit):
        total, check = stoa.Aggregate("total", "sum", of="x", window="7d"), stoa.Check("plausible", f"x < {limit}")
        return redefine({"x": "Int64"}, event_time="at", aggregates=[total], event_id="none", checks=[check])

    table = put(id=[1, 1], x=[1, 150], at=[NOW] * 2)
    for limit in (100, 1000):
        with pytest.warns(UserWarning, match="aggregates lack 1 invalid row.*once with --replace"):
            define(limit).write("t", changes=True, on_bad="skip")
        write_deltalake("t", pa.table(table.scan()), mode="overwrite")
    group = define(1000)
    assert group.write("t", replace=True).rows_written == 2
    assert table_problems(client, group) == []


@full
@pytest.mark.parametrize("more", [{}, OFFLINE], ids=["online", "offline"])
def test_mostly_judges_the_table(redefine, more):
    def counts(**options):
        [result] = group.write("t", changes=True, **options).checks
        return result["failed"], result["checked"]

    put(id=range(100), x=range(100), y=range(100))
    redefine(XY, **more).write("t", changes=True)
    group = redefine(XY, checks=[stoa.Check("has_x", "x IS NOT NULL", mostly=0.98)], **more)
    put(id=[100, 101], x=[None, 1], y=[1, 1])
    assert counts(dry_run=True) == counts() == counts() == (1, 102)
    table = put(id=[102, 103], x=[None, 1], y=[1, 1])
    table.update({"y": "2"}, predicate="id IN (0, 100)")
    assert counts() == (2, 104)
    table.delete("id < 10")
    with pytest.raises(BadRows, match="failed for 2 of 94 rows"):
        counts()
    table.delete("id = 100")
    assert counts() == (1, 93)


@full
@pytest.mark.parametrize("more", [{"history": True}, OFFLINE], ids=["online", "offline"])
def test_a_named_replacement_runs_again_if_its_name_was_reused(define, more):
    group, view = define({"x": "Int64"}, **more)
    a, b = {"id": [1, 2], "x": [1, 2]}, {"id": [1], "x": [10]}
    repeats = [group.write(rows, replace=True, name="nightly").loaded_before for rows in (a, a, b, a, a)]
    assert (repeats, trained(view, 1, 2)) == ([False, True, False, False, True], [1, 2])
    group.write(b, replace=True, name="correction")
    with pytest.warns(UserWarning, match=f"{DIFFERS}: this load applies only once"):
        group.write(a, replace=True, name="nightly")
    assert trained(view, 1, 2) == [10, None]


@full
def test_a_named_merge_warns_if_its_name_was_reused(define):
    group, _ = define({"x": "Int64"})
    for value in (1, 1, 2):
        group.write({"id": [1], "x": [value]}, name="nightly")
    with pytest.warns(UserWarning, match=f"{DIFFERS}: this load applies only once"):
        group.write({"id": [1], "x": [1]}, name="nightly")
    assert stored(group) == {1: 2}
