"""Definitions in Python are equivalent to those in YAML."""

import os
import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

import stoa
from stoa._consequences import KINDS
from support import command

PYTHON = """
from datetime import date, timedelta
from decimal import Decimal
from stoa import *
from stoa.types import *
from theirs import foreign

print("no: document")
market = Project("market", description="no: 🛒", access=Access(owners=["admin"]), quota=Quota(at_once=9))
user = Entity("user", keys={"land": String, "id": Int64}, partition_by=["land"], tags=["null"])
stats = FeatureGroup(
    "stats", project=market, version=2, entity=user, event_time=EventTime("At", "ms"), ttl=timedelta(days=30),
    on_expired="serve_last", late_horizon="1h", sources=["kafka:a"], freshness="15m", owner="us",
    deprecated=Deprecated(date(2099, 3, 1)),
    features=[
        Feature("spend", Decimal128(2), default=Decimal("1.50"), aliases=["Spend, EUR"], personal=True),
        Feature("taste", FixedArray(Float32, 2), storage="float16", default=[0, 0.5]),
        Feature("code", String, default="007"),
        Feature("small", Float64, default=1e-9),
        Feature("words", Array(String)),
    ],
)
seller = Role(entity=user, as_="seller", keys={"id": "seller_id"})
more = [
    Grant(group=stats, features=["code"], to="p"),
    FeatureView("deal", project=market, entities=[seller], models=["ranker@3"],
                features=[stats["code"], ViewFeature(stats, "spend", of="seller", as_="sold")]),
]
"""
YAML = """
{kind: project, name: market, description: "no: 🛒", access: {owners: [admin]}, quota: {at_once: 9}}
---
{kind: entity, name: user, keys: [{name: land, type: String}, {name: id, type: Int64}], partition_by: [land],
 tags: ["null"]}
---
{kind: feature_group, project: market, name: stats, version: 2, entity: user, event_time: {column: At, unit: ms},
 ttl: 30d, on_expired: serve_last, late_horizon: 1h, sources: ["kafka:a"], freshness: 15m, owner: us,
 deprecated: {on: 2099-03-01}, features: [
  {name: spend, type: Decimal128(2), default: 1.5, aliases: ["Spend, EUR"], personal: true},
  {name: taste, type: "FixedArray<Float32, 2>", storage: float16, default: [0, 0.5]},
  {name: code, type: String, default: "007"},
  {name: small, type: Float64, default: 0.000000001},
  {name: words, type: Array<String>}]}
---
{kind: grant, project: market, group: stats@2, features: [code], to: p}
---
{kind: feature_view, project: market, name: deal, version: 1, models: [ranker@3],
 entities: [{entity: user, as: seller, keys: {id: seller_id}}],
 features: [{group: market/stats@2, feature: code}, {group: market/stats@2, feature: spend, of: seller, as: sold}]}
"""


@pytest.fixture(autouse=True)
def files(here: Path) -> None:
    (here / "ours.py").write_text(PYTHON)
    (here / "theirs.py").write_text("import stoa\nforeign = stoa.Project('foreign')")


def printed(file: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "stoa.definitions", file], capture_output=True, text=True)


def test_python_and_yaml_come_to_the_same(client: stoa.Client) -> None:
    text = printed("ours.py").stdout
    assert client.plan(text) == client.plan(YAML)
    assert client.apply(text).defined == 5
    Path("ours.yaml").write_text(YAML)
    assert client.plan("ours.yaml") == []
    assert "+ttl: 31d" in repr(client.plan(YAML.replace("30d", "31d")))
    with pytest.raises(stoa.Conflict, match="deal"):
        client.drop("group", "market/stats@2", accept=KINDS)


def test_the_program_takes_a_file_of_python(client: stoa.Client) -> None:
    assert "1 to create" in command(client, "plan", "theirs.py")
    assert client.apply("theirs.py").defined == 1


