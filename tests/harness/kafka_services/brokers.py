"""A Kafka cluster of three brokers, which are also its controllers."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from kafka_services.broker import Broker


@contextmanager
def three_brokers(directory: Path) -> Iterator[dict[int, Broker]]:
    """The brokers by ID. The address and the clients of each one reach all three."""
    brokers = {}
    for node in (1, 2, 3):
        (directory / f"broker-{node}").mkdir()
        brokers[node] = Broker(directory / f"broker-{node}")
    voters = ",".join(f"{node}@127.0.0.1:{each.env['STOA_KAFKA_CONTROLLER_PORT']}" for node, each in brokers.items())
    addresses = ",".join(each.address for each in brokers.values())
    for node, each in brokers.items():
        each.address = each.client["bootstrap.servers"] = addresses
        each.env["STOA_KAFKA_CLUSTER_ID"] = "three-brokers-of-testA"
        each.env["STOA_KAFKA_PROPERTIES"] = f"""
            node.id={node}
            controller.quorum.voters={voters}
            default.replication.factor=3
            offsets.topic.replication.factor=3
            min.insync.replicas=2
            auto.create.topics.enable=false
        """
    with ExitStack() as stack:
        # None is ready before they have a quorum.
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(stack.enter_context, brokers.values()))
        # The last one could not shut down cleanly without a quorum.
        for each in brokers.values():
            stack.callback(each.kill)
        yield brokers
