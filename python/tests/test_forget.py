"""`stoa forget` and `Client.forget`."""

import json
import multiprocessing
import os
import re
import shutil
import subprocess
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow.parquet as pq
import pytest

import stoa
from local_nodes import Nodes
from offline_support import all_rows
from stoa import Entity, Feature, FeatureGroup, _local
from stoa._consequences import KINDS
from stoa.offline._archive.archiver import Archiver, Options
from stoa.offline._archive.run import Run
from stoa.offline._repair.refill import refill
from stoa.offline._tables.locate import statuses_of
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table
from support import command, eventually, variables

KEY, VALUE = "erased-person-7f3a", "erased-value-91c2"


def start(directory):
    """A cluster without an archiver."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_local, "_has_offline_extra", lambda: False)
        return stoa.local(directory)


@pytest.fixture(scope="module")
def cluster():
    """The tests that need no history come first, and run without Python."""
    with TemporaryDirectory() as directory:
        client = start(directory)
        client.apply(stoa.Project("p"))
        yield client
        client.stop()


def forget(client, *arguments):
    """Returns the exit status, the output and the messages."""
    program = [stoa._program.PROGRAM, "forget", *arguments]
    environment = variables(client) | {"STOA_PYTHON": "/nonexistent/python"}
    done = subprocess.run(program, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return done.returncode, done.stdout, done.stderr


def define(client, name, entity, **more):
    more = {"project": "p", "event_time": "at", **more}
    group = FeatureGroup(name, entity=entity, features=[Feature("x", "String")], **more)
    client.apply(entity, group)
    return client.group(group)


def ago(**units):
    return datetime.now(UTC) - timedelta(**units)


def write(group, at, x="v", **keys):
    rows = len(next(iter(keys.values())))
    return group.write({**keys, "x": [x] * rows, **({"at": [at] * rows} if at else {})})


def keys_in(group, column):
    return sorted(key for batch in group.scan() for key in batch[column].to_pylist())


@pytest.mark.full
def test_keys_leave_every_group_that_contains_them_and_old_events_stay_out(cluster, here):
    person = Entity("person", keys={"person_id": "Int64"})
    by_person = Entity("basket", keys={"person_id": "Int32", "item": "Int64"}, partition_by=["person_id"])
    by_both = Entity("visit", keys={"item": "Int64", "person_id": "Int64"})
    plain, later = (define(cluster, "plain", person, version=version, late_horizon="0s") for version in (1, 2))
    baskets, visits = (define(cluster, entity.name, entity, late_horizon="0s") for entity in (by_person, by_both))
    items = define(cluster, "items", Entity("item", keys={"item": "Int64"}))
    old, future = ago(days=1), ago(minutes=-3)
    # More rows than one page of a scan has.
    pairs = {"person_id": [at % 4 for at in range(12_000)], "item": list(range(12_000))}
    write(plain, old, person_id=[1, 2, 3])
    write(later, future, person_id=[1])
    write(items, old, item=[1, 2])
    for group in (baskets, visits):
        write(group, old, **pairs)
    plain.register_consumer("mirror")
    cluster.apply(stoa.Source("people", topic="people", format="json", group=plain.name))

    assert "p/visit@1" in forget(cluster, "person", "--dry-run")[1]
    status, _, output = forget(cluster, "person", "person_id=1,2")
    assert (status, "--yes" in output, keys_in(plain, "person_id")) == (1, True, [1, 2, 3])

    (here / "requests.csv").write_text("Person ID,reason\n1,a\n2,b\n2,c\n")
    status, summary, output = forget(cluster, "person", "--from=requests.csv", "--yes")
    assert status == 0, output
    assert "Erased 2 keys" in summary and "mirror of p/plain@1" in summary and "people.dlq" in summary
    receipt = json.loads(next(here.glob("erasure-*.json")).read_text())
    rows = {one["group"]: one["rows"] for one in receipt["groups"]}
    assert rows == {plain.name: 2, later.name: 1, baskets.name: 6_000, visits.name: 6_000}
    kinds = ["nodes", "tombstones", "other_history", "backups", "consumers", "kafka_topics"]
    assert [one["kind"] for one in receipt["remaining"]] == kinds
    assert len(receipt["remaining"][0]["items"]) == 3

    # With a late horizon of 0, only the erasure list keeps these out.
    newest = define(cluster, "plain", person, version=3)
    changes = newest.changes()
    report = write(newest, old, "replayed", person_id=[1, 2, 3])
    assert (report.rows_written, report.rows_unchanged) == (1, 2)
    assert write(newest, future, "replayed", person_id=[1]).rows_written == 0
    assert write(plain, old, "replayed", person_id=[1, 2]).rows_written == 0
    for group in (baskets, visits):
        write(group, old, "replayed", **{name: values[:400] for name, values in pairs.items()})
        assert keys_in(group, "person_id") == [0] * 3_000 + [3] * 3_000
    assert [keys_in(group, "person_id") for group in (plain, later, newest)] == [[3], [], [3]]
    assert keys_in(items, "item") == [1, 2]
    assert next(iter(changes)).rows["person_id"].to_pylist() == [3]

    # A person who comes back is not erased again along with someone else.
    assert write(visits, ago(seconds=0), person_id=[2], item=[-1]).rows_written == 1
    assert cluster.forget("person", person_id=0).groups[visits.name] == 3_000
    assert keys_in(visits, "person_id") == [2] + [3] * 3_000


@pytest.mark.filterwarnings("ignore:.*superseded")
def test_a_group_without_event_time_refuses_a_key_until_its_erasure_is_lifted(cluster):
    group = define(cluster, "timeless", Entity("account", keys={"login": "String"}), event_time=None)
    write(group, None, login=["007", "7", " a,b "])
    assert cluster.forget("account", ["007", " a,b "]).groups == {group.name: 2}
    write(group, None, "replayed", login=["007", " a,b "])
    assert keys_in(group, "login") == ["7"]
    assert cluster.lift_erasure("account", login=["007", "never erased"]) == 1
    write(group, None, "new", login=["007", " a,b "])
    assert keys_in(group, "login") == ["007", "7"]


def test_entities_that_only_share_a_column_name_need_a_decision(cluster):
    kinds = {"buyer": "Int64", "shelf": "Int64", "client": "Int64", "coupon": "String"}
    groups = {name: define(cluster, name, Entity(name, keys={"id": kind})) for name, kind in kinds.items()}
    for group in groups.values():
        write(group, ago(days=1), id=[5])
    with pytest.raises(stoa.InvalidInput, match='include="client"'):
        cluster.forget("buyer", id=5)
    with pytest.raises(stoa.InvalidInput, match="no key column region"):
        cluster.forget("buyer", id=5, region="north")
    with pytest.raises(stoa.InvalidInput, match="nothing was erased"):
        cluster.forget("buyer", id=["5", "five"], include="client", exclude="shelf")
    with pytest.raises(stoa.IncompleteErasure, match="coupon has these key columns with another type") as raised:
        cluster.forget("buyer", id=5, include="client", exclude="shelf")
    assert raised.value.receipt.groups == {"p/buyer@1": 1, "p/client@1": 1}
    assert write(groups["shelf"], ago(hours=1), id=[5]).rows_written == 1


@pytest.mark.filterwarnings("ignore:.*superseded")
def test_lifting_an_erasure_leaves_those_of_other_entities(cluster):
    guest, room = (Entity(name, keys={"number": "Int64"}) for name in ("guest", "room"))
    guests = define(cluster, "guests", guest, event_time=None)
    cluster.forget("guest", number=6)
    with pytest.warns(UserWarning, match="entity room drops old rows"):
        rooms = define(cluster, "rooms", room, event_time=None)
    cluster.forget("guest", number=7, exclude="room")
    cluster.forget("room", number=[7, 8], exclude="guest")
    with pytest.raises(stoa.InvalidInput, match='exclude="guest"'):
        cluster.lift_erasure("room", number=7)
    assert cluster.lift_erasure("room", number=[6, 7], exclude="guest") == 1
    for group in (guests, rooms):
        write(group, None, number=[6, 7, 8])
    assert (keys_in(guests, "number"), keys_in(rooms, "number")) == ([8], [7])
    assert cluster.lift_erasure("room", number=[6, 7], include="guest") == 1


@pytest.mark.full
def test_a_restore_does_not_bring_erased_rows_back(cluster, here):
    member = Entity("member", keys={"member_id": "Int64"})
    cluster.apply(stoa.Project("club"))
    group = define(cluster, "members", member, project="club", late_horizon="0s")
    write(group, ago(days=1), member_id=[1, 2])
    command(cluster, "backup", "backups", "--project=club")
    receipt = cluster.forget("member", member_id=1, backups="backups")
    assert [one["backup"] for one in receipt.remaining["backups"]] == [1]
    command(cluster, "restore", "backups", "--merge")
    assert keys_in(group, "member_id") == [2]
    # The recreated feature group starts without rows or tombstones, so only the erasure list keeps member 1 out.
    cluster.drop("group", group.name, accept=KINDS)
    command(cluster, "restore", "backups", "--merge")
    assert keys_in(cluster.group(group.name), "member_id") == [2]


@pytest.mark.full
def test_a_receipt_lists_the_backups_at_every_known_destination(here, request):
    client = start(here / "cluster")
    request.addfinalizer(client.stop)
    client.apply(stoa.Project("p"))
    write(define(client, "savers", Entity("saver", keys={"saver": "Int64"})), ago(days=1), saver=[1])
    for destination in ("first", "second"):
        command(client, "backup", destination)

    def listed():
        items = client.forget("saver", saver=1, backups="second").remaining["backups"]
        return [one["destination"] and Path(one["destination"]).name for one in items]

    assert listed() == ["second", "first"]
    (here / "first").rename(here / "unmounted")
    assert listed() == [None, "second"]


@pytest.mark.full
def test_the_receipts_remedy_removes_the_values_from_the_backups(here, request):
    client = start(here / "cluster")
    request.addfinalizer(client.stop)
    client.apply(stoa.Project("p"))
    write(define(client, "savers", Entity("saver", keys={"saver": "Int64"})), ago(days=1), saver=[1, 2])
    for _ in range(2):
        command(client, "backup", "backups")
    earlier = list((here / "backups").rglob("*.rows"))
    client.forget("saver", saver=1, backups="backups", receipt="receipt.json")
    [note] = [
        one["note"] for one in json.loads(Path("receipt.json").read_text())["remaining"] if one["kind"] == "backups"
    ]

    [remedy] = re.findall("`stoa (.*?)`", note)
    command(client, *remedy.replace("DEST", "backups").split())
    assert earlier and not any(file.exists() for file in earlier)
    assert [one["backup"] for one in client.forget("saver", saver=1, backups="backups").remaining["backups"]] == [3]


def test_get_does_not_promise_that_an_erasure_ends(cluster):
    entity = Entity("sender", keys={"sender": "Int64"})
    group = FeatureGroup("sent", project="p", entity=entity, features=[Feature("x", "String")], event_time="at")
    cluster.apply(entity, group, stoa.FeatureView("sending", project="p", entities=[entity], features=[group]))
    write(cluster.group(group), ago(days=1), sender=[1])
    cluster.forget("sender", sender=1)
    eventually(lambda: "or permanently if they were erased" in command(cluster, "get", "p/sending@1", "sender=1"))


@pytest.mark.full
def test_encrypted_backups_are_listed_with_the_key_from_the_environment(cluster, here, monkeypatch):
    cluster.apply(stoa.Project("bank"))
    define(cluster, "savers", Entity("saver", keys={"saver": "Int64"}), project="bank")
    (here / "key").write_text("k" * 64)
    command(cluster, "backup", "backups", "--project=bank", "--key-file=key")
    with pytest.raises(stoa.IncompleteErasure, match="backups were not listed"):
        cluster.forget("saver", saver=1, backups="backups")
    monkeypatch.setenv("STOA_BACKUP_KEY_FILE", "key")
    assert cluster.forget("saver", saver=1, backups="backups").remaining["backups"][0]["started"]


@pytest.mark.full
def test_a_new_cluster_gets_the_erasures_of_the_newest_backup_and_keeps_them(cluster, here):
    cluster.apply(stoa.Project("gym"))
    group = define(cluster, "members", Entity("athlete", keys={"athlete_id": "Int64"}), project="gym")
    write(group, ago(days=1), athlete_id=[1, 2])
    command(cluster, "backup", "backups", "--project=gym")
    cluster.forget("athlete", athlete_id=1)
    command(cluster, "backup", "backups", "--project=gym")
    other = start(here / "other")
    try:
        command(other, "restore", "backups", "--backup=1")
        assert keys_in(other.group(group.name), "athlete_id") == [2]
        other.stop()
        other = start(here / "other")
        assert write(other.group(group.name), ago(hours=1), athlete_id=[1, 2]).rows_written == 1
    finally:
        other.stop()


@pytest.mark.full
def test_only_admin_or_the_owner_of_every_project_may_erase(cluster):
    patient = Entity("patient", keys={"patient_id": "String"})
    visit = Entity("ward", keys={"ward": "Int8", "patient_id": "String"})
    cluster.apply(stoa.Project("clinic", access={"owners": ["app"]}))
    cluster.apply(stoa.Project("lab", access={"owners": ["someone"], "writers": ["app"]}))
    with stoa.connect(cluster.seeds, certs=cluster.certs, principal="app") as app:
        wards = app.group(define(cluster, "wards", visit, project="clinic").name)
        write(wards, ago(days=1), ward=[1, 1, 1], patient_id=[KEY, "second", "third"])
        cluster.apply(patient)
        assert app.forget("patient", patient_id="second").groups == {wards.name: 1}
        define(cluster, "tests", patient, project="lab")
        with pytest.raises(stoa.Forbidden, match="owner of every project"):
            app.forget("patient", patient_id=KEY)
        assert [one.requested_by for one in app.erasures() if one.entity == "patient"] == ["app"]
        with pytest.raises(stoa.Forbidden):
            keys_in(cluster.group(wards.name), "patient_id")
        assert cluster.forget("patient", patient_id=KEY).groups == {wards.name: 1, "lab/tests@1": 0}
        assert keys_in(wards, "patient_id") == ["third"]
        with pytest.raises(stoa.NotFound):
            app.erasure(cluster.erasures()[0].id)
    audit = command(cluster, "audit", "export")
    assert '"patient_id"' in audit and KEY not in audit


def archive(client, destination):
    assert Archiver(client._link, Options(str(destination), once=True)).run() == []


def stop_archiving(client):
    """Otherwise a flush would wait until the archiver's last report is old."""
    gone = {"location": "", "rows": 0, "open_gaps": 0, "problem": "stopped", "flush_done": 0}
    for status in client._link.connection().histories():
        client._link.connection().report_history(status["group_id"], gone | {"archiver": status["archiver"]})


