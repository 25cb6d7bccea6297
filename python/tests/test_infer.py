"""`stoa infer` and `FeatureGroup.from_frame`: the result applies, and accepts its input."""

import json
import os
import shlex
import subprocess
import sys
import uuid
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from deltalake import write_deltalake

import stoa
from stoa import _program

pytestmark = pytest.mark.filterwarnings("ignore:inferring")
NOON = datetime(2024, 3, 10, 12, tzinfo=UTC)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    """A cluster of its own, because inferred entity names could clash with those of other tests."""
    client = stoa.local(tmp_path_factory.mktemp("inferred"))
    client.apply(stoa.Project("p", owner="tests"))
    yield client
    client.stop()


def infer(*arguments, status=0):
    environment = os.environ | {"STOA_PYTHON": sys.executable}
    ended = subprocess.run([_program.PROGRAM, "infer", *arguments], env=environment, text=True, capture_output=True)
    assert ended.returncode == status, ended.stderr
    return ended


def inferred(text, *arguments, status=0):
    Path("a.csv").write_text(text)
    found = json.loads(infer("a.csv", "--json", *arguments, status=status).stdout)
    return found | {part: {one["name"]: one["type"] for one in found[part]} for part in ("keys", "features")}


def loaded(client, *arguments):
    """Follows the printed instructions. Returns the feature group."""
    ended = infer(*arguments)
    client.apply(ended.stdout)
    load = shlex.split(ended.stderr.partition("then run: stoa ")[2])
    result = _program.run(client._link.settings, load)
    assert result.status == 0, result.stderr
    return client.group(load[1])


def rows_of(group):
    return pa.Table.from_batches(group.scan()).sort_by(next(iter(group.keys))).to_pydict()


def types_of(group):
    return {one.name: one.type for one in group.features}


def test_a_csv_file_loads_without_loss(client):
    vector = np.arange(8, dtype="float32") / 7
    columns = {
        "zip": (["01234", "5"], "String", "01234"),
        "huge": ([2**70, 1], "String", str(2**70)),
        "big": ([2**62 + 1, "NULL"], "Int64", 2**62 + 1),
        "share": ([0.1 + 0.2, 1e-9], "Float64", 0.1 + 0.2),
        "amount": (["99999999999999.99", "1.5"], "Decimal128(2)", Decimal("99999999999999.99")),
        "no": ([True, ""], "Bool", True),
        "null": (["", ""], "String", None),
        "born": (["31.12.1999", ""], "Date", date(1999, 12, 31)),
        "vector": ([str(vector.tolist()), str(vector)], "FixedArray<Float32, 8>", vector.tolist()),
        "doubles": (["[0.1234567891, 2]", "[]"], "Array<Float64>", [0.1234567891, 2]),
        "seen": (["[1, 2]", "[3 4]"], "Array<Int64>", [1, 2]),
        "tags": ([["007", "b"], []], "Array<String>", ["007", "b"]),
        "nested": (['{"a": [1]}', "[1, null]"], "Json", '{"a": [1]}'),
        "release": (["1.10.2020", "2.1.2021"], "String", "1.10.2020"),
        "prefix": (["+49", "+1"], "String", "+49"),
        "hour": (["2024-03-10T12", ""], "Timestamp", NOON),
        "state": (["[draft]", "[007]"], "String", "[draft]"),
    }
    frame = pd.DataFrame({"Csv ID": [1, 2], "Event Time": NOON} | {name: one[0] for name, one in columns.items()})
    frame.to_csv("Csv Types.csv.gz")
    group = loaded(client, "Csv Types.csv.gz")
    assert (group.name, group.keys) == ("csv_types/csv_types@1", {"csv_id": "Int64"})
    assert group.features == {name: kind for name, (_, kind, _) in columns.items()}
    first = {name: values[0] for name, values in rows_of(group).items()}
    assert first == {"csv_id": 1, "event_time": NOON} | {name: value for name, (*_, value) in columns.items()}


