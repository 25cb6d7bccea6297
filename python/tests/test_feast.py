"""Feast with Stoa as its online store, through Feast's own interface."""

import asyncio
import itertools
import math
import re
import uuid
import warnings
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pandas as pd
import pyarrow as pa
import pytest
from feast import Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast import types as t
from feast.on_demand_feature_view import on_demand_feature_view
from feast.online_config import OnlineConfig
from feast.protos.feast.serving.ServingService_pb2 import FieldStatus
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value

import stoa
from feast_stoa import _engine
from feast_stoa._columns import Column
from stoa._consequences import KINDS
from support import eventually

NOW = datetime.now(UTC).replace(microsecond=0)
HOUR = timedelta(hours=1)
ENGINE = "feast_stoa.StoaComputeEngine"
USER = Entity(name="user", join_keys=["id"], value_type=ValueType.INT64)
SHOP = Entity(name="shop", join_keys=["Shop"], value_type=ValueType.STRING)


def opened(project: str, online: dict[str, Any]) -> FeatureStore:
    here = Path.cwd()
    return FeatureStore(
        config=RepoConfig(
            project=project, provider="local", registry=str(here / f"{project}.db"), online_store=online, repo_path=here
        )
    )


@pytest.fixture
def store(client: stoa.Client) -> Iterator[FeatureStore]:
    store = opened(
        f"f{uuid.uuid4().hex}", {"type": "stoa", "seeds": client.seeds, "certs": client.certs, "accept": list(KINDS)}
    )
    store.apply([USER, SHOP])
    yield store
    store.teardown()
    assert not [name for name in client.names("group") if name.startswith(store.project)]


def table(name: str, features: dict[str, Any], entities: Any = (USER,), **more: Any) -> FeatureView:
    keys = {entity.join_key: t.from_value_type(entity.value_type) for entity in entities}
    source = FileSource(name=name, path="rows.parquet", timestamp_field="at", created_timestamp_column="made")
    schema = [Field(name=name, dtype=kind) for name, kind in (keys | features).items()]
    return FeatureView(name=name, entities=list(entities), schema=schema, source=source, **more)


def write(store: FeatureStore, name: str, **columns: Any) -> None:
    store.write_to_online_store(name, pd.DataFrame({"at": NOW, "made": NOW} | columns), allow_registry_cache=False)


def read(store: FeatureStore, feature: str, *ids: Any) -> list[Any]:
    store.refresh_registry()
    return store.get_online_features([feature], {"id": list(ids)}).to_dict()[feature.split(":")[1]]


def with_engine(store: FeatureStore, engine: str) -> FeatureStore:
    return FeatureStore(config=store.config.model_copy(update={"batch_engine_config": engine}))


def warned(log: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in log.records if record.name == "feast_stoa"]


def test_all_types_are_answered_as_by_sqlite(store: FeatureStore) -> None:
    scalars = [(t.Bool, False), (t.Int32, 0), (t.Int64, 2**40), (t.Float32, 0.1), (t.Float64, 0.1), (t.String, "ä")]
    scalars += [(t.Bytes, b"\0"), (t.UnixTimestamp, NOW)]
    cases = [(kind, [one, None, one]) for kind, one in [*scalars, (t.Map, {"a": 1}), (t.Json, '{"a": 1}')]]
    cases += [(t.Array(kind), [[one, one], None, []]) for kind, one in scalars]
    kinds = {f"Feature-{place}": kind for place, (kind, _) in enumerate(cases)}
    answers = []
    for one in (store, opened("other", {"type": "sqlite", "path": "online.db"})):
        one.apply([USER, table("All", kinds)])
        write(one, "All", id=[1, 2, 3], **{name: values for name, (_, values) in zip(kinds, cases, strict=True)})
        answer = one.get_online_features([f"All:{name}" for name in kinds], {"id": [3, 9, 1, 2, 1]})
        answers.append((answer.to_dict(True), [list(vector.statuses) for vector in answer.proto.results]))
    assert answers[0] == answers[1]


