"""feast.json is the `feast registry-dump` of this as project `rides`, without blanks and `infra`, which has paths."""

from datetime import timedelta

from feast import Entity, FeatureService, FeatureView, Field, FileSource, PushSource, RequestSource, ValueType
from feast import types as t
from feast.on_demand_feature_view import on_demand_feature_view

driver = Entity(name="driver", join_keys=["driver_id"], value_type=ValueType.INT64, description="Who drives")
city = Entity(name="city", join_keys=["city"], value_type=ValueType.STRING)
source = FileSource(name="trips", path="trips.parquet", timestamp_field="seen", created_timestamp_column="created")


def fields(**types):
    return [Field(name=name, dtype=dtype) for name, dtype in types.items()]


stats = FeatureView(
    name="driver_stats",
    entities=[driver],
    ttl=timedelta(days=2),
    source=PushSource(name="pushed", batch_source=source),
    description='Hourly: "rates" # and more',
    owner="rides@example.com",
    tags={"team": "Driver Performance"},
    schema=[
        Field(name="rate", dtype=t.Float32, description="Rides taken"),
        Field(name="taste", dtype=t.Array(t.Float32), vector_index=True, vector_length=3),
        *fields(driver_id=t.Int64, trips=t.Int32, Km=t.Float64, on=t.Bool, photo=t.Bytes, since=t.UnixTimestamp),
        *fields(cars=t.Array(t.String), extras=t.Map),
    ],
)
weather = FeatureView(name="weather", entities=[city], source=source, schema=fields(city=t.String, rate=t.Float64))
pairs = FeatureView(
    name="pairs", entities=[driver, city], source=source, schema=fields(driver_id=t.Int64, city=t.String, n=t.Int64)
)
world = FeatureView(name="world", entities=[], source=source, schema=fields(total=t.Int64))
archive = FeatureView(
    name="archive", entities=[city], source=source, online=False, schema=fields(city=t.String, old=t.Int64)
)


@on_demand_feature_view(
    sources=[weather, RequestSource(name="asked", schema=fields(bonus=t.Float64))],
    schema=fields(boosted=t.Float64),
)
def boost(inputs):
    return (inputs["rate"] + inputs["bonus"]).to_frame("boosted")


rank = FeatureService(name="rank", features=[stats[["rate", "trips"]], pairs])
route = FeatureService(
    name="route", features=[weather.with_name(end).with_join_key_map({"city": f"{end}_city"}) for end in ("from", "to")]
)
boosted = FeatureService(name="boosted", features=[weather, boost])
