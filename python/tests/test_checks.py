"""Checks on loads, frames and backfills."""

import json
import subprocess
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import stoa
from stoa._load_job import LoadJob, Part
from stoa._program import PROGRAM
from stoa.errors import BadRows, Conflict, InvalidInput
from support import another, command, eventually, variables

RANGE = stoa.Check("price_range", "price BETWEEN 0 AND 99.9")
BRAND = stoa.Check("has_brand", "brand IS NOT NULL", mostly=0.9)
CHEAP = stoa.Check("cheap", "price < 50", on_failure="warn")
FEATURES = [stoa.Feature("price", "Float32"), stoa.Feature("brand", "String")]
OFFLINE = {"history": True, "online": False}
full = pytest.mark.full


@pytest.fixture
def shop(client):
    """Defines the test's feature group, or changes it."""
    entity = stoa.Entity(f"c{uuid4().hex}", keys={"id": "Int64"})

    def define(*checks, features=FEATURES, by=client, **more):
        group = stoa.FeatureGroup(entity.name, project="p", entity=entity, features=features, checks=checks, **more)
        by.apply(entity, group)
        return by.group(group)

    return define


def rows(count, cents=0, unbranded=0, price=1.0):
    """The last rows have prices in cents, and the first ones no brand."""
    prices, brands = [price] * (count - cents) + [4321.0] * cents, [None] * unbranded + ["a"] * (count - unbranded)
    return pa.table({"id": range(count), "price": prices, "brand": pa.array(brands, pa.string())})


def parquet(table, name="rows.parquet"):
    pq.write_table(table, name)
    return name


def stored(group, feature="price"):
    return {row["id"]: row[feature] for row in group.scan().to_arrow().to_pylist()}


def results(report):
    return [(one["checked"], one["failed"], one["outcome"]) for one in report.checks]


def refused(write, source, why, **options):
    with pytest.raises(BadRows, match=why) as raised:
        write(source, **options)
    assert "4321" not in str(raised.value)
    return raised.value.report


@pytest.fixture(params=["frame", "file", pytest.param("stream", marks=full), pytest.param("spark", marks=full)])
def source(request):
    if request.param == "spark":
        spark = request.getfixturevalue("spark_cluster")
        return lambda table: spark.read.parquet(
            str(Path(parquet(table, f"{uuid4()}.parquet")).absolute())
        ).repartitionByRange(2, "id")
    return {"frame": lambda table: table, "file": parquet, "stream": pa.Table.to_reader}[request.param]


@pytest.mark.parametrize("count", [100, 2000])
def test_a_failing_row_is_invalid_and_mostly_judges_the_whole_input(shop, source, count):
    group, tenth = shop(RANGE, BRAND), count // 10
    for dry_run in (True, False):
        report = refused(group.write, source(rows(count, 2)), "fails check price_range", dry_run=dry_run)
        assert results(report) == [(count, 2, "failed"), (count, 0, "passed")]
        why = f"has_brand failed for {tenth + 1} of {count} rows"
        refused(group.write, source(rows(count, 0, tenth + 1)), why, on_bad="skip", dry_run=dry_run)
    assert not stored(group)
    report = group.write(source(rows(count, 2, tenth, 99.9)), on_bad="skip")
    assert results(report) == [(count, 2, "failed"), (count, tenth, "passed")]
    assert (report.rows_bad, len(report.bad), set(stored(group))) == (2, 2, set(range(count - 2)))
    if count > 1000:
        assert [[one["failed"] for one in load.checks] for load in group.loads()] == [
            [2, tenth],
            [0, tenth + 1],
            [2, 0],
        ]


@pytest.mark.parametrize("more", [{}, pytest.param(OFFLINE, marks=full)], ids=["online", "offline"])
def test_a_replacement_that_fails_a_check_replaces_nothing(shop, source, more):
    group = shop(RANGE, BRAND, **more)
    group.write(source(rows(10)), replace=True)
    for on_bad in ("abort", "skip"):
        report = refused(
            group.write, source(rows(9, 1)), "price_range .* nothing was replaced", replace=True, on_bad=on_bad
        )
        assert len(report.bad) == 1
    refused(group.write, source(rows(8).drop(["brand"])), "has_brand failed for 8 of 8", replace=True)
    assert results(group.loads()[0]) == [(8, 0, "passed"), (8, 8, "failed")]
    assert group.write(rows(7), replace=True).replaced == {"rows_before": 10, "rows_after": 7}