def test_a_request_over_several_views_is_one_multi_get(store: FeatureStore) -> None:
    users, pairs, world = (
        table(name, {"x": t.Int64}, of) for name, of in [("u", [USER]), ("p", [USER, SHOP]), ("w", [])]
    )
    service = FeatureService(
        name="s",
        features=[users.with_name("u"), pairs, world, users.with_name("friend").with_join_key_map({"id": "friend_id"})],
    )
    store.apply([users, pairs, world, service])
    write(store, "u", id=[1, 2], x=[10, 20])
    write(store, "p", id=[1, 2], Shop=["a", "-"], x=[30, 40])
    write(store, "w", x=[50])
    keys = {"id": [1, 2], "friend_id": [2, 3], "Shop": ["a", ""]}
    with patch.object(stoa.View, "get", autospec=True, side_effect=stoa.View.get) as get:
        answer = store.get_online_features(service, dict(keys), full_feature_names=True)
        assert asyncio.run(store.get_online_features_async(service, dict(keys), True)).proto == answer.proto
    assert get.call_count == 1
    assert answer.to_dict() == keys | {"u__x": [10, 20], "p__x": [30, None], "w__x": [50, 50], "friend__x": [20, None]}
    with pytest.raises(KeyError, match="Missing join key.*shop"):
        read(store, "p:x", 1)


def test_the_newest_event_stands_until_it_is_deleted(store: FeatureStore) -> None:
    users = table("u", {"x": t.Int64})
    store.apply([users])
    pd.DataFrame({"id": [1, 2, 3], "x": 1, "at": NOW, "made": NOW}).to_parquet("rows.parquet")
    store.materialize(NOW - HOUR, NOW + HOUR)
    late = {"id": [1, 2, 3], "x": 2, "at": [NOW - HOUR, NOW, NOW], "made": [NOW + HOUR, NOW - HOUR, NOW + HOUR]}
    asyncio.run(store.write_to_online_store_async("u", pd.DataFrame(late)))
    assert read(store, "u:x", 1, 2, 3) == [1, 1, 2]
    online, keys = (
        store.provider.online_store,
        [EntityKey(join_keys=["id"], entity_values=[Value(int64_val=key)]) for key in (1, 3)],
    )
    online.online_delete(store.config, users, keys[:1])
    rows = online.online_read(store.config, users, keys)
    assert rows == asyncio.run(online.online_read_async(store.config, users, keys))
    assert rows == [(None, None), (NOW, {"x": Value(int64_val=2)})]


def test_the_ttl_holds_on_reads_unless_it_is_turned_off(store: FeatureStore) -> None:
    for enforced, expected in [(False, [1, 2]), (True, [1, None])]:
        store.config.online_store.enforce_ttl = enforced
        store.apply([table("u", {"x": t.Int64}, ttl=2 * HOUR)])
        write(store, "u", id=[1, 2], x=[1, 2], at=[NOW, NOW - 3 * HOUR])
        assert read(store, "u:x", 1, 2) == expected
    assert store.get_online_features(["u:x"], {"id": [2]}).proto.results[-1].statuses[0] != FieldStatus.PRESENT


def test_a_server_follows_what_another_process_applies(store: FeatureStore, client: stoa.Client) -> None:
    client.apply(stoa.Project(store.project, access=stoa.Access(owners=["admin"])))
    other = opened(store.project, store.config.online_config)
    other.apply([table("u", {"x": t.Int64, "y": t.Int64, "gone": t.Bool}), table("v", {"x": t.Int64})])
    write(store, "u", id=[1], x=1, y=2, gone=True)
    write(store, "v", id=[1], x=7)
    assert read(store, "u:y", 1) == [2]
    changed = table("u", {"new": t.Bool, "y": t.String, "x": t.Int64})
    other.apply([changed])
    write(store, "u", id=[2], x=3, y="b", new=True)
    assert [read(store, f"u:{name}", 1, 2) for name in ("x", "y", "new")] == [[1, 3], [None, "b"], [None, True]]
    other.apply([], objects_to_delete=[changed], partial=False)
    other.apply([changed])
    eventually(lambda: read(store, "u:x", 1) == [None])
    assert read(store, "v:x", 1) == [7]
    with pytest.raises(stoa.Conflict, match="another name"):
        other.apply([table("v", {"x": t.Int64}, [SHOP])])


def test_versions_have_rows_of_their_own(store: FeatureStore) -> None:
    store.config.registry.enable_online_feature_view_versioning = True
    store = FeatureStore(config=store.config)
    for value, more in enumerate([{}, {"y": t.Int64}]):
        store.apply([table("u", {"x": t.Int64} | more)])
        write(store, "u", id=[1], x=value, y=0)
    assert [read(store, name, 1) for name in ("u@v0:x", "u@v1:x", "u:x")] == [[0], [1], [1]]
    assert list(store.provider.online_store._connected.group(f"{store.project}/u@1").features) == ["x"]


