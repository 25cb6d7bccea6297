"""The encoding of a variant never becomes a value: the column is refused, and its JSON text is accepted."""

import json

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa.errors import InvalidInput
from stoa.offline._delta.rows import read_rows
from stoa.offline._tables.storage import Storage
from test_delta import extract_tables, labels, run, stored

REFUSAL = "doc.* of the variant type.*to_json"
DOCUMENT = "{'a': 1, 'b': 'x'}::VARIANT"


@pytest.fixture(scope="module")
def group(define):
    return define({"x": "Int64", "doc": "Json"}, event_time="at")[0]


def rows(doc=DOCUMENT, count=1):
    return duckdb.sql(
        f"""SELECT range AS id, TIMESTAMP '2026-01-01' AS "at", 5 AS x, {doc} AS doc FROM range({count})"""
    )


def file(doc=DOCUMENT):
    """DuckDB shreds the variants of a file."""
    rows(doc).to_parquet("rows.parquet")
    return "rows.parquet"


def nested_file():
    pq.write_table(pa.table(rows(f"[{{'v': {DOCUMENT}}}]")), "nested.parquet")
    return "nested.parquet"


INPUTS = {
    "file": file,
    "nested in a file": nested_file,
    "file read by pyarrow": lambda: pq.read_table(file()),
    "file read by pandas": lambda: pd.read_parquet(file()),
    "extension type": lambda: pa.table(rows()),
    "in a struct": lambda: pa.table(rows(f"{{'v': {DOCUMENT}}}")),
    "in a map": lambda: pa.table(rows(f"MAP {{'k': {DOCUMENT}}}")),
    "long stream": lambda: rows(count=200_000).to_arrow_reader(),
}


@pytest.mark.parametrize("name", INPUTS)
def test_a_write_refuses_a_variant(group, name):
    with pytest.raises(InvalidInput, match=REFUSAL):
        group.write(INPUTS[name]())


def test_the_json_text_of_a_variant_is_written(group):
    group.write(file(f"to_json({DOCUMENT})"))
    assert json.loads(stored(group, "doc")[0]) == {"a": 1, "b": "x"}


def test_a_struct_that_only_has_the_names_of_a_variant_is_written(group):
    group.write(file("{'metadata': 'm', 'value': 1}"))
    assert json.loads(stored(group, "doc")[0]) == {"metadata": "m", "value": 1}


def test_an_unused_variant_does_not_block_a_write(define):
    group, _ = define({"x": "Int64"}, event_time="at")
    for name in ("file", "nested in a file", "extension type"):
        assert group.write(INPUTS[name](), ignore_unknown=True).rows_read == 1
    assert stored(group) == {0: 5}


@pytest.mark.full
def test_backfills_and_offline_only_groups_refuse_a_variant(define):
    features = {"x": "Int64", "doc": "Json"}
    online, _ = define(features, event_time="at", history=True)
    offline, _ = define(features, event_time="at", history=True, online=False)
    for write in (online.history.backfill, offline.write):
        for name in ("file", "extension type"):
            with pytest.raises(InvalidInput, match=REFUSAL):
                write(INPUTS[name]())


def test_inference_leaves_out_a_variant(client):
    note = "left out doc, because it is of the variant type"
    found = json.loads(run(client, "infer", file(), "--key=id", "--json").stdout)
    assert [feature["name"] for feature in found["features"]] == ["x"]
    assert any(each.startswith(note) for each in found["notes"])
    with pytest.warns(UserWarning, match=note):
        inferred = stoa.FeatureGroup.from_frame(pa.table(rows()), "rows", project="p", keys="id")
    assert [feature.name for feature in inferred.features] == ["x"]


def test_labels_in_parquet_refuse_a_variant():
    for path in (file(), nested_file()):
        with pytest.raises(InvalidInput, match=REFUSAL):
            labels(path)
    assert json.loads(labels(file(f"to_json({DOCUMENT})"))["doc"][0]) == {"a": 1, "b": "x"}


def test_labels_in_a_delta_table_have_a_variant_as_json_text():
    extract_tables("features")
    assert pa.Table.from_batches(read_rows(Storage("widened")))["anything"].to_pylist() == ["1", "1"]
