"""Views with chained lookups and hidden features in the catalog, with the definitions from their guide."""

import copy
import json
import re

import pytest

import hopsworks_user as hopsworks
from cluster import REPOSITORY, Cluster, until

VIEWS = re.findall(r"```yaml\n(.*?)```", (REPOSITORY / "docs/guides/chained-lookups.md").read_text(), re.DOTALL)
CATALOG = """
{kind: project, name: shop, access: {owners: [admin]}}
---
{kind: entity, name: product, keys: [{name: product_id, type: Int64}]}
---
{kind: entity, name: customer, keys: [{name: customer_id, type: Int64}]}
---
{kind: entity, name: customer_brand, keys: [{name: customer_id, type: Int64}, {name: brand_id, type: Int32}]}
---
{kind: feature_group, project: shop, name: products, version: 1, entity: product, features: [
 {name: price, type: Float32}, {name: brand_id, type: Int16, personal: true}, {name: parent_id, type: Int64},
 {name: embedding, type: "FixedArray<Float32, 2>"}]}
---
{kind: feature_group, project: shop, name: customers, version: 1, entity: customer,
 features: [{name: taste, type: "FixedArray<Float32, 2>", personal: true}]}
---
{kind: feature_group, project: shop, name: affinity, version: 1, entity: customer_brand,
 features: [{name: score, type: Float32}]}
"""
KEYS = {"product_id": 1, "customer_id": 5}


def write(cluster, key, group, **row):
    answer = cluster.ask("POST", f"/v1/groups/{group}@1/write", key, json={"rows": [row]})
    assert answer.ok, answer.text


def read(cluster, key, view, keys=KEYS):
    return cluster.ask("POST", f"/v1/views/{view}@1/read", key, json={"keys": keys, "linearizable": True})


def values(answer):
    assert answer.ok, answer.text
    return answer.json()["rows"][0]["values"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("chained"), "rondb: true", partitions=1) as cluster:
        cluster.apply("---\n".join([CATALOG, *VIEWS]))
        yield cluster


@pytest.fixture(scope="module")
def key(cluster):
    key = cluster.key("shop", "owner")
    write(cluster, key, "shop/products", product_id=1, price=2, brand_id=7, parent_id=2, embedding=[1, 2])
    write(cluster, key, "shop/products", product_id=2, price=9)
    write(cluster, key, "shop/customers", customer_id=5, taste=[3, 4])
    write(cluster, key, "shop/affinity", customer_id=5, brand_id=7, score=0.5)
    return key


def test_descriptions_have_the_keys_to_pass(cluster, key):
    over_http = cluster.ask("GET", "/v1/views/shop/rank@1", key).json()
    for found in over_http, json.loads(cluster.stoa("describe", "shop/rank@1", "--json")):
        names = [[one["name"] for one in found[part]] for part in ("keys", "features", "hidden")]
        assert names == [["product_id", "customer_id"], ["price", "score"], ["brand_id"]]
        assert found["links"] == [{"entity": "customer_brand", "key": "brand_id", "feature": "brand_id"}]
    text = cluster.stoa("describe", "shop/rank@1")
    assert "customer_brand.brand_id from feature brand_id" in text and "hidden feature" in text


def test_lineage_follows_links(cluster):
    link = {"from": "feature shop/products@1.brand_id", "to": "lookup shop/rank@1.customer_brand"}
    assert link in json.loads(cluster.stoa("lineage", "shop/rank@1.score", "--json"))["above"]
    assert link in json.loads(cluster.stoa("lineage", "shop/products@1.brand_id", "--json"))["below"]
    assert "brand_id" not in cluster.stoa("lineage", "shop/rank@1.price")


def test_links_and_hidden_features_need_permission(cluster, key):
    reader = cluster.key("shop", "reader")
    assert values(read(cluster, reader, "shop/variant", {"product_id": 1})) == {"parent_id": 2, "parent_price": 9}
    for view, feature in ("shop/rank", "brand_id"), ("shop/match", "taste"):
        refused = read(cluster, reader, view)
        assert refused.status_code == 403 and feature in refused.text

    grants = """{kind: project, name: ads}
---
{kind: grant, project: shop, group: products@1, features: [price], to: ads}
---
{kind: grant, project: shop, group: affinity@1, features: [score], to: ads}
---
""" + VIEWS[0].replace("project: shop", "project: ads")
    with pytest.raises(AssertionError, match="brand_id"):
        cluster.apply(grants)
    cluster.apply(grants.replace("[price]", "[price, brand_id]"))


def test_a_link_can_be_widened_but_not_dropped(cluster, key):
    with pytest.raises(AssertionError, match="shop/rank@1"):
        cluster.apply(CATALOG.replace("Int16", "Int16, dropped: true"))
    cluster.apply(CATALOG.replace("Int16", "Int64"))
    until("the wider type", lambda: "Int16" not in cluster.ask("GET", "/v1/groups/shop/products@1", key).text)
    write(cluster, key, "shop/products", product_id=3, price=1, brand_id=2**32 + 7)
    assert values(read(cluster, key, "shop/rank")) == {"price": 2, "score": 0.5}
    assert read(cluster, key, "shop/rank", KEYS | {"product_id": 3}).json()["rows"][0]["status"]["score"] == "not_found"


