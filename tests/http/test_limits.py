"""The limits of docs/reference/limits.md on definitions and requests: each can be reached, and none can be exceeded."""

import itertools
import json

import pytest

from cluster import Cluster, until

NUMBERS = itertools.count()
COUNT = {"name": "events", "function": "count", "window": "1d"}
NARROW = {"group": "lab/narrow@1", "feature": "f0"}
AT = "2026-01-01T00:00:00Z"


def document(kind, **fields):
    return {"kind": kind, "name": f"d{next(NUMBERS)}", **fields}


def features(count=1, type="Int8", **fields):
    return [{"name": f"f{at}", "type": type, **fields} for at in range(count)]


def group(**fields):
    defaults = {"project": "lab", "version": 1, "entity": "item", "event_time": "at", "features": features()}
    defaults |= {"event_id": "none"} if "aggregates" in fields else {}
    return document("feature_group", **defaults | fields)


def view(**fields):
    defaults = {"project": "lab", "version": 1, "entities": ["item"], "features": [NARROW]}
    return document("feature_view", **defaults | fields)


def source(**fields):
    return document("source", **{"project": "lab", "topic": "t", "format": "json", "group": "lab/wide@1"} | fields)


def entity(columns, **fields):
    return document("entity", keys=[{"name": f"k{at}", "type": "String"} for at in range(columns)], **fields)


def columns(count):
    places = itertools.product(["wide", "texts"], range(3600))
    return [{"group": f"lab/{of}@1", "feature": f"f{at}", "as": f"{of}{at}"} for of, at in places][:count]


def named(field, values):
    return [{"name": f"n{at}", field: value} for at, value in enumerate(values)]


def aggregate(**fields):
    return group(aggregates=[COUNT | fields])


def condition(length):
    return "f0 >".ljust(length - 1) + "1"


DEFINITIONS = {
    "key columns": (8, entity),
    "features of a group": (3600, lambda n: group(features=features(n))),
    "features of a view": (4096, lambda n: view(features=columns(n))),
    "FixedArray elements": (4096, lambda n: group(features=features(1, f"FixedArray<Float32, {n}>"))),
    "fixed-width values": (4, lambda n: group(features=features(n, "FixedArray<Float32, 4096>"))),
    "default": (65536, lambda n: group(features=features(1, "String", default="x" * n))),
    "name": (64, lambda n: group(name="x" * n)),
    "alias": (256, lambda n: group(features=features(aliases=["X" * n]))),
    "event time column": (256, lambda n: group(event_time="X" * n)),
    "aliases": (16, lambda n: group(features=features(aliases=[f"a{at}" for at in range(n)]))),
    "description": (1024, lambda n: group(description="x" * n)),
    "TTL": (3650, lambda n: group(ttl=f"{n}d")),
    "history retention": (36500, lambda n: group(history=f"{n}d")),
    "principals": (1024, lambda n: document("project", access={"readers": [f"user{at}" for at in range(n)]})),
    "on-demand features": (128, lambda n: view(on_demand=named("expression", ["f0 + 1"] * n))),
    "inputs": (64, lambda n: view(inputs=named("type", ["Int64"] * n), on_demand=[{"name": "o", "expression": "n0"}])),
    "expression": (4096, lambda n: view(on_demand=named("expression", [condition(n)]))),
    "nesting": (32, lambda n: view(on_demand=named("expression", ["abs(" * (n - 1) + "f0" + ")" * (n - 1)]))),
    "checks": (100, lambda n: group(checks=named("expression", [f"f0 <> {at}" for at in range(n)]))),
    "check": (4096, lambda n: group(checks=named("expression", [condition(n)]))),
    "aggregates": (128, lambda n: group(aggregates=[COUNT | of for of in named("window", ["1d"] * n)])),
    "window": (366, lambda n: aggregate(window=f"{n}d")),
    "hops": (200, lambda n: aggregate(window=f"{n}h", hop="1h")),
    "values of last": (1000, lambda n: aggregate(function="last", of="f0", limit=n)),
    "filter": (512, lambda n: aggregate(filter=condition(n))),
    "event IDs": (3000, lambda n: group(aggregates=[COUNT], event_id={"columns": ["f0"], "limit": n})),
    "topic": (249, lambda n: source(topic="t" * n, dead_letter_topic="dead")),
    "computed columns": (100, lambda n: source(computed={f"f{at}": "x + 1" for at in range(n)})),
    "field path": (256, lambda n: source(fields={"f0": "x" * n})),
}


