"""Who may log over HTTP, and what is refused. python/tests/test_logging_clients.py compares the rows of the log."""

import json
import re
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import pytest
import requests

from cluster import REPOSITORY, Cluster, until

# Request IDs, each with the largest sample in parts per million that leaves it out.
SAMPLE = dict(
    line.split("\t") for line in (REPOSITORY / "java/src/test/resources/log-sample.tsv").read_text().splitlines()
)
CATALOG = """
{kind: project, name: shop, access: {owners: [admin]}}
---
{kind: project, name: other, access: {owners: [admin]}}
---
{kind: entity, name: product, keys: [{name: product_id, type: Int64}]}
---
{kind: entity, name: customer, keys: [{name: customer_id, type: Int32}]}
---
{kind: feature_group, project: shop, name: products, version: 1, entity: product, features: [{name: price, type: Float32}]}
"""
READ = {"keys": {"product_id": [1, 2, 3]}}


@dataclass
class Shop:
    cluster: Cluster
    key: str

    def define(self, name: str, logging: object) -> None:
        view = {"kind": "feature_view", "project": "shop", "name": name, "version": 1, "entities": ["product"]}
        view |= {"features": [{"group": "shop/products@1", "feature": "price"}], "logging": logging}
        self.cluster.apply(json.dumps(view))
        sample = logging.get("sample", 1) if isinstance(logging, dict) else 1 if logging else None
        until("the view", lambda: "features" in (seen := self.describe(name)) and sample_of(seen) == sample)

    def describe(self, name: str) -> Any:
        return self.cluster.ask("GET", f"/v1/views/shop/{name}@1", self.key).json()

    def post(self, name: str, action: str, **more: Any) -> requests.Response:
        return self.cluster.ask("POST", f"/v1/views/shop/{name}@1/{action}", self.key, **more)

    def entry(self, name: str, **more: object) -> dict[str, Any]:
        return {"request_id": "r", "read": READ, "answer": self.post(name, "read", json=READ).json(), **more}

    def log(self, name: str, *entries: object) -> requests.Response:
        return self.post(name, "log", json={"entries": entries})


def sample_of(description: Any) -> float | None:
    return description.get("logging", {}).get("sample")


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with Cluster(tmp_path_factory.mktemp("logging"), config="memory: {max_mib: 256}", partitions=2) as cluster:
        cluster.apply(CATALOG)
        shop = Shop(cluster, cluster.key("shop", "reader"))
        shop.define("rank", {"predictions": ["score"], "entities": ["customer"], "retention": "1d"})
        yield shop


def test_the_description_has_the_setting_and_only_logged_views_return_a_time(shop: Shop) -> None:
    assert shop.describe("rank")["logging"] == {
        "log": "shop/rank_log@1",
        "sample": 1,
        "retention_us": 86_400 * 10**6,
        "predictions": [{"name": "score", "type": "Float64"}],
        "keys": [{"name": "customer_id", "type": "Int32"}],
    }
    arrow = {"json": READ, "headers": {"Accept": "application/vnd.apache.arrow.stream"}}
    started = time.time_ns() // 1000
    times = shop.entry("rank")["answer"]["time_us"], shop.post("rank", "read", **arrow).headers["Stoa-Read-Time-Us"]
    assert started <= times[0] <= int(times[1]) <= time.time_ns() // 1000

    shop.define("plain", False)
    entry = shop.entry("plain")
    assert "time_us" not in entry["answer"] and "Stoa-Read-Time-Us" not in shop.post("plain", "read", **arrow).headers
    refused = shop.log("plain", entry)
    assert refused.status_code == 409 and "add `logging: true`" in refused.text
    shop.define("plain", True)
    assert "no time_us" in shop.log("plain", entry).text
    assert shop.log("plain", shop.entry("plain")).json() == {"logged": 3, "skipped": 0, "dropped": 0}


def test_the_example_of_the_guide_logs_its_shown_rows(shop: Shop) -> None:
    section = (REPOSITORY / "docs/guides/http.md").read_text().split("## Log answers")[1]
    code = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0]
    code = code.replace("http://localhost:8080", shop.cluster.url())
    headers = {"Authorization": f"Bearer {shop.key}", "Stoa-Deadline-Ms": "30000"}
    code = code.replace("requests.post(", f"functools.partial(requests.post, headers={headers})(")
    printed = subprocess.check_output([sys.executable, "-c", f"import functools\n{code}"], text=True)
    assert printed == "{'logged': 2, 'skipped': 0, 'dropped': 0}\n"