def test_any_header_becomes_a_valid_name(client):
    headers = ["Kunden-Nr.", "Größe", "7d: #1 {x}", "名前", "a b", "A B", "a_b", 'it\'s\n"so"', "~", "x" * 70, "1e3"]
    frame = pd.DataFrame([[str(at) for at in range(len(headers))]], columns=headers)
    frame.assign(**{"Zeit (UTC)": "03/04/2024"}).to_csv("headers.csv", index=False, sep=";")
    group = loaded(client, "headers.csv", "--key=Kunden-Nr.", "--event-time=Zeit (UTC)", "--dates=day-first")
    rows = rows_of(group)
    assert [rows[name][0] for name in ("kunden_nr", *group.features)] == list(range(len(headers)))


def test_titles_units_and_totals_do_not_affect_types():
    text = "Report;;\n\nShop ID;Sales;Visits\n;EUR;count\n1;1.234;5\n2;987;6\nTotal;2.221;11\n"
    Path("a.csv").write_text(text)
    assert "specify --decimal" in infer("a.csv", status=1).stderr
    found = inferred(text, "--decimal=comma")
    assert (found["keys"], found["features"]) == ({"shop_id": "Int64"}, {"sales": "Float64", "visits": "Int64"})


def test_the_last_row_of_a_large_file_counts():
    rows = "".join(f"{at},1,1,{'x' * 500}\n" for at in range(2500))
    assert list(inferred(f"id,a,b,c\n{rows}-1,0.5,07,\n")["features"].values()) == ["Float64", "String", "String"]


def test_guesses_and_lost_rows_are_reported():
    text = "n,user_id,itemId,shop_id,date\n1,1,1,1,2024-01-01\n1,1,2,1,2024-01-01\n"
    found = inferred(text)
    assert (list(found["keys"]), found["event_time"]) == (["user_id", "itemid"], "date")
    assert found["notes"][0] == "guessed the key: user_id, itemid; set it with --key"
    assert "1 of the rows would overwrite" in inferred(text, "--key=user_id", status=3)["problems"][0]
    assert (
        "line 4: key column user_id" in inferred(text + "1,,3,1,2024-01-01\n", "--key=user_id", status=3)["problems"][0]
    )
    assert inferred(text.replace("2024", "2999"))["event_time"] is None
    assert inferred(text, "--event-time=none", "--type=n=Int8", "--unit=shop_id=s")["features"] == {
        "n": "Int8",
        "shop_id": "Timestamp",
        "date": "Date",
    }
    assert "no column nope" in infer("a.csv", "--key=nope", status=1).stderr
    Path("a.csv").write_text("1,a\n2,b\n")
    assert "add a header" in infer("a.csv", status=1).stderr


def test_a_frame_is_accepted_by_its_definition(client):
    columns = {
        "small": (np.array([255, 0], "uint8"), "Int16"),
        "unsigned": (np.array([2**64 - 1, 0], "uint64"), "Decimal128(0)"),
        "huge": ([2**70, 1], "Json"),
        "nullable": (pd.array([None, None], "Int32"), "Int32"),
        "nothing": ([None, None], "String"),
        "digits": (pd.Categorical(["1", "2"]), "String"),
        "born": ([date(2000, 1, 1), None], "Date"),
        "price": ([Decimal("1.5"), Decimal("2.125")], "Decimal128(3)"),
        "token": ([uuid.uuid4(), None], "String"),
        "raw": ([b"\xff", None], "Binary"),
        "wait": ([timedelta(1), None], "Json"),
        "vector": (list(np.ones((2, 8), "float32")), "FixedArray<Float32, 8>"),
        "doubles": (list(np.ones((2, 8))), "Array<Float64>"),
        "tags": ([["a"], []], "Array<String>"),
        "holes": ([[1, None], None], "Json"),
        "nested": ([{"a": 1}, {"a": "b"}], "Json"),
    }
    frame = pd.DataFrame({"Frame ID": [1, 2], "sold_at": NOON} | {name: one[0] for name, one in columns.items()})
    frame = frame.set_index("Frame ID")
    with pytest.warns(UserWarning, match="guessed the event time: sold_at; set it with `event_time`"):
        group = stoa.FeatureGroup.from_frame(frame, "of_frame", project="p")
    assert types_of(group) == {name: kind for name, (_, kind) in columns.items()}
    client.apply(group.entity, group)
    assert client.group(group).write(frame).rows_written == 2
    rows = rows_of(client.group(group))
    assert (rows["unsigned"][0], rows["huge"][0], rows["holes"][0]) == (2**64 - 1, str(2**70), "[1, null]")