def files_with(directory, text):
    """Searches every file as it is, and Parquet files also as decoded rows and metadata."""
    found = []
    for file in filter(Path.is_file, (Path(at, name) for at, _, names in os.walk(directory) for name in names)):
        try:
            content = file.read_bytes()
        except FileNotFoundError:
            continue
        if content.startswith(b"PAR1"):
            parquet = pq.ParquetFile(file)
            content += repr((parquet.read().to_pylist(), parquet.metadata.to_dict())).encode()
        if text.encode() in content or text.encode().hex().encode() in content:
            found.append(file)
    return found


@pytest.fixture
def history(cluster, here):
    """A destination. Later tests do not archive the feature groups of this one."""
    yield here / "history"
    for view in cluster.names("view"):
        cluster.drop("view", view, accept=KINDS)
    for status in cluster._link.connection().histories():
        cluster.drop("group", status["group"], accept=KINDS)


@pytest.mark.full
def test_the_table_of_a_dropped_group_of_another_entity_needs_a_decision(cluster, history):
    groups = [define(cluster, name, Entity(name, keys={"code": "Int64"}), history=True) for name in ("payer", "part")]
    for group in groups:
        write(group, ago(days=1), code=[7])
    archive(cluster, history)
    stop_archiving(cluster)
    cluster.drop("group", "p/part@1", accept=KINDS)
    with pytest.raises(stoa.InvalidInput, match='include="part" .* exclude="part"'):
        cluster.forget("payer", code=7)
    cluster.discard_drop("p/part@1")
    labels = history / "_training_sets/p/dropped/labels"
    labels.mkdir(parents=True)
    (labels / "0.parquet").touch()

    with pytest.raises(stoa.IncompleteErasure, match="--include part .* --exclude-history part"):
        cluster.forget("payer", code=7)
    receipt = cluster.forget("payer", code=7, exclude_history="part")
    assert set(all_rows(Table(Storage(history / "p/part_v1")))["code"].to_pylist()) == {7}
    assert receipt.remaining["other_history"] == [{"searched": [str(history)]}]
    assert [one["location"] for one in receipt.remaining["training_sets"]] == [str(labels.parent)]
    cluster.forget("payer", code=7, include="part")
    assert len(all_rows(Table(Storage(history / "p/part_v1")))) == 0


