"""Reads of history leave out erased events before the tables are rewritten."""

import json
import shutil
from urllib.request import Request, urlopen

import pytest

import stoa
from stoa import Entity, Feature, FeatureGroup, FeatureView
from support import command, eventually
from test_erasure_status import sweep, values, waits
from test_forget import VALUE, ago, archive, define, keys_in, start, write


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """It has a running archiver."""
    client = stoa.local(tmp_path_factory.mktemp("pending"))
    client.apply(stoa.Project("p", access=stoa.Access(owners=["admin"])))
    yield client
    client.stop()
    shutil.rmtree(client.directory)


def people(client, name, **more):
    """Keys 1 and 2 have the value to erase. The entity, its key and the view have the group's name."""
    entity = Entity(name, keys={name: "Int64"})
    group = define(client, name, entity, history=True, **more)
    at = ago(days=1) if more.get("event_time", "at") == "at" else None
    write(group, at, VALUE, **{name: [1, 2]})
    write(group, at, **{name: [3]})
    client.apply(FeatureView(name, project="p", entities=[entity], features=[stoa.ViewFeature(group.name, "x")]))
    return entity, group


def submit(client, name):
    headers = {"Authorization": f"Bearer {key_of(client, 'p', name, 'owner')}"}
    body = json.dumps({"entity": name, "keys": {name: [1, 2]}}).encode()
    with urlopen(Request(f"{client.console.rstrip('/')}/v1/erasures", body, headers)) as response:
        id = json.load(response)["id"]
    eventually(lambda: not waits(client, id, "online"))


def erase(client, group, name):
    group.history.flush()
    submit(client, name)
    assert VALUE in values(group.history.location)


def trained(client, key, at=None, project="p", column="x", **options):
    labels = {key: [1, 2, 3], "t": [at or ago(minutes=-10)] * 3}
    return client.view(f"{project}/{key}@1").training_set(labels, "t", **options).to_arrow()[column].to_pylist()


def key_of(client, project, name, role):
    output = command(client, "key", "create", f"{name}_{role}", f"--project={project}", f"--role={role}")
    return max(output.split(), key=len)


def reader_of(client, project, name):
    return stoa.connect(client.seeds, certs=client.certs, api_key=key_of(client, project, name, "reader"))


@pytest.mark.full
def test_training_sets_are_the_same_before_and_after_the_rewrite(cluster, monkeypatch):
    _, group = people(cluster, "user")
    before = ago(seconds=0)
    assert trained(cluster, "user", before, name="earlier") == [VALUE, VALUE, "v"]
    erase(cluster, group, "user")
    write(group, ago(seconds=0), "returned", user=[2])

    def check(client):
        assert trained(client, "user") == [None, "returned", "v"]
        assert trained(client, "user", before, as_served=True) == [None, None, "v"]
        with pytest.warns(UserWarning, match="keys were erased"):
            assert client.training_set("p/earlier").to_arrow()["x"].to_pylist() == [None, None, "v"]

    with reader_of(cluster, "p", "user") as reader:
        check(cluster)
        check(reader)
        assert cluster.view("p/user@1").compare().differences == []
        command(cluster, "forget", "--purge")
        assert values(group.history.location) == {"v", "returned"}
        # With nothing pending, only the engine reads the files.
        monkeypatch.setattr("stoa.offline._tables.table.read_file", None)
        check(cluster)
        check(reader)


@pytest.mark.full
@pytest.mark.parametrize(("name", "options"), [("timeless", {"event_time": None}), ("offline", {"online": False})])
def test_other_kinds_of_feature_groups(cluster, name, options):
    _, group = people(cluster, name, **options)
    if name == "offline":
        write(group, ago(minutes=-3), VALUE, offline=[1])
    erase(cluster, group, name)
    with reader_of(cluster, "p", name) as reader:
        assert trained(cluster, name) == trained(reader, name) == [None, None, "v"]


