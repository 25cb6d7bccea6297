"""What `feast apply` and `feast teardown` do to feature groups, including those of earlier releases."""

from dataclasses import replace
from typing import Any
from uuid import UUID

import pytest
from feast import (
    Entity,
    FeatureService,
    FeatureStore,
    Field,
    FileSource,
    PushSource,
    RepoConfig,
    StreamFeatureView,
    ValueType,
)
from feast import types as t
from feast.infra.key_encoding_utils import serialize_entity_key
from feast.on_demand_feature_view import on_demand_feature_view
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value

import stoa
from feast_project import HOUR, NOW, SHOP, Project, materialize, read, source, view
from stoa._consequences import KINDS
from support import command

REGION = Entity(name="region", join_keys=["Region"], value_type=ValueType.STRING)
DEVICE = Entity(name="device", join_keys=["device"], value_type=ValueType.UUID)
ID = UUID(int=7)


@pytest.fixture
def project(client: stoa.Client) -> Project:
    return Project(client)


def fill(project: Project, kind: Any, value: Any, minutes_ago: int) -> None:
    """Applies the view `sales` with one feature of this type, and materializes a value."""
    rows = source("sales", {"shop_id": [1], "n": [value]}, NOW - minutes_ago * HOUR / 60)
    project.stoa.apply([SHOP, view("sales", rows, {"n": kind})])
    materialize(project.stoa)


def stoa_view(project: Project, group_name: str, *features: str) -> stoa.View:
    group = project.client.group(group_name)
    picks = [stoa.ViewFeature(group.name, feature) for feature in features]
    definition = stoa.FeatureView("rank", project=group_name.split("/")[0], entities=[group.entity], features=picks)
    project.client.apply(definition)
    return project.client.view(definition)


def define(client: stoa.Client, name: str, keys: Any, features: dict[str, Any], **more: Any) -> stoa.FeatureGroup:
    project, name = name.split("/")
    entity = stoa.Entity(f"{project}_{name}", keys=keys)
    columns = [stoa.Feature(*feature) for feature in features.items()]
    group = stoa.FeatureGroup(name, project=project, entity=entity, features=columns, **more)
    client.apply(stoa.Project(project), entity, group)
    return group


@pytest.mark.parametrize(("narrow", "wide", "large"), [(t.Int32, t.Int64, 2**40), (t.Float32, t.Float64, 0.1)])
def test_a_widened_feature_stays_in_its_column(project: Project, narrow: Any, wide: Any, large: Any) -> None:
    fill(project, narrow, 10, 3)
    native, server = stoa_view(project, f"{project.name}/sales@1", "n"), project.server()
    project.catch_up(server)
    assert read(server, ["sales:n"], shop_id=[1]) == {"n": [10]}
    fill(project, wide, large, 2)
    assert native.get([1], max_age=0).to_dict() == read(project.stoa, ["sales:n"], shop_id=[1]) == {"n": [large]}
    # Neither a server with the older registry nor a return to the narrow type cuts the value.
    project.catch_up(server)
    assert server.get_feature_view("sales", True).features[0].dtype == narrow
    assert read(server, ["sales:n"], shop_id=[1]) == {"n": [large]}
    project.stoa.apply([view("sales", source("sales", {"n": [0]}), {"n": narrow})])
    assert read(project.stoa, ["sales:n"], shop_id=[1]) == {"n": [large]}
    fill(project, narrow, 7, 1)
    assert native.get([1], max_age=0).to_dict() == read(project.stoa, ["sales:n"], shop_id=[1]) == {"n": [7]}
    assert list(project.client.group(f"{project.name}/sales@1").features) == ["n"]


def test_another_type_is_refused_while_a_stoa_view_reads_the_feature(project: Project) -> None:
    fill(project, t.Int32, 10, 4)
    group = f"{project.name}/sales@1"
    native = stoa_view(project, group, "n")
    with pytest.raises(stoa.Conflict, match=f"n of sales needs the type String.*{native.name}"):
        fill(project, t.String, "a", 3)
    project.client.drop("view", native.name, accept=KINDS)
    fill(project, t.String, "a", 3)
    assert read(project.stoa, ["sales:n"], shop_id=[1]) == {"n": ["a"]}
    native = stoa_view(project, group, list(project.client.group(group).features)[1])
    with pytest.raises(stoa.Conflict, match=native.name):
        fill(project, t.Int64, 5, 2)


