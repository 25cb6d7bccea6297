"""The definitions of a team that uses Feast. The move does not change them."""

from datetime import timedelta

from feast import Entity, FeatureView, Field, FileSource, ValueType
from feast.types import Float32, Int64

product = Entity(name="product", join_keys=["product_id"], value_type=ValueType.INT64)
sales = FeatureView(
    name="sales",
    entities=[product],
    ttl=timedelta(days=7),
    schema=[Field(name="units", dtype=Int64), Field(name="price", dtype=Float32)],
    source=FileSource(path="sales.parquet", timestamp_field="at"),
)