@pytest.mark.full
def test_every_form_of_input_gives_the_same_definition():
    table = pa.table({"id": [1, 2], "ts": [NOON] * 2, "Tags": [["a"], None], "s": [{"a": 1}] * 2, "z": ["07", "8"]})
    table.to_pandas().to_parquet("parts", partition_cols=["z"])
    write_deltalake("delta", table, partition_by=["z"])
    forms = table, table.schema, table.to_pandas(), table.to_pylist(), pl.DataFrame(table), Path("parts"), "delta"
    entity = stoa.Entity("thing", keys={"id": "String"})
    for form in forms:
        group = stoa.FeatureGroup.from_frame(form, "g", project="p", entity=entity, history=True)
        assert (group.entity, group.event_time, group.history) == (entity, "ts", True)
        assert types_of(group) == {"tags": "Array<String>", "s": "Json", "z": "String"}
        with pytest.raises(stoa.InvalidInput, match="s is of type Json, which cannot be a key"):
            stoa.FeatureGroup.from_frame(form, "g", project="p", keys="s")


@pytest.mark.full
def test_a_spark_schema():
    types = pytest.importorskip("pyspark.sql.types")
    schema = types.StructType().add("id", types.DecimalType(38, 0)).add("at", types.TimestampType())
    schema = schema.add("v", types.ArrayType(types.FloatType())).add("m", types.MapType(*[types.StringType()] * 2))
    group = stoa.FeatureGroup.from_frame(schema, "g", project="p")
    assert (group.entity.keys, group.event_time) == ({"id": "Int64"}, "at")
    assert types_of(group) == {"v": "Array<Float32>", "m": "Json"}


def test_an_id_that_a_null_made_a_float_is_the_key():
    frame = pd.DataFrame({"price_per_sku": 0.5, "customer_id": [1, None, 2], "qty": [1, 2, 3]})
    frame.to_csv("guests.csv")
    for form in (frame, frame.dropna(), "guests.csv"):
        assert stoa.FeatureGroup.from_frame(form, "g", project="p").entity.keys == {"customer_id": "Int64"}
    with pytest.warns(UserWarning, match="key column customer_id"):
        stoa.FeatureGroup.from_frame(frame, "g", project="p")


def test_a_conflicting_entity_names_the_remedies(client):
    existing, frame = stoa.Entity("clash", keys={"clash_id": "Int32"}), {"clash_id": [1], "x": [2]}
    client.apply(existing)
    group = stoa.FeatureGroup.from_frame(frame, "clash", project="p")
    with pytest.raises(stoa.Conflict, match="existing Entity or a new name as entity="):
        client.apply(group.entity, group)
    for at, entity in enumerate([existing, "no_clash"]):
        group = stoa.FeatureGroup.from_frame(frame, f"clash{at}", project="p", entity=entity)
        client.apply(group.entity, group)


def test_notes_on_empty_lists_and_lost_letters():
    with pytest.warns(UserWarning, match="its lists are empty, so Array<String> is a guess"):
        stoa.FeatureGroup.from_frame(pd.DataFrame({"id": [1], "tags": [[]]}), "g", project="p")
    assert '--map "Größe=NAME"' in inferred("id,Größe\n1,2\n")["notes"][-1]
    found = inferred("id,Größe\n1,2\n", "--map", "Größe=size")
    assert list(found["features"]) == ["size"] and "--map" not in str(found["notes"])
