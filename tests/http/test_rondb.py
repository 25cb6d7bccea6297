"""RonDB's REST interface, over definitions that were imported from Hopsworks."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from cluster import Cluster, until

HERE = Path(__file__).parent
MORE = """{kind: project, name: crm, access: {owners: [admin]}}
---
{kind: project, name: ads, access: {owners: [admin]}, quota: {requests_per_s: 1}}
---
{kind: feature_group, project: crm, name: people, version: 1, entity: id, event_time: none,
 features: [{name: score, type: Int32}, {name: mail, type: String, personal: true}]}
---
{kind: feature_view, project: crm, name: mails, version: 1, entities: [id],
 features: [{group: crm/people@1, feature: mail}]}
---
{kind: grant, project: shop, group: users@1, features: [age], to: ads}
---
{kind: feature_view, project: ads, name: ages, version: 1, entities: [id],
 features: [{group: shop/users@1, feature: age}]}
---
{kind: feature_view, project: shop, name: mistagged, version: 1, entities: [id], tags: ["rondb:2=id"],
 features: [{group: shop/users@1, feature: age}]}
"""
SEEN, LATER = "2026-03-01 10:11:12", "2026-03-01 10:11:12.500000"
ITEM = {
    "price": 19.99,
    "new": True,
    "day": "2026-03-01",
    "icon": "/wA=",
    "sizes": [1, 2],
    "box": {"w": 3},
    "weight": 0.1,
}
ROWS = {
    "items": [{"sku": "a", **ITEM, "icon": "ff00"}, {"sku": "36", **dict.fromkeys(ITEM)}],
    # The last must not be found by an entry that has no sku.
    "pairs": [
        {"id": 1, "sku": "a", "clicks": 5},
        {"id": 2, "sku": "a", "clicks": 2**53 + 1},
        {"id": 1, "sku": "0", "clicks": 7},
    ],
    "visits": [{"id": 1, "at": "2020-01-01"}],
}
A, RANK = {"id": 1, "sku": "a"}, [1, "a", 5, 1, 31, SEEN]
ONE, MANY = "feature_store", "batch_feature_store"
both = pytest.mark.parametrize("path", [ONE, MANY])


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rondb"), "rondb: true") as cluster:
        cluster.apply(cluster.stoa("import", "hopsworks", HERE / "exports/hopsworks.json") + "---\n" + MORE)
        cluster.keys = {project: cluster.key(project, "writer") for project in ("shop", "crm", "ads")}
        (cluster.dir / "users.csv").write_text(f"id,age,seen\n1,31,{SEEN}\n2,42,{LATER}\n")
        cluster.stoa("load", "shop/users@1", cluster.dir / "users.csv")
        for group, rows in ROWS.items():
            done = cluster.ask("POST", f"/v1/groups/shop/{group}@1/write", cluster.keys["shop"], json={"rows": rows})
            assert done.ok, done.text
        for view, entries in ("rank", [A, {**A, "id": 2}]), ("items", [{"sku": "a"}, {"sku": "36"}]):
            asked = body(MANY, view, entries=entries, passedFeatures=[])
            until("the rows", lambda asked=asked: post(cluster, MANY, asked).json().get("status") == ["COMPLETE"] * 2)
        yield cluster


def post(cluster, path, sent, key="shop", headers=None):
    headers = {"X-API-KEY": cluster.keys.get(key, key), **(headers or {})}
    return cluster.ask("POST", f"/0.1.0/{path}", json=sent, headers=headers)


def body(path, view="rank", entry=A, passed=None, **more):
    entry, passed = (entry, passed) if path == ONE else ([entry], [passed])
    named = {"featureStoreName": "shop", "featureViewName": view, "featureViewVersion": 1}
    return {**named, "entries": entry, "passedFeatures": passed, **more}


def vector(cluster, path, *asked, **more):
    answer = post(cluster, path, body(path, *asked, **more))
    assert answer.ok, answer.text
    return {name: of[0] if path == MANY and of and name != "metadata" else of for name, of in answer.json().items()}


def refusal(answer):
    return answer.status_code, answer.json()["code"]


def by(*columns, **keys):
    filters = [{"column": column, "value": value} for column, value in keys.items()]
    return {"filters": filters, "readColumns": [{"column": column} for column in columns] or None}


def batch(*reads):
    return {"operations": [{"method": "POST", "relative-url": f"{table}/pk-read", "body": of} for table, of in reads]}


@both
@pytest.mark.parametrize(
    ("view", "entry", "features", "reads"),
    [
        ("rank", A, RANK, [200, 200]),
        ("rank", {**A, "id": 2}, [2, "a", 2**53 + 1, 2, 42, LATER], [200, 200]),
        ("rank", {**A, "id": "1"}, ["1", "a", 5, "1", 31, SEEN], [200, 200]),
        ("rank", {**A, "sku": "z"}, [1, "z", None, 1, 31, SEEN], [404, 200]),
        ("rank", {**A, "id": 9}, [9, "a", None, 9, None, None], [404, 404]),
        ("rank", {"id": 1}, [1, None, None, 1, 31, SEEN], [400, 200]),
        ("rank", {"sku": "a"}, [None, "a", None, None, None, None], [400, 400]),
        ("rank", {"u_id": 1, "sku": "a"}, RANK, [200, 200]),
        ("rank", {**A, "u_id": 2}, RANK, [200, 200]),
        ("items", {"sku": "a"}, ["a", *ITEM.values()], [200]),
        ("items", {"sku": 36}, [36] + [None] * 7, [200]),
        ("items", {"sku": 'ü"'}, ['ü"'] + [None] * 7, [404]),
        ("trade", {"id": 1, "seller_id": 2}, [31, 2, 42], [200, 200]),
        ("trade", {"id": 1}, [31, None, None], [200, 400]),
        ("trade", {"seller_id": 2}, [None, 2, 42], [400, 200]),
        ("labelled", A, ["a", 31], [200]),
        ("recent", {"id": 1}, [None], [404]),
        ("twins", {"id": 2, "0_id": 1, "sku": "a"}, [42, 5], [200, 200]),
    ],
)
def test_a_vector_has_its_values_and_the_status_of_each_group(shop, path, view, entry, features, reads):
    ids = {"rank": [73, 71], "items": [72], "trade": [71, 71], "labelled": [71], "recent": [74], "twins": [71, 73]}[
        view
    ]
    assert vector(shop, path, view, entry, options={"includeDetailedStatus": True}) == {
        "features": features,
        "metadata": None,
        "status": "COMPLETE" if set(reads) == {200} else "MISSING",
        "detailedStatus": [{"featureGroupId": n, "httpStatus": read} for n, read in zip(ids, reads, strict=True)],
    }


@both
@pytest.mark.parametrize(("names", "types"), [(True, True), (True, False), (None, True), (False, False)])
def test_metadata_has_what_was_asked_for(shop, path, names, types):
    got = vector(shop, path, "trade", {"id": 1}, metadataOptions={"featureName": names, "featureType": types})
    whole = [("age", "int"), ("seller_id", "bigint"), ("seller_age", "int")]
    assert got["metadata"] == [
        {"featureName": n if names else None, "featureType": t if types else None} for n, t in whole
    ]
    assert got["detailedStatus"] is None


@both
@pytest.mark.parametrize(
    ("passed", "validate"),
    [
        ({"price": 1.5, "weight": -2}, True),
        ({"new": False}, None),
        ({"day": "2020-01-01", "icon": "AA=="}, True),
        ({"sizes": [], "box": {"w": 1}}, True),
        ({"price": None}, True),
        ({"price": "free"}, False),
        ({"nope": 1}, False),
    ],
)
def test_passed_features_take_the_place_of_stored_ones(shop, path, passed, validate):
    got = vector(shop, path, "items", {"sku": "a"}, passed, options={"validatePassedFeatures": validate})
    assert got["features"] == ["a", *(passed.get(name, value) for name, value in ITEM.items())]


@pytest.mark.parametrize(
    ("entry", "passed", "expected"),
    [
        ({}, None, (400, 15)),
        ({"nope": 1}, None, (400, 12)),
        ({**A, "clicks": 1}, None, (400, 12)),
        *[({**A, "id": wrong}, None, (415, 10)) for wrong in ("x", 1.5, True, [1], 2**63)],
        ({**A, "sku": "x" * 2000}, None, (415, 10)),
        (A, {"nope": 1}, (400, 11)),
        (A, {"bought": True}, (400, 11)),
        (A, {"clicks": "5"}, (400, 10)),
        (A, {"u_seen": 5}, (400, 10)),
    ],
)
def test_a_bad_entry_is_refused_alone_and_is_an_error_in_a_batch(shop, entry, passed, expected):
    assert refusal(post(shop, ONE, body(ONE, "rank", entry, passed))) == expected
    got = post(shop, MANY, body(MANY, entries=[entry, A], passedFeatures=[passed, {}])).json()
    assert (got["features"], got["status"]) == ([None, RANK], ["ERROR", "COMPLETE"])


@both
@pytest.mark.parametrize(
    ("member", "value", "code"),
    [
        ("featureStoreName", "nope", 2),
        ("featureViewName", "nope", 1),
        ("featureViewVersion", 2, 1),
        ("featureViewName", "mistagged", 6),
    ],
)
def test_a_view_that_cannot_be_read_has_its_code(shop, path, member, value, code):
    assert refusal(post(shop, path, {**body(path), member: value})) == (400, code)


@both
@pytest.mark.parametrize("member", ["featureStoreName", "featureViewName", "featureViewVersion", "entries"])
def test_a_missing_member_is_named(shop, path, member):
    got = post(shop, path, {name: value for name, value in body(path).items() if name != member})
    assert got.status_code == 400 and got.text.startswith("Error:Field validation") and member in got.text


def test_batches_have_limits(shop):
    def ask(entries, passed=()):
        return post(shop, MANY, body(MANY, entries=entries, passedFeatures=passed))

    assert ask([A] * 4096).json()["features"] == [RANK] * 4096
    assert ask([{}, None]).json()["status"] == ["ERROR"] * 2
    assert [refusal(of) for of in (ask([A] * 4097), ask([]), ask([A, A], [{}]))] == [(400, 18), (400, 15), (400, 13)]
    assert post(shop, "batch", batch()).status_code == 400


def test_rows_are_read_by_their_keys_alone_and_together(shop):
    cases = [
        ("shop/users_1", by(id=1), 200, {"data": {"age": 31, "seen": SEEN}}),
        ("shop/items_1", by(sku="a"), 200, {"data": ITEM}),
        ("shop/users_1", by(id=9), 404, {"data": {}}),
        ("shop/pairs_1", by(sku="a", id=1), 200, {"data": {"clicks": 5, "bought": None}}),
        ("shop/users_1", {**by("age", id=2), "operationId": "q"}, 200, {"operationId": "q", "data": {"age": 42}}),
    ]
    for table, read, *expected in cases:
        got = post(shop, f"{table}/pk-read", read)
        assert [got.status_code, got.json()] == expected
    got = post(shop, "batch", batch(*(case[:2] for case in cases))).json()
    assert got == {"result": [{"code": code, "body": row} for _, _, code, row in cases]}


@pytest.mark.parametrize(
    ("table", "read", "code"),
    [
        *[("shop/users_1", read, 12) for read in (by(), by(age=1), by(id=1, age=1), by(id=None), by(id="x"))],
        ("shop/pairs_1", {"filters": by(id=1)["filters"] * 2}, 12),
        ("shop/users_1", by("nope", id=1), 11),
        ("shop/users_1", by("id", id=1), 18),
        ("shop/users_1", by("age", "age", id=1), 18),
        ("shop/users_1", {**by(id=1), "operationId": "q" * 257}, 18),
        ("shop/users_2", by(id=1), 3),
        ("shop/users", by(id=1), 3),
        ("nope/users_1", by(id=1), 2),
    ],
)
def test_a_bad_read_of_a_row_is_refused(shop, table, read, code):
    assert refusal(post(shop, f"{table}/pk-read", read)) == (400, code)
    assert refusal(post(shop, "batch", batch((table, read)))) == (400, code)


@pytest.mark.parametrize("path", [ONE, MANY, "batch", "shop/users_1/pk-read"])
def test_each_read_needs_a_key(shop, path):
    keys = [None, "admin", "short.secret", "0123456789abcdef.secret", shop.keys["shop"][:-8] + "x" * 8]
    assert [post(shop, path, {}, key).status_code for key in keys] == [400, 400, 400, 401, 401]


@pytest.mark.parametrize(("key", "blocker"), [("shop", "not authorized to access crm"), ("crm", "mail")])
def test_rights_hold_down_to_the_column(shop, key, blocker):
    reads = {path: body(path, "mails", {"id": 1}, featureStoreName="crm") for path in (ONE, MANY)}
    for path, sent in {**reads, "crm/people_1/pk-read": by("mail", id=1)}.items():
        got = post(shop, path, sent, key)
        assert refusal(got) == (401, 17) and blocker in got.text


def test_a_quota_holds(shop):
    asked = body(ONE, "ages", {"id": 1}, featureStoreName="ads")
    assert post(shop, ONE, asked, "ads").json()["features"] == [31]
    answers = (post(shop, ONE, asked, "ads", {"Stoa-Deadline-Ms": "200"}) for _ in range(50))
    refused = next(answer for answer in answers if answer.status_code == 429)
    assert refused.json()["code"] == 20 and int(refused.headers["Retry-After"]) > 0


def status_with(shop, key):
    body = {"filters": [{"column": "id", "value": 1}]}
    return shop.ask("POST", "/0.1.0/shop/users_1/pk-read", headers={"X-API-KEY": key}, json=body).status_code


def adopt(shop, name, key):
    assert status_with(shop, key) == 401
    shop.stoa("key", "adopt", name, "--project", "shop", "--role", "reader", given=key + "\r\n")
    until("the key", lambda: status_with(shop, key) == 200)


def test_a_key_of_hopsworks_reads_from_its_adoption_until_it_is_deleted(shop):
    adopt(shop, "adopted", "fedcba9876543210.secret")
    assert status_with(shop, "fedcba9876543210.another") == 401
    shop.stoa("key", "delete", "adopted", "--project", "shop")
    until("its end", lambda: status_with(shop, "fedcba9876543210.secret") == 401)


def test_probes_need_no_key(shop):
    assert shop.ask("GET", "/0.1.0/ping").status_code == 200
    until("health", lambda: shop.ask("GET", "/0.1.0/health").text == "1")
    assert shop.ask("GET", "/0.1.0/health", data="x").status_code == 400


def test_the_real_client_reads_vectors_and_exports_what_was_imported(shop):
    python = os.environ.get("STOA_TEST_HOPSWORKS_PYTHON")
    if not python:
        pytest.skip("STOA_TEST_HOPSWORKS_PYTHON names no Python with requirements-hopsworks.txt")
    adopt(shop, "login", "0123456789abcdef.theirs")
    env = {"STOA_API_KEY": shop.keys["shop"], "HOME": str(shop.dir)}
    command = [python, HERE / "hopsworks_user.py", "read", str(shop.ports[1])]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == json.loads((HERE / "exports/hopsworks.json").read_text())