@pytest.mark.full
def test_python_erases_without_the_cli_and_gets_the_receipt_of_the_command(cluster, history, here, monkeypatch):
    group = define(cluster, "calls", Entity("caller", keys={"caller": "Int64"}), history=True)
    write(group, ago(days=1), caller=[1, 2, 3, 4])
    archive(cluster, history)
    stop_archiving(cluster)
    printed = json.loads(command(cluster, "forget", "caller", "caller=1", "--yes", "--json"))
    (here / "keys.csv").write_text("Caller\n2\n")
    with monkeypatch.context() as patch:
        patch.setattr("stoa._program.PROGRAM", here / "missing")
        assert cluster.forget("caller", caller=3, dry_run=True).groups == {group.name: 0}
        with pytest.raises(stoa.InvalidInput, match="cannot write a receipt"):
            cluster.forget("caller", caller=4, receipt="missing/receipt.json")
        # This process has used deltalake, so its forks cannot.
        forget = partial(cluster.forget, "caller", "keys.csv", receipt="receipt.json")
        child = multiprocessing.get_context("fork").Process(target=forget)
        child.start()
        child.join()
        assert child.exitcode == 0
    saved = json.loads((here / "receipt.json").read_text())
    for receipt in (printed, saved):
        fields = "cluster entity erased_at key_hashes groups history recorded_in warnings remaining problems id status"
        assert " ".join(receipt) == fields
        assert receipt["groups"] == [{"group": group.name, "rows": 1}]
        assert [one["group"] for one in receipt["history"]] == [group.name]
    archived = all_rows(Table(Storage(history / "p/calls_v1")))["caller"].to_pylist()
    assert keys_in(group, "caller") == sorted(set(archived)) == [3, 4]