def test_a_precomputed_service_never_serves_old_deleted_or_expired_values(store: FeatureStore) -> None:
    users = table("u", {"x": t.Int64}, ttl=2 * HOUR)
    service = FeatureService(name="s", features=[users], precompute_online=True)
    store.apply([users, service])
    keys = [EntityKey(join_keys=["id"], entity_values=[Value(int64_val=key)]) for key in (1, 2, 3)]
    write(store, "u", id=[1, 2, 3], x=1, at=[NOW - HOUR, NOW - HOUR, NOW - 3 * HOUR])
    store.precompute_feature_service("s", entity_keys=keys)
    write(store, "u", id=[1], x=2)
    store.provider.online_store.online_delete(store.config, users, keys[1:2])
    with warnings.catch_warnings():
        warnings.filterwarnings("error", "The FeatureService object")
        answer = store.get_online_features(service, {"id": [1, 2, 3, 4]})
    assert answer.to_dict()["x"] == [2, None, None, None]
    assert asyncio.run(store.get_online_features_async(service, {"id": [1, 2, 3, 4]})).to_dict() == answer.to_dict()


def test_a_stored_on_demand_view_is_answered_as_by_sqlite(store: FeatureStore) -> None:
    users = table("u", {"x": t.Int64})

    @on_demand_feature_view(
        entities=[USER],
        sources=[users],
        schema=[Field(name="twice", dtype=t.Int64)],
        mode="python",
        write_to_online_store=True,
    )
    def stored(inputs: dict[str, Any]) -> dict[str, Any]:
        return {"twice": [2 * x for x in inputs["x"]]}

    pd.DataFrame({"id": [1, 2], "x": [10, 20], "at": NOW, "made": NOW}).to_parquet("rows.parquet")
    for one in (opened("other", {"type": "sqlite", "path": "online.db"}), store):
        one.apply([USER, users, stored])
        one.materialize(NOW - HOUR, NOW + HOUR)
        write(one, "stored", id=[2], x=[7])
        assert read(one, "stored:twice", 1, 2, 3) == [20, 14, None]


def test_an_invalid_key_is_not_found_and_the_other_rows_are_read(store: FeatureStore) -> None:
    pairs = table("p", {"x": t.Int64}, [USER, SHOP])
    store.apply([pairs])
    write(store, "p", id=[0, 1], Shop=["-", "a"], x=[5, 6])
    keys = {"id": [1, None, 0, 0, 0], "Shop": ["a", "-", None, "", "é" * 513]}
    vector = store.get_online_features(["p:x"], keys).proto.results[-1]
    assert list(vector.values) == [Value(int64_val=6)] + [Value()] * 4
    assert list(vector.statuses) == [FieldStatus.PRESENT] + [FieldStatus.NOT_FOUND] * 4
    ids = [Value(string_val="one"), Value(double_val=0.5), Value(int64_val=1)]
    mistyped = [EntityKey(join_keys=["id", "Shop"], entity_values=[key, Value(string_val="a")]) for key in ids]
    rows = store.provider.online_store.online_read(store.config, pairs, mistyped)
    assert rows == [(None, None), (None, None), (NOW, {"x": Value(int64_val=6)})]


@pytest.mark.parametrize(("kind", "key"), [(t.UnixTimestamp, NOW), (t.Bool, True), (t.Bytes, b"\0")])
def test_a_null_key_of_any_type_is_not_found(store: FeatureStore, kind: Any, key: Any) -> None:
    entity = Entity(name="other", join_keys=["id"], value_type=kind.to_value_type())
    store.apply([entity, table("u", {"x": t.Int64}, [entity])])
    write(store, "u", id=[key], x=[5])
    assert read(store, "u:x", key, None) == [5, None]


def test_a_request_may_be_larger_than_one_multi_get(store: FeatureStore) -> None:
    store = with_engine(store, ENGINE)
    store.apply([table("u", {"x": t.Int64})])
    pd.DataFrame({"id": range(9000), "x": range(9000), "at": NOW, "made": NOW}).to_parquet("rows.parquet")
    store.materialize(NOW - HOUR, NOW + HOUR)
    ids = [*range(8999, -1, -1), None, 9000, 1]
    assert read(store, "u:x", *ids) == [*ids[:-2], None, 1]


