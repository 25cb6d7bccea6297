"""Changes of the aggregates of offline-only feature groups."""

import threading

import pytest

from documents import CUSTOMER, SUMS, N, ago, grant, group, project, table, view
from waiting import until

BUYS, FULL = "shop/buys", "shop/buys@1"
TOP = {"name": "top", "function": "max", "of": "n", "window": "7d"}


def buys(aggregates, **fields):
    return group(BUYS, **({"history": True, "online": False, "aggregates": aggregates} | fields))


def start(cluster):
    cluster.apply(project("shop"), CUSTOMER, *table(BUYS, history=True, online=False, aggregates=SUMS))
    cluster.archiver()


def trained(cluster, name=BUYS):
    return cluster.train(name, [(1, ago())], wait=True)


def test_an_aggregate_is_added_and_changed_and_named_sets_stay(cluster):
    start(cluster)
    client = cluster.client()
    cluster.apply(project("ads"), grant(BUYS, "ads", "total"))
    cluster.apply(view("ads/spend", f"{BUYS}.total"))
    client.group(FULL).write([{"customer_id": 1, "at": ago(7200), "n": 5}], progress=False)
    cluster.write(BUYS, {1: 9})
    clients = {BUYS: client, "ads/spend": cluster.client(api_key=cluster.key("trainer", "ads", "writer"))}
    labels = [{"customer_id": 1, "t": ago()}]
    saved = {
        name: of.view(f"{name}@1").training_set(labels, time="t", name="before", progress=False).to_arrow()
        for name, of in clients.items()
    }

    changed = cluster.definitions(buys([TOP, SUMS[0], SUMS[1] | {"window": "1h"}]), view("shop/top", f"{BUYS}.top"))
    refused = cluster.run("apply", changed)
    assert refused.code == 1 and "--accept rebuild" in refused.output
    over_http = cluster.http(
        "/v1/definitions/apply?accept=rebuild", buys([TOP, *SUMS]), cluster.key("ci", "shop", "owner")
    )
    assert over_http.status == 409 and f"`stoa rebuild {FULL} -f FILE`" in over_http.body
    cluster.must("apply", changed, "--accept", "rebuild")
    assert trained(cluster) == [[2, 9]] and trained(cluster, "shop/top") == [9]
    for name, of in clients.items():
        assert of.training_set(f"{name.split('/')[0]}/before", progress=False).to_arrow() == saved[name]

    client.group(FULL).write([{"customer_id": 1, "at": ago(), "n": 20}], progress=False)
    cluster.write(BUYS, {1: 1})
    assert trained(cluster) == [[4, 30]] and not client.group(FULL).history.gaps
    cluster.apply(buys([TOP, SUMS[0], SUMS[1] | {"window": "1h"}], online=True))
    cluster.must("history", "refill", FULL)
    assert cluster.read(BUYS, [1]) == [[4, 30]] and cluster.read("shop/top", [1]) == [20]


@pytest.mark.full
def test_a_model_that_the_owner_cannot_see_must_be_accepted(cluster):
    start(cluster)
    cluster.apply(project("ads"), grant(BUYS, "ads", "total"))
    cluster.apply(view("ads/spend", f"{BUYS}.total") | {"models": ["bidder@2"]})
    cluster.write(BUYS, {1: 9})
    changed = cluster.definitions(buys([SUMS[0], SUMS[1] | {"function": "min"}]))
    change = "apply", changed, "--api-key", cluster.key("ci", "shop", "owner"), "--accept"
    refused = cluster.run(*change, "rebuild").output
    assert "changes total, an input of a model of another project" in refused and "bidder" not in refused
    cluster.must(*change, refused.split()[-1])
    cluster.write(BUYS, {1: 4})
    assert trained(cluster) == [[2, 4]]


@pytest.mark.full
def test_a_field_that_earlier_events_lack_must_be_allowed(cluster):
    start(cluster)
    cluster.write(BUYS, {1: 9})
    assert "pass their definition with -f" in cluster.run("rebuild", FULL).output
    change = "rebuild", FULL, "-f", cluster.definitions(buys(SUMS, features=[N, {"name": "tax", "type": "Int64"}]))
    refused = cluster.run(*change)
    assert refused.code == 1 and "lack tax" in refused.output
    assert "Nothing was changed" in cluster.must(*change, "--allow-incomplete", "--dry-run")
    cluster.must(*change, "--allow-incomplete")
    cluster.write(BUYS, {1: {"n": 1, "tax": 1}})
    assert trained(cluster) == [[2, 10]]


@pytest.mark.full
def test_streamed_rows_survive_the_change(cluster):
    start(cluster)
    done, written = threading.Event(), []

    def stream():
        while not done.is_set():
            cluster.write(BUYS, {1: 1})
            written.append(1)

    writer = threading.Thread(target=stream)
    writer.start()
    try:
        until(lambda: written)
        for days in (7, 8, 9):
            cluster.must("rebuild", FULL, "-f", cluster.definitions(buys([*SUMS, TOP | {"window": f"{days}d"}])))
        assert writer.is_alive()
    finally:
        done.set()
        writer.join()
    assert trained(cluster) == [[len(written)] * 2] and not cluster.client().group(FULL).history.gaps