def test_removing_a_feature_that_a_stoa_view_reads_is_accepted_once(project: Project) -> None:
    def remove(*accept: str) -> None:
        project.stoa.config.online_store.accept = list(accept)
        project.stoa.apply([view("sales", source("sales", {"m": [0]}), {"m": t.Int64})])

    fill(project, t.Int32, 10, 4)
    group = f"{project.name}/sales@1"
    native = stoa_view(project, group, "n")
    for value in (11, 12):
        with pytest.raises(stoa.Conflict, match=rf"not write n, so {native.name} .*`accept: \[break-readers\]`"):
            remove()
        assert ("m" in project.client.group(group).features) == (value == 12)
        remove("break-readers")
        remove()
        fill(project, t.Int32, value, 14 - value)
        assert native.get([1], max_age=0).to_dict() == {"n": [value]}


def test_a_new_version_is_refused_while_stoa_views_read_the_earlier_one(project: Project) -> None:
    project.stoa.config.registry.enable_online_feature_view_versioning = True
    project.stoa = FeatureStore(config=project.stoa.config)
    fill(project, t.Int32, 10, 2)
    native = stoa_view(project, f"{project.name}/sales@1", "n")
    project.stoa.config.online_store.accept = []
    with pytest.raises(stoa.Conflict, match=f"write {project.name}/sales@2 instead, so {native.name} would keep"):
        fill(project, t.String, "a", 1)
    project.stoa.config.online_store.accept = ["break-readers"]
    fill(project, t.String, "a", 1)


def test_an_api_key_of_a_closed_project_finds_its_renamed_groups(client: stoa.Client) -> None:
    client.apply(stoa.Project("closed", access=stoa.Access(owners=["admin"])))
    project, rows = Project(client, "Closed"), source("rows", {"shop_id": [1], "n": [10]})
    project.stoa.apply([SHOP, view("Sales", rows, {"n": t.Int64})])
    server = project.server()
    key = command(client, "key", "create", "feast", "--project", "closed", "--role", "writer")
    server.config.online_store.api_key = key.strip()
    materialize(server)
    assert read(server, ["Sales:n"], shop_id=[1]) == {"n": [10]}


def test_apply_keeps_what_was_edited_in_stoa(project: Project) -> None:
    features = [
        stoa.Feature("n", "Int32", default=4, aliases=["on", "1"], personal=True, tags=["no"]),
        stoa.Feature("gone", "Int64", dropped=True),
    ]
    more = {"sources": [f"feast:{project.name}/sales"], "owner": "007", "event_time": stoa.EventTime("at", "ms")}
    more |= {"late_horizon": "9d", "ttl": "1d", "on_expired": "serve_last", "history": True}
    more |= {"checks": [stoa.Check("positive", "n > 0", mostly=0.9)], "freshness": "1h", "freshness_share": 0.5}
    entity = stoa.Entity(project.name, keys={"shop_id": "Int64"})
    group = stoa.FeatureGroup("sales", project=project.name, entity=entity, features=features, **more)
    project.client.apply(stoa.Project(project.name), entity, group)
    rows = source("sales", {"shop_id": [1], "n": [2], "gone": [3]})
    project.stoa.apply([SHOP, view("sales", rows, {"gone": t.Int64, "n": t.Int64}, ttl=2 * HOUR)])
    materialize(project.stoa)
    assert read(project.stoa, ["sales:n", "sales:gone"], shop_id=[1]) == {"n": [2], "gone": [3]}
    added = stoa.Feature(list(project.client.group(group).features)[-1], "Int64")
    assert (
        project.client.plan(replace(group, ttl="2h", features=[replace(features[0], type="Int64"), features[1], added]))
        == []
    )


