"""Every reader of a view may log, and a log protects personal features as their own projects do."""

import shutil
import subprocess
from dataclasses import replace

import pytest

import stoa
from log_support import post, readable, send
from stoa import Access, Entity, Feature, FeatureGroup, FeatureView, OnDemandFeature, Project
from stoa._consequences import KINDS
from support import command, eventually, variables
from test_pending_erasures import key_of

pytestmark = pytest.mark.filterwarnings("ignore:.*personal")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    client = stoa.local(tmp_path_factory.mktemp("log_access"))
    yield client
    client.stop()
    shutil.rmtree(client.directory)


class Logged:
    """The project NAME logs a view of the features of the project NAME_crm."""

    def __init__(self, client, name, quota=None):
        self.client, self.name, self.log = client, name, f"{name}/rank_log@1"
        entity = Entity(name, keys={f"{name}_id": "Int64"})
        self.crm = Project(f"{name}_crm", access=Access(owners=["admin"]))
        features = [Feature("age", "Int32", personal=True), Feature("city", "String")]
        self.group = FeatureGroup("people", project=self.crm, entity=entity, features=features)
        computed = [OnDemandFeature("is_adult", "age >= 18")]
        self.view = FeatureView(
            "rank", project=name, entities=[entity], features=[self.group], on_demand=computed, logging=True
        )
        project = Project(name, access=Access(owners=["admin"], personal=["key:own_reader"]), quota=quota)
        grant = stoa.Grant(group=self.group, features=["age", "city"], to=name)
        client.apply(self.crm, project, entity, self.group, grant, self.view)

    def make_public(self):
        self.client.apply(replace(self.group, features=[replace(one, personal=False) for one in self.group.features]))

    def connect(self, key):
        return stoa.connect(self.client.seeds, certs=self.client.certs, api_key=key)


@pytest.mark.full
def test_a_reader_may_log_but_not_delete_and_others_may_not_log(cluster):
    shop = Logged(cluster, "shop")
    reader, owner = (key_of(cluster, "shop", "a", role) for role in ("reader", "owner"))
    # Even an owner may not read the view, because that has a personal feature of another project.
    assert send(cluster, shop.log, key=owner, denied={})[0] == 403
    shop.make_public()
    for outsider in (key_of(cluster, "shop_crm", "a", "owner"), None):
        assert send(cluster, shop.log, key=outsider, denied={})[0] in (403, 404)

    with shop.connect(reader) as client, (view := client.view(shop.view)).logger() as logger:
        answer = view.get({"shop_id": [1]})
        logger.log(answer, "allowed")
        assert logger.flush().logged == 1
        with pytest.raises(stoa.StoaError):
            client.group(shop.log).delete({"request_id": ["allowed"], "log_position": [0]})
        cluster.apply(shop.group)
        logger.log(answer, "denied")
        assert "may not read" in logger.flush().error
    shop.make_public()
    row = {"request_id": "allowed", "log_position": 0}
    status, refusal = post(cluster, f"groups/{shop.log}/delete", {"keys": row}, owner)
    assert (status, "only `stoa forget`" in str(refusal)) == (422, True), refusal

    cluster.apply(replace(shop.view, logging=False))
    assert send(cluster, shop.log, key=owner, off={})[0] == 409
    assert readable(cluster, shop.log) == ["allowed"]


