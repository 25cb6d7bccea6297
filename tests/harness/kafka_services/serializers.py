"""Encodes records with the serializers that producers use."""

import importlib
import io
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import fastavro
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext

from kafka_services.registry import Registry


def avro_schema(name: str = "Price", /, **fields: Any) -> dict[str, Any]:
    """A record schema. Fields whose type is a union with null first default to null."""
    columns = [
        {"name": field, "type": kind, **({"default": None} if isinstance(kind, list) and kind[0] == "null" else {})}
        for field, kind in fields.items()
    ]
    return {"type": "record", "name": name, "fields": columns}


PRICE_SCHEMA = avro_schema(product_id="long", price="double")


def plain_avro(schema: dict[str, Any], value: dict[str, Any]) -> bytes:
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, value)
    return out.getvalue()


def compile_proto(directory: Path, **files: str) -> Any:
    """Compiles `NAME.proto` files and imports the last. Their names and packages must be unique among all tests."""
    for name, text in files.items():
        (directory / f"{name}.proto").write_text(text)
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_out=."]
    subprocess.run([*protoc, *(f"{name}.proto" for name in files)], cwd=directory, check=True)
    sys.path.insert(0, str(directory))
    try:
        return importlib.import_module(f"{list(files)[-1]}_pb2")
    finally:
        sys.path.pop(0)


class Serializers:
    """Each registers the schema under the topic's subject, and puts its ID before the data."""

    def __init__(self, registry: Registry, topic: str) -> None:
        self.client, self.topic = registry.client, topic
        self.config = {"subject.name.strategy": lambda context, _: f"{context.topic}-{context.field}"}

    def avro(self, schema: dict[str, Any], value: dict[str, Any], part: str = "value") -> bytes:
        return self._encode(AvroSerializer(self.client, json.dumps(schema), conf=self.config), value, part)

    def json(self, schema: dict[str, Any], value: dict[str, Any]) -> bytes:
        return self._encode(JSONSerializer(json.dumps(schema), self.client, conf=self.config), value)

    def protobuf(self, message: Any) -> bytes:
        return self._encode(ProtobufSerializer(type(message), self.client, conf=self.config), message)

    def price(self, product: int) -> bytes:
        return self.avro(PRICE_SCHEMA, {"product_id": product, "price": product})

    def _encode(self, serializer: Any, value: Any, part: str = "value") -> bytes:
        return bytes(serializer(value, SerializationContext(self.topic, part)))
