"""As served, each label gets the TTL of its own time."""

import tarfile
import warnings
from datetime import timedelta
from pathlib import Path

import pyarrow as pa
import pytest

import stoa
from offline_support import DAY_US
from stoa.offline._queries.visibility import Visibility
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from stoa.offline._tables.ttl_changes import ttl_changes
from stoa.offline._training.duckdb_job import DuckDBJob
from stoa.offline._training.served_ttls import with_earlier_ttls
from test_returned_rows import OLD, now, served, train
from training_support import Joiner, pins_of, times, view_of


def set_ttl(client, group, **changes):
    """Returns a time just before the change, at which the archiver may not have seen the old TTL any more."""
    group.history.flush()
    before = now()
    fields = {"features": [stoa.Feature("x", "Int64")], "event_time": "at", "history": True}
    client.apply(
        stoa.FeatureGroup(group.entity, project="p", entity=group.entity, **fields, **changes), accept="expire-rows"
    )
    group.history.flush()
    return before


@pytest.mark.full
def test_labels_before_a_shorter_ttl_keep_their_values(client, define):
    group, view = define({"x": "Int64"}, event_time="at", ttl="1d", history=True)
    group.write({"id": [1], "at": [OLD], "x": [1]})
    moments, name = [now()], f"{group.entity}_served"
    uncertain = set_ttl(client, group, ttl="1m")
    moments.append(now())
    assert served(view) is None
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert train(view, *moments, as_served=True, name=name) == [1, None]
        assert train(view, *moments) == [None, None], "a new model will be served under the current TTL"

        set_ttl(client, group, ttl="2d")
        assert served(view) == 1
        assert train(view, *moments, now(), as_served=True) == [1, None, 1]
        assert client.training_set(name).to_arrow()["x"].to_pylist() == [1, None]
    client.drop_training_set(name)
    with pytest.warns(UserWarning, match="changed at an unknown time .* 1 labels from that period"):
        train(view, *moments, uncertain + timedelta(microseconds=1), as_served=True)


@pytest.mark.full
def test_a_longer_ttl_warns_about_rows_that_may_have_been_removed(client, define):
    group, view = define({"x": "Int64"}, event_time="at", ttl="1m", late_horizon="1s", history=True)
    with pytest.warns(UserWarning, match="1 expired"):
        group.write({"id": [1], "at": [OLD], "x": [1]})
    set_ttl(client, group, ttl="1d", late_horizon="1s")
    with pytest.warns(UserWarning, match="the store may have removed the rows"):
        train(view, now(), as_served=True)


def test_the_first_format_of_ttl_changes_opens(here):
    fixture = pa.input_stream(Path(__file__).parents[2] / "tests/fixtures/ttl-changes-1.tar.zst", compression="zstd")
    with fixture, tarfile.open(fileobj=fixture, mode="r|") as archive:
        archive.extractall("copy", filter="data")
    table = Table(Storage("copy"))
    day, minute, two_days = ({"ttl_us": us, "serve_last": False} for us in (DAY_US, 60 * 10**6, 2 * DAY_US))
    shorter, longer = ttl_changes(table, two_days)
    assert [(one.before, one.after) for one in (shorter, longer)] == [(day, minute), (minute, two_days)]

    view = view_of(table)
    view["groups"] = [view["groups"][0] | two_days]
    labels = pa.table({"id": [1] * 3, "t": times([shorter.since_us, shorter.until_us, longer.until_us])})
    job = DuckDBJob(view, labels, "t", None, None)
    view = with_earlier_ttls(view, {table.spec.name: table}, job, Visibility.of(view, as_served=True))
    assert Joiner(None)(view, pins_of(table), labels, as_served=True)["x"].to_pylist() == [1, None, 1]

    table.storage.write("_ttl_changes/1-2.json", b'{"format": 2}')
    with pytest.raises(stoa.StoaError, match="upgrade stoa"):
        ttl_changes(table, two_days)
