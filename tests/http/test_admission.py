"""Requests are authorized and charged before their work, and one project cannot stop another."""

import gzip
import json
import re
import socket
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

import pytest
import requests

from cluster import Cluster, until

MEMORY_MIB = 256
BODY_MAX = 8 << 20
VECTOR = "FixedArray<Float32, 4096>"
SHOP = "/v1/groups/shop/plain@1"
VECTORS, TEXTS = "/v1/groups/lab/vectors@1", "/v1/groups/lab/texts@1"
ONE = {"keys": {"id": 1}, "linearizable": True}
# These keep the kernel's buffers of a connection small, so that the node notices when a little of a response is read.
NARROW = [(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192), (socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1024)]


def group(project: str, name: str, types: dict[str, str], **more: object) -> dict[str, object]:
    features = [{"name": feature, "type": of} for feature, of in types.items()]
    common = {"kind": "feature_group", "version": 1, "entity": "item", "event_time": "none"}
    return {**common, "project": project, "name": name, "features": features, **more}


CATALOG = [
    {"kind": "project", "name": "lab", "access": {"owners": ["lea"]}},
    {"kind": "project", "name": "shop", "access": {"owners": ["sam"]}},
    {"kind": "entity", "name": "item", "keys": [{"name": "id", "type": "Int64"}]},
    {"kind": "entity", "name": "user", "keys": [{"name": "user", "type": "Int64"}, {"name": "site", "type": "String"}]},
    group("shop", "plain", {"n": "Int32"}),
    group("lab", "users", {"n": "Int32"}, entity="user"),
    group("lab", "texts", {"text": "String"}),
    group("lab", "vectors", {"n": "Int8", "a": VECTOR, "b": VECTOR}, checks=[{"name": "small", "expression": "n < 9"}]),
    {
        "kind": "feature_view",
        "project": "shop",
        "name": "plain",
        "version": 1,
        "entities": ["item"],
        "features": [{"group": "shop/plain@1", "feature": "n"}],
    },
]


@dataclass
class Teams:
    cluster: Cluster
    lab: str
    shop: str

    def post(self, path: str, **more: Any) -> requests.Response:
        """As the owner of `lab`."""
        return self.cluster.ask("POST", path, self.lab, **more)

    def assert_shop_is_served(self) -> None:
        """With a body and a response that both need a reservation."""
        rows = [{"id": key, "n": key} for key in range(4000)]
        written = self.cluster.ask("POST", f"{SHOP}/write", self.shop, json={"rows": rows})
        assert written.ok, written.text
        read = self.cluster.ask("POST", f"{SHOP}/read", self.shop, json=ONE | {"keys": {"id": list(range(4000))}})
        assert [row["values"]["n"] for row in read.json()["rows"]] == list(range(4000))

    @contextmanager
    def sent(
        self,
        method: str,
        path: str,
        key: str,
        body: bytes,
        length: int,
        more: str = "",
        *,
        options: Sequence[tuple[int, int, int]] = (),
    ) -> Iterator[socket.socket]:
        """A connection that has announced a body of `length` bytes, and sent only `body`. `more` has headers."""
        with socket.socket() as connection:
            for option in options:
                connection.setsockopt(*option)
            connection.settimeout(60)
            connection.connect(("127.0.0.1", self.cluster.ports[1]))
            head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\n{more}"
            connection.sendall(f"{head}Content-Length: {length}\r\n\r\n".encode() + body)
            yield connection

    def peak_mib(self) -> int:
        status = Path(f"/proc/{self.cluster.processes[1].pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10


def status_of(connection: socket.socket) -> int:
    with HTTPResponse(connection) as response:
        response.begin()
        return response.status


@contextmanager
def trickling(connection: socket.socket) -> Iterator[None]:
    """Reads up to 64 KiB per second. A node drops a response of which nothing is read for 10 s."""

    def read() -> None:
        while not done.wait(0.125):
            assert connection.recv(8192), "the node has dropped the response"

    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read)
        try:
            yield
        finally:
            done.set()
        reading.result()


