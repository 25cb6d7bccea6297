"""The history setting, the status of histories and the records of training sets, in a cluster without an archiver."""

import json
import subprocess
import sys
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

import stoa
from stoa._consequences import KINDS
from stoa._program import PROGRAM
from support import variables

ENTITY = stoa.Entity("member", keys={"id": "Int64"})
FEATURES = [stoa.Feature("visits", "Int32"), stoa.Feature("income", "Int32", personal=True)]
REPORT = {"location": "file:///h/t", "archiver": "a-1", "rows": 7, "open_gaps": 0, "problem": "", "flush_done": 0}


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("stoa._local._has_offline_extra", lambda: False)
        client = stoa.local(tmp_path_factory.mktemp("records"))
    client.apply(ENTITY)
    yield client
    client.stop()


class Team:
    """A closed project with the feature group `g`, which has history, and the views `plain` and `all`."""

    def __init__(self, admin, name):
        self.admin, self.name = admin, name
        self.project = stoa.Project(name, access=stoa.Access(owners=["admin"]))
        self.group = stoa.FeatureGroup("g", project=name, entity=ENTITY, features=FEATURES, history=True)
        self.plain = stoa.FeatureView("plain", project=name, entities=[ENTITY], features=[self.group["visits"]])
        self.all = stoa.FeatureView("all", project=name, entities=[ENTITY], features=[self.group])
        admin.apply(self.project, self.group, self.plain, self.all)
        self.id = self.history()["group_id"]

    def history(self, client=None):
        histories = native(client or self.admin).histories()
        return next((history for history in histories if history["group"] == self.group.full_name), None)

    def connect(self, role, name="k"):
        created = command(self.admin, "key", "create", name, f"--project={self.name}", f"--role={role}")
        return stoa.connect(self.admin.seeds, certs=self.admin.certs, api_key=max(created.split(), key=len))

    def training_set(self, name, view=None, **fields):
        view = (view or self.plain).full_name
        record = {"name": f"{self.name}/{name}", "view": view, "location": "/sets/a", "rows": 3, "as_served": False}
        return record | {"profile": '{"visits": 1}'} | fields


@pytest.fixture
def team(admin, request):
    return Team(admin, request.node.name[5:40])


def native(client):
    return client._link.connection()


def run(client, *arguments, **environment):
    environment = variables(client) | environment
    return subprocess.run([PROGRAM, *arguments], env=environment, capture_output=True, text=True, check=False)


def command(client, *arguments):
    ended = run(client, *arguments)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_history_changes_only_when_it_is_given(admin, team):
    assert (team.history()["from_creation"], team.history()["retention_us"]) == (True, None)
    silent = replace(team.group, history=None, description="changed")
    admin.apply(team.project, silent, team.plain, team.all, delete=True, accept=KINDS)
    assert team.history()

    kept = replace(silent, history=timedelta(days=400))
    assert "-history: true\n  +history: 400d" in str(admin.plan(kept))
    admin.apply(kept, delete=True, accept=KINDS)
    assert (team.history()["from_creation"], team.history()["retention_us"]) == (True, 400 * 86_400 * 10**6)
    assert "kept for 400d" in command(admin, "describe", kept.full_name)
    command(admin, "export", "files", f"--only={team.name}")
    assert "\nhistory: 400d\n" in Path("files", team.name, "groups/g@1.yaml").read_text()
    command(admin, "plan", "--check", "files")

    admin.apply(replace(silent, history=False))
    assert not team.history()
    with pytest.raises(stoa.NotFound, match="has no history; set `history: true`"):
        native(admin).request_history_flush(team.id)
    admin.apply(team.group)
    assert not team.history()["from_creation"]
    for wrong in ("forever", "0s", "36501d"):
        with pytest.raises(stoa.InvalidInput, match="expected true, false, or a retention period"):
            admin.apply(replace(team.group, history=wrong))


