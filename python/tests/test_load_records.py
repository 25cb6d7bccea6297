"""The cluster's records of loads."""

import pytest

from stoa._loads import mark_rolled_back, recording


def test_a_load_is_listed_while_it_runs_and_does_not_change_the_catalog(define):
    group, _ = define({"x": "Int64"})
    native = group._reopen()
    with recording(group, "merge", "s3://key:se/cret@lake/prices@1?signature=abc", name="night\n1") as record:
        [running] = group.loads()
        record.counts = {"read": 3, "written": 2}
    [done] = group.loads()
    assert (running.outcome, running.ended) == ("running", None)
    assert (done.outcome, done.principal, done.name) == ("finished", "admin", "night 1")
    assert done.input == "s3://lake/prices@1"
    assert (done.counts["read"], done.counts["written"]) == (3, 2)
    assert running.started == done.started < done.ended
    assert native.is_current()


def test_only_a_finished_load_can_be_rolled_back(define):
    group, _ = define({"x": "Int64"})
    with pytest.raises(OSError), recording(group, "merge", "bad"):
        raise OSError
    with recording(group, "merge", "good"):
        pass
    mark_rolled_back(group, lambda _: True)
    assert [load.outcome for load in group.loads()] == ["rolled_back", "failed"]


def test_the_oldest_loads_are_evicted_unless_they_are_running(define):
    group, _ = define({"x": "Int64"})
    with recording(group, "merge", "long"):
        for number in range(52):
            with recording(group, "merge", str(number)):
                pass
        assert [load.input for load in group.loads()] == [*map(str, range(51, 2, -1)), "long"]
