"""Sources that feed aggregates with event IDs."""

import pytest

from kafka_services.pipeline import Pipeline, Record
from kafka_services.tools import full
from test_streams import GROUP, counts, events, source, time_of


def test_an_event_that_is_produced_twice_counts_once(pipeline: Pipeline) -> None:
    group = {"event_id": "order", "aggregates": [{"name": "events", "function": "count", "window": "1d"}]}
    pipeline.create(2, features={"order": "String"}, group=group)
    orders = enumerate(["a", "a", "a", "b", None])
    pipeline.send(*(Record({"product_id": 1, "order": order}, partition=at % 2) for at, order in orders))
    pipeline.start()
    pipeline.drain()
    assert pipeline.rows()[1]["events"] == 2
    assert "an event ID cannot be null" in pipeline.reasons()[2]


@full
def test_a_replacement_source_may_repeat_only_the_events_whose_ids_are_remembered(pipeline: Pipeline) -> None:
    group = GROUP | {"event_id": {"columns": "stock", "limit": 2}}
    pipeline.create(group=group)
    with pytest.raises(AssertionError, match="only one of its sources"):
        pipeline.store.apply(source(pipeline, "twin"))
    pipeline.send(*events(range(6)))
    pipeline.start()
    assert counts(pipeline) == {0: 3, 1: 3}
    pipeline.topic += "-copy"
    pipeline.create(group=group)
    pipeline.send(*events(range(8)))
    pipeline.reach("stopped", "has forgotten")
    pipeline.control("rewind", "--to", time_of(2))
    assert counts(pipeline) == {0: 4, 1: 4}