def test_only_archivers_report_and_acknowledge(admin, team):
    other = Team(admin, "other")
    position = admin.group(team.group).changes().position
    with team.connect("writer") as writer, other.connect("owner") as stranger, team.connect("owner") as owner:
        assert not team.history(writer)["may_archive"], "it cannot read the personal feature"
        assert not team.history(stranger)
        for client in (writer, stranger):
            with pytest.raises(stoa.Forbidden):
                native(client).report_history(team.id, REPORT)
            with pytest.raises(stoa.Forbidden):
                native(client).acknowledge("stoa_history", position)
        with pytest.raises(stoa.Forbidden):
            native(stranger).request_history_flush(team.id)
        with pytest.raises(stoa.InvalidInput, match="reserved"):
            owner.group(team.group).remove_consumer("stoa_history")

        admin.apply(replace(team.group, features=[FEATURES[0], replace(FEATURES[1], personal=False)]))
        admin.apply(stoa.Grant(group=team.group, features=["visits"], to="other"))
        ticket = native(stranger).request_history_flush(team.id)
        native(writer).report_history(team.id, REPORT | {"flush_done": ticket})
        native(writer).acknowledge("stoa_history", position)
        assert team.history(stranger).items() >= (REPORT | {"flush_done": ticket, "flush_requested": ticket}).items()


def test_status_names_what_needs_attention(admin, team):
    def status():
        ended = run(admin, "history", "status", team.group.full_name)
        return ended.returncode, ended.stdout.rpartition("@1: ")[2].strip()

    assert status() == (1, "no archiver is running; start one with `stoa archive --history DEST`")
    native(admin).report_history(team.id, REPORT | {"archiver": ""})
    assert status()[0] == 1
    native(admin).report_history(team.id, REPORT)
    assert status()[0] == 0
    assert "history file:///h/t" in command(admin, "lineage", team.group.full_name)
    native(admin).report_history(team.id, REPORT | {"open_gaps": 2})
    assert status() == (1, f"2 open gaps; see `stoa history gaps {team.group.full_name}`")
    native(admin).report_history(team.id, REPORT | {"location": "", "problem": "the bucket\nis gone"})
    assert f"history of {team.group.full_name}: the bucket is gone\n" in run(admin, "status").stdout
    [shown] = json.loads(run(admin, "history", "status", team.group.full_name, "--json").stdout)["histories"]
    assert (shown["state"], shown["location"], shown["open_gaps"]) == ("stalled", REPORT["location"], 2)


def test_training_sets_follow_the_permissions_of_their_view(admin, team):
    personal, plain = team.training_set("personal", team.all), team.training_set("plain")
    native(admin).save_training_set(personal)
    with team.connect("reader", "anna") as anna, team.connect("reader", "bert") as bert:
        for call in (
            lambda: native(anna).save_training_set(team.training_set("more", team.all)),
            lambda: native(anna).record_export(team.all.full_name, "/a.parquet", None),
            lambda: native(anna).training_profile(personal["name"]),
        ):
            with pytest.raises(stoa.Forbidden, match="personal feature income"):
                call()
        native(anna).save_training_set(plain)
        with pytest.raises(stoa.Conflict, match="already exists"):
            native(anna).save_training_set(plain)
        assert native(bert).training_profile(plain["name"]) == plain["profile"]
        assert [one["name"] for one in native(bert).training_sets(None)] == [personal["name"], plain["name"]]
        with pytest.raises(stoa.Forbidden, match="only API key anna"):
            native(bert).drop_training_set(plain["name"])
        native(anna).drop_training_set(plain["name"])
        for client in (anna, bert):
            native(client).record_export(team.plain.full_name, "/tmp/local.parquet", None)
        assert len(native(bert).training_exports()) == 2
    with Team(admin, "outside").connect("owner") as stranger:
        native(admin).record_export(team.all.full_name, "/a.parquet", None)
        assert native(stranger).training_sets(None) == native(stranger).training_exports() == []
    audit = command(admin, "audit", "export")
    assert all(text in audit for text in (f'"saved":"{plain["name"]}"', f'"dropped":"{plain["name"]}"', "/a.parquet"))