def write(name, rows):
    return f"groups/lab/{name}@1/write", {"rows": [{"at": AT, **row} for row in rows]}


def keys(count):
    return {"keys": {"id": list(range(count))}}


def key(*lengths):
    return [{f"k{at}": "x" * length for at, length in enumerate(lengths)} | {"f0": 1}]


REQUESTS = {
    "rows of a write": (16384, lambda n: write("narrow", [{"id": at, "f0": 1} for at in range(n)])),
    "rows of a read": (4096, lambda n: ("views/lab/narrow@1/read", keys(n))),
    "rows of a delete": (4096, lambda n: ("groups/lab/narrow@1/delete", keys(n))),
    "value": (65536, lambda n: write("texts", [{"id": 1, "f0": "x" * n}])),
    "largest values in a row": (31, lambda n: write("texts", [{"id": 2} | {f"f{at}": "x" * 65536 for at in range(n)}])),
    "key column": (1024, lambda n: write("keyed", key(n, 1, 1, 1))),
    # The encoding adds three bytes to each string.
    "key": (4096, lambda n: write("keyed", key(1024, 1024, 1024, n - 3 * 1024 - 4 * 3))),
}


def define(cluster, verb, *documents):
    return cluster.ask("POST", f"/v1/definitions/{verb}", data="\n---\n".join(map(json.dumps, documents)))


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    catalog = [
        document("project", name="lab"),
        document("entity", name="item", keys=[{"name": "id", "type": "Int64"}]),
        entity(4, name="long"),
        group(name="narrow"),
        group(name="wide", features=features(3600)),
        group(name="texts", features=features(500, "String")),
        group(name="keyed", entity="long"),
        view(name="narrow"),
    ]
    with Cluster(tmp_path_factory.mktemp("limits"), http="guests: true", partitions=2) as cluster:
        applied = define(cluster, "apply", *catalog)
        assert applied.ok, applied.text
        yield cluster


@pytest.mark.parametrize("what", DEFINITIONS)
def test_a_definition_is_accepted_at_the_limit_and_refused_past_it(lab, what):
    limit, build = DEFINITIONS[what]
    at, past = (define(lab, "apply", build(size)) for size in (limit, limit + 1))
    assert (at.status_code, past.status_code) == (200, 422), (at.text[:500], past.text[:500])


@pytest.mark.parametrize("what", REQUESTS)
def test_a_request_is_served_at_the_limit_and_refused_past_it(lab, what):
    limit, build = REQUESTS[what]
    at, past = (lab.ask("POST", f"/v1/{path}", json=body) for path, body in map(build, (limit, limit + 1)))
    assert at.status_code == 200, at.text
    assert past.status_code in (413, 422) and "limit" in past.json()["detail"], past.text


@pytest.mark.full
def test_a_read_gets_8_mib_of_strings_from_a_node_and_32_mib_with_repeated_keys(lab):
    assert define(lab, "apply", group(name="long", features=features(1, "String"))).ok
    for first in range(0, 130, 65):
        path, body = write("long", [{"id": at, "f0": "x" * 65536} for at in range(first, first + 65)])
        assert lab.ask("POST", f"/v1/{path}", json=body).ok

    def read(ids):
        return lab.ask("POST", "/v1/groups/lab/long@1/read", json={"keys": {"id": ids}, "linearizable": True})

    for ids in (list(range(127)), [0] * 512):
        assert [len(row["values"]["f0"]) for row in read(ids).json()["rows"]] == [65536] * len(ids)
    assert read([0] * 513).status_code == 413

    def read_nearby():
        return lab.ask("POST", "/v1/groups/lab/long@1/read", json=keys(129))

    until("a read of all rows from one node", lambda: "request fewer keys" in read_nearby().text)
    assert read_nearby().status_code == 413
