"""The consistency level and the staleness of a read from a mirror refer to the writes in its source."""

import json
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from typing import Any

import pytest

from documents import CUSTOMER, grant, group, project, table, view
from recovery_cluster import Cluster
from waiting import poll, until

KEYS = list(range(20))


def read(cluster: Cluster, name: str = "shop/copy", node: int = 1, **level: Any) -> set[tuple[str, Any]]:
    """The distinct pairs of status and value."""
    status, body = cluster.http(f"/v1/views/{name}@1/read", {"keys": {"customer_id": KEYS}} | level, node=node)
    if status != 200:
        return {("unavailable", None)} if status == 503 else {(body, None)}
    return {(row["status"]["n"], row["values"]["n"]) for row in json.loads(body)["rows"]}


def first_served(cluster: Cluster, name: str = "shop/copy", **level: Any) -> set[tuple[str, Any]]:
    """Like `read`, but outlasts an election."""
    return until(lambda: read(cluster, name, **level), lambda seen: seen != {("unavailable", None)}, 30)


@pytest.mark.full
def test_reads_get_their_level_or_are_marked_and_default_reads_need_no_source(federation):
    home, member = federation
    people = group("crm/people"), grant("crm/people", "shop"), view("shop/copy", "crm/people.n")
    home.apply(project("crm"), project("shop", cluster="ranking"), CUSTOMER, *people, *table("shop/own"))
    home.apply(view("shop/both", "shop/own.n", "crm/people.n:copied"))
    member.write("shop/own", dict.fromkeys(KEYS, -1))
    home.write("crm/people", dict.fromkeys(KEYS, 0))
    until(lambda: read(member, linearizable=True), lambda seen: seen == {("present", 0)})

    levels, values, confirmed = [{"linearizable": True}, {"max_staleness_ms": 0}], count(1), []

    def write_and_read() -> Counter[int]:
        """Counts the unmarked reads for each pair of node and level."""
        value = next(values)
        home.write("crm/people", dict.fromkeys(KEYS, value))
        seen = read(member, node=value % 3 + 1, **levels[value % 2])
        # After a change of leader, reads are marked or refused for a second. No other read may lack the write.
        assert {n for status, n in seen if status not in ("stale", "unavailable")} <= {value}, (value, seen)
        confirmed.extend([value % 6] if seen == {("present", value)} else [])
        return Counter(confirmed)

    counts = poll(write_and_read, lambda counts: len(counts) == 6 and min(counts.values()) >= 5, interval=0)
    assert all(counts[pair] >= 5 for pair in range(6)), "each node has served each level"
    home.write("crm/people", dict.fromkeys(KEYS, 30))
    for node in member.nodes:
        until(partial(read, member, node=node, linearizable=True), lambda seen: seen == {("present", 30)})

    copy = member.client().view("shop/copy@1")
    until(lambda: copy.get(KEYS, max_age=0).status("n"), lambda seen: set(seen) == {"present"})
    client = member.client()
    own, both = client.group("shop/own@1"), client.view("shop/both@1")
    home.kill()
    assert first_served(member, linearizable=True) == {("stale", 30)}
    assert first_served(member, max_staleness_ms=0) == {("stale", 30)}
    get = "get", "shop/copy@1", "customer_id=1"
    strict = "--max-staleness-ms=0", "--refuse-stale", "--deadline-ms=1000"
    code, output = until(lambda: member.run(*get, *strict), lambda ran: ran.code == 0 or "(Unavailable)" in ran.output)
    assert code == 1 and "(Unavailable)" in output, output
    until(lambda: read(member, max_staleness_ms=600_000, refuse_stale=True), lambda seen: seen == {("present", 30)})
    assert first_served(member) == {("present", 30)}
    assert first_served(member, "shop/own", linearizable=True) == {("present", -1)}
    output = member.until_ok(*get)
    assert "a mirror may be behind its source" in output and "Stale" not in output, output

    for value in range(5):
        own.write([{"customer_id": 100, "at": datetime.now(UTC), "n": value}])
        found = until(lambda: both.get([100, 1]), lambda found: "stale" not in list(found.status("n")))
        assert found.to_dict()["n"] == [value, -1] and found.to_dict()["copied"] == [None, 30]
        assert list(found.status("copied")) == ["not_found", "present"], "the client has not written to the mirror"

    def reports_lag() -> bool:
        # The second read of a pair has no pause before it, which could explain an unknown age.
        ages = [copy.get(KEYS).age("n") for _ in range(2)][1]
        return all(age is not None and age > timedelta(seconds=3) for age in ages)

    until(reports_lag)
    home.up()
    until(lambda: read(member, linearizable=True), lambda seen: seen == {("present", 30)})


@pytest.mark.full
def test_a_move_warns_while_a_shortened_ttl_can_be_undone(federation):
    home, member = federation
    home.apply(project("shop"), CUSTOMER, *table("shop/scores", ttl="30d"), *table("shop/other", ttl="1d"))
    home.apply(group("shop/scores", ttl="1d"))
    home.apply(project("shop", cluster="home", mirrors=["ranking"]))
    move = "federation", "promote", "shop", "--to", "ranking"
    member.reads("shop/scores", {1: "not_found"})
    assert "the TTL of shop/scores@1 was shortened" in home.run(*move, "--force").output
    assert "pass --accept expire-rows" in home.run(*move).output
    output = home.until_ok(*move, "--accept=expire-rows")
    assert "shop/scores@1: its TTL was shortened" in output and "shop/other" not in output
