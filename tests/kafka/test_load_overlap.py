"""Loads into aggregates that also have a source."""

from datetime import UTC, datetime, timedelta

from kafka_services.pipeline import Record
from kafka_services.tools import full

GROUP = {"event_time": "at", "aggregates": [{"name": "events", "function": "count", "window": "1d"}]}


@full
def test_a_file_of_a_period_that_the_source_has_counted_is_refused(pipeline, tmp_path):
    times = [(datetime.now(UTC) - timedelta(hours=hours)).isoformat() for hours in (4, 3, 2, 1)]

    def load(times, *options):
        (tmp_path / "export.csv").write_text("product_id,at,price,stock\n" + "".join(f"1,{at},1,1\n" for at in times))
        ended = pipeline.store.run("load", pipeline.group, tmp_path / "export.csv", *options)
        return ended.returncode, pipeline.rows()[1]["events"], "would count twice" in ended.stderr

    pipeline.create(group=GROUP)
    pipeline.send(*(Record({"product_id": 1, "at": at, "price": 1}, "1") for at in times[2:]))
    pipeline.start()
    pipeline.drain()
    assert load(times) == (1, 2, True)
    assert load(times[:2]) == (0, 4, False)
    assert load(times, "--force") == (0, 8, False)
    assert load(times) == (0, 8, False)