def test_names_that_differ_only_in_spelling_never_share_rows(project: Project) -> None:
    rows = source("sales", {"shop_id": [1], "Km": [1], "km": [2], "Mi": [3]})
    types = dict.fromkeys(["Km", "km", "Mi"], t.Int64)
    project.stoa.apply([SHOP, view("sales", rows, types)])
    materialize(project.stoa)
    assert read(project.stoa, [f"sales:{name}" for name in types], shop_id=[1]) == {"Km": [1], "km": [2], "Mi": [3]}
    with pytest.raises(stoa.Conflict, match="Mi and mi .* would share the column mi"):
        project.stoa.apply([view("sales", rows, types | {"mi": t.Int64})])
    other = Project(project.client, project.name.upper())
    with pytest.raises(stoa.Conflict, match="would share the feature group"):
        other.stoa.apply([SHOP, view("sales", rows, types)])
    other.stoa.teardown()
    assert project.groups() == [f"{project.name}/sales@1"]


def test_boolean_and_timestamp_keys_are_key_columns(project: Project) -> None:
    entities = [
        Entity(name=name, join_keys=[name], value_type=kind)
        for name, kind in [("open", ValueType.BOOL), ("day", ValueType.UNIX_TIMESTAMP)]
    ]
    keys = {"open": [False, True], "day": [NOW, NOW]}
    project.stoa.apply([*entities, view("days", source("days", keys | {"n": [1, 2]}), {"n": t.Int64}, entities)])
    materialize(project.stoa)
    native = stoa_view(project, f"{project.name}/days@1", "n")
    assert native.get(keys, max_age=0).to_dict() == read(project.stoa, ["days:n"], **keys) == {"n": [1, 2]}


@pytest.mark.full
def test_deletion_and_teardown_leave_no_feature_group(project: Project) -> None:
    rows, fields = source("sales", {"shop_id": [1], "n": [10]}), [Field(name="n", dtype=t.Int64)]
    sales = view("sales", rows, {"n": t.Int64})
    live = StreamFeatureView(
        name="live", entities=[SHOP], schema=fields, source=PushSource(name="s", batch_source=rows)
    )
    schema = [Field(name="twice", dtype=t.Int64)]

    @on_demand_feature_view(entities=[SHOP], sources=[sales], schema=schema, mode="python", write_to_online_store=True)
    def stored(inputs: dict[str, Any]) -> dict[str, Any]:
        return {"twice": [n * 2 for n in inputs["n"]]}

    service = FeatureService(name="s", features=[sales])
    for delete in (True, False):
        project.stoa.apply([SHOP, sales, live, stored, service])
        assert project.client.group(f"{project.name}/stored@1").keys == {"shop_id": "Int64"}
        # Earlier releases stored precomputed vectors.
        mark = "Kept by Feast: __precomputed__s"
        define(
            project.client,
            f"{project.name}/precomputed_s_2c0251a3",
            {"k": "Binary"},
            {"vector": "Binary"},
            description=mark,
        )
        define(
            project.client,
            f"{project.name}/sales",
            {"k": "Binary"},
            {"n": "Int64"},
            version=2,
            sources=[f"feast:{project.name}/sales"],
        )
        if delete:
            project.stoa.apply([], objects_to_delete=[stored, service], partial=False)
            assert [name.split("/")[1] for name in project.groups()] == ["live@1", "sales@1", "sales@2"]
            project.stoa.apply([], objects_to_delete=[sales, live], partial=False)
        else:
            project.stoa.teardown()
        assert project.groups() == []


def test_rows_are_deleted_or_expired_only_once_that_is_accepted(project: Project) -> None:
    rows, config = source("rows", {"shop_id": [1], "n": [10]}), project.stoa.config.online_store
    full, empty = (view(name, rows, {"n": t.Int64}) for name in ("full", "empty"))
    config.accept = []
    project.stoa.apply([SHOP, full, empty])
    materialize(project.stoa, "full")
    with pytest.raises(stoa.Conflict, match=r"expires 1 row.*`accept: \[expire-rows\]`"):
        project.stoa.apply([view("full", rows, {"n": t.Int64}, ttl=HOUR / 60)])
    with pytest.raises(stoa.Conflict, match=r"deletes 1 row.*`accept: \[delete-rows\]`"):
        project.stoa.apply([], objects_to_delete=[empty, full], partial=False)
    assert len(project.groups()) == 2
    config.accept = ["delete-rows"]
    project.stoa.apply([], objects_to_delete=[empty, full], partial=False)
    assert project.groups() == []


