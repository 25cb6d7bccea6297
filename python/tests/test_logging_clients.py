"""Python, HTTP and Java log the same rows for the same request."""

import json
import os
import re
import struct
import subprocess
import sys
import warnings
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import httpx
import numpy as np
import pytest

import stoa
from java_support import url_of
from stoa._consequences import KINDS

ROOT = Path(__file__).parents[2]
VIEW = "clients/all@1"
MOMENT = datetime(2026, 3, 1, 17, 5, 0, 7, UTC)
# The type, and the values of two rows.
TYPES = {
    "flag": ("Bool", True, False),
    "tiny": ("Int8", -128, 1),
    "small": ("Int16", 300, -2),
    "count": ("Int32", 0, 7),
    "big": ("Int64", 2**53 + 1, -(2**63)),
    "rate": ("Float32", 0.1, float("-inf")),
    "ratio": ("Float64", 0.1 + 0.2, -0.0),
    "price": ("Decimal128(2)", Decimal("-19.90"), Decimal("500.00")),
    "day": ("Date", date(1969, 12, 31), date(2026, 12, 24)),
    "seen": ("Timestamp", MOMENT, MOMENT + timedelta(days=1)),
    "title": ("String", '<b>"Größe"\n😀', ""),
    "blob": ("Binary", b"\x00\xff", b""),
    "more": ("Json", '{"a": [1]}', '"text"'),
    "tags": ("Array<String>", ["", "ä"], ["b"]),
    "flags": ("Array<Bool>", [True, False, True], []),
    "sizes": ("Array<Int16>", [1, -2], [3]),
    "vector": ("FixedArray<Float32, 2>", [0.5, float("nan")], [1e-40, 3.0]),
}
# Item 3 has only nulls, and 4 has no row. java/src/test/java/stoa/client/LoggedRequests.java makes the same requests.
ITEMS = [1, 2, 3, 4, None, 2, 1, 4, 3, 1]
KEYS, INPUTS = {"item": ITEMS, "land": ["de"]}, {"budget": [n / 3 for n in range(10)], "basket": [[1, 2]]}
PREDICTIONS = {"score": [n / 7 for n in range(10)], "share": [0.1], "label": [f"l{n}" for n in range(10)]}
REQUESTS = {"all": (None, 9), "shown": ([9, 3, 1, 1, 4, 2, 0, 8, 5], None)}


@pytest.fixture(scope="module")
def view(client):
    keys = {"item": "Int64", "land": "String", "buyer": "Int32"}
    entities = [stoa.Entity(f"clients_{name}", keys={name: of}) for name, of in keys.items()]
    features = [stoa.Feature(name, of[0]) for name, of in TYPES.items()]
    items = stoa.FeatureGroup("items", project="clients", entity="clients_item", features=features)
    lands = stoa.FeatureGroup("lands", project="clients", entity="clients_land", features=[stoa.Feature("tax", "Int8")])
    common = {"project": "clients", "entities": ["clients_item", "clients_land"]}
    definition = stoa.FeatureView(
        "all",
        features=[items, lands],
        inputs={"budget": "Float64", "basket": "Array<Int64>"},
        on_demand=[stoa.OnDemandFeature("left", "budget - ratio"), stoa.OnDemandFeature("asked", "now()")],
        logging=stoa.Logging(
            predictions={"score": "Float64", "share": "Float32", "label": "String"}, entities=["clients_buyer"]
        ),
        **common,
    )
    numbers = stoa.FeatureView(
        "numbers",
        project="clients",
        entities=["clients_item"],
        features=[items["count"], items["small"]],
        logging=True,
    )
    client.apply(stoa.Project("clients"), entities, items, lands, definition, numbers)
    client.group(items).write({"item": [1, 2, 3], **{name: [*of[1:], None] for name, of in TYPES.items()}})
    client.group(lands).write({"land": ["de"], "tax": [19]})
    yield client.view(definition)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        client.apply(stoa.Project("clients"), items, delete=True, accept=KINDS)


def exact(value):
    """Floats become their bits."""
    if isinstance(value, list):
        return [exact(item) for item in value]
    return struct.pack("<d", value) if isinstance(value, float) else value