def test_training_sets_are_listed_and_go_with_their_view(admin, team):
    for wrong, message in [({"name": "x/a"}, "project of its view"), ({"profile": " " * (256 * 1024 + 1)}, "262144")]:
        with pytest.raises(stoa.InvalidInput, match=message):
            native(admin).save_training_set(team.training_set("a") | wrong)
    for name in "ab":
        native(admin).save_training_set(team.training_set(name))
        native(admin).record_export(team.plain.full_name, "/train.parquet", f"{team.name}/{name}")
    for subject in (team.group, team.plain):
        assert f"training set {team.name}/a" in command(admin, "lineage", subject.full_name)
    assert "training set" not in command(admin, "lineage", team.all.full_name)
    command(admin, "drop", "training-set", f"{team.name}/a")
    assert "there is no training set" in run(admin, "drop", "training-set", f"{team.name}/a").stderr
    listed = json.loads(command(admin, "list", team.name, "--kind=training-set", "--json"))
    assert [(one["name"], one["created_by"]) for one in listed] == [(f"{team.name}/b", "admin")]

    admin.drop("view", team.plain.full_name, accept=KINDS)
    admin.apply(team.plain)
    assert native(admin).training_sets(team.plain.full_name) == []
    [export] = [one for one in native(admin).training_exports() if one["view"] == team.plain.full_name]
    assert (export["training_set"], export["entities"]) == (f"{team.name}/b", ["member"])


def test_a_restore_brings_back_the_setting_and_the_records(admin, team):
    # Together they exceed one page of a listing.
    sets = [team.training_set(f"s{n}", profile=json.dumps(str(n) * 250_000)) for n in range(6)]
    for one in sets:
        native(admin).save_training_set(one)
    native(admin).report_history(team.id, REPORT)
    before = native(admin).training_sets(team.plain.full_name)
    command(admin, "backup", "saved", f"--project={team.name}")
    admin.apply(team.project, delete=True, accept=KINDS)
    assert not team.history()

    command(admin, "restore", "saved")
    assert (team.history()["from_creation"], team.history()["location"]) == (False, "")
    assert native(admin).training_sets(team.plain.full_name) == before
    assert native(admin).training_profile(sets[5]["name"]) == sets[5]["profile"]
    native(admin).report_history(team.history()["group_id"], REPORT)
    command(admin, "restore", "saved", "--overwrite")
    assert team.history()["location"] == REPORT["location"]
    assert native(admin).training_sets(team.plain.full_name) == before


def test_a_command_says_how_to_install_python_and_the_package(admin, here):
    bare = here / "bare"
    bare.write_text(f'#!/bin/sh\nexec "{sys.executable}" -IS "$@"\n')
    bare.chmod(0o755)
    for python, cause in [(here / "missing", "cannot be started"), (bare, "lacks it")]:
        ended = run(admin, "archive", "--to=history", STOA_PYTHON=str(python))
        assert ended.returncode == 1
        assert cause in ended.stderr
        assert 'pip install "./python[offline]"' in ended.stderr


@pytest.mark.full
def test_a_command_imports_nothing_from_the_current_directory(admin, here):
    (here / "random.py").write_text("raise SystemExit('imported')")
    ended = run(admin, "compare", "nowhere/nothing@1", STOA_PYTHON=sys.executable)
    assert "nowhere" in ended.stderr


def test_dropping_a_grant_names_the_views_that_fail_afterwards(admin, team):
    borrowed = stoa.FeatureView("v", project="borrower", entities=[ENTITY], features=[team.group["visits"]])
    grant = {"kind": "grant", "project": team.name, "group": "g@1", "features": ["visits"], "to": "borrower"}
    admin.apply(stoa.Project("borrower"), json.dumps(grant), borrowed)
    view = admin.view(borrowed.full_name)
    with pytest.raises(stoa.InvalidInput, match="to="):
        admin.drop("grant", team.group.full_name)
    with pytest.warns(UserWarning, match="view borrower/v@1 loses visits"):
        admin.drop("grant", team.group.full_name, to="borrower")
    with pytest.raises(stoa.Forbidden, match="was revoked"):
        view.get([1])