def test_a_refused_change_drops_nothing(project: Project) -> None:
    rows = source("rows", {"shop_id": [1], "n": [10]})
    first, second = (view(name, rows, {"n": t.Int64}) for name in ("a", "b"))
    project.stoa.apply([SHOP, first, second])
    native = stoa_view(project, f"{project.name}/b@1", "n")
    with pytest.raises(stoa.Conflict, match=native.name):
        project.stoa.teardown()
    with pytest.raises(stoa.Conflict, match=native.name):
        project.stoa.apply([view("b", rows, {"n": t.String})], objects_to_delete=[first], partial=False)
    assert len(project.groups()) == 2


@pytest.mark.parametrize("user", ["grant", "source"])
def test_a_grant_or_a_kafka_source_prevents_all_drops(project: Project, user: str) -> None:
    rows, group = source("rows", {"shop_id": [1], "n": [10]}), f"{project.name}/b@1"
    views = [view(name, rows, {"n": t.Int64}) for name in "abc"]
    project.stoa.apply([SHOP, *views])
    if user == "grant":
        project.client.apply(
            stoa.Project(f"to_{project.name}"), stoa.Grant(group=group, features=["n"], to=f"to_{project.name}")
        )
    else:
        project.client.apply(stoa.Source("topic", topic="topic", format="json", group=group))
    with pytest.raises(stoa.Conflict, match=f"used by the {user}"):
        project.stoa.apply([], objects_to_delete=views, partial=False)
    with pytest.raises(stoa.Conflict, match=f"used by the {user}"):
        project.stoa.teardown()
    assert len(project.groups()) == 3


@pytest.mark.full
@pytest.mark.parametrize("name", ["other", "Sales"])
def test_an_invalid_new_view_drops_no_rows(project: Project, name: str) -> None:
    """`Sales` needs the name of the feature group that is dropped."""
    fill(project, t.Int64, 10, 1)
    server, old = project.server(), project.stoa.get_feature_view("sales")
    store, rows = server.provider.online_store, source("rows", {"shop_id": [1]})
    too_wide = view(name, rows, {f"f{n}": t.Int64 for n in range(5000)})
    with pytest.raises(stoa.InvalidInput):
        store.update(server.config, [old], [too_wide], [], [], False)
    project.catch_up(server)
    assert read(server, ["sales:n"], shop_id=[1]) == {"n": [10]}
    store.update(server.config, [old], [view(name, rows, {"m": t.Bool}, [REGION])], [], [], False)
    assert [project.client.group(group).features for group in project.groups()] == [{"m": "Bool"}]


def test_another_type_is_refused_while_the_feature_is_granted(project: Project) -> None:
    fill(project, t.Int64, 10, 2)
    group, other = project.client.group(f"{project.name}/sales@1"), f"to_{project.name}"
    hidden = stoa.FeatureView("v", project=other, entities=[group.entity], features=[stoa.ViewFeature(group.name, "n")])
    project.client.apply(stoa.Project(other), stoa.Grant(group=group.name, features=["n"], to=other), hidden)
    server = project.server()
    key = command(project.client, "key", "create", "feast", "--project", project.name, "--role", "owner")
    server.config.online_store.api_key = key.strip()
    with pytest.raises(stoa.Conflict, match=f"old values: the grant to {other}\\."):
        server.apply([view("sales", source("rows", {"n": [0]}), {"n": t.String})])


def test_a_view_that_a_sql_registry_keeps_cannot_use_the_group_of_another(project: Project) -> None:
    fill(project, t.Int64, 10, 2)
    registry = {"registry_type": "sql", "path": "sqlite:///registry.db"}
    online = project.stoa.config.online_config
    other = FeatureStore(
        config=RepoConfig(project=project.name.upper(), provider="local", registry=registry, online_store=online)
    )
    sales = view("sales", source("rows", {"shop_id": [1], "n": [666]}, NOW - HOUR / 60), {"n": t.Int64})
    for call in (lambda: other.apply([SHOP, sales]), lambda: read(other, ["sales:n"], shop_id=[1])):
        with pytest.raises(stoa.Conflict, match="would share the feature group"):
            call()
    with pytest.raises(stoa.Conflict, match="would share the feature group"):
        materialize(other)
    server = project.server()
    key = command(project.client, "key", "create", "feast", "--project", project.name, "--role", "reader")
    server.config.online_store.api_key = key.strip()
    project.catch_up(server)
    assert read(server, ["sales:n"], shop_id=[1]) == {"n": [10]}