@pytest.mark.full
@pytest.mark.parametrize("is_logging", [True, pytest.param(False, marks=pytest.mark.full)])
def test_the_project_of_a_personal_feature_decides_who_reads_its_columns(cluster, is_logging):
    name = f"ads{int(is_logging)}"
    ads = Logged(cluster, name)
    cluster.apply(replace(ads.view, logging=is_logging))

    def allowed(client):
        def is_allowed(column):
            try:
                return readable(client, ads.log, columns=[column]) == []
            except stoa.Forbidden:
                return False

        return set(filter(is_allowed, ["age", "is_adult", "city"]))

    # Neither owning the log's project nor being under its `personal` is enough.
    keys = key_of(cluster, name, "own", "reader"), key_of(cluster, name, "own", "owner")
    with ads.connect(keys[0]) as reader, ads.connect(keys[1]) as owner:
        assert allowed(reader) == allowed(owner) == {"city"}
        cluster.apply(replace(ads.group, features=[replace(one, personal=True) for one in ads.group.features]))
        eventually(lambda: allowed(owner) == set())
    assert allowed(cluster) == {"age", "is_adult", "city"}


@pytest.mark.full
@pytest.mark.parametrize("source", ["granted", "revoked", "own"])
def test_a_new_mark_closes_a_log_whose_view_was_dropped(cluster, source):
    name = f"late_{source}"
    late = Logged(cluster, name)
    features = [Feature("height", "Int32")]
    group = replace(late.group, name="bodies", project=name if source == "own" else late.crm, features=features)
    grants = [] if source == "own" else [stoa.Grant(group=group, features=["height"], to=name)]
    computed = [OnDemandFeature("inches", "height / 2.54")]
    view = replace(late.view, name="fit", features=[group["height"].hidden()], on_demand=computed)
    cluster.apply(group, grants, view)
    late.make_public()
    cluster.drop("view", view.full_name, accept=KINDS)
    if source == "revoked":
        cluster.drop("grant", group.full_name, to=name)

    def is_allowed(client):
        try:
            return readable(client, f"{name}/fit_log@1", columns=["inches"]) == []
        except stoa.Forbidden as error:
            assert "its view was dropped" in str(error)
            return False

    with late.connect(key_of(cluster, name, "plain", "reader")) as reader:
        assert is_allowed(reader)
        cluster.apply(replace(group, features=[Feature("height", "Int32", personal=True)]))
        eventually(lambda: not is_allowed(reader))
    with late.connect(key_of(cluster, name, "own", "reader")) as listed:
        assert is_allowed(listed) == (source == "own")
    with late.connect(key_of(cluster, name, "archiver", "writer")) as archiver:
        assert not is_allowed(archiver)
        log = next(one for one in archiver._link.connection().histories() if one["group"] == f"{name}/fit_log@1")
        assert log["may_archive"]
    assert is_allowed(cluster)


def test_erasing_needs_the_owner_role_in_the_project_of_a_log(cluster):
    bank = Logged(cluster, "bank")
    key, body = key_of(cluster, "bank_crm", "a", "owner"), {"entity": "bank", "keys": {"bank_id": 1}, "dry_run": True}
    assert post(cluster, "erasures", body, key)[0] == 403
    cluster.apply(replace(bank.view, logging=False))
    cluster.drop("group", bank.log, accept=KINDS)
    assert post(cluster, "erasures", body, key)[0] == 200


def test_logging_beyond_the_quota_makes_no_read_fail(cluster):
    lab = Logged(cluster, "lab", stoa.Quota(rows_per_s=10))
    lab.make_public()
    key = key_of(cluster, "lab", "a", "reader")
    with lab.connect(key) as client:
        view = client.view(lab.view)
        answer = view.get({"lab_id": [1]})
        with view.logger(timeout=1) as logger:

            def is_refused():
                logger.log(answer, "same", shown=[0] * 500)
                return "quota" in (logger.flush().error or "")

            eventually(is_refused)
            for _ in range(5):
                view.get({"lab_id": [1]}, timeout=2)


@pytest.mark.full
def test_a_log_cannot_be_restored_under_another_name(cluster, here):
    log = Logged(cluster, "copy").log
    command(cluster, "backup", "backups", "--project=copy")
    arguments = [stoa._program.PROGRAM, "restore", "backups", "--group", log, "--as", "other"]
    assert "is a log" in subprocess.run(arguments, env=variables(cluster), capture_output=True, text=True).stderr