@pytest.mark.full
def test_keys_behind_a_link_are_left_out(cluster):
    entity, group = people(cluster, "landlord")
    flat = Entity("flat", keys={"flat": "Int64"})
    flats = FeatureGroup("flats", project="p", entity=flat, features=[Feature("owner", "Int64")], history=True)
    entities = [flat, stoa.Role(entity=entity, keys={"landlord": stoa.Lookup("owner")})]
    features = [flats["owner"].hidden(), stoa.ViewFeature(group.name, "x")]
    cluster.apply(flat, flats, FeatureView("flat", project="p", entities=entities, features=features))
    cluster.group(flats).write({"flat": [1, 2, 3], "owner": [3, 2, 1]})
    assert trained(cluster, "flat") == ["v", VALUE, VALUE]
    erase(cluster, group, "landlord")
    assert trained(cluster, "flat") == ["v", None, None]
    assert cluster.erasures()[0].key_features == ["p/flats@1.owner"]


@pytest.mark.full
def test_spark_leaves_them_out(cluster, spark):
    erase(cluster, people(cluster, "driver")[1], "driver")
    labels = spark.sql("SELECT id AS driver, current_timestamp() - INTERVAL 1 HOUR AS t FROM range(1, 4)")
    rows = cluster.view("p/driver@1").training_set(labels, "t").collect()
    assert {row.driver: row.x for row in rows} == {1: None, 2: None, 3: "v"}


def grant(client, entity, group):
    """Project q gets a view of the group."""
    project = stoa.Project("q", access=stoa.Access(owners=["admin"]))
    client.apply(project, stoa.Grant(group=group.name, features=["x"], to="q"))
    features = [stoa.ViewFeature(group.name, "x")]
    client.apply(FeatureView(entity.name, project="q", entities=[entity], features=features))


@pytest.mark.full
@pytest.mark.filterwarnings("error:.*may include erased")
def test_a_caller_with_only_a_grant_waits_for_the_rewrite_of_its_own_tables(cluster):
    (guest, guests), (host, hosts), (_, others) = (people(cluster, name) for name in ("guest", "host", "other"))
    grant(cluster, guest, guests)
    grant(cluster, host, hosts)
    erase(cluster, guests, "guest")
    erase(cluster, others, "other")
    with reader_of(cluster, "q", "guest") as reader:
        assert trained(reader, "host", project="q") == [VALUE, VALUE, "v"]
        assert VALUE in values(guests.history.location)
        assert trained(reader, "guest", project="q") == [None, None, "v"]
    assert VALUE in values(others.history.location)


@pytest.mark.full
def test_without_an_archiver_a_caller_with_only_a_grant_is_refused_until_the_remedy_is_followed(here, request):
    client = start(here / "cluster")
    request.addfinalizer(client.stop)
    client.apply(stoa.Project("p", access=stoa.Access(owners=["admin"])))
    for name in ("guest", "host"):
        grant(client, *people(client, name))
    archive(client, here / "history")
    submit(client, "guest")
    with reader_of(client, "q", "guest") as reader:
        assert trained(reader, "host", project="q", wait=False) == [VALUE, VALUE, "v"]
        with pytest.raises(stoa.Unavailable, match="p/guest@1 may hold erased values.*`stoa forget purge`"):
            trained(reader, "guest", project="q", wait=False)
        # The tables are rewritten at once. Only the nodes wait for the archiver.
        sweep(client)
        with pytest.raises(stoa.IncompleteErasure, match="still waiting for node"):
            client.purge_erasures(timeout=0)
        assert trained(reader, "guest", project="q", wait=False) == [None, None, "v"]


@pytest.mark.full
@pytest.mark.parametrize(("option", "expected"), [("--include", None), ("--exclude-history", VALUE)])
def test_a_table_that_waits_for_a_decision_is_refused_only_if_it_has_the_keys(cluster, here, request, option, expected):
    name = f"key{len(option)}"
    person = Entity(f"person{len(option)}", keys={name: "Int64"})
    cluster.apply(stoa.Project(name))
    define(cluster, "people", person, project=name)
    cluster.forget(person.name, **{name: [1, 2]})
    command(cluster, "backup", "backups", f"--project={name}")

    other = stoa.local(here / "other")
    request.addfinalizer(other.stop)
    other.apply(stoa.Project("p", access=stoa.Access(owners=["admin"])))
    entity, group = people(other, name)
    grant(other, entity, group)
    unaffected = define(other, "unaffected", entity, history=True)
    write(unaffected, ago(days=1), **{name: [3]})
    group.history.flush()
    command(other, "restore", "backups", "--merge")
    assert len(unaffected.history.read().to_arrow()) == 1
    with reader_of(other, "p", name) as reader, reader_of(other, "q", name) as grantee:
        callers = (other, "p"), (reader, "p"), (grantee, "q")
        for client, project in callers:
            with pytest.raises(stoa.StoaError, match=f"`stoa forget purge {option} {name}`"):
                trained(client, name, project=project)
        command(other, "forget", "--purge", option, name)
        for client, project in callers:
            assert trained(client, name, project=project) == [expected, expected, "v"]


