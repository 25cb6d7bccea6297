"""The first and last dates, which stand for infinity, and dates that Python cannot represent."""

from datetime import UTC, date, datetime

import pyarrow as pa
import pytest

from support import command

KEYS = {"id": [1, 2]}
TIMES = [time.replace(tzinfo=UTC) for time in (datetime.min, datetime.max)]
DAYS = [date.min, date.max]
ENDS = {"time": TIMES, "day": DAYS, "times": [TIMES, None], "days": [DAYS, []]}
FEATURES = {"time": "Timestamp", "day": "Date", "times": "Array<Timestamp>", "days": "Array<Date>"}


def beyond():
    times, days, time = [-9223372036832400000, 9223372036825200000], [-800_000, 6_585_322], pa.timestamp("us", "UTC")
    types = [time, pa.date32(), pa.list_(time), pa.list_(pa.date32())]
    return dict(zip(FEATURES, map(pa.array, [times, days, [times, None], [days, []]], types, strict=True), strict=True))


@pytest.mark.full
@pytest.mark.parametrize("columns", [ENDS, beyond()])
def test_every_kind_of_read_works(client, define, tmp_path, columns):
    group, view = define(FEATURES, history=True)
    group.write(pa.table(KEYS | columns))
    answer = view.get(KEYS)
    assert answer.to_arrow().equals(pa.table(columns))
    assert answer.to_dict() == ENDS
    training = view.training_set(KEYS | {"at": [datetime.now(UTC)] * 2}, time="at", progress=False)
    assert training.to_arrow().select(list(FEATURES)).equals(answer.to_arrow())
    for frame in (answer.to_pandas(), training.to_pandas()):
        assert (list(frame["time"]), list(frame["day"])) == (TIMES, DAYS)
    assert "9999-12-31" in repr(answer)
    assert "day" in str(training.statistics())
    assert "day" in command(client, "statistics", group.name)
    assert "day" in command(client, "get", view.name, "id=1,2")
    assert view.compare().differences == []
    copy, copied = define(FEATURES)
    command(client, "dump", group.name, str(tmp_path / "rows.parquet"))
    command(client, "load", copy.name, str(tmp_path / "rows.parquet"))
    assert copied.get(KEYS, max_age=0).to_arrow().equals(answer.to_arrow())
