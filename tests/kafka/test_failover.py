"""Each of three brokers crashes in turn while records flow. Run by `.ci/nightly streams`."""

from kafka_services.brokers import three_brokers
from kafka_services.pipeline import Pipeline
from kafka_services.tools import full
from test_faults import AGGREGATES, PARTITIONS, WORKER_OPTIONS, Stream, aggregate, compute


@full
def test_counts_are_exact_while_leaders_and_the_group_coordinator_fail_over(store, tmp_path):
    with three_brokers(tmp_path) as brokers, Pipeline(store, brokers[1], tmp_path) as pipeline:
        group = {"event_time": {"column": "at", "unit": "ms"}, "aggregates": AGGREGATES}
        pipeline.create(PARTITIONS, group=group, deletes="ignore")
        for name in "ab":
            pipeline.start(*WORKER_OPTIONS, name=name)

        def partitions():
            return [each for topic in pipeline.broker.topics().values() for each in topic.partitions.values()]

        stream = Stream(pipeline)
        with stream.flowing():
            for node, broker in brokers.items():
                pipeline.shared_by("a", "b")
                pipeline.wait("three replicas", lambda: all(len(each.isrs) == 3 for each in partitions()))
                assert any(each.leader == node for each in partitions())
                stream.burst(5000)
                with broker.killed():
                    pipeline.wait("new leaders", lambda node=node: all(node not in each.isrs for each in partitions()))
                    stream.burst(5000)
                    pipeline.drain()
        status = pipeline.drain()

        messages = list(pipeline.broker.read(pipeline.topic))
        _, bad = compute(messages)
        assert status["records"] == len(messages) == stream.sent
        assert set(pipeline.dead_letters()) == bad
        found = {product: (row["events"], row["total"]) for product, row in pipeline.rows().items()}
        assert found == aggregate(messages, bad)
