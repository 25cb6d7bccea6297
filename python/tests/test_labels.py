"""Null keys, label files and exports."""

import bz2
import gzip
from datetime import UTC, datetime
from pathlib import Path
from uuid import UUID

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from offline_support import append, create_table, definition_of
from stoa import _program
from stoa._file_options import LabelFile
from stoa.offline._tables.storage import Storage
from stoa.offline._training.duckdb_job import join_labels
from stoa.offline._training.labels import open_labels
from training_support import pins_of, view_of

NOON = datetime(2024, 3, 10, 12, tzinfo=UTC)
BIG = 2**62 + 1


def view_with(key="Int64", **inputs):
    return {"name": "p/v@1", "keys": [("id", key)], "columns": [], "on_demand": {"inputs": inputs, "features": []}}


def keys_of(labels):
    return pa.concat_tables(labels.keys_and_times())["_key_0"].to_pylist()


@pytest.mark.parametrize(
    ("kind", "keys", "expected"),
    [
        ("Int64", [None, BIG], [None, BIG]),
        ("Int64", [np.nan, BIG], [None, BIG]),
        ("Int64", [np.nan, 7.0], [None, 7]),
        ("Int64", [pd.NA, BIG, "7"], [None, BIG, 7]),
        ("Int8", [pd.NA, pd.NA], [None, None]),
        ("String", ["", np.nan, "a"], ["", None, "a"]),
        ("Timestamp", [pd.NaT, NOON], [None, NOON]),
    ],
)
def test_null_keys_are_kept(here, kind, keys, expected):
    for given in ({"id": keys, "t": NOON}, pd.DataFrame({"id": pd.Series(keys, dtype=object), "t": NOON})):
        labels = open_labels(given, view_with(kind), "t", here)
        saved = open_labels(pl.DataFrame(next(labels.stored_parts())), view_with(kind), "t", here)
        assert keys_of(labels) == keys_of(saved) == expected


def test_a_malformed_key_after_a_null_names_its_row(here):
    for keys in ([None, "1", "x"], [None, 1, "x"], [np.nan, 1.0, 1.5]):
        with pytest.raises(stoa.InvalidInput, match="row 2 of the labels, column id"):
            keys_of(open_labels({"id": keys, "t": NOON}, view_with(), "t", here))