def test_a_running_server_follows_a_new_vector_length(project: Project) -> None:
    fill(project, Field(name="n", dtype=t.Array(t.Float32), vector_length=1), [1.0], 2)
    assert read(project.stoa, ["sales:n"], shop_id=[1]) == {"n": [[1.0]]}
    running = project.stoa.provider.online_store
    project.stoa = FeatureStore(config=project.stoa.config)
    fill(project, Field(name="n", dtype=t.Array(t.Float32), vector_length=2), [2.0, 3.0], 1)
    server = project.server()
    server.provider._online_store = running
    project.catch_up(server)
    assert read(server, ["sales:n"], shop_id=[1]) == {"n": [[2.0, 3.0]]}


def test_names_over_the_limits_of_metadata_do_not_fail_apply(project: Project) -> None:
    long = view("x" * 250, FileSource(path="d" * 300, timestamp_field="at"), {"F" * 257: t.Int64}, owner="o" * 257)
    project.stoa.apply([SHOP, long])
    assert len(project.groups()) == 1
    project.stoa.apply([], objects_to_delete=[long], partial=False)
    assert project.groups() == []


def test_new_columns_in_a_group_of_an_earlier_plugin_keep_its_layout(project: Project) -> None:
    more = {"event_time": "event_timestamp", "description": "Kept by Feast: sales"}
    group = define(project.client, f"{project.name}/sales", {"shop_id": "Int64"}, {"count": "Int32"}, **more)
    values = {"count": [1], "Count": [2], "map": [{"a": "b"}]}
    types = {"count": t.Int32, "Count": t.Int32, "map": t.Map}
    project.stoa.apply([SHOP, view("sales", source("rows", {"shop_id": [1]} | values), types)])
    columns = {"count": "Int32", "count_ac340d13": "Int32", "map_5930f23b": "Binary"}
    assert project.client.group(group).features == columns
    materialize(project.stoa)
    assert read(project.stoa, [f"sales:{name}" for name in types], shop_id=[1]) == values


def test_a_later_apply_with_an_earlier_plugin_does_not_hide_the_rows(project: Project) -> None:
    visits = view("ShopVisits", source("rows", {"shop_id": [1], "n": [10]}), {"n": t.Int64})
    project.stoa.apply([SHOP, visits])
    materialize(project.stoa)
    twin = f"{project.name}/shopvisits_b6f78be7"
    define(project.client, twin, {"shop_id": "Int64"}, {"n": "Int64"}, description="Kept by Feast: ShopVisits")
    server = project.server()
    project.catch_up(server)
    assert read(server, ["ShopVisits:n"], shop_id=[1]) == {"n": [10]}
    with pytest.warns(UserWarning, match=f"{twin}@1 gets no rows"):
        project.stoa.apply([visits])


