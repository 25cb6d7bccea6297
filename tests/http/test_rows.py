"""Rows and definitions, as a program in another language sees them."""

import datetime as dt
import gzip
import json
from decimal import Decimal

import pyarrow as pa
import pytest

from cluster import Cluster, until

MOMENT = dt.datetime(2026, 3, 1, 17, 5, 0, 7, dt.UTC)
# The type, a value as JSON has it, and as Arrow has it if that is another.
TYPES = {
    "flag": ("Bool", True),
    "tiny": ("Int8", -128),
    "small": ("Int16", 300),
    "count": ("Int32", 0),
    "big": ("Int64", 2**53 + 1),
    "rate": ("Float32", "-inf", float("-inf")),
    "ratio": ("Float64", 0.1 + 0.2),
    "price": ("Decimal128(2)", "-19.90", Decimal("-19.90")),
    "day": ("Date", "1969-12-31", dt.date(1969, 12, 31)),
    "seen": ("Timestamp", "2026-03-01T17:05:00.000007Z", MOMENT),
    "title": ("String", '<b>"Größe"\n'),
    "blob": ("Binary", "00ff", b"\x00\xff"),
    "more": ("Json", '{"a": [1]}'),
    "tags": ("Array<String>", ["", "ä"]),
    "flags": ("Array<Bool>", [True, False, True]),
    "days": ("Array<Date>", ["2026-12-24"], [dt.date(2026, 12, 24)]),
    "vector": ("FixedArray<Float32, 2>", [0.5, -2.0]),
}
GROUP = {"kind": "feature_group", "project": "lab", "version": 1}
CATALOG = [
    {"kind": "project", "name": "lab"},
    {"kind": "entity", "name": "item", "keys": [{"name": "id", "type": "Int64"}]},
    {"kind": "entity", "name": "land", "keys": [{"name": "land", "type": "String"}]},
    {
        **GROUP,
        "name": "all",
        "entity": "item",
        "event_time": "at",
        "features": [{"name": name, "type": of[0]} for name, of in TYPES.items()],
    },
    {**GROUP, "name": "lands", "entity": "land", "event_time": "none", "features": [{"name": "tax", "type": "Int8"}]},
    {
        **GROUP,
        "kind": "feature_view",
        "name": "both",
        "entities": ["item", "land"],
        "features": [
            *({"group": "lab/all@1", "feature": name} for name in TYPES),
            {"group": "lab/lands@1", "feature": "tax"},
        ],
    },
]
ALL, READ = "/v1/groups/lab/all@1", "/v1/views/lab/both@1/read"
ARROW = {"Accept": "application/vnd.apache.arrow.stream"}
AT = MOMENT.isoformat()


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rows"), http="guests: true") as cluster:
        ok(cluster.ask("POST", "/v1/definitions/apply", data="\n---\n".join(map(json.dumps, reversed(CATALOG)))))
        rows = [{"id": n, "at": AT, **{name: of[1] if n == 1 else None for name, of in TYPES.items()}} for n in (1, 2)]
        ok(cluster.ask("POST", f"{ALL}/write", json={"rows": rows}))
        ok(cluster.ask("POST", "/v1/groups/lab/lands@1/write", json={"rows": [{"land": "de", "tax": 19}]}))
        yield cluster


def ok(answer):
    assert answer.ok, answer.text
    return answer


def read(lab, ids, headers=(), **more):
    body = {"keys": {"id": ids, "land": "de"}, "linearizable": True, **more}
    return ok(lab.ask("POST", READ, node=2, json=body, headers=dict(headers)))


def test_every_type_comes_back_by_rows_and_by_columns(lab):
    rows, columns = (read(lab, [3, 1, 2], layout=layout).json()[layout] for layout in ("rows", "columns"))
    assert list(rows[1]["values"].items()) == [*((name, of[1]) for name, of in TYPES.items()), ("tax", 19)]
    assert [row["status"]["title"] for row in rows] == ["not_found", "present", "null"]
    for column in columns:
        for part in ("values", "status"):
            assert column[part] == [row[part][column["name"]] for row in rows]


