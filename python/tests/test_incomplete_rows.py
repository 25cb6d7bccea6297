"""Data health reports the rows that partial writes leave without a required feature."""

import json
import subprocess
from datetime import timedelta

import pytest

import stoa
from support import command
from test_returned_rows import now

FEATURES = {"brand": "String", "price": "Int64"}
HAS_BRAND = stoa.Check("has_brand", "brand IS NOT NULL")
LACKING = ["has_brand: Partial writes have left at least 1 row without `brand`, which check has_brand requires."]


def problems(client, group):
    try:
        output = command(client, "health", "--group", group.name, "--json")
    except subprocess.CalledProcessError as error:
        output = error.output
    return [f"{one['check']}: {one['cause']}" for one in json.loads(output)["problems"]]


@pytest.mark.full
def test_the_problem_lasts_until_the_rows_are_completed_or_deleted(client, define):
    group, _ = define(FEATURES, checks=[HAS_BRAND])
    group.write({"id": [1], "brand": ["a"]})
    group.write({"id": [1], "price": [1]})
    assert problems(client, group) == []

    group.delete([1])
    group.write({"id": [1], "price": [2]})
    assert problems(client, group) == LACKING
    group.write({"id": [2], "price": [2]})
    group.write({"id": [1], "brand": ["b"]})
    assert problems(client, group) == LACKING
    group.delete([2])
    assert problems(client, group) == []


@pytest.mark.full
def test_one_incomplete_row_of_a_large_load_is_found(client, define):
    group, _ = define(FEATURES, checks=[HAS_BRAND])
    group.write({"id": range(5000), "price": range(5000)})
    group.write({"id": range(5000), "brand": ["a"] * 5000})
    group.write({"id": range(5001), "price": range(5001)})
    assert problems(client, group) == LACKING
    features = [stoa.Feature(*feature) for feature in FEATURES.items()]
    relaxed = [stoa.Check("has_brand", "brand IS NOT NULL", mostly=0.9)]
    client.apply(stoa.FeatureGroup(group.entity, project="p", entity=group.entity, features=features, checks=relaxed))
    assert problems(client, group) == []


def test_an_expired_value_does_not_complete_a_row(client, define):
    group, _ = define(FEATURES, event_time="at", ttl="1h", checks=[HAS_BRAND])
    with pytest.warns(UserWarning, match="1 expired"):
        group.write({"id": [1], "at": [now() - timedelta(hours=2)], "brand": ["a"]})
    group.write({"id": [1], "at": [now()], "price": [1]})
    assert problems(client, group) == LACKING
