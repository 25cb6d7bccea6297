"""Produces with the encoder and headers of the Hopsworks client. Runs in a Python that has `hopsworks` installed."""

import sys
from datetime import UTC, datetime
from types import SimpleNamespace

from confluent_kafka import Producer
from hsfs.core import kafka_engine
from hsfs.feature import Feature
from hsfs.feature_group import FeatureGroup

brokers, topic, schema, at_ms = sys.argv[1:]
producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True})


def send(product, group_id=13, operation=None, storage=None):
    types = {"product_id": "bigint", "at": "timestamp", "price": "double", "sizes": "array<bigint>"}
    features = [Feature(name, kind, primary=name == "product_id") for name, kind in types.items()]
    group = FeatureGroup("prices", 1, 1, id=group_id, primary_key=["product_id"], features=features)
    # The client would fetch these from a Hopsworks server.
    group._subject = {"id": 5, "schema": schema}
    group._feature_store = SimpleNamespace(project_id=119)

    row = {"product_id": product, "at": datetime.fromtimestamp(int(at_ms) // 1000, UTC), "price": 9.5, "sizes": [1, 2]}
    if operation == "delete":
        row |= kafka_engine._online_delete_fill_values(group)
    value = kafka_engine._encode_row(*kafka_engine._get_writer_function(group), row)
    headers = kafka_engine._get_headers(group, operation=operation, storage=storage)
    kafka_engine._kafka_produce(producer, str(product), value, topic, headers, lambda *_: None)


send(1)
send(2)
send(2, operation="delete")
send(3, storage="online")
send(4, storage="offline")
send(5, group_id=14)
assert producer.flush(90) == 0