def test_warnings_nan_and_partial_writes(shop):
    group = shop(RANGE, BRAND, CHEAP)
    with pytest.warns(UserWarning, match="check cheap failed for 1 of 2 rows"):
        report = group.write({"id": [1, 2], "price": [60.0, None]})
    assert results(report) == [(2, 0, "passed"), (0, 0, "skipped"), (2, 1, "warned")]
    refused(group.write, pa.table({"id": [1, 2], "price": [float("nan"), float("inf")]}), "2 of 2 rows are invalid")
    group.delete({"id": [2]})
    assert stored(group) == {1: 60}


def test_the_command_line_judges_its_files_together(client, shop):
    group = shop(RANGE, BRAND, CHEAP)
    few, many = parquet(rows(10, 0, 5, 60.0), "few.parquet"), parquet(rows(90), "many.parquet")
    arguments = [PROGRAM, "load", group.name, few, "--json"]
    alone = subprocess.run(arguments, env=variables(client), capture_output=True, check=False)
    assert (alone.returncode, json.loads(alone.stdout)["checks"][1]["outcome"]) == (1, "failed")
    assert "warning: check cheap failed for 10 of 100 rows" in command(client, "load", group.name, few, many)
    assert "check has_brand failed for 5 of 10 rows (mostly: 0.9)" in command(client, "loads", group.name)
    assert "has_brand: brand IS NOT NULL (mostly: 0.9)" in command(client, "describe", group.name)


def test_a_repeated_load_writes_the_rows_that_a_removed_check_had_rejected(client, shop):
    group, file = shop(RANGE), parquet(rows(100, 30))
    command(client, "load", group.name, file, "--on-bad=skip")
    command(client, "load", shop().name, file, "--on-bad=skip")
    assert len(stored(group)) == 100


def test_a_load_of_events_applies_once_whatever_becomes_of_its_checks(shop):
    counted = {"event_id": "none", "aggregates": [stoa.Aggregate("events", "count", window="1d")]}
    group, first, second = shop(**counted), parquet(rows(2, 1), "1.parquet"), parquet(rows(3, 1), "2.parquet")
    group.write(first)
    assert shop(RANGE, **counted).write(first).loaded_before
    assert group.write(second, on_bad="skip").rows_bad == 1
    with pytest.raises(InvalidInput, match="have changed since its first run"):
        shop(**counted).write(second)
    assert stored(group, "events") == {0: 2, 1: 2}
    refused(shop(BRAND, **counted).write, {"id": [1], "price": [1.0]}, "has_brand")


def test_a_check_that_is_added_during_a_replacement_stops_the_switch(shop):
    group = shop()
    with LoadJob(group, {"replace": True}, input="rows") as job:
        part = job.token.write([rows(10, 1)], 0)
        shop(RANGE)
        with pytest.raises(Conflict, match="has not applied the current checks"):
            job.finish([part])
    assert not stored(group)


@full
def test_a_check_that_is_added_during_an_offline_replacement_stops_the_commit(shop, monkeypatch):
    group = shop(**OFFLINE)
    with monkeypatch.context() as patch, pytest.raises(Conflict, match="nothing was replaced"):
        patch.setattr("stoa.offline._writes.offline_write._Load._check_shrink", lambda *_: shop(RANGE, **OFFLINE))
        group.write(rows(10, 1), replace=True)
    assert group.write(rows(3), replace=True).replaced == {"rows_before": 0, "rows_after": 3}


def test_a_replacement_needs_the_results_of_its_checks(shop):
    group = shop(BRAND)
    with LoadJob(group, {"replace": True}, input="rows") as job:
        job.token.write([rows(10, 0, 10)], 0)
        with pytest.raises(InvalidInput, match="results of its checks are missing"):
            job.finish([Part.of_rows(10)])
    assert not stored(group)