@pytest.mark.parametrize("engine", ["local", ENGINE])
def test_what_cannot_be_stored_is_reported_and_the_other_rows_are_served(
    store: FeatureStore, engine: str, caplog: pytest.LogCaptureFixture
) -> None:
    store = with_engine(store, engine)
    texts = [f"text{number}" for number in range(40)]
    store.apply([table("s", {"x": t.Int64, "list": t.Array(t.Int64)} | dict.fromkeys(texts, t.String), [SHOP])])
    shops = ["fits", "", "k" * 1025, "long list", "long row"]
    rows = {"Shop": shops, "x": range(5), "list": [[1] * 8192, [], [], [1] * 8193, []], "at": NOW, "made": NOW}
    pd.DataFrame(rows | {name: ["a"] * 4 + ["a" * 60_000] for name in texts}).to_parquet("rows.parquet")
    with pytest.raises(stoa.InvalidInput, match="1 rows would be written with a null for list.*`on_bad: skip`"):
        store.materialize(NOW - HOUR, NOW + HOUR)
    assert store.get_online_features(["s:x"], {"Shop": shops}).to_dict()["x"] == [None] * 5
    store.config.online_store.on_bad = "skip"
    store.materialize(NOW - HOUR, NOW + HOUR)
    answer = store.get_online_features(["s:x", "s:list"], {"Shop": shops}).to_dict()
    assert (answer["x"], answer["list"]) == ([0, None, None, 3, None], [[1] * 8192, None, None, None, None])
    assert sorted(warned(caplog)) == [
        "feature view s: 1 of 5 rows were skipped because their values total more than 1.75 MiB",
        "feature view s: 1 of 5 rows were written with a null for list because the value is over 64 KiB",
        "feature view s: 2 of 5 rows were skipped because their key is null, empty, too long or of the wrong type",
    ]


def test_a_vector_of_another_length_is_reported(store: FeatureStore, caplog: pytest.LogCaptureFixture) -> None:
    users = table("u", {})
    users.features.append(Field(name="x", dtype=t.Array(t.Float32), vector_length=2))
    store.apply([users])
    store.config.online_store.on_bad = "skip"
    write(store, "u", id=[1, 2, 3, 4], x=[[0.5, 1.0], [], [0.5] * 3, None])
    assert read(store, "u:x", 1, 2, 3, 4) == [[0.5, 1.0], None, None, None]
    assert warned(caplog) == [
        "feature view u: 2 of 4 rows were written with a null for x because the value does not have 2 items"
    ]


def test_a_row_without_an_event_time_is_reported(store: FeatureStore, caplog: pytest.LogCaptureFixture) -> None:
    store.apply([table("u", {"x": t.Int64})])
    rows = {"id": [1, 2], "x": [1, 2], "at": [None, NOW], "made": [NOW, None]}
    with pytest.raises(stoa.InvalidInput, match="no event time"):
        write(store, "u", **rows)
    store.config.online_store.on_bad = "skip"
    write(store, "u", **rows)
    assert read(store, "u:x", 1, 2) == [None, 2]
    assert warned(caplog) == ["feature view u: 1 of 2 rows were skipped because they have no event time"]


@pytest.mark.parametrize("engine", ["local", ENGINE])
def test_a_warning_says_when_every_row_has_expired(
    store: FeatureStore, engine: str, caplog: pytest.LogCaptureFixture
) -> None:
    store = with_engine(store, engine)
    store.apply([table("u", {"x": t.Int64}, ttl=2 * HOUR)])
    for newest, expected in [(NOW, []), (NOW - 3 * HOUR, ["feature view u: all 2 written rows have already expired"])]:
        pd.DataFrame({"id": [1, 2], "x": 1, "at": [NOW - 3 * HOUR, newest], "made": NOW}).to_parquet("rows.parquet")
        store.materialize(NOW - 9 * HOUR, NOW + HOUR)
        assert [message.split(",")[0] for message in warned(caplog)] == expected