def logged(client, sender):
    """The rows of a client by request, without what differs between reads."""
    table = client.group("clients/all_log@1").history.read(progress=False).to_arrow()
    rows = {}
    for row in table.to_pylist():
        own, request = row.pop("request_id").split("/")
        if own == sender:
            assert row.pop("log_now") == row.pop("asked")
            assert abs(datetime.now(UTC) - row.pop("log_time")) < timedelta(minutes=30)
            rows[request, row.pop("log_position")] = {name: exact(value) for name, value in row.items()}
    return rows


@pytest.fixture(scope="module")
def expected(client, view):
    answer = view.get({"item": ITEMS, "land": "de"}, inputs=INPUTS, max_age=0, timeout=30)
    with view.logger() as logger:
        for request, (shown, buyer) in REQUESTS.items():
            predictions = PREDICTIONS | {"share": 0.1}
            logger.log(answer, f"python/{request}", predictions, shown=shown, model="m@3", keys={"buyer": buyer})
    rows = logged(client, "python")
    assert (
        len(rows) == 19
        and rows["shown", 0]["big"] == 2**53 + 1
        and rows["all", 3]["log_statuses"] == "-----" + "n" * len(TYPES)
    )
    return rows


def post(client, action, body):
    url, headers = f"{url_of(client)}/v1/views/{VIEW}/{action}", {"Stoa-Deadline-Ms": "30000"}
    response = httpx.post(url, json=body, headers=headers, timeout=60)
    assert response.is_success, response.text
    return response.json()


@pytest.mark.parametrize("layout", ["rows", "columns"])
def test_http_logs_the_same_rows(client, expected, layout):
    read = {"keys": KEYS, "inputs": INPUTS, "layout": layout, "linearizable": True}
    entry = {"read": read, "answer": post(client, "read", read), "predictions": PREDICTIONS, "model": "m@3"}
    entries = [
        entry | {"request_id": f"{layout}/{request}", "shown": shown, "keys": {"buyer": buyer}}
        for request, (shown, buyer) in REQUESTS.items()
    ]
    assert post(client, "log", {"entries": entries}) == {"logged": 19, "skipped": 0, "dropped": 0}
    assert logged(client, layout) == expected


@pytest.mark.usefixtures("view")
def test_http_logs_every_status_from_the_given_position(client):
    read = {"keys": {"item": 1, "land": "de"}, "inputs": {"budget": 1, "basket": []}, "linearizable": True}
    answer = post(client, "read", read)
    answer["rows"][0]["status"] |= {"flag": "expired", "tiny": "stale", "count": "unavailable"}
    entry = {"request_id": "edited/r", "read": read, "answer": answer, "keys": {"buyer": 1}, "first_position": 7}
    post(client, "log", {"entries": [entry]})
    assert logged(client, "edited")["r", 7]["log_statuses"] == "-----es-u"


@pytest.mark.full
def test_java_logs_the_same_rows(client, expected, java):
    printed = subprocess.check_output([*java, "stoa.client.LoggedRequests", url_of(client), VIEW], text=True)
    assert printed == "LogCounts[logged=19, dropped=0, skipped=0, error=Optional.empty]\n"
    assert logged(client, "java") == expected


@pytest.mark.full
@pytest.mark.usefixtures("view")
def test_the_java_example_logs_the_scores_that_it_returns(client, java):
    command = [*java, "stoa.client.LinearScorer", url_of(client), "clients/numbers@1", "item", "linear@1", "0.5,2,0.25"]
    printed = subprocess.check_output(command, input="r1 1,2\n", text=True)
    np.testing.assert_array_equal(json.loads(printed), [75.5, 14.0])
    table = client.group("clients/numbers_log@1").history.read(progress=False).to_arrow()
    columns = table.select(["request_id", "item", "prediction", "log_model"]).to_pydict().values()
    assert list(zip(*columns, strict=True)) == [("r1", 1, 75.5, "linear@1"), ("r1", 2, 14.0, "linear@1")]


@pytest.mark.full
def test_a_model_is_trained_served_from_both_languages_retrained_from_its_log_and_retired(java):
    command = [sys.executable, ROOT / "python/examples/model_life.py", "--households=60", f"--java={java[-1]}"]
    done = subprocess.run(command, text=True, capture_output=True, env=os.environ | {"OMP_NUM_THREADS": "1"})
    assert done.returncode == 0, done.stderr
    assert re.findall(r"(\w+) served [\d,]+ scores, equal to the offline ones", done.stdout) == ["Python", "Java"]
    assert "Retrained on" in done.stdout and "rows from java, python" in done.stdout
    assert "grocer/rank@2 is deprecated" in done.stderr