@pytest.mark.full
def test_rows_that_an_earlier_plugin_wrote_are_read_and_written(client: stoa.Client) -> None:
    """Hashed names, serialized Values, packed keys, and a second column for a widened feature."""
    project, more = Project(client, "Old"), {"event_time": "event_timestamp"}
    mapped, labels = Value(map_val={"val": {"a": Value(bytes_val=b"\xff")}}), Value(string_set_val={"val": ["a"]})
    columns = {
        "count_ac340d13": ("Int32", 1),
        "map_5930f23b": ("Binary", mapped.SerializeToString()),
        "labels_71e564e0": ("Binary", labels.SerializeToString()),
        "vector": ("Array<Float32>", [0.5]),
        "n": ("Int32", 1),
        "n_a01932b7": ("Int64", 2**40),
    }
    packed = serialize_entity_key(EntityKey(join_keys=["device"], entity_values=[Value(uuid_val=str(ID))]), 3)
    for name, feast_name, key, kind, value in [
        ("shopvisits_b6f78be7", "ShopVisits", "region_c62e8eac", "String", "n"),
        ("devices", "devices", "feast_entity_key", "Binary", packed),
    ]:
        kinds = {column: kind for column, (kind, _) in columns.items()}
        group = define(
            client, f"old_b07f23d1/{name}", {key: kind}, kinds, description=f"Kept by Feast: {feast_name}", **more
        )
        client.group(group).write(
            [{key: value, "event_timestamp": NOW - 2 * HOUR} | {name: of for name, (_, of) in columns.items()}]
        )
    old = {"Count": [1], "map": [{"a": b"\xff"}], "labels": [{"a"}], "vector": [[0.5]], "n": [2**40]}
    new = {"Count": [2], "map": [{"a": b"b"}], "labels": [["b"]], "vector": [[1.5]], "n": [3]}
    vector = Field(name="vector", dtype=t.Array(t.Float32), vector_length=1)
    types = {"Count": t.Int32, "map": t.Map, "labels": t.Set(t.String), "vector": vector, "n": t.Int64}
    rows = source("rows", {"Region": ["n"], "device": [str(ID)]} | new)
    objects = [REGION, DEVICE, view("ShopVisits", rows, types, [REGION]), view("devices", rows, types, [DEVICE])]

    def served() -> list[Any]:
        keys = {"ShopVisits": {"Region": ["n"]}, "devices": {"device": [ID]}}
        return [read(project.stoa, [f"{table}:{name}" for name in types], **keys[table]) for table in keys]

    project.stoa.apply([*objects, view("added", rows, {"n": t.Int64}, [REGION])])
    project.catch_up()
    assert served() == [old, old]
    materialize(project.stoa)
    assert served() == [new | {"labels": [{"b"}]}] * 2
    assert project.groups() == [f"old_b07f23d1/{name}@1" for name in ("added", "devices", "shopvisits_b6f78be7")]
    assert client.plan(replace(group, sources=["feast:Old/devices"])) == []
    project.sqlite.apply(objects[:3])
    client.apply(project.imported().stdout)
    with pytest.warns(UserWarning, match="old/shopvisits@1 gets no rows"):
        project.stoa.apply(objects)
    assert served() == [new | {"labels": [{"b"}]}] * 2
    project.stoa.teardown()
    assert project.groups() == []


def test_a_group_of_an_earlier_import_is_used_but_not_managed(client: stoa.Client) -> None:
    project = Project(client, "Earlier")
    kinds = {"count": "Int32", "gr__e": "Json", "labels": "Array<String>", "vector": "FixedArray<Float32, 1>"}
    group = define(client, "earlier/shopvisits", {"customerid": "Int32"}, kinds, event_time="at")
    native = stoa_view(project, group.full_name, *kinds)
    customer = Entity(name="customer", join_keys=["CustomerId"], value_type=ValueType.INT32)
    values = {"Count": [1], "größe": [{"a": 1}], "labels": [["a"]], "vector": [[0.5]]}
    vector = Field(name="vector", dtype=t.Array(t.Float32), vector_length=1)
    types = {"Count": t.Int32, "größe": t.Map, "labels": t.Set(t.String), "vector": vector}
    rows = source("rows", {"CustomerId": [7]} | values)
    project.stoa.apply([customer, view("ShopVisits", rows, types, [customer])])
    materialize(project.stoa)
    assert read(project.stoa, [f"ShopVisits:{name}" for name in types], CustomerId=[7]) == values | {"labels": [{"a"}]}
    shown = {"count": 1, "gr__e": '{"a": 1}', "labels": ["a"], "vector": [0.5]}
    assert native.get([7], max_age=0).to_arrow().to_pylist() == [shown]
    widened = view("ShopVisits", rows, types | {"Count": t.Int64}, [customer])
    with pytest.raises(stoa.Conflict, match="earlier/rank@1.*add feast:Earlier/ShopVisits to its sources"):
        project.stoa.apply([widened])
    project.stoa.teardown()
    assert project.groups() == [group.full_name] and client.plan(group) == []
    client.apply(replace(group, sources=["feast:Earlier/ShopVisits"]))
    project.stoa.apply([customer, widened])
    assert client.group(group).features == kinds | {"count": "Int64"}