def read(content, view=None, **options):
    """`content` is that of a CSV file, or a path."""
    if not isinstance(content, Path):
        Path("labels.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    file = LabelFile(str(content) if isinstance(content, Path) else "labels.csv", options)
    labels = open_labels(file, view or view_with(), "t", Path.cwd())
    keys_of(labels)
    return pa.concat_tables(labels.parts())


PLAIN = "id,t,basket,y\n1,2024-03-13,1234.5,0.5\n2,2024-03-04,987,2\n"
FORMS = {
    "German": "ID;T;Basket;y\n1;13.03.2024;1.234,50;0,5\n2;04.03.2024;987;2\n",
    "American": 'id,t,basket,y\n1.0,3/13/2024,"$1,234.50",.5\n2.0,3/4/2024,$987,2\n',
    "title and total": "Report,,,\n\n" + PLAIN.replace("\n2,", "\n,,,\n2,") + "Total,,2221.5,all\n",
    "repeated header": PLAIN.replace("\n2,", "\nid,t,basket,y\n2,"),
    "sep line": "sep=|\r\n" + PLAIN.replace(",", "|").replace("\n", "\r\n"),
    "padded": PLAIN.replace(",", ", "),
    "UTF-16": PLAIN.replace(",", "\t").encode("utf-16"),
    "gzip": gzip.compress(PLAIN.encode()),
    "zstd": pa.compress(PLAIN.encode(), "zstd", asbytes=True),
}


@pytest.fixture(scope="module")
def baskets(define):
    return define({"basket": "Float64", "y": "Float64"}, event_time="t")


@pytest.mark.filterwarnings("ignore:labels.csv")
@pytest.mark.parametrize("form", FORMS)
def test_a_file_means_the_same_as_in_a_load(baskets, form):
    ids, times, amounts, targets = read(FORMS[form], view_with(basket="Float64")).to_pydict().values()
    assert (ids, [(time.month, time.day) for time in times]) == ([1, 2], [(3, 13), (3, 4)])
    group, view = baskets
    assert group.write("labels.csv").rows_read == 2
    assert view.get(ids).to_dict() == {"basket": amounts, "y": targets} == {"basket": [1234.5, 987], "y": [0.5, 2]}


@pytest.mark.parametrize(
    ("content", "message", "options", "expected"),
    [
        ("id;t;y\n1;2024-03-10 12:00;1.234\n", 'column y: .*decimal="point" or comma', {"decimal": "comma"}, 1234),
        ("id,t,y\n1,10/03/2024 12:00,1\n", 'dates="day-first"', {"dates": "day-first"}, 1),
        ("user,t,y\n1,2024-03-10 12:00,1\n", 'map={"COLUMN": "id"}', {"map": {"user": "id"}}, 1),
        ("id,t,y\n1,2024-03-10 12:00,Москва\n".encode("cp1251"), "`encoding`", {"encoding": "cp1251"}, "Москва"),
    ],
)
def test_a_refusal_names_the_option_that_resolves_it(content, message, options, expected):
    with pytest.raises(stoa.InvalidInput, match=f"^labels.csv: .*{message}"):
        read(content)
    assert read(content, **options).to_pylist() == [{"id": 1, "t": NOON, "y": expected}]


def test_other_columns_get_a_type_only_if_it_loses_nothing():
    columns = {
        "": (["0", "1"], "int64"),
        "flag": (["TRUE", "0"], "bool"),
        "answer": (["yes", "no"], "string"),
        "count": ([str(BIG), "NA"], "int64"),
        "score": (["1", "NaN"], "double"),
        "third": (["0.33333333333333333333", "-inf"], "double"),
        "mixed": ([str(BIG), "0.5"], "decimal128(38, 1)"),
        "phone": (["+4915112345", "7"], "string"),
        "price": (["$5", "€6"], "string"),
        "day": (["2024-01-01", ""], "date32[day]"),
        "local": (["2024-01-01 10:00:00.5", "2024-01-01"], "timestamp[us]"),
        "zoned": (["2024-01-01T10:00:00Z", "2024-01-01 10:00:00-01:00"], "timestamp[us, tz=UTC]"),
        "list": (["[1]", "[]"], "string"),
        "empty": (["", ""], "string"),
        "long": (["x" * 70_000, ""], "string"),
        "budget": (["1", "2"], "int64"),
        "items": (["1.0", ""], "double"),
    }
    frame = pd.DataFrame({name: values for name, (values, _) in columns.items()}).assign(id=["", "NA"], t="2999-01-01")
    table = read(frame.to_csv(index=False), view_with(budget="Float32", items="Int8"))
    assert {name: str(table[name].type) for name in columns} == {name: kind for name, (_, kind) in columns.items()}
    assert table.select(["id", "count"]).to_pydict() == {"id": [None, None], "count": [BIG, None]}
    for text in ("03/04/2024", "1.2.10", "5 Market 12", "3,17", "2024-01-01 10:00:00.123456789"):
        with pytest.warns(UserWarning, match="column y: read as String"):
            assert read(f'id,t,y\n1,2024-01-01,"{text}"\n')["y"].to_pylist() == [text]


def other_column(delimiter, values, **options):
    rows = [("id", "t", "y"), *(("1", "2024-01-01", f'"{value}"') for value in values)]
    return read("\n".join(map(delimiter.join, rows)), **options)["y"].to_pylist()


def test_plain_values_need_no_option():
    assert other_column(",", ["1.234", "987"]) == other_column(";", ["1,234", "987"]) == [1.234, 987]
    assert other_column(";", ["0.125", "1.234"]) == [0.125, 1.234]
    with pytest.warns(UserWarning, match="column build"):
        table = read("id,t,y,build\n1,2024-01-01,1.234,1.234.567\n1,2024-01-01,987,\n")
    assert table["y"].to_pylist() == [1.234, 987]
    assert other_column(",", ["+49", "+1"]) == ["+49", "+1"]
    assert read('id,t,y\n1,2024-01-01,""\n')["y"].to_pylist() == [None]
    assert read("id,t,y\n1,2024-01-01,1.10\n", view_with(y="Decimal128(2)"))["y"].to_pylist() == [1.1]


@pytest.mark.parametrize(
    ("delimiter", "text", "option", "meaning", "parsed"),
    [
        (",", "1.10.2020", "dates", "day-first", datetime(2020, 10, 1).date()),
        (",", "13/01/2020", "dates", "day-first", datetime(2020, 1, 13).date()),
        (",", "101,102", "decimal", "point", 101102),
        ("\t", "3,17", "decimal", "comma", 3.17),
        (";", "1.234.567", "decimal", "comma", 1234567),
    ],
)
def test_formatted_text_is_parsed_only_on_request(delimiter, text, option, meaning, parsed):
    with pytest.warns(UserWarning, match=f'read as String.*{option}="{meaning}"'):
        assert other_column(delimiter, [text]) == [text]
    assert other_column(delimiter, [text], **{option: meaning}) == [parsed]


@pytest.mark.parametrize("hour", ["T12", " 12", "T12Z", "T14+02", "T07-05:00"])
def test_times_without_minutes(hour):
    other = NOON if len(hour) > 3 else NOON.replace(tzinfo=None)
    assert read(f"id,t,y\n1,2024-03-10{hour},2024-03-10{hour}\n").to_pylist() == [{"id": 1, "t": NOON, "y": other}]


def test_a_trailing_unnamed_column_is_kept():
    assert read("id,t,,\n1,2024-03-10 12:00,,5\n").to_pylist() == [{"id": 1, "t": NOON, "": 5}]
    with pytest.warns(UserWarning, match="unnamed column"):
        assert read("id,t,,\n1,2024-01-01,4,5\n").column_names == ["id", "t"]


def test_a_first_or_last_label_without_a_time_is_not_skipped():
    for rows, line in ((",,1\na,2024-01-01,0", 2), ("a,2024-01-01,0\n,,1", 3), ("a,2024-01-01,0\nb,,", 3)):
        with pytest.raises(stoa.InvalidInput, match=f"line {line}: column t"):
            read(f"id,t,y\n{rows}\n", view_with("String"))


def test_invalid_rows_are_errors_and_skipped_lines_are_reported():
    for row, message in (("1,,1", "column t"), ("x,2024-01-01,1", "column id"), ("1,2024-01-01,1,5", "4 fields")):
        with pytest.raises(stoa.InvalidInput, match=f"line 3: {message}"):
            read(f"id,t,y\n1,2024-01-01,0\n{row}\n")
    with pytest.warns(UserWarning, match="skipped line 3"):
        assert len(read("id,t,y\n1,2024-01-01,0\nTotal,,0\n")) == 1
    assert read("id,t,y\n").to_pydict() == {"id": [], "t": [], "y": []}


PARTS = {"zip=007/a.csv": "id;t;y\n1;2024-01-01;1.234\n", "zip=8/b.csv": "Y;id;t\n0,5;2;2024-01-01\n", "_SUCCESS": ""}


def test_the_parts_of_a_directory_are_read_together(here):
    for name, text in PARTS.items():
        Storage("run=1").write(name, text.encode())
    table = read(Path("run=1"), view_with(y="Float64"))
    assert table.drop_columns("t").to_pydict() == {"id": [1, 2], "y": [1234, 0.5], "zip": ["007", "8"]}
    Path("labels.csv.bz2").write_bytes(bz2.compress(PLAIN.encode()))
    assert read(Path("labels.csv.bz2")) == read(PLAIN)


@pytest.mark.full
def test_a_directory_on_s3(s3, here):
    for name, text in PARTS.items():
        Storage(s3.url("parts")).write(name, text.encode())
    assert open_labels(s3.url("parts/"), view_with(y="Float64"), "t", here).to_pandas()["y"].tolist() == [1234, 0.5]
    with pytest.warns(UserWarning, match="guessed the key: id"):
        group = stoa.FeatureGroup.from_frame(s3.url("parts"), "g", project="p")
    assert [one.type for one in group.features] == ["Date", "Float64", "String"]
    with pytest.raises(stoa.NotFound):
        open_labels(s3.url("absent"), view_with(), "t", here)


def test_strings_and_numbers_in_parquet_are_parsed_as_in_a_load():
    view, path = view_with(basket="Float64", plain="Int8"), Path("labels.parquet")
    pd.DataFrame({"user": [1, None], "t": [5, 6], "Basket": ["1.234", "987"], "plain": ["1", "2"]}).to_parquet(path)
    with pytest.raises(stoa.InvalidInput, match='column Basket: .*decimal="point"'):
        read(path, view, map={"user": "id"})
    with pytest.raises(stoa.InvalidInput, match='unit={"t": "s"}'):
        read(path, map={"user": "id"})
    first = read(path, view, map={"user": "id"}, decimal="comma", unit={"t": "s"}).to_pylist()[0]
    assert first == {"id": 1, "t": datetime.fromtimestamp(5, UTC), "Basket": 1234, "plain": "1"}


def test_a_uuid_in_parquet_is_a_string_key(here):
    key = UUID(int=2**127 + 1)
    duckdb.sql(f"SELECT UUID '{key}' AS id, TIMESTAMP '2024-03-10' AS t, '[1]'::JSON AS doc").write_parquet("l.parquet")
    labels = open_labels("l.parquet", view_with("String"), "t", here)
    assert keys_of(labels) == [str(key)]
    assert labels.to_pandas()["doc"].tolist() == ["[1]"]


def test_an_export_has_the_types_of_to_pandas(here, monkeypatch):
    values = {"Int64": BIG, "Int8": 1, "Bool": True, "Timestamp": NOON, "Date": NOON.date(), "String": "a"}
    values |= {"Array<Int64>": [BIG], "FixedArray<Float32,2>": [0.5, 1], "Float32": 0.5}
    table = create_table(here / "t", definition_of({f"f{at}": kind for at, kind in enumerate(values)}))
    append(table, [{"id": 1, "_event_time": 0} | {f"f{at}": value for at, value in enumerate(values.values())}])
    frame = pd.DataFrame({"id": [1, 2], "t": pd.Timestamp(NOON).tz_convert("Asia/Tokyo"), "y": [True, False]}).assign(
        order=pd.array([BIG, None], "UInt64"),
        full=pd.array([1, 2], "Int16"),
        flag=pd.array([True, None]),
        text=pd.array(["a", None], "string"),
        size=pd.Categorical(["s", "l"], ["s", "m", "l"], ordered=True),
    )
    frame.to_parquet("pandas.parquet")
    pq.write_table(pa.table({"id": [1, 2], "t": [NOON] * 2, "order": [BIG, None]}), "arrow.parquet")
    monkeypatch.setattr("stoa.offline._training.labels._PART_ROWS", 1)
    for labels in (frame, frame[:1], "pandas.parquet", "arrow.parquet"):
        result = join_labels(view_of(table), pins_of(table), labels, "t")
        result.to_parquet("set.parquet")
        exported = pd.read_parquet("set.parquet")
        pd.testing.assert_frame_equal(exported, result.to_pandas())
        assert int(exported["order"][0]) == int(exported["f0"][0]) == BIG


@pytest.mark.full
def test_categoricals_keep_their_values_when_exported_and_saved(client, define):
    group, view = define({"x": "Int64"}, event_time="t", history=True)
    group.write({"id": [1], "t": ["2024-01-01"], "x": [1]})
    values = pd.DataFrame({"big": pd.array([BIG, None]), "small": [1, 2], "flag": pd.array([True, None])}).assign(
        bin=pd.interval_range(0, 2), month=pd.period_range("2024", periods=2, freq="M"), wait=pd.Timedelta("1s")
    )
    labels = values.astype("category").assign(id=1, t=NOON)
    first, again = (view.training_set(labels, "t", name="categoricals") for _ in range(2))
    for result in (first, again, client.training_set("p/categoricals")):
        result.to_parquet("set.parquet")
        pd.testing.assert_frame_equal(pd.read_parquet("set.parquet")[values.columns], values, check_exact=True)
    assert result.to_pandas()["bin"].tolist() == values["bin"].tolist()
    client.drop_training_set("p/categoricals")


@pytest.mark.full
def test_options_reach_the_parser_and_a_saved_set_needs_none(client, define):
    group, plain = define({"x": "Int64"}, event_time="t", history=True)
    group.write({"id": [1], "t": [NOON], "x": [BIG]})
    defined = stoa.FeatureView(
        "with_basket",
        project="p",
        entities=[group.name.removeprefix("p/").removesuffix("@1")],
        features=[stoa.ViewFeature(group.name, "x")],
        inputs={"basket": "Int32"},
        on_demand=[stoa.OnDemandFeature("twice", "basket * 2")],
    )
    client.apply(defined)
    Path("labels.csv").write_text("user;t;Basket\n1;2025-01-01;1.234\n;2025-01-01;987\n")
    arguments = ["training-set", defined.full_name, "labels.csv", "--time=t", "--to=set.parquet", "--map=user=id"]
    assert "specify --decimal point or comma" in _program.run(client._link.settings, arguments).stderr
    assert _program.run(client._link.settings, [*arguments, "--decimal=comma", "--name=baskets"]).status == 0
    result = client.view(defined).training_set("labels.csv", "t", decimal="comma", map={"user": "id"}, name="baskets")
    for frame in (pd.read_parquet("set.parquet"), result.to_pandas(), client.training_set("p/baskets").to_pandas()):
        assert (frame["x"].tolist(), frame["twice"].tolist()) == ([BIG, pd.NA], [2468, 1974])
    client.drop_training_set("p/baskets")
    Path("labels.csv").write_text("Title\nid,t\n1,2025-01-01\n")
    with pytest.warns(UserWarning, match="skipped line 1") as caught:
        plain.training_set("labels.csv", "t")
    assert caught[0].filename == __file__
    with pytest.raises(stoa.InvalidInput, match="decimal applies to a file"):
        plain.training_set({"id": [1], "t": NOON}, "t", decimal="comma")


def test_map_renames_a_column_that_has_the_name_of_a_feature():
    view, content = view_with() | {"columns": [{"name": "price"}]}, "user,t,price\n1,2024-03-10 12:00,7\n"
    with pytest.raises(stoa.InvalidInput, match='map={"price": "label_price"}'):
        read(content, view, map={"user": "id"})
    rows = read(content, view, map={"user": "id", "price": "label_price"})
    assert rows.to_pylist() == [{"id": 1, "t": NOON, "label_price": 7}]
    with pytest.raises(stoa.InvalidInput, match="prize.*cannot be mapped to y"):
        read(content, view, map={"user": "id", "prize": "y"})
