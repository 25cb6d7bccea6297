"""After an erasure, no log holds the person. Retention removes all old rows of a log."""

import json
import shutil
from contextlib import closing
from dataclasses import replace
from datetime import date

import pytest

import stoa
from local_nodes import Nodes
from log_support import logged, post, readable, stored
from offline_support import DAY_US, append
from stoa import Entity, Feature, FeatureGroup, FeatureView, Logging, Lookup, Role, ViewFeature
from stoa._consequences import KINDS
from stoa.offline._archive.retention import apply_retention
from stoa.offline._erasure.forget import Erasure, erase
from support import command, eventually
from test_erasure_status import waits
from test_forget import KEY, ago, archive, files_with, start
from test_history_switches import fixture_table
from test_pending_erasures import key_of, reader_of

ITEM = Entity("item", keys={"item_id": "Int64"})


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """It has a running archiver."""
    client = stoa.local(tmp_path_factory.mktemp("logs"))
    client.apply(ITEM)
    yield client
    client.stop()
    shutil.rmtree(client.directory)


def group_of(project, entity, **features):
    columns = [Feature(*feature) for feature in (features or {"x": "Float32"}).items()]
    return FeatureGroup(entity.name, project=project, entity=entity, features=columns)


def item_view(client, project, name="rank", **options):
    """Applies a view of items. Returns it with the name of its log."""
    items = group_of(project, ITEM)
    view = FeatureView(name, project=project, entities=[ITEM], features=[items], **{"logging": True, **options})
    client.apply(stoa.Project(project), ITEM, items, view)
    return view, f"{project}/{name}_log@1"


def location(client, log):
    history = client.group(log).history
    history.flush()
    return history.location


def submit(client, entity, key=None, **body):
    """Requests an erasure, and leaves history to the archiver."""
    status, erasure = post(client, "erasures", {"entity": entity.name, **body}, key)
    assert status == 202, erasure
    eventually(lambda: not waits(client, erasure["id"], "online"))
    return erasure["id"]


@pytest.mark.full
def test_a_row_is_erased_if_any_role_link_input_or_added_entity_has_the_key(cluster):
    user, order = Entity("user", keys={"user_id": "Int64"}), Entity("order", keys={"order_id": "Int64"})
    users, orders = group_of("shop", user), group_of("shop", order, courier="Int16")
    cluster.apply(stoa.Project("shop"), user, order, users, orders)
    keys = {"buyer": "buyer_id", "seller": "seller_id", "driver": Lookup("courier")}
    roles = [Role(entity=user, as_=role, keys={"user_id": key}) for role, key in keys.items()]
    features = [orders["courier"], *(ViewFeature(users, "x", of=role, as_=f"{role}_x") for role in keys)]
    cluster.apply(FeatureView("deal", project="shop", entities=[order, *roles], features=features, logging=True))
    deals, (_, shown) = "shop/deal_log@1", item_view(cluster, "shop", logging=Logging(entities=[user]))
    computed = [stoa.OnDemandFeature("is_even", "user_id % 2 = 0")]
    _, asked = item_view(cluster, "shop", "ask", inputs={"user_id": "Int32"}, on_demand=computed)
    _, unrelated = item_view(cluster, "shop", "plain")

    def write(at=None, tag=""):
        others = {"order_id": -7, "buyer_id": 8, "seller_id": 8, "courier": 8}
        rows = {f"{name}{tag}": others | {name: -7} for name in ("buyer_id", "seller_id", "courier")}
        logged(cluster, deals, at, **rows, **{f"other{tag}": others, f"null{tag}": {"order_id": 1}})
        for log in (shown, asked):
            rows = {"theirs": {"user_id": -7}, "other": {"user_id": 8, "item_id": -7}, "null": {"user_id": None}}
            logged(cluster, log, at, **{name + tag: row for name, row in rows.items()})

    write()
    logged(cluster, shown, ago(minutes=-3), ahead={"user_id": -7})
    logged(cluster, unrelated, kept={"item_id": -7})
    assert set(cluster.forget("user", user_id=-7, dry_run=True).groups) == {"shop/user@1", deals, shown, asked}
    tables = [location(cluster, log) for log in (deals, shown, asked)]
    receipt = cluster.forget("user", user_id=-7)
    assert {one["group"]: one["rows"] for one in receipt.history} == {deals: 3, shown: 2, asked: 1}
    assert [one["group"] for one in receipt.remaining["tombstones"]] == ["shop/user@1"]
    assert receipt.status.key_features == ["shop/order@1.courier"]
    assert [stored(table) for table in tables] == [["null", "other"]] * 3

    # Rows that waited in a logger's buffer stay out, and the person can come back.
    write(tag="_late")
    logged(cluster, shown, ago(seconds=-1), returned={"user_id": -7})
    kept = ["null", "null_late", "other", "other_late"]
    assert [readable(cluster, log) for log in (deals, shown, asked)] == [kept, [*kept, "returned"], kept]
    assert readable(cluster, unrelated) == ["kept"]