def test_mistakes_are_told_with_their_place(client: stoa.Client) -> None:
    for source, why in [
        (stoa.Entity("e", keys={"id": "Int65"}), "<Entity e>.*Int65"),
        (stoa.Entity("e", keys={"id": int}), "stoa.types"),
        ("kind: projekt", "<text>.*projekt"),
        (["{kind: project, name: twice}"] * 2, "<text>: project twice is already defined in <text>"),
        ("missing.yaml", "missing.yaml"),
        ([], "no definitions"),
    ]:
        with pytest.raises(stoa.InvalidInput, match=why):
            client.apply(source)
    Path("wrong.py").write_text("from ours import stats\nstats['typo']")
    ended = printed("wrong.py")
    assert ended.returncode == 1 and '"wrong.py", line 2' in ended.stderr and "no feature typo" in ended.stderr


def test_a_source_is_planned_applied_and_dropped_like_other_definitions(client: stoa.Client) -> None:
    entity = stoa.Entity("offer", keys={"id": "Int64"})
    group = stoa.FeatureGroup("offers", project="p", entity=entity, features=[stoa.Feature("price", "Float32")])
    source = stoa.Source(
        "offers",
        topic="shop.offers",
        format="json",
        group=group,
        fields={"id": "$key", "price": "price.amount"},
        start=datetime(2026, 3, 1, tzinfo=UTC),
        deletes={"field": "gone", "equals": True},
    )
    same = """{kind: source, project: p, name: offers, topic: shop.offers, format: json, group: p/offers@1,
      fields: {id: $key, price: price.amount}, start: "2026-03-01T00:00:00Z", deletes: {field: gone, equals: true}}"""
    assert client.apply(source, group, entity).defined == 3
    assert client.plan(same) == []
    assert [change.name for change in client.plan(replace(source, topic="other"))] == ["source p/offers"]
    assert client.names("source") == ["p/offers"]
    with pytest.raises(stoa.InvalidInput, match="<Source p/offers>.*topic"):
        client.apply(replace(source, topic="no blanks"))
    client.drop("source", source.full_name, accept=KINDS)
    assert client.names("source") == []


def test_definitions_do_not_need_the_binary(client: stoa.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(subprocess, "Popen")
    project, entity = stoa.Project("native"), stoa.Entity("native", keys={"id": "Int64"})
    groups = [stoa.FeatureGroup(n, project=project, entity=entity, features=[stoa.Feature("x", "Int8")]) for n in "abc"]
    first = client.apply(project, entity, groups)
    again = client.apply(project, entity, groups)
    assert (first.defined, again.defined, again.unchanged) == (5, 0, 5) and again.version >= first.version
    client.drop("group", "native/c@1", accept=KINDS)
    assert [change.action for change in client.plan(project, groups[0], delete=True)] == ["delete"]
    assert client.apply(project, groups[0], delete=True, accept=KINDS).deleted == 1
    with pytest.raises(stoa.NotFound) as raised:
        client.apply(replace(groups[0], project="missing"))
    assert raised.value.code == "NotFound"


def test_an_option_that_is_an_extension_is_applied(client):
    client.apply(stoa.Project("linked", documentation="https://wiki.example/a"))
    assert not client.plan("{kind: project, name: linked, documentation: 'https://wiki.example/a'}")
    assert len(client.plan(stoa.Project("linked"))) == 1


def test_ctrl_c_does_not_wait_for_a_definitions_file(client, here):
    os.mkfifo("gate")
    (here / "slow.py").write_text("import os, signal\nos.kill(os.getppid(), signal.SIGINT)\nopen('gate').read()\n")
    with pytest.raises(KeyboardInterrupt):
        client.apply("slow.py")
    (here / "gate").write_text("")


def test_links_and_hidden_features_are_those_of_the_yaml(client: stoa.Client) -> None:
    entity = stoa.Entity("part", keys={"id": "Int64"})
    group = stoa.FeatureGroup("parts", project="p", entity=entity, features=[stoa.Feature("up", "Int32")])
    parent = stoa.Role(entity=entity, as_="parent", keys={"id": stoa.Lookup("link")})
    features = [replace(group["up"], of="parent"), replace(group["up"], of="part", as_="link").hidden()]
    client.apply(entity, group, stoa.FeatureView("parents", project="p", entities=[entity, parent], features=features))
    assert not client.plan("""{kind: feature_view, project: p, name: parents, version: 1,
      entities: [part, {entity: part, as: parent, keys: {id: {feature: link}}}],
      features: [{group: p/parts@1, feature: up, of: parent},
                 {group: p/parts@1, feature: up, of: part, as: link, hidden: true}]}""")