def test_a_crash_of_the_history_job_is_a_problem_and_ctrl_c_is_not(cluster, monkeypatch):
    group = define(cluster, "votes", Entity("voter", keys={"voter": "Int64"}))
    write(group, ago(days=1), voter=[1])
    crash = """echo '{"problem": "first"}'; echo crash >&2; exit 1"""
    monkeypatch.setattr("stoa._erasure._HISTORY_COMMAND", ["sh", "-c", crash])
    with pytest.raises(stoa.IncompleteErasure) as raised:
        cluster.forget("voter", voter=1, history="history")
    assert raised.value.receipt.problems == ["first", "history was not erased: RuntimeError: crash"]
    assert raised.value.receipt.groups == {group.name: 1}
    monkeypatch.setattr("stoa._erasure._HISTORY_COMMAND", ["sh", "-c", "cat >/dev/null; kill -INT $PPID"])
    with pytest.raises(KeyboardInterrupt):
        cluster.forget("voter", voter=1, history="history")


@pytest.mark.full
def test_a_local_cluster_erases_its_tables_when_no_group_has_history_any_more(request):
    client, entity = stoa.local(), stoa.Entity("e", keys={"id": "Int64"})
    request.addfinalizer(client.stop)
    definition = {"project": "p", "entity": entity, "features": [stoa.Feature("x", "Int8")]}
    client.apply(stoa.Project("p"), entity, stoa.FeatureGroup("g", history=True, **definition))
    group = client.group("p/g@1")
    group.write({"id": [1, 2], "x": [1, 2]}, name="once")
    group.history.flush()
    storage = Storage(group.history.location)
    client.apply(stoa.FeatureGroup("g", history=False, **definition))
    client.forget("e", id=1)
    assert all_rows(Table(storage))["id"].to_pylist() == [2]


