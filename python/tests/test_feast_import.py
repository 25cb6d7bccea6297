"""`stoa import feast` and the Feast plugin define the same feature groups, and show the same rows in any order."""

import sys
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest
from feast import Entity, FeatureService, FeatureView, Field, FileSource, PushSource, StreamFeatureView, ValueType
from feast import types as t
from feast.repo_operations import extract_objects_for_apply_delete, init_repo, parse_repo, registry_dump
from feast.type_map import feast_value_type_to_python_type, python_values_to_proto_values

import stoa
from feast_project import NOW, SHOP, Project, materialize, read, source, view
from feast_stoa._columns import Column

ID, OSLO = UUID(int=7), datetime(2026, 3, 1, 10, tzinfo=ZoneInfo("Europe/Oslo"))
CUSTOMER = Entity(name="Customer", join_keys=["CustomerId"], value_type=ValueType.INT32)
REGION = Entity(name="region", join_keys=["Region"], value_type=ValueType.STRING)
DEVICE = Entity(name="device", join_keys=["device"], value_type=ValueType.UUID)

# For each feature: its Feast type, a value in the source, and what a Stoa view shows.
FEATURES: dict[str, tuple[Any, Any, Any]] = {
    "Count": (t.Int32, 3, 3),
    "price.eur": (t.Float64, 1.5, 1.5),
    "größe": (t.String, "ä", "ä"),
    "since": (t.UnixTimestamp, NOW, NOW),
    "times": (t.Array(t.UnixTimestamp), [NOW], [NOW]),
    "labels": (t.Set(t.String), ["a"], ["a"]),
    "vector": (Field(name="vector", dtype=t.Array(t.Float32), vector_length=2), [0.5, 1.0], [0.5, 1.0]),
    "map": (t.Map, {"a": 0.5, "b": {"c": "d"}}, '{"a": 0.5, "b": {"c": "d"}}'),
    "maps": (t.Array(t.Map), '[{"a": 1.5}]', '[{"a": 1.5}]'),
    "struct": (t.Struct({"name": t.String}), {"name": "x"}, '{"name": "x"}'),
    "json": (t.Json, '{"a":[1]}', '{"a":[1]}'),
    "nested": (t.Array(t.Array(t.Int64)), [[1], [2, 3]], "[[1], [2, 3]]"),
    "blobs": (t.Array(t.Bytes), [b"\xff"], '["/w=="]'),
    "uuid": (t.Uuid, str(ID), str(ID)),
    "amount": (t.Decimal, Decimal("1.10"), "1.10"),
    "local": (t.ZonedTimestamp, OSLO, "2026-03-01T09:00:00Z[Europe/Oslo]"),
}


def every_type() -> dict[str, Any]:
    types = {kind.name.lower(): t.from_value_type(kind) for kind in t.VALUE_TYPES_TO_FEAST_TYPES if kind.value}
    types |= {"struct": t.Struct({"a": t.String}), "struct_list": t.Array(t.Struct({"a": t.String}))}
    types |= {"value_list": t.Array(t.Array(t.Int32)), "value_set": t.Set(t.Array(t.Int32))}
    missing = {kind.name for kind in ValueType} - {kind.to_value_type().name for kind in types.values()}
    assert missing <= {"UNKNOWN", "NULL"}
    return types


def awkward_objects() -> list[Any]:
    mapping = {"Ünits sold": "units", "ts": "at", "customer": "CustomerId", "UNITS": "a"}
    rows = source("rows", {"shop_id": [1]}, field_mapping=mapping, created_timestamp_column="made")
    names = ["Km", "km", "a-b", "a.b", "2x", "_x", "größe", "价格", "L" * 70, "Shop_ID", "on", "at", "units", "a"]
    vectors = {f"v{n}": Field(name=f"v{n}", dtype=t.Array(t.Float32), vector_length=n) for n in (3, 4096, 4097)}
    tags = {"team": "Café", "a": "x" * 70, "lines": "a\nb", **{f"t{n}": "" for n in range(40)}}
    noted = Field(name="noted", dtype=t.Bool, description='"é" # ' * 300, tags={"z": "1", "B": "2"})
    keys = [ValueType.BOOL, ValueType.BYTES, ValueType.UNIX_TIMESTAMP, ValueType.UUID, ValueType.TIME_UUID]
    others = [Entity(name=f"e{kind.name}", join_keys=[f"{kind.name} key " * 2], value_type=kind) for kind in keys]
    one, fields = {"n": t.Int64}, [Field(name="n", dtype=t.Int64)]
    views = [
        view("types", rows, every_type() | vectors),
        view("Names", rows, dict.fromkeys(names, t.Int32), ttl=timedelta(seconds=90.5)),
        view("about", rows, {"noted": noted}, description="One\ntwo \x80 \u2028 😀", owner="a@example.com", tags=tags),
        view("pairs", rows, one, [SHOP, REGION, CUSTOMER], ttl=timedelta(days=36_500)),
        view("other_keys", rows, one, others, ttl=timedelta(days=3650)),
        view("9" + "Long" * 20, PushSource(name="pushed", batch_source=rows), one),
        view("x" * 250, FileSource(path="d" * 300, timestamp_field="at"), one, owner="é" * 129),
        view("lines", FileSource(name="feast:a/b", path="d", timestamp_field="at"), one, owner="a\nb"),
        StreamFeatureView(name="live", entities=[SHOP], schema=fields, source=PushSource(name="s", batch_source=rows)),
    ]
    return [SHOP, REGION, CUSTOMER, *others, *views, FeatureService(name="All", features=views[:3])]