@pytest.fixture(scope="module")
def teams(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Teams]:
    with Cluster(
        tmp_path_factory.mktemp("admission"), "rondb: true", f"memory: {{max_mib: {MEMORY_MIB}}}\n"
    ) as cluster:
        cluster.apply("\n---\n".join(map(json.dumps, CATALOG)))
        yield Teams(cluster, cluster.key("lab", "owner"), cluster.key("shop", "owner"))


def operations(cluster: Cluster) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Every operation of the OpenAPI document, with a path that names objects of `shop`."""
    names = {"project": "shop", "name": "plain@1", "node": "1"}
    for path, methods in cluster.ask("GET", "/openapi.json").json()["paths"].items():
        for method, operation in methods.items():
            yield method.upper(), re.sub(r"\{(\w+)\}", lambda found: names.get(found[1], "x"), path), operation


def test_every_operation_needs_credentials_unless_its_documentation_says_otherwise(teams: Teams) -> None:
    statuses = {
        (method, path): (teams.cluster.ask(method, path).status_code == 401, {} not in operation.get("security", []))
        for method, path, operation in operations(teams.cluster)
    }
    assert len(statuses) >= 60
    assert [name for name, (is_refused, is_private) in statuses.items() if is_refused != is_private] == []


def test_every_operation_with_a_body_is_authorized_before_the_body_arrives(teams: Teams) -> None:
    # A plan or apply of unchanged definitions needs no role, so these have to parse their body first.
    exempt = {"/v1/definitions/plan", "/v1/definitions/apply"}
    stranger, statuses = teams.cluster.key("lab", "writer"), {}
    for method, path, operation in operations(teams.cluster):
        if "requestBody" in operation and path not in exempt:
            with teams.sent(method, path, stranger, b"", BODY_MAX) as connection:
                statuses[path] = status_of(connection)
    assert len(statuses) >= 7
    assert statuses == dict.fromkeys(statuses, 403)


def test_hopsworks_routes_refuse_a_caller_without_any_role_before_the_body_arrives(tmp_path: Path) -> None:
    with Cluster(tmp_path, "guests: true, rondb: true", partitions=1) as cluster:
        cluster.apply("\n---\n".join(map(json.dumps, CATALOG)))
        reader = cluster.key("shop", "reader")
        for route in ("feature_store", "batch_feature_store", "batch", "shop/plain_1/pk-read"):
            with socket.create_connection(("127.0.0.1", cluster.ports[1]), timeout=60) as connection:
                head = f"POST /0.1.0/{route} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {BODY_MAX}\r\n\r\n"
                connection.sendall(head.encode())
                assert status_of(connection) == 401, route

        view = {"featureStoreName": "shop", "featureViewName": "plain", "featureViewVersion": 1}
        body = view | {"entries": [{"id": key} for key in range(1000)]}
        assert cluster.ask("POST", "/0.1.0/batch_feature_store", reader, json=body).ok
        cluster.apply(json.dumps(CATALOG[1] | {"access": {"owners": ["sam"], "readers": ["guest"]}}))
        until("the guest's role", lambda: cluster.ask("POST", "/0.1.0/batch_feature_store", json=body).ok)


def test_the_parsing_that_precedes_a_permission_check_is_charged(teams: Teams) -> None:
    reader = teams.cluster.stoa("key", "create", "planner", "--project", "shop", "--role", "reader").strip()
    unchanged = f"{json.dumps(CATALOG[-1])}\n# {'x' * 5000}"
    until("a plan", lambda: teams.cluster.ask("POST", "/v1/definitions/plan", reader, data=unchanged).ok)
    until("an apply", lambda: teams.cluster.ask("POST", "/v1/definitions/apply", reader, data=unchanged).ok)
    plan = teams.cluster.ask("POST", "/v1/definitions/plan", reader, data=aliased_definitions())
    apply = teams.cluster.ask("POST", "/v1/definitions/apply", reader, data=aliased_definitions())
    vectors = teams.cluster.ask("POST", "/0.1.0/batch_feature_store", reader, json={"entries": [{"id": 1}] * 60_000})
    assert ["MiB per request" in refused.text for refused in (plan, apply, vectors)] == [True] * 3


def test_a_write_by_a_reader_is_denied_before_it_is_parsed_and_is_audited(teams: Teams) -> None:
    denied = teams.cluster.ask("POST", f"{VECTORS}/write", teams.cluster.key("lab", "reader"), data="not JSON")
    assert (denied.status_code, denied.json()["may_have_written"]) == (403, False)
    audited = "may not write to feature group lab/vectors@1"
    until("the audit record", lambda: audited in teams.cluster.stoa("audit", "export"))


def cleared(count: int) -> list[dict[str, object]]:
    """Rows of 40 bytes that take 32 KiB in a batch. They share ten keys, so the stored rows are small."""
    return [{"id": at % 10, "n": at // 10 % 9, "a": None, "b": None} for at in range(count)]


@pytest.mark.parametrize("bad", [{"n": 9}, {"n": 128}, {"a": [1]}, {"id": None}])
def test_an_invalid_row_in_the_last_piece_of_a_write_refuses_all_pieces(teams: Teams, bad: dict[str, object]) -> None:
    rows = [row | {"id": 100} for row in cleared(600)]
    refused = teams.post(f"{VECTORS}/write", json={"rows": [*rows, rows[0] | bad]})
    assert (refused.status_code, refused.json()["may_have_written"]) == (422, False)
    assert "row 600" in refused.json()["detail"]
    read = teams.post(f"{VECTORS}/read", json=ONE | {"keys": {"id": 100}})
    assert read.json()["rows"][0]["status"]["n"] == "not_found"


def test_a_write_that_expands_beyond_the_memory_of_a_request_is_sent_in_pieces(teams: Teams) -> None:
    rows = [row | {"id": 1000 + at} if at % 100 == 99 else row for at, row in enumerate(cleared(1200))]
    written = teams.post(f"{VECTORS}/write", json={"rows": rows})
    assert written.ok, written.text
    assert written.json()["applied"] + len(written.json()["older"]) == len(rows)
    own = [row for row in rows if row["id"] not in range(10)]
    body = {"keys": {"id": [row["id"] for row in own]}, "at_least": written.json()["position"]}
    read = teams.post(f"{VECTORS}/read", json=body).json()["rows"]
    assert [row["values"]["n"] for row in read] == [row["n"] for row in own]


def aliased_definitions() -> str:
    """200 KB of YAML that expands to 200 MB."""
    anchors = f"a: &a {'x' * 500}\nb: &b [{'*a,' * 45}]\nc: [{'*b,' * 45}]"
    return "\n---\n".join([anchors] * 200)


def test_what_expands_beyond_the_memory_of_a_request_is_refused(teams: Teams) -> None:
    assert teams.post(f"{TEXTS}/write", json={"rows": [{"id": 1, "text": "\x01" * 60_000}]}).ok
    cases: dict[str, tuple[str, object]] = {
        "escapes": (f"{TEXTS}/read", ONE | {"keys": {"id": [1] * 400}}),
        "JSON tree": (f"{TEXTS}/read", {"rows": [{"id": 1}] * 60_000}),
        "broadcast key": ("/v1/erasures", {"entity": "user", "keys": {"user": [*range(99_999)], "site": "x" * 1000}}),
        "aliases": ("/v1/definitions/plan", aliased_definitions()),
    }
    for name, (path, body) in cases.items():
        data = gzip.compress((body if isinstance(body, str) else json.dumps(body)).encode())
        refused = teams.post(path, data=data, headers={"Content-Encoding": "gzip"})
        assert (refused.status_code, "MiB per request" in refused.text) == (413, True), name
    assert teams.peak_mib() <= MEMORY_MIB
    teams.assert_shop_is_served()


def test_bodies_that_never_arrive_block_only_their_own_project(teams: Teams) -> None:
    def is_blocked() -> bool:
        refused = teams.post(f"{TEXTS}/write", data=b" " * BODY_MAX, headers={"Stoa-Deadline-Ms": "1000"})
        return "project lab has reached its share" in refused.text and not refused.json()["may_have_written"]

    with ExitStack() as held:
        for _ in range(12):
            held.enter_context(teams.sent("POST", f"{TEXTS}/write", teams.lab, b"{", BODY_MAX))
        until("the project's share to fill", is_blocked)
        teams.assert_shop_is_served()
    until("the share to be free again", lambda: not is_blocked())


def test_unread_responses_block_only_their_own_project(teams: Teams) -> None:
    assert teams.post(f"{TEXTS}/write", json={"rows": [{"id": 2, "text": "x" * 60_000}]}).ok
    body = json.dumps(ONE | {"keys": {"id": [2] * 200}}).encode()

    def large(held: ExitStack) -> int:
        # On a busy machine, the default deadline would end the read before it has a response to hold.
        deadline = "Stoa-Deadline-Ms: 30000\r\n"
        request = teams.sent("POST", f"{TEXTS}/read", teams.lab, body, len(body), deadline, options=NARROW)
        connection = held.enter_context(request)
        if (status := status_of(connection)) == 200:
            held.enter_context(trickling(connection))
        return status

    with ExitStack() as held:
        assert next((status for _ in range(8) if (status := large(held)) != 200), 200) == 503
        teams.assert_shop_is_served()
    with ExitStack() as held:
        until("the share to be free again", lambda: large(held) == 200)


def cpu_ticks(cluster: Cluster, thread: str) -> int:
    """The CPU time of node 1's threads with this name."""
    stats = (path.read_text().split() for path in Path(f"/proc/{cluster.processes[1].pid}/task").glob("*/stat"))
    return sum(int(fields[13]) + int(fields[14]) for fields in stats if fields[1] == f"({thread})")