@pytest.mark.full
def test_history_whose_location_a_restore_has_lost_is_a_problem(cluster, history):
    cluster.apply(stoa.Project("inn"))
    group = define(cluster, "stays", Entity("lodger", keys={"lodger": "String"}), project="inn", history=True)
    write(group, ago(days=1), VALUE, lodger=[KEY])
    archive(cluster, history)
    command(cluster, "backup", "backups", "--project=inn")
    cluster.drop("group", group.name, accept=KINDS)
    # A new cluster would not remember the destination either.
    command(cluster, "forget", "--untrack-history", str(history))
    command(cluster, "restore", "backups", "--merge")
    with pytest.raises(stoa.IncompleteErasure, match="inn/stays@1 has history, but no archiver has reported"):
        cluster.forget("lodger", lodger=KEY)
    assert files_with(history, VALUE)
    cluster.forget("lodger", lodger=KEY, history=history)
    assert files_with(history, VALUE) == []


@pytest.mark.full
def test_an_archiver_reads_nothing_until_it_has_reported_its_table(cluster, history, monkeypatch):
    group = define(cluster, "trips", Entity("rider", keys={"rider": "Int64"}), history=True)
    report, read, failures, locations = stoa._native.Connection.report_history, Run.read, [1, 2, 3], set()

    def unreliable(*arguments):
        if failures and failures.pop():
            raise stoa.Unavailable("no leader")
        report(*arguments)

    def watched(run):
        locations.add(statuses_of(cluster._link, [group.name])[group.name]["location"])
        read(run)

    monkeypatch.setattr(stoa._native.Connection, "report_history", unreliable)
    monkeypatch.setattr(Run, "read", watched)
    archive(cluster, history)
    assert locations == {str(history / "p/trips_v1")}