@pytest.mark.full
def test_readers_leave_out_pending_rows_and_the_erasure_waits_for_dropped_logs(cluster):
    guest = Entity("guest", keys={"hotel": "String", "since": "Date"})
    cluster.apply(guest)
    views, logs = zip(
        *(item_view(cluster, "inn", name, logging=Logging(entities=[guest])) for name in "ab"), strict=True
    )
    person = {"hotel": KEY, "since": "2020-02-03"}
    for log in logs:
        logged(cluster, log, theirs=person, half=person | {"since": None}, other=person | {"since": "2020-02-04"})
    tables = [location(cluster, log) for log in logs]
    cluster.drop("view", views[1].full_name, accept=KINDS)
    cluster.drop("group", logs[1], accept=KINDS)
    cluster.apply(stoa.Project("inn", access=stoa.Access(owners=["admin"])))

    id = submit(cluster, guest, key_of(cluster, "inn", "inn", "owner"), keys=person)
    assert set(tables) <= set(waits(cluster, id, "history"))
    assert [stored(table) for table in tables] == [["half", "other", "theirs"]] * 2
    with reader_of(cluster, "inn", "inn") as reader:
        assert readable(cluster, logs[0]) == readable(reader, logs[0]) == ["half", "other"]
    assert [one.state for one in cluster.purge_erasures(id)] == ["complete"]
    assert [stored(table) for table in tables] == [["half", "other"]] * 2
    cluster.forget("guest", hotel=KEY, since=date(2020, 2, 4))
    assert [stored(table) for table in tables] == [["half"]] * 2


@pytest.mark.full
@pytest.mark.parametrize("how", ["command", "sweep"])
def test_an_entity_that_only_shares_the_key_name_needs_a_decision(cluster, how):
    owner, pet = (Entity(f"{how}_{name}", keys={how: "Int64"}) for name in ("owner", "pet"))
    groups, log = [group_of(how, one) for one in (owner, pet)], f"{how}/walk_log@1"
    entities = [Role(entity=owner, keys={how: "owner_id"}), pet]
    features = [ViewFeature(one, "x", as_=one.name) for one in groups]
    view = FeatureView("walk", project=how, entities=entities, features=features, logging=True)
    cluster.apply(stoa.Project(how), owner, pet, groups, view)
    logged(cluster, log, owner={"owner_id": 5, how: 6}, pet={"owner_id": 6, how: 5})
    table = location(cluster, log)
    # Only the log is left to tell that pets have such keys.
    cluster.drop("view", view.full_name, accept=KINDS)
    cluster.drop("group", groups[1].full_name, accept=KINDS)

    def forget(**decision):
        if how == "command":
            cluster.forget(owner.name, **{how: 5}, **decision)
        else:
            cluster.purge_erasures(submit(cluster, owner, keys={how: 5}, **decision))

    with pytest.raises(stoa.InvalidInput, match=f"{pet.name} has the same key columns"):
        cluster.forget(owner.name, **{how: 5})
    forget(exclude=[pet.name])
    # The erasure has compacted the Raft logs. That is no gap in a log that is created later.
    logged(cluster, item_view(cluster, how, logging=Logging(entities=[pet]))[1], pet={how: 5})
    assert stored(table) == readable(cluster, f"{how}/rank_log@1") == ["pet"]
    forget(include=[pet.name])
    assert stored(table) == readable(cluster, f"{how}/rank_log@1") == []


@pytest.mark.full
def test_a_key_column_that_is_added_later_is_searched(cluster):
    fan = Entity("fan", keys={"fan_id": "Int64"})
    view, log = item_view(cluster, "club")
    logged(cluster, log, before={"item_id": 1})
    table = location(cluster, log)
    cluster.apply(fan, replace(view, logging=Logging(entities=[fan])))
    logged(cluster, log, theirs={"fan_id": 1}, other={"fan_id": 2})
    assert [one.state for one in cluster.purge_erasures(submit(cluster, fan, keys={"fan_id": 1}))] == ["complete"]
    assert stored(table) == ["before", "other"]


