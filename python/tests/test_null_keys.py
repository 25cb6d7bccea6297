"""A null key, such as a guest's customer ID, is `not_found` in reads and an error everywhere else."""

import asyncio
import csv
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import stoa
from support import Define

# Where possible, each key is what lies under a null in memory.
KEYS = {
    "Int64": 0,
    "Bool": False,
    "String": "None",
    "Binary": b"x",
    "Date": date(1970, 1, 1),
    "Timestamp": datetime(1970, 1, 1, tzinfo=UTC),
}
NULLS: list[Any] = [None, float("nan"), np.float32("nan"), Decimal("NaN"), pd.NA, pd.NaT, np.datetime64("NaT", "ns")]
NULLS += [np.ma.masked, pa.scalar(None), pa.scalar(None, pa.int64()), pa.scalar(None, pa.bool_())]


@pytest.mark.full
@pytest.mark.parametrize("kind", KEYS)
def test_every_form_of_null_is_not_found(define: Define, kind: str) -> None:
    key = KEYS[kind]
    group, view = define({"n": "Int64"}, {"id": kind, "shop": "Int64"})
    group.write({"id": [key], "shop": [1], "n": [7]})
    pair = [None, key]
    columns: list[Any] = [[null, key] for null in NULLS]
    columns += [pd.Series(pair), pd.Series(pair).convert_dtypes(), pd.Series(pair, dtype="category"), pl.Series(pair)]
    columns += [pa.array(pair), pa.array(pair).dictionary_encode(), np.ma.array([key, key], mask=[True, False])]
    for column in columns:
        keys = {"id": column, "shop": [1, 1]}
        for answer in view.get(keys, max_age=0), asyncio.run(view.get_async(keys, max_age=0)):
            assert (answer.to_dict(), answer.status("n")) == ({"n": [None, 7]}, ["not_found", "present"]), column
        with pytest.raises(stoa.InvalidInput, match="row 0, key column id"):
            group.delete(keys)
    masked = np.ma.array(np.zeros(2, "M8[ns]"), mask=True)
    for column in [*NULLS, pa.nulls(2), pl.Series([None, None]), np.full(2, np.nan), masked]:
        answer = view.get({"id": column, "shop": [1, 1]})
        assert (answer.status("n"), answer.event_time("n")) == (["not_found"] * 2, [None] * 2), column
    for rows in [(None, 1), (key, 1)], [{"id": key, "shop": None}, {"id": key, "shop": 1}]:
        assert view.get(rows, max_age=0).to_dict() == {"n": [None, 7]}
    with pytest.raises(stoa.InvalidInput, match="null"):
        group.write({"id": pair, "shop": [1, 1], "n": [8, 8]})


@pytest.mark.parametrize("kind", KEYS)
def test_an_empty_string_is_not_found_and_cannot_be_written(define: Define, kind: str) -> None:
    group, view = define({"n": "Int64"}, {"id": kind})
    group.write({"id": [KEYS[kind]], "n": [7]})
    for keys in ["", KEYS[kind]], pd.Series(["", KEYS[kind]]):
        assert view.get({"id": keys}, max_age=0).status("n") == ["not_found", "present"]
    assert view.get({"id": pa.array(["", ""])}).status("n") == ["not_found"] * 2
    with pytest.raises(stoa.InvalidInput):
        group.write({"id": [""], "n": [8]})
    with pytest.raises(stoa.InvalidInput):
        group.delete({"id": [""]})