def test_exports_and_backups_keep_the_views(cluster, key, tmp_path):
    cluster.stoa("export", tmp_path / "export")
    cluster.stoa("plan", "--check", tmp_path / "export")
    cluster.stoa("backup", tmp_path / "backup", "--project", "shop")
    write(cluster, key, "shop/products", product_id=1, brand_id=8)
    cluster.stoa("drop", "view", "shop/match@1", "--yes")
    cluster.stoa("restore", tmp_path / "backup", "--project", "shop", "--overwrite")
    cluster.stoa("plan", "--check", tmp_path / "export")
    assert values(until("the restored view", lambda: read(cluster, key, "shop/match"))) == {"similarity": 11}
    assert values(read(cluster, key, "shop/rank")) == {"price": 2, "score": 0.5}


def snowflake():
    """Payments join cards, which join accounts, which join the account of their guardian."""
    payments = hopsworks.group(1, "payments", ["id"], {"id": "bigint", "card": "bigint", "amount": "int"})
    cards = hopsworks.group(2, "cards", ["card"], {"card": "bigint", "holder": "int", "kind": "string"})
    accounts = hopsworks.group(3, "accounts", ["id"], {"id": "bigint", "guardian": "bigint", "age": "int"})
    parts = (payments, "", "amount"), (cards, "", "kind"), (accounts, "a_", "age"), (accounts, "g_", "id age")
    view = hopsworks.view("fraud", *((*part, True) for part in parts)) | {"type": "featureViewDTO"}
    card, account, guardian = view["query"]["joins"]
    for parent, join, left, right in (
        (view, card, "card", "card"),
        (card, account, "holder", "id"),
        (account, guardian, "guardian", "id"),
    ):
        join.update(leftOn=[{"name": left}], rightOn=[{"name": right}])
        parent["query"]["joins"] = [join]
    return view, guardian


def imported(cluster, view):
    return cluster.run("import", "hopsworks", "-", given=json.dumps(view).replace("shop_", "bank_"))


def test_nested_joins_of_hopsworks_become_chains(cluster):
    view, _ = snowflake()
    definitions = imported(cluster, view).stdout
    assert definitions.count("hidden: true") == 1
    cluster.apply(definitions)
    key, keys = cluster.key("bank", "writer"), {"id": 1, "card": 2}
    write(cluster, key, "bank/payments", id=1, amount=100)
    write(cluster, key, "bank/cards", card=2, holder=3, kind="debit")
    write(cluster, key, "bank/accounts", id=3, guardian=4, age=15)
    write(cluster, key, "bank/accounts", id=4, age=50)
    expected = {"amount": 100, "kind": "debit", "a_age": 15, "g_id": 4, "g_age": 50}
    assert values(read(cluster, key, "bank/fraud", keys)) == expected
    body = {"featureStoreName": "bank", "featureViewName": "fraud", "featureViewVersion": 1}
    request = {"json": body | {"entries": keys | {"a_id": 4}}, "headers": {"X-API-KEY": key}}
    vector = list(expected.values())
    until("the vector", lambda: cluster.ask("POST", "/0.1.0/feature_store", **request).json()["features"] == vector)

    # Nested joins need no serving keys.
    del view["servingKeys"][2:]
    assert imported(cluster, view).stdout.split("entities:")[1] == definitions.split("entities:")[1]


def test_the_importer_reports_how_joins_change(cluster):
    view, guardian = snowflake()
    assert "left join" not in imported(cluster, view).stderr
    view["query"]["joins"][0]["type"] = guardian["type"] = "INNER"
    guardian["query"]["filter"] = {"type": "SINGLE"}
    view["servingKeys"][3]["prefix"] = "fgId_3_3_g_"
    done = imported(cluster, view)
    assert "feature_view" in done.stdout
    for note in "INNER join of cards", "INNER join of accounts", "filter on accounts", "serving key a_id is ignored":
        assert note in done.stderr


def test_the_importer_does_not_guess_the_first_key_of_a_chain(cluster):
    view, _ = snowflake()
    del view["servingKeys"][1]
    done = imported(cluster, view)
    assert "cards, which has no serving key for card" in done.stderr and "feature_view" not in done.stdout


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda join: join.update(rightOn=[{"name": "age"}]), "is on age, which is not part of the primary key"),
        (lambda join: join["query"].update(joins=[copy.deepcopy(join) | {"prefix": "h_"}]), "more than 3 rounds"),
        (lambda join: join["query"]["leftFeatureGroup"]["features"][1].update(type="string"), "different types"),
        (lambda join: join.update(prefix="a_"), "matches several of its joins"),
    ],
)
def test_a_nested_join_that_is_no_chain_is_skipped(cluster, change, cause):
    view, guardian = snowflake()
    change(guardian)
    done = imported(cluster, view)
    assert cause in done.stderr and "feature_view" not in done.stdout
