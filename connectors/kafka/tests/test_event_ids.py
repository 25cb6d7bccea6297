"""Sources that feed aggregates with event IDs."""

from harness.pipeline import Pipeline, Record


def test_an_event_that_is_produced_twice_counts_once(pipeline: Pipeline) -> None:
    group = {"event_id": "order", "aggregates": [{"name": "events", "function": "count", "window": "1d"}]}
    pipeline.create(2, features={"order": "String"}, group=group)
    orders = enumerate(["a", "a", "a", "b", None])
    pipeline.send(*(Record({"product_id": 1, "order": order}, partition=at % 2) for at, order in orders))
    pipeline.start()
    pipeline.drain()
    assert pipeline.rows()[1]["events"] == 2
    assert "an event ID cannot be null" in pipeline.reasons()[2]