@pytest.mark.full
def test_both_define_the_same_feature_groups(client: stoa.Client) -> None:
    first, second = (Project(client, f"Mall{uuid4().hex[:8]}") for _ in range(2))
    for project in (first, second):
        project.sqlite.apply(awkward_objects())
    imported = first.imported()
    assert [line for line in imported.stderr.splitlines() if "skipped" in line and "dataSources" not in line] == []
    first.stoa.apply(awkward_objects())
    assert [(change.action, change.name.split("/")[-1]) for change in client.plan(imported.stdout)] == [
        ("create", "all@1")
    ]
    client.apply(second.imported().stdout)
    second.stoa.apply(awkward_objects())
    assert client.plan(second.imported().stdout) == []
    assert len(first.groups()) == len(second.groups()) == 9


def test_what_cannot_be_served_or_loaded_as_it_is_gets_a_note(client: stoa.Client) -> None:
    project, rows = Project(client), source("other", {"shop_id": [1]})
    off = view("off", rows, {"n": t.Int64}, enabled=False)
    project.sqlite.apply([*awkward_objects(), off, FeatureService(name="on_off", features=[off])])
    imported = project.imported()
    assert 'name: "off"' not in imported.stdout and "on_off" not in imported.stdout
    for note in (
        "feature view off: skipped: it is disabled",
        "feature service on_off: skipped: it reads n of off",
        "feature view lines: the owner is not imported",
        "xx: the name of a data source is not imported",
        "feature view pairs: its ttl is over ten years",
        'feature view pairs: to load its source, use --map "customer=customerid"',
        'feature view Names: to load its source, use --map "Km=km_',
    ):
        assert note in imported.stderr