def test_a_partial_write_fails_a_check_that_its_own_features_make_false(shop):
    both = stoa.Check("both", "price < 100 AND brand IS NOT NULL")
    either = stoa.Check("either", "price < 0 OR brand IS NOT NULL")
    negated = stoa.Check("negated", "NOT (price > 100 OR brand IS NULL)")
    report = shop(both, either, negated).write(rows(3, 1).drop(["brand"]), on_bad="skip")
    assert results(report) == [(3, 1, "failed"), (0, 0, "skipped"), (3, 1, "failed")]


def test_the_write_call_of_feast_writes_no_row_if_one_fails(shop):
    group = shop(RANGE)
    native, write = group._open(), (["price"], [list(range(50))], [(1, 0, [1.0])] * 49 + [(1, 0, [4321.0])])
    with pytest.raises(InvalidInput, match="row 49, feature price: fails check price_range"):
        native.put(*write)
    assert not stored(group)
    shop()
    native.put(*write)
    assert len(stored(group)) == 50


def test_an_open_handle_follows_changes_of_the_checks(client, shop):
    group = shop(RANGE)
    with another(client) as other:
        shop(by=other)
        assert group.write(rows(1, 1)).rows_written == 1
        shop(RANGE, by=other)

    def is_refused():
        try:
            group.write(rows(1, 1))
        except BadRows:
            return True

    eventually(is_refused)


def test_a_checked_feature_can_be_widened_but_is_dropped_only_with_its_checks(shop):
    wide, dropped = stoa.Feature("price", "Float64"), replace(FEATURES[1], dropped=True)
    shop(RANGE, BRAND)
    group = shop(RANGE, BRAND, features=[wide, FEATURES[1]])
    assert results(group.write(rows(2, 1, price=99.9), on_bad="skip"))[0] == (2, 1, "failed")
    with pytest.raises(InvalidInput, match="`brand` is dropped; remove the check too"):
        shop(RANGE, BRAND, features=[wide, dropped])


def test_a_skipped_change_keeps_its_key_and_a_removal_is_not_checked(shop):
    group = shop(RANGE, stoa.Check("has_price", "price IS NOT NULL"))
    write_deltalake("t", rows(3).drop(["brand"]), configuration={"delta.enableChangeDataFeed": "true"})
    group.write("t", changes=True)
    # Because of this other writer, the removal sets the price to null and deletes nothing.
    group.write([{"id": 2, "brand": "a"}])
    DeltaTable("t").update({"price": "4321.0"}, predicate="id = 1")
    DeltaTable("t").delete("id = 2")
    refused(group.write, "t", "price_range", changes=True)
    assert group.write("t", changes=True, on_bad="skip").rows_bad == 1
    assert stored(group) == {0: 1, 1: 1, 2: None}


@full
def test_backfills_are_checked_but_refills_are_not(shop, source):
    group, at = shop(RANGE, BRAND, history=True), datetime.now(UTC)
    refused(group.history.backfill, source(rows(10, 1)), "price_range", at=at)
    refused(group.history.backfill, source(rows(20, 0, 3)), "has_brand", at=at, on_bad="skip")
    report = group.history.backfill(source(rows(10, 1, 1)), at=at, on_bad="skip")
    assert results(report) == results(group.loads()[0]) == [(10, 1, "failed"), (10, 1, "passed")]
    shop(stoa.Check("expensive", "price > 5"), history=True).history.refill()
    assert stored(group) == dict.fromkeys(range(9), 1)


def test_a_large_amount_that_exceeds_its_cap_by_a_cent_is_rejected(shop):
    features = [stoa.Feature("spent", "Decimal128(2)"), stoa.Feature("cap", "Decimal128(4)")]
    group, cap = shop(stoa.Check("within_cap", "spent <= cap"), features=features), Decimal("1000000000000000.01")
    group.write({"id": [1], "spent": [cap], "cap": [cap]})
    with pytest.raises(stoa.StoaError, match="within_cap"):
        group.write({"id": [1], "spent": [cap + Decimal("0.01")], "cap": [cap]})
    assert stored(group, "spent") == {1: cap}