def test_long_work_leaves_the_threads_that_serve_reads_and_stops_at_its_deadline(teams: Teams) -> None:
    def refuse(deadline_ms: int) -> tuple[int, int, int]:
        """The status, and the CPU time of the HTTP and compute threads."""
        before = [cpu_ticks(teams.cluster, name) for name in ("http", "compute")]
        refused = teams.post(f"{VECTORS}/write", json={"rows": rows}, headers={"Stoa-Deadline-Ms": str(deadline_ms)})
        # A project has one thread for computation here, so this request runs after what is left of the first.
        assert teams.post(f"{VECTORS}/write", json={"rows": rows[-200:]}).status_code == 422
        http, compute = (cpu_ticks(teams.cluster, name) for name in ("http", "compute"))
        return refused.status_code, http - before[0], compute - before[1]

    rows = [*cleared(16_383), {"id": 1, "n": 9, "a": None, "b": None}]
    status, http, whole = refuse(50_000)
    assert (status, 4 * http < whole) == (422, True)
    status, _, part = refuse(10)
    assert (status in (503, 504), 2 * part < whole) == (True, True)


@pytest.mark.parametrize("form", ["keys", "rows"])
def test_an_erasure_takes_the_documented_number_of_keys(teams: Teams, form: str) -> None:
    def erase(count: int) -> requests.Response:
        columns = {"user": list(range(count)), "site": "de"}
        given = columns if form == "keys" else [{"user": user, "site": "de"} for user in range(count)]
        return teams.post("/v1/erasures", json={"entity": "user", form: given, "dry_run": True})

    assert erase(100_000).json()["keys"] == 100_000
    refused = erase(100_001)
    assert (refused.status_code, refused.json()["detail"]) == (413, "the request has 100001 keys; the limit is 100000")


def test_a_large_erasure_deletes_its_rows_while_another_project_is_served(teams: Teams) -> None:
    users, keys = "/v1/groups/lab/users@1", {"user": [0, 9_999, 10_000], "site": "de"}
    assert teams.post(f"{users}/write", json={"rows": [{"user": of, "site": "de", "n": 1} for of in keys["user"]]}).ok
    with ThreadPoolExecutor() as pool:
        body = {"entity": "user", "keys": {"user": list(range(10_000)), "site": "de"}}
        erased = pool.submit(teams.post, "/v1/erasures", json=body)
        teams.assert_shop_is_served()
        assert erased.result().status_code == 202, erased.result().text

    def values() -> list[int | None]:
        return [row["values"]["n"] for row in teams.post(f"{users}/read", json=ONE | {"keys": keys}).json()["rows"]]

    until("the rows to be deleted", lambda: values() == [None, None, 1])