@pytest.mark.full
def test_personal_values_behind_a_hidden_link_make_the_erasure_incomplete(cluster):
    landlord, flat = Entity("landlord", keys={"landlord_id": "Int64"}), Entity("flat", keys={"flat_id": "Int64"})
    landlords, flats = group_of("let", landlord, age="Int32"), group_of("let", flat, owner="Int64")
    entities = [flat, Role(entity=landlord, keys={"landlord_id": Lookup("owner")})]
    features, log = [flats["owner"].hidden(), landlords["age"]], "let/rent_log@1"
    view = FeatureView("rent", project="let", entities=entities, features=features, logging=True)
    cluster.apply(stoa.Project("let"), landlord, flat, landlords, flats, view)
    logged(cluster, log, one={"flat_id": 1, "age": 50})
    table = location(cluster, log)
    cluster.forget("landlord", landlord_id=1)
    # Without the view, the mark below would not reach the log.
    with pytest.raises(stoa.Conflict, match="lacks the key owner of age"):
        cluster.drop("view", view.full_name, accept=KINDS)

    cluster.apply(replace(view, logging=False))
    with pytest.warns(UserWarning, match="`personal` has no effect") as caught:
        cluster.apply(replace(landlords, features=[Feature("age", "Int32", personal=True)]))
    assert not any(log in str(one.message) for one in caught)
    with pytest.raises(stoa.InvalidInput, match="its key owner is hidden"):
        cluster.apply(view)
    with pytest.raises(stoa.IncompleteErasure, match=f"the log {log} has personal features whose key its view hides"):
        cluster.forget("landlord", landlord_id=1)
    cluster.forget("flat", flat_id=2)
    location(cluster, log)
    cluster.drop("group", log, accept=KINDS)
    cluster.drop("view", view.full_name, accept=KINDS)
    id = submit(cluster, landlord, keys={"landlord_id": 1})
    command(cluster, "forget", "--untrack-history", table)
    shutil.rmtree(table)
    assert table in cluster.erasure(id).problems[0]
    assert cluster.forget("landlord", landlord_id=1, purge=True).status.state == "complete"
    assert cluster.erasure(id).state == "incomplete"


@pytest.mark.full
def test_without_an_archiver_the_rows_leave_the_files_of_the_nodes(here):
    with closing(Nodes(here / "nodes", "erasure: {purge_within_s: 10}\n")) as nodes:
        client, visitor = nodes.client, Entity("visitor", keys={"login": "String"})
        client.apply(visitor)
        definition, log = item_view(client, "p", logging=Logging(entities=[visitor]))
        view = client.view(definition)

        def show(answer, request, login):
            with view.logger() as logger:
                logger.log(answer, request, keys={"login": login})
                assert logger.flush().dropped == 0

        def purge(login):
            client.forget("visitor", login=login, history=here / "history")
            eventually(lambda: not files_with(nodes.dir, login))

        archive(client, here / "history")
        answer = view.get({"item_id": [1]})
        for request, login in enumerate(["first-to-leave", KEY, "stays-a-visitor"]):
            show(answer, request, login)
        assert files_with(nodes.dir, "first-to-leave")
        purge("first-to-leave")
        eventually(lambda: {path.name[:6] for path in files_with(nodes.dir, KEY)} == {"spool-"})
        purge(KEY)
        show(answer, "buffered", KEY)
        assert not files_with(nodes.dir, KEY)
        archive(client, here / "history")
        assert readable(client, log, wait=False) == ["2"]
        assert not files_with(here / "history", KEY)


@pytest.mark.full
def test_an_erasure_in_the_home_cluster_reaches_the_log_of_a_member(here, request):
    home, member = stoa.local(here / "home"), stoa.local(here / "member")
    request.addfinalizer(home.stop)
    request.addfinalizer(member.stop)
    command(member, "federation", "join", "member", "--yes", "--home", home.seeds[0], "--home-certs", home.certs)
    client, items = Entity("client", keys={"client_id": "Int64"}), group_of("far", ITEM)
    view = FeatureView("rank", project="far", entities=[ITEM], features=[items], logging=Logging(entities=[client]))
    home.apply(stoa.Project("far", cluster="member"), ITEM, client, items, view)
    eventually(lambda: "far/rank_log@1" in member.names("group"))
    logged(member, "far/rank_log@1", theirs={"client_id": 1}, other={"client_id": 2})
    table = location(member, "far/rank_log@1")
    assert [one.state for one in home.purge_erasures(submit(home, client, keys={"client_id": 1}))] == ["complete"]
    assert stored(table) == ["other"]