@pytest.mark.full
@pytest.mark.parametrize("how", ["inherit", "refill", "rollback"])
def test_copies_leave_them_out(cluster, how):
    entity, group = people(cluster, how, online=how == "rollback")
    # The erasure will not find this event online, so the nodes would take a copy for a new event.
    write(group, ago(minutes=-4), VALUE, **{how: [1]})
    before = ago(seconds=0)
    for x in ("second", "third") if how == "rollback" else ():
        group.write({how: [3, 4, 5], "x": [x] * 3, "at": [ago(hours=1)] * 3}, replace=True)
    erase(cluster, group, how)
    target = group if how == "rollback" else define(cluster, how, entity, version=2, history=True)
    if how == "inherit":
        target.history.backfill(group.name)
        assert values(target.history.location) == {"v"}
        return
    if how == "refill":
        target.history.refill(group.history.location)
    else:
        command(cluster, "rollback", group.name, "--to", before.isoformat(), "--yes")
    assert keys_in(target, how) == [3]


@pytest.mark.full
def test_aggregates_and_their_rebuild_leave_them_out(cluster):
    entity, count = Entity("payer", keys={"payer": "Int64"}), stoa.Aggregate("n", "count", window="7d")
    options = {"project": "p", "entity": entity, "event_time": "at", "event_id": "id", "history": True}
    fields = [Feature("x", "String"), Feature("id", "Int64")]
    defined = FeatureGroup("payer", features=fields, aggregates=[count], **options)
    cluster.apply(entity, defined, FeatureView("payer", project="p", entities=[entity], features=[defined["n"]]))
    group = cluster.group(defined)
    write(group, ago(days=1), VALUE, payer=[1, 2, 3], id=[1, 2, 3])
    write(group, ago(minutes=-4), VALUE, payer=[1], id=[4])
    write(group, ago(days=2), payer=[3], id=[5])
    erase(cluster, group, "payer")
    with reader_of(cluster, "p", "payer") as reader:
        for client in (cluster, reader):
            assert trained(client, "payer", ago(hours=1), column="n") == [None, None, 2]
    command(cluster, "rebuild", group.name)
    assert keys_in(group, "payer") == [3]


@pytest.mark.full
@pytest.mark.parametrize("online", [True, pytest.param(False, marks=pytest.mark.full)])
def test_reading_a_period_respects_erasures_and_permissions(cluster, online):
    name = f"period{online:d}"
    entity, features = Entity(name, keys={name: "Int64"}), [Feature("y", "Int8", personal=True), Feature("x", "String")]
    definition = FeatureGroup(
        name, project="p", entity=entity, features=features, event_time="at", history=True, online=online
    )
    cluster.apply(entity, definition, stoa.Project(name, access=stoa.Access(owners=["admin"])))
    cluster.apply(stoa.Grant(group=definition.full_name, features=["x"], to=name))
    group = cluster.group(definition)
    group.write({name: [1, 2, 3], "at": [ago(days=1)] * 3, "x": [VALUE, VALUE, "v"], "y": [1, 2, 3]})
    erase(cluster, group, name)
    with reader_of(cluster, "p", name) as reader, reader_of(cluster, name, f"{name}_grantee") as grantee:
        for client, columns in ((cluster, None), (reader, ["x"]), (reader, [])):
            assert client.group(definition).history.read(columns=columns).to_arrow()[name].to_pylist() == [3]
        with pytest.raises(stoa.Forbidden, match="personal feature y"):
            reader.group(definition).history.read()
        with pytest.raises(stoa.Forbidden, match="needs a role"):
            grantee.group(definition).history.read(columns=["x"])