@pytest.mark.full
@pytest.mark.parametrize(
    "order",
    [
        "import load apply materialize",
        "import apply materialize load",
        "apply load import materialize",
        "apply materialize import load",
    ],
)
def test_feast_and_stoa_views_show_the_same_rows_in_any_order(client: stoa.Client, order: str) -> None:
    project = Project(client, f"Mall{uuid4().hex[:8]}")
    columns = {name: [value, None] for name, (_, value, _) in FEATURES.items()}
    columns["Units sold"] = columns.pop("Count")
    keys = {"Region": ["n", "s"], "CustomerId": pa.array([1, 2], pa.int32()), "device": [str(ID)] * 2}
    rows = source("rows", keys | columns | {"unused": [0, 0]}, field_mapping={"Units sold": "Count"})
    types = {name: kind for name, (kind, _, _) in FEATURES.items()}
    visits = view("ShopVisits", rows, types, [REGION, DEVICE, CUSTOMER], ttl=timedelta(days=36_500))
    service = FeatureService(name="Rank", features=[visits])
    objects, name = [REGION, DEVICE, CUSTOMER, visits, service], project.name.lower()
    asked = {"Region": ["n", "s", "n"], "CustomerId": [1, 2, 2], "device": [ID] * 3}
    project.sqlite.apply(objects)
    materialize(project.sqlite)
    expected = read(project.sqlite, service, **asked)
    assert expected["local"][0].tzinfo == OSLO.tzinfo
    steps = {
        "import": lambda: client.apply(project.imported().stdout),
        "load": lambda: client.group(f"{name}/shopvisits@1").write("rows.parquet"),
        "apply": lambda: project.stoa.apply(objects),
        "materialize": lambda: materialize(project.stoa),
    }
    done: set[str] = set()
    for step in order.split():
        steps[step]()
        done.add(step)
        if done & {"load", "materialize"} and "import" in done:
            native = client.view(f"{name}/rank@1").get({key.lower(): of for key, of in asked.items()}, max_age=0)
            shown = [
                list(values) for values in zip(*(row.values() for row in native.to_arrow().to_pylist()), strict=True)
            ]
            assert shown == [[value, None, None] for _, _, value in FEATURES.values()], step
        if done & {"load", "materialize"} and "apply" in done:
            project.catch_up()
            assert read(project.stoa, service, **asked) == expected, step
    assert project.groups() == [f"{name}/shopvisits@1"]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (t.Map, {"bytes": b"\xff", "time": NOW, "id": ID, "none": None, "big": [1e300, float("inf")], "one": 1.0}),
        (t.Map, {"$feast": {"int64Val": "1"}}),
        (t.Array(t.Map), [{"$feast": {"int64Val": "1"}}, {}]),
        (t.Array(t.Map), []),
        (t.Map, {"maps": [{"a": [True]}], "empty": {}}),
        (t.ScalarMap, {1: "a", -2: None}),
        (t.ScalarMap, {ID: 1.5}),
        (t.Array(t.Json), ['{"a": 1}', "null"]),
        (t.Array(t.Array(t.Array(t.String))), [[["a"], []], None]),
        (t.Set(t.Array(t.Int64)), [[1, 2]]),
        (t.Set(t.Bytes), {b"a"}),
        (t.Set(t.UnixTimestamp), {NOW}),
        (t.Array(t.UnixTimestamp), [NOW, None]),
        (t.Array(t.Decimal), [Decimal("1E+40"), None]),
        (t.Set(t.Uuid), {ID}),
        (t.ZonedTimestamp, datetime(1950, 1, 1, tzinfo=timezone(timedelta(hours=5, minutes=30)))),
    ],
)
def test_values_without_a_stoa_type_come_back_unchanged(kind: Any, value: Any) -> None:
    column = Column.of(Field(name="x", dtype=kind), {}, {})
    (given,) = python_values_to_proto_values([value], kind.to_value_type())
    restored = column.decoder()(column.encode(given))
    assert restored.WhichOneof("val") == given.WhichOneof("val")
    assert feast_value_type_to_python_type(restored) == feast_value_type_to_python_type(given)


@pytest.mark.parametrize(
    ("kind", "stored", "shown"),
    [
        (t.Uuid, "a", "a"),
        (t.Decimal, "a", "a"),
        (t.ZonedTimestamp, "a", "a"),
        (t.Map, '[1, "a", [], 2e0]', [1, "a", [], 2.0]),
    ],
)
def test_a_value_that_was_written_as_another_type_keeps_that_type(kind: Any, stored: str, shown: Any) -> None:
    column = Column.of(Field(name="x", dtype=kind), {}, {})
    assert feast_value_type_to_python_type(column.decoder()(stored)) == shown


@pytest.mark.full
def test_a_new_feast_project_moves_as_the_guide_says(client: stoa.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    init_repo("demo", "local")
    monkeypatch.chdir("demo/feature_repo")
    monkeypatch.syspath_prepend(Path.cwd())
    monkeypatch.delitem(sys.modules, "feature_definitions", raising=False)
    project, contents = Project(client, "demo"), parse_repo(Path.cwd())
    objects = extract_objects_for_apply_delete("demo", project.sqlite.registry, contents)[0]
    stats: FeatureView = next(one for one in contents.feature_views if one.name == "driver_hourly_stats")
    features, asked = [f"{stats.name}:{field.name}" for field in stats.features], {"driver_id": [1001, 1005, 1]}
    project.sqlite.apply(objects)
    materialize(project.sqlite)
    expected = read(project.sqlite, features, **asked)
    imported = project.imported(registry_dump(project.sqlite.config, Path.cwd())).stdout
    client.apply(imported)
    client.group("demo/driver_hourly_stats@1").write("data/driver_stats.parquet")
    project.stoa.apply(objects)
    project.catch_up()
    assert read(project.stoa, features, **asked) == expected
    materialize(project.stoa)
    assert read(project.stoa, features, **asked) == expected and expected["driver_profile"][0]
    assert client.plan(imported) == []
    project.stoa.teardown()
    assert project.groups() == []