@pytest.mark.full
def test_a_restored_cluster_continues_the_log_and_erases_its_earlier_rows(here, request):
    first, member = start(here / "first"), Entity("member", keys={"member_id": "Int64"})
    request.addfinalizer(first.stop)
    first.apply(member)
    _, log = item_view(first, "p", logging=Logging(entities=[member]))
    logged(first, log, one={"member_id": 1}, two={"member_id": 2})
    command(first, "backup", "backups")
    logged(first, log, after={"member_id": 3})
    archive(first, here / "history")
    assert f"keep    group {log}" in command(first, "restore", "backups", "--overwrite", "--yes", "--continue-history")
    archive(first, here / "history")
    assert readable(first, log, wait=False) == ["after", "one", "two"]
    submit(first, member, keys={"member_id": 1})
    command(first, "backup", "backups")
    first.stop()

    second = start(here / "second")
    request.addfinalizer(second.stop)
    command(second, "restore", "backups", "--yes", "--continue-history")
    logged(second, log, replayed={"member_id": 1}, new={"member_id": 2})
    archive(second, here / "history")
    archive(second, here / "history")
    assert stored(here / "history/p/rank_log_v1") == ["after", "new", "two"]
    assert readable(second, log, wait=False) == ["after", "new", "two"]


@pytest.mark.full
def test_the_restore_of_a_project_brings_the_erasures_that_cover_only_its_log(here, request):
    first, member = start(here / "first"), Entity("member", keys={"member_id": "Int64"})
    request.addfinalizer(first.stop)
    first.apply(member)
    _, log = item_view(first, "p", logging=Logging(entities=[member]))
    submit(first, member, keys={"member_id": 1})
    command(first, "backup", "backups", "--project", "p")
    first.stop()

    second = start(here / "second")
    request.addfinalizer(second.stop)
    command(second, "restore", "backups", "--project", "p", "--yes", "--continue-history")
    logged(second, log, replayed={"member_id": 1}, other={"member_id": 2})
    archive(second, here / "history")
    assert stored(here / "history/p/rank_log_v1") == ["other"]


@pytest.mark.parametrize(("excluded", "kept"), [([], ["neither"]), (["pet"], ["neither", "pet"])])
def test_a_table_in_format_5_says_which_columns_hold_keys(here, excluded, kept):
    table = fixture_table("5-log")
    erase(table, Erasure({"id": "Int32"}, [[5]], [1], 0, excluded))
    assert stored(table.storage.uri) == kept
    assert json.loads(table.state.to_json())["format"] == 5


def test_retention_removes_every_old_row_and_reads_only_the_files_that_span_the_cutoff(here, monkeypatch):
    table = fixture_table("5-log")
    for days in ([44, 45, 46], [100]):
        append(table, [{"request_id": str(day), "log_position": 0, "_event_time": day * DAY_US} for day in days])
    months, read = [], table.read
    monkeypatch.setattr(table, "read", lambda file: months.append(file.month) or read(file))
    apply_retention(table, 60 * DAY_US, 105 * DAY_US)
    assert (stored(table.storage.uri), months) == (["100", "45", "46"], ["1970-02"])
    assert table.state.retained_from_us == 45 * DAY_US


@pytest.mark.full
def test_the_archiver_applies_the_retention_of_the_setting(here, request):
    client = start(here / "cluster")
    request.addfinalizer(client.stop)
    view, log = item_view(client, "p", logging=Logging(retention="30d"))
    logged(client, log, ago(days=31), old={})
    logged(client, log, ago(days=29), new={})
    archive(client, here / "history")
    assert stored(here / "history/p/rank_log_v1") == ["new"]
    assert readable(client, log, wait=False) == ["new"]
    with pytest.raises(stoa.InvalidInput, match="retention has removed"):
        readable(client, log, start=ago(days=40), wait=False)
    with pytest.raises(stoa.Unaccepted, match="rank_log@1: the shorter retention"):
        item_view(client, "p", logging=Logging(retention="30m"))
    assert [one.kind for one in client.plan(replace(view, logging=Logging(retention="30m"))).consequences] == [
        "expire-rows"
    ]