@pytest.mark.parametrize("ids", [[], [1], [1, 2], [3], [3, 1, 2, 1] * 5])
def test_pyarrow_reads_the_same_values(lab, ids):
    table = pa.ipc.open_stream(read(lab, ids, ARROW).content).read_all()
    table.validate(full=True)
    found = table.to_pydict()
    for name, of in TYPES.items():
        assert found[name] == [of[-1] if n == 1 else None for n in ids], name
    assert found["tax"] == [19] * len(ids)
    assert found["stoa.status.0"] == [int(n == 3) for n in ids]
    assert found["stoa.event_time.0"] == [None if n == 3 else MOMENT for n in ids]
    assert table.schema.metadata[b"stoa.groups"] == b"lab/all@1,lab/lands@1"


def test_the_newest_event_wins_other_features_stay_and_a_delete_ends_the_row(lab):
    def write(*rows):
        return ok(lab.ask("POST", f"{ALL}/write", json={"rows": rows})).json()

    write({"id": 10, "at": "2026-01-02", "count": 1, "title": "stays"})
    written = write({"id": 11, "at": "2026-01-01", "count": 2}, {"id": 10, "at": "2026-01-01", "count": 2})
    assert (written["applied"], written["older"]) == (1, [1])
    write({"id": "10", "at": "2026-01-03", "count": 3.0})
    values = read(lab, 10).json()["rows"][0]["values"]
    assert (values["count"], values["title"]) == (3, "stays")
    ok(lab.ask("POST", f"{ALL}/delete", json={"rows": [{"id": 10}]}))
    assert read(lab, 10).json()["rows"][0]["status"]["title"] == "not_found"


def test_a_delete_as_of_now_fails_if_a_row_stays(lab):
    ahead = (dt.datetime.now(dt.UTC) + dt.timedelta(minutes=4)).isoformat()
    ok(lab.ask("POST", f"{ALL}/write", json={"rows": [{"id": n, "at": AT, "tiny": 1} for n in (12, 13)]}))
    ok(lab.ask("POST", f"{ALL}/write", json={"rows": [{"id": n, "at": ahead, "count": 1} for n in (13, 14)]}))
    keys = {"keys": {"id": [12, 13, 14]}}
    refusal = lab.ask("POST", f"{ALL}/delete", json=keys).json()
    assert (refusal.get("code"), refusal.get("may_have_written")) == ("Conflict", True)
    assert refusal["detail"].startswith("2 of the rows")
    kept = ok(lab.ask("POST", f"{ALL}/delete", json=keys | {"at": AT})).json()
    assert (kept["future_rows"], kept["future_time"]) == ([1, 2], refusal["detail"].split()[-1])
    ok(lab.ask("POST", f"{ALL}/delete", json=keys | {"at": kept["future_time"]}))
    assert {row["status"]["count"] for row in read(lab, [12, 13, 14]).json()["rows"]} == {"not_found"}
    ok(lab.ask("POST", f"{ALL}/delete", json=keys))


def test_the_description_of_a_feature_group_has_the_cluster_time(lab):
    ok(lab.ask("POST", "/v1/groups/lab/lands@1/write", json={"rows": [{"land": "fr", "tax": 20}]}))
    time_us = int(ok(lab.ask("GET", ALL)).headers["Stoa-Cluster-Time-Us"])
    assert abs(dt.datetime.fromtimestamp(time_us / 1e6, dt.UTC) - dt.datetime.now(dt.UTC)) < dt.timedelta(minutes=5)


@pytest.mark.parametrize(
    ("bad", "cause"),
    [
        ({"tiny": 128}, "tiny"),
        ({"at": 1766595900}, "unit"),
        ({"at": "2999-01-01"}, "future"),
        ({"id": None}, "null"),
        ({"tinny": 1}, "tinny"),
    ],
)
def test_with_one_bad_row_none_is_written_and_the_cause_is_named(lab, bad, cause):
    rows = [{"id": n, "at": AT, "tiny": 1} for n in range(20, 40)]
    answer = lab.ask("POST", f"{ALL}/write", json={"rows": [*rows, rows[0] | bad]})
    assert (answer.status_code, answer.headers["content-type"]) == (422, "application/problem+json")
    assert cause in answer.json()["detail"] and "20" in answer.json()["detail"]
    assert {row["status"]["tiny"] for row in read(lab, list(range(20, 40))).json()["rows"]} == {"not_found"}