@pytest.mark.full
def test_a_refill_from_a_copy_of_the_table_does_not_bring_the_person_back(cluster, history, here):
    reader = Entity("reader", keys={"card": "String"})
    group = define(cluster, "loans", reader, history=True, late_horizon="0s")
    write(group, ago(days=1), VALUE, card=[KEY])
    write(group, ago(days=1), card=["kept"])
    archive(cluster, history)
    stop_archiving(cluster)
    shutil.copytree(history / "p/loans_v1", here / "copy")
    cluster.forget("reader", card=KEY)
    # A new version has no tombstone either.
    for target in (group, define(cluster, "loans", reader, version=2, history=True)):
        refill(target, location=here / "copy", progress=False)
        assert keys_in(target, "card") == ["kept"]
    archive(cluster, history)
    assert files_with(here / "copy", VALUE) and files_with(history, VALUE) == files_with(history, KEY) == []


def test_no_byte_of_history_keeps_a_key_or_its_values(cluster, history, here):
    user = Entity("user", keys={"email": "String"})
    click = Entity("click", keys={"page": "Int64", "email": "String"})
    users, dropped, off = (define(cluster, name, user, history=True) for name in ("users", "dropped", "off"))
    clicks = define(cluster, "clicks", click, history=True)
    cluster.apply(stoa.FeatureView("v", project="p", entities=[user], features=[stoa.ViewFeature(users.name, "x")]))
    for group, more in ((users, {}), (dropped, {}), (off, {}), (clicks, {"page": [1]})):
        write(group, ago(days=90), VALUE, email=[KEY], **more)
        write(group, ago(days=90), email=["kept"], **more)
    write(users, ago(days=400), email=["kept"])
    write(users, ago(minutes=-3), VALUE, email=[KEY])
    archive(cluster, history)
    cluster.drop("group", dropped.name, accept=KINDS)
    define(cluster, "off", user, history=False)
    cluster._link.connection().record_export("p/v@1", "/exports/train.parquet", None)

    # A replaced file, a file that was never committed, a checkpoint, and a row that is not archived yet.
    table = Table(Storage(history / "p/users_v1"))
    rows, writers = all_rows(table), [table.writer(), table.writer()]
    for writer in writers:
        writer.write(rows)
    table.update(lambda state: state, writers[0].close(), table.files)
    writers[1].close()
    table.delta.create_checkpoint()
    untouched = min(table.files, key=lambda file: file.month)
    write(users, ago(days=1), VALUE, email=[KEY])
    assert len(files_with(history, KEY)) == len(files_with(history, VALUE)) == 9

    status, summary, _ = forget(cluster, "user", f"email={KEY}", "--yes")
    assert status == 3 and "history was not erased" in summary
    stop_archiving(cluster)
    receipt = cluster.forget("user", email=KEY, receipt="receipt.json")
    erased = {one["group"]: one["rows"] for one in receipt.history}
    # A write that is retried can be archived more than once.
    assert erased.keys() == {users.name, dropped.name, off.name, clicks.name} and all(erased.values())
    assert [one["path"] for one in receipt.remaining["exports"]] == ["/exports/train.parquet"]

    archive(cluster, history)
    users.history.backfill({"email": [KEY, "kept"], "at": [ago(days=5)] * 2, "x": [VALUE, "v"]}, progress=False)
    assert files_with(here, KEY) == files_with(here, VALUE) == []
    table.refresh()
    kept = all_rows(table)
    assert (set(kept["email"].to_pylist()), len(kept["_event_time"].unique())) == ({"kept"}, 3)
    assert untouched in table.files