def test_the_remedy_for_expired_rows_serves_them(store: FeatureStore, caplog: pytest.LogCaptureFixture) -> None:
    view, start = table("u", {"x": t.Int64}, ttl=2 * HOUR), NOW - 9_000 * HOUR
    commands = {"apply": lambda: store.apply([view]), "materialize": lambda: store.materialize(start, NOW)}
    pd.DataFrame({"id": [1], "x": 1, "at": [start + HOUR], "made": NOW}).to_parquet("rows.parquet")
    for run in commands.values():
        run()
    [warning] = warned(caplog)

    assert "`enforce_ttl: false`" in warning
    store.config.online_store.enforce_ttl = False
    for name in re.findall(r"`feast (\w+)`", warning):
        commands[name]()
    assert read(store, "u:x", 1) == [1]


def test_old_rows_have_the_status_of_sqlite_if_the_ttl_is_not_enforced(store: FeatureStore) -> None:
    store.config.online_store.enforce_ttl = False
    answers = []
    for one in (store, opened("other", {"type": "sqlite", "path": "online.db"})):
        one.apply([USER, table("u", {"x": t.Int64}, ttl=2 * HOUR)])
        write(one, "u", id=[1, 2], x=[1, 2], at=[NOW, NOW - 3 * HOUR])
        answers.append(one.get_online_features(["u:x"], {"id": [1, 2, 3]}).proto)
    assert answers[0] == answers[1]


def test_an_event_in_the_future_gets_a_hint_about_time_zones(store: FeatureStore) -> None:
    store.apply([table("u", {"x": t.Int64})])
    with pytest.raises(stoa.InvalidInput, match=r"feature view u: .*time zone") as raised:
        write(store, "u", id=[1], x=1, at=(NOW + 2 * HOUR).replace(tzinfo=None))
    assert raised.value.code == "EventInFuture"


def test_a_view_that_appends_is_refused_by_apply(store: FeatureStore) -> None:
    events = OnlineConfig(mode="sequence", max_length=5, write_mode="append")
    with pytest.raises(stoa.InvalidInput, match='u has write_mode="append"'):
        store.apply([table("u", {"x": t.Int64}, online_config=events)])
    assert not opened(store.project, store.config.online_config).list_feature_views()


def test_the_engine_converts_every_arrow_type_as_feast_does() -> None:
    """File sources turn NaN into null, so the differential test has none."""
    numbers = [0, 1, 127]
    samples = {"bool": [True, False], "string": ["", "ä"], "float": [0.1, 1e38, math.nan], "double": [0.1, math.nan]}
    for member, (types, _) in _engine._DIRECT.items():
        name = member.removesuffix("_val")
        field = Field(name="x", dtype=t.from_value_type(ValueType[name.upper()]))
        column = Column.of(field, {}, {})
        for kind, nulls in itertools.product(types, [[], [None]]):
            batch = pa.record_batch({"x": pa.array(samples.get(name, numbers) + nulls, kind)})
            expected = [column.encode(value) for value in _engine._converted_by_feast(batch, field)]
            assert repr(_engine._values(batch, field, column)) == repr(expected), (member, kind)


def test_the_engine_writes_to_the_offline_store_and_to_other_online_stores(store: FeatureStore) -> None:
    for one in (store, opened("other", {"type": "sqlite", "path": "online.db"})):
        one = with_engine(one, ENGINE)
        pd.DataFrame({"id": [1], "x": [5], "at": NOW, "made": NOW}).to_parquet("rows.parquet")
        one.apply([USER, table("u", {"x": t.Int64}, offline=True)])
        with patch.object(one.provider.offline_store, "offline_write_batch", autospec=True) as write_offline:
            one.materialize(NOW - HOUR, NOW + HOUR)
        assert write_offline.call_args.kwargs["table"]["x"].to_pylist() == read(one, "u:x", 1) == [5]


def test_a_group_of_others_is_read_and_left_alone(store: FeatureStore, client: stoa.Client) -> None:
    entity = stoa.Entity("theirs", keys={"id": "Int32"})
    group = stoa.FeatureGroup("u", project=store.project, entity=entity, features=[stoa.Feature("x", "Int64")])
    client.apply(stoa.Project(store.project), entity, group)
    client.group(group).write({"id": [1], "x": [5]})
    users = table("u", {"x": t.Int64})
    store.apply([users])
    eventually(lambda: read(store, "u:x", 1) == [5])
    store.apply([], objects_to_delete=[users], partial=False)
    assert client.plan(group) == []
    client.drop("group", group.full_name, accept=KINDS)