@pytest.mark.full
@pytest.mark.parametrize("kind", ["String", "Int64"])
def test_serving_and_training_agree_on_an_empty_key(client: stoa.Client, here: Any, kind: str) -> None:
    name = f"empty_{kind.lower()}"
    entity = stoa.Entity(name, keys={"id": kind})
    stored = stoa.FeatureGroup(name, project="p", entity=entity, features=[stoa.Feature("n", "Int64")], history=True)
    guest = stoa.OnDemandFeature("guest", "id IS NULL")
    served = stoa.FeatureView(f"{name}_view", project="p", entities=[entity], features=[stored], on_demand=[guest])
    client.apply(entity, stored, served)
    client.group(stored).write({"id": ["1"], "n": [7]})
    labels = pd.DataFrame({"id": ["1", "", "2"], "at": pd.Timestamp.now("UTC") + pd.Timedelta(seconds=1)})
    view, wanted = client.view(served), {"n": [7, None, None], "guest": [False, True, False]}
    assert view.get(labels, max_age=0).to_dict() == wanted
    labels.to_parquet(here / "labels.parquet")
    labels.to_csv(here / "labels.csv", index=False, quoting=csv.QUOTE_NONNUMERIC)
    for given in labels, pl.from_pandas(labels), here / "labels.parquet", here / "labels.csv":
        assert view.training_set(given, time="at").to_arrow().select(list(wanted)).to_pydict() == wanted


def test_nulls_keep_their_rows_in_a_long_read(doubles: stoa.View) -> None:
    ids = np.where(np.arange(5000) % 3, np.arange(5000), np.nan)
    np.testing.assert_array_equal(doubles.get(ids).to_numpy()[:, 0], 2 * ids)


@pytest.mark.parametrize(
    ("keys", "why"),
    [
        (pd.Series([None, 2**53 + 1]), "row 1, key column id"),
        (pa.array([None, 2.0**24], pa.float32()), "float32 values are not exact"),
        (pd.Series([None, 2**24], dtype="Float32"), "float32 values are not exact"),
        (pd.Series([None, 2.0**24], dtype="float[pyarrow]"), "float32 values are not exact"),
        ([None, "null"], "row 1, key column id"),
        ([{"id": None}, {}], "expected one value for each"),
        ({"other": [None]}, "no column id"),
    ],
)
def test_a_null_does_not_excuse_a_malformed_key(doubles: stoa.View, keys: Any, why: str) -> None:
    with pytest.raises(stoa.InvalidInput, match=why):
        doubles.get(keys)


def test_a_guest_gets_the_products_features_of_a_chained_view(client: stoa.Client, here: Any) -> None:
    (here / "chain.yaml").write_text("""
{kind: entity, name: guest_item, keys: [{name: item, type: Int64}]}
---
{kind: entity, name: guest_taste, keys: [{name: customer, type: Int64}, {name: brand, type: Int64}]}
---
{kind: feature_group, project: p, name: guest_items, version: 1, entity: guest_item,
 features: [{name: brand, type: Int64}, {name: price, type: Float32}]}
---
{kind: feature_group, project: p, name: guest_tastes, version: 1, entity: guest_taste,
 features: [{name: score, type: Float32}]}
---
{kind: feature_view, project: p, name: guest_rank, version: 1,
 entities: [guest_item, {entity: guest_taste, keys: {brand: {feature: brand}}}],
 features: [{group: p/guest_items@1, feature: brand, hidden: true}, {group: p/guest_items@1, feature: price},
            {group: p/guest_tastes@1, feature: score}]}
""")
    client.apply(here / "chain.yaml")
    client.group("p/guest_items@1").write({"item": [5], "brand": [3], "price": [9.5]})
    client.group("p/guest_tastes@1").write({"customer": [1], "brand": [3], "score": [0.5]})
    view = client.view("p/guest_rank@1")
    assert (list(view.keys), list(view.features)) == (["item", "customer"], ["price", "score"])
    answer = view.get(pd.DataFrame({"customer": pd.array([1, None], "Int64"), "item": 5}), max_age=0)
    assert answer.to_dict() == {"price": [9.5, 9.5], "score": [0.5, None]}
    assert answer.to_numpy(missing=-1).tolist() == [[9.5, 0.5], [9.5, -1]]
    assert "brand" not in f"{answer!r} {answer.to_dict(details=True)}"
    with pytest.raises(stoa.InvalidInput, match="null"):
        client.forget("guest_item", {"item": [5, None]})