def test_packed_bodies_and_a_byte_order_mark_change_nothing(lab):
    plain = read(lab, [1] * 50, {"Accept-Encoding": "gzip;q=0"})
    body = gzip.compress(b"\xef\xbb\xbf" + plain.request.body)
    packed = ok(lab.ask("POST", READ, data=body, headers={"Content-Encoding": "gzip"}))
    assert (plain.headers.get("content-encoding"), packed.headers["content-encoding"]) == (None, "gzip")
    assert packed.json()["rows"] == plain.json()["rows"]


def test_what_is_past_a_limit_is_refused(lab):
    large = b" " * (9 << 20)
    for more in (
        {"data": large},
        {"json": {"rows": [{"a": 1}] * 100_000}},
        {"data": iter([large])},
        {"data": gzip.compress(large), "headers": {"Content-Encoding": "gzip"}},
        {"json": {"keys": {"id": [1] * 4097, "land": "de"}}},
    ):
        assert lab.ask("POST", READ, **more).json()["code"] == "TooLarge"
    assert lab.ask("POST", READ, data='{"keys": {"id": ' + "[" * 100_000).status_code == 400


def test_a_long_key_is_refused_before_it_is_copied_for_each_row(lab):
    assert "longer than" in lab.ask("POST", READ, json={"keys": {"id": [1] * 4096, "land": "x" * 3000}}).text


def test_a_drop_does_not_pass_over_a_condition(lab):
    assert lab.ask("DELETE", "/v1/views/lab/both@1", headers={"If-Match": '"0"'}).status_code == 400


def test_example_keys_have_rows(lab):
    read(lab, list(range(50)))
    body = ok(lab.ask("GET", "/v1/views/lab/both@1/examples", node=2)).json()
    rows = ok(lab.ask("POST", READ, node=2, json=body)).json()["rows"]
    assert rows and all("not_found" not in row["status"].values() for row in rows)


def test_pages_hold_each_item_once(lab):
    pages = [lab.ask("GET", "/v1/catalog?limit=2").json()]
    while cursor := pages[-1]["next"]:
        pages.append(lab.ask("GET", f"/v1/catalog?limit=2&cursor={cursor}").json())
    assert len(pages) == 3
    assert [item for page in pages for item in page["items"]] == lab.ask("GET", "/v1/catalog").json()["items"]


def test_of_two_who_saw_the_same_definition_the_second_is_refused(lab):
    path = "/v1/definitions?kind=group&name=lab/lands@1"
    seen = ok(lab.ask("GET", path))
    tag = seen.headers["etag"]
    assert lab.ask("GET", path, headers={"If-None-Match": tag}).status_code == 304
    for owner, status in (("anna", 200), ("bert", 412)):
        changed = lab.ask(
            "POST", "/v1/definitions/apply", data=f"{seen.text}owner: {owner}\n", headers={"If-Match": tag}
        )
        assert changed.status_code == status
    assert "anna" in lab.ask("GET", path, headers={"If-None-Match": tag}).text


def test_the_last_node_stays_ready_and_marks_what_it_cannot_vouch_for(lab):
    read(lab, [1])
    lab.kill(1)
    lab.kill(3)
    late = read(lab, [1], {"Stoa-Deadline-Ms": "1500"}).json()
    assert (late["complete"], late["rows"][0]["status"]["tiny"]) == (False, "unavailable")
    old = read(lab, [1], {"Stoa-Deadline-Ms": "5000"}, linearizable=False, max_staleness_ms=1).json()["rows"][0]
    assert (old["status"]["tiny"], old["values"]["tiny"]) == ("stale", -128)
    ok(lab.ask("GET", "/readyz", node=2))
    until("a word on it", lambda: lab.ask("GET", "/v1/cluster", node=2).json()["findings"][0]["critical"])