@pytest.mark.parametrize("copies", [1, 100])
def test_only_readers_of_the_view_may_log(shop: Shop, copies: int) -> None:
    entries = [shop.entry("rank", keys={"customer_id": None, "undeclared": 1})] * copies
    outsider = shop.cluster.stoa("key", "create", f"k{copies}", "--project", "other", "--role", "owner").strip()
    until("the key", lambda: shop.cluster.ask("GET", "/v1/session", outsider).ok)
    refused = Shop(shop.cluster, outsider).log("rank", *entries)
    assert (refused.status_code, refused.json()["may_have_written"]) == (403, False)
    assert shop.log("rank", *entries).json()["logged"] == 3 * copies


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"request_id": ""}, "the request ID has 0 bytes"),
        ({"keys": {}}, "the key customer_id is missing"),
        ({"keys": {"customer_id": 2**40}}, "where the type is Int32"),
        ({"predictions": {"scor": 1}}, "no prediction scor; it has score"),
        ({"predictions": {"score": [1, 2]}}, "prediction score has 2 values for 3 rows"),
        ({"predictions": {"score": "high"}}, "not a value of type Float64"),
        ({"shown": [3]}, "row 3 was shown, but the answer has 3 rows"),
        ({"first_position": 2**31 - 2}, "is too large"),
        ({"model": "m" * 70_000}, "over the limit"),
        ({"read": {"keys": {"product_id": 1}}}, "the read has 1 rows, but its answer has 3"),
        ({"answer": {"time_us": 1, "rows": [{"values": {}, "status": {}}] * 3}}, "the answer has no price"),
        (
            {"answer": {"time_us": 2**62, "rows": [{"values": {"price": 1}, "status": {"price": "stale"}}] * 3}},
            "future",
        ),
        (
            {"answer": {"time_us": 0, "rows": [{"values": {"price": 1}, "status": {"price": "stale"}}] * 3}},
            "that the read returned",
        ),
    ],
)
def test_an_invalid_entry_is_named_and_costs_no_other(shop: Shop, change: dict[str, Any], message: str) -> None:
    good = shop.entry("rank", keys={"customer_id": 7})
    alone = shop.log("rank", good | change)
    assert alone.status_code == 422 and message in alone.text and not alone.json()["may_have_written"], alone.text
    mixed = shop.log("rank", good, good | change).json()
    assert (mixed["logged"], mixed["dropped"]) == (3, len(change.get("shown", range(3))))
    assert mixed["error"].startswith("entry 1: ") and message in mixed["error"]


def test_the_server_takes_the_same_sample_as_the_clients(shop: Shop) -> None:
    bound = int(SAMPLE["request-81"])
    for ppm in (bound, bound + 1):
        shop.define("sampled", {"sample": ppm / 1e6})
        entry = shop.entry("sampled")
        for request_id, left_out_to in SAMPLE.items():
            logged = 3 * (ppm > int(left_out_to))
            counts = shop.log("sampled", entry | {"request_id": request_id}).json()
            assert counts == {"logged": logged, "skipped": 3 - logged, "dropped": 0}, request_id


def test_version_1_of_the_binary_body_is_accepted_and_no_damage_to_it_fails_the_node(shop: Shop) -> None:
    def sized(part: object) -> bytes:
        part = part if isinstance(part, bytes) else json.dumps(part).encode()
        return struct.pack("<I", len(part)) + part

    entry = {"request_id": "r", "read": READ, "keys": {"customer_id": 7}, "shown": [2, 0]}
    answer = struct.pack("<qI2B2B2fI", 10**15, 1, 1, 0, 1, 0b10, 0, 1.5, 1) + sized(b"score") + struct.pack("<2d", 1, 2)
    header = b"STOALOG\x01" + sized([{"name": "price", "type": "Float32", "group": 0}])
    body = header + struct.pack("<I", 2) + sized(entry) + sized(answer)
    assert shop.post("rank", "log", data=body).json() == {"logged": 2, "skipped": 0, "dropped": 0}
    assert "version 2" in shop.post("rank", "log", data=body.replace(b"LOG\x01", b"LOG\x02")).text
    for at in [*range(8, 12), *range(len(header), len(header) + 8), *range(len(body) - len(answer) - 4, len(body), 2)]:
        assert shop.post("rank", "log", data=body[:at] + b"\xff" + body[at + 1 :]).status_code in (200, 400, 413, 422)
    assert shop.post("rank", "log", data=body[:-1]).status_code == 400


def test_a_request_that_needs_much_memory_is_written_in_pieces(shop: Shop) -> None:
    entry = shop.entry("rank", keys={"customer_id": 7}, model="m" * 10_000, shown=[0] * 100)
    assert shop.log("rank", *[entry] * 5).json() == {"logged": 500, "skipped": 0, "dropped": 0}
    too_large = shop.log("rank", entry | {"model": "m" * 60_000, "shown": [0] * 4096})
    assert too_large.status_code == 413, too_large.text


def test_log_requests_that_hold_their_share_of_memory_leave_that_of_the_reads(shop: Shop) -> None:
    head = f"POST /v1/views/shop/rank@1/log HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {shop.key}\r\n"
    quick = {"data": b" " * 8_000_000, "headers": {"Stoa-Deadline-Ms": "1000"}}
    with ExitStack() as stack:
        for _ in range(12):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", shop.cluster.ports[1])))
            connection.sendall(f"{head}Content-Length: 8000000\r\n\r\n".encode())
        until("a refusal", lambda: "the logs of project shop has reached" in shop.post("rank", "log", **quick).text)
        assert shop.post("rank", "read", data=json.dumps(READ) + " " * 1_000_000).ok


def test_a_log_that_has_used_up_its_quota_leaves_that_of_the_reads(shop: Shop) -> None:
    entry = shop.entry("rank", keys={"customer_id": 7}, shown=[0] * 4000)
    project = "{kind: project, name: shop, access: {owners: [admin]}%s}"
    shop.cluster.apply(project % ", quota: {rows_per_s: 100}")
    try:
        quick = {"json": {"entries": [entry]}, "headers": {"Stoa-Deadline-Ms": "2000"}}
        until("the quota", lambda: shop.post("rank", "log", **quick).status_code == 429)
        for node in shop.cluster.processes:
            assert shop.post("rank", "read", node=node, json=READ).json()["complete"]
    finally:
        shop.cluster.apply(project % "")