@pytest.mark.full
def test_rows_that_a_running_archiver_has_not_committed_are_erased(client):
    group = define(client, "subscribers", Entity("subscriber", keys={"subscriber": "String"}), history=True)
    write(group, ago(days=1), VALUE, subscriber=[KEY])
    group.history.flush()
    write(group, ago(hours=1), VALUE, subscriber=[KEY])
    [erased] = client.forget("subscriber", subscriber=KEY).history
    write(group, ago(seconds=0), "returned", subscriber=[KEY])
    group.history.flush()
    assert erased["rows"] >= 1
    assert set(all_rows(Table(Storage(group.history.location)))["x"].to_pylist()) == {"returned"}
    assert files_with(Path(group.history.location), VALUE) == []


@pytest.mark.full
def test_a_node_that_is_down_is_reported_and_enforces_the_erasure_later(here):
    with closing(Nodes(here / "nodes")) as nodes:
        group = nodes.define("g", {"x": "String"}, late_horizon="0s")
        write(group, ago(days=1), id=[1, 2])
        nodes.wait_until_healthy()
        nodes.kill(1)
        with pytest.raises(stoa.IncompleteErasure, match="node 1 has not confirmed"):
            nodes.client.forget("e", id=1)
        assert keys_in(group, "id") == [2]
        nodes.start(1)
        nodes.wait_until_healthy()
        nodes.kill(2)
        write(group, ago(hours=1), id=[1, 2])
        assert keys_in(group, "id") == [2]
