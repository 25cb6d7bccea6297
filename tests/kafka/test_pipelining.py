"""A blocked partition of the store, and many sources with a backlog."""

import json
import random
import re
import time

import pytest

from kafka_services.pipeline import PAST_MS, WAIT_S, Pipeline, offsets, price, prices
from kafka_services.store import Store
from kafka_services.tools import full
from test_change_capture import change

pytestmark = full


@pytest.mark.parametrize("kind", ["aggregates", "debezium"])
def test_a_blocked_partition_delays_only_its_own_keys_and_the_checkpoints(broker, tmp_path, kind):
    products = range(20)

    def records(count):
        # Each change has an earlier time than the one before it.
        return (
            [change("u", n, second=-count, events=count) for n in products] if kind == "debezium" else prices(products)
        )

    with Store(tmp_path, partitions=2) as store, Pipeline(store, broker, tmp_path) as pipeline:
        # One partition gets its majority on two nodes that hold nothing else.
        store.stoa("placement", "pause")
        blocked = re.findall(r"(\d+)\W+[\d.]+ %", store.stoa("partition", "list"))[0]
        for old, new in [(1, 4), (2, 5)]:
            store.add(new)
            store.stoa(
                "replica", "replace", f"--partition={blocked}", f"--node={old}", f"--to={new}", f"--wait={WAIT_S}"
            )
        if kind == "debezium":
            pipeline.create(format=kind, features={"events": "Int64"})
        else:
            pipeline.create(group={"aggregates": [{"name": "events", "function": "count", "window": "1d"}]})
        view = {"kind": "feature_view", "project": pipeline.project, "name": "prices", "version": 1}
        features = [{"group": pipeline.group, "feature": "events"}]
        store.apply(json.dumps(view | {"entities": ["product"], "features": features}))
        pipeline.send(*records(1))
        pipeline.ingest()

        def is_served(count):
            keys = f"product_id={','.join(map(str, products))}"
            output = store.run("get", pipeline.group, keys, "--json", "--level=local", "--deadline-ms=1000").stdout
            return output and any(row["features"]["events"]["value"] == count for row in json.loads(output)["rows"])

        problem = "cannot read the event times" if kind == "debezium" else "cannot write"
        with store.frozen(4, 5):
            for count in (2, 3, 4):
                pipeline.send(*records(count))
                pipeline.wait(f"the count {count}", lambda count=count: is_served(count))
                assert offsets(pipeline.reach("stalled", problem))[0] < 2 * len(products)
        pipeline.drain()
        assert {product: row["events"] for product, row in pipeline.rows().items()} == dict.fromkeys(products, 4)
        pipeline.reach("running")


def test_memory_does_not_grow_with_the_number_of_backlogs(pipeline):
    pipeline.create(partitions=2)
    # Each response of the broker takes 10 MB in a consumer.
    generator, count = random.Random(1), 1500
    backlog = [
        price(n, partition=n % 2, headers={"padding": generator.randbytes(2000) + bytes(18_000)}) for n in range(count)
    ]
    pipeline.send(*backlog, producer=pipeline.broker.producer({"compression.type": "lz4"}))
    source = {"kind": "source", "project": pipeline.project, "topic": pipeline.topic, "group": pipeline.group}
    pipeline.store.apply("\n---\n".join(json.dumps(source | {"name": f"s{n}", "format": "json"}) for n in range(50)))
    names = [f"{pipeline.project}/s{n}" for n in range(50)]
    worker = pipeline.start(sources=names)
    for pipeline.source in names:
        assert pipeline.drain()["records"] == count
    print(f"peak: {worker.peak_memory_mib()} MiB")
    assert worker.peak_memory_mib() < 256


def outdated(pipeline, rows):
    return pipeline.status(f"{rows} rows", lambda status: status["rows"] >= rows)["outdated"]


def test_rows_that_are_resent_after_a_timeout_are_not_reported_as_outdated(pipeline):
    pipeline.create()
    pipeline.send(price(1))
    pipeline.ingest()
    with pipeline.store.frozen(2, 3):
        # The store skips this row whether or not the first request survives the election.
        pipeline.send(price(1, timestamp=PAST_MS))
        # Writes time out after 5 s, which a worker cannot report without the cluster.
        time.sleep(12)
    assert outdated(pipeline, 2) == 0
    pipeline.send(price(1, timestamp=PAST_MS))
    assert outdated(pipeline, 3) == 1
