"""A view is deprecated, its callers and its owner are told, and a drop names what it would break."""

import asyncio
import json
import re
import urllib.error
import urllib.parse
import urllib.request
import warnings
from collections.abc import Iterator
from email.message import Message
from pathlib import Path
from typing import Any

import pytest

import stoa
from consequences import acceptance_in
from documents import CUSTOMER, Document, ago, grant, group, project, table, view
from recovery_cluster import Cluster
from terminal import converse
from testbed import Testbed
from waiting import until

PAST = {"on": "2020-01-01", "use": "rank@2 (größer)"}
FUTURE = {"on": "2999-03-01"}
NOTICE = "is deprecated, ends on 2020-01-01; use rank@2 (größer)"
GUIDE = Path(__file__).parents[2] / "docs/guides/retirement.md"
KEYS = {"keys": {"customer_id": [1]}}


class Team:
    """A closed project with the feature group and the view `rank`, and a service that may read them."""

    def __init__(self, cluster: Cluster, name: str, /, **fields: Any) -> None:
        self.cluster, self.name, self.rank = cluster, name, f"{name}/rank@1"
        self.project = project(name, owner="ranking", access={"owners": ["admin"]}, **fields)
        self.group, self.view = table(f"{name}/rank")
        cluster.apply(self.project, CUSTOMER, self.group, self.view)
        self.service, self.owner = cluster.key("service", name), cluster.key("ci", name, "owner")

    def send(self, method: str, path: str, body: object = None, **headers: str) -> tuple[int, Message, str]:
        """Sends a request as the owner. Underscores in the names of headers stand for hyphens."""
        headers = {"Authorization": f"Bearer {self.owner}", "Stoa_Deadline_Ms": "30000"} | headers
        content = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        url, named = f"http://{self.cluster.http_addr(1)}{path}", {k.replace("_", "-"): v for k, v in headers.items()}
        try:
            response = urllib.request.urlopen(urllib.request.Request(url, content, named, method=method))
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.headers, response.read().decode()

    def serve(self, cluster: Cluster | None = None) -> None:
        (cluster or self.cluster).reads(f"{self.name}/rank", {1: "not_found"}, key=self.service)

    def save_training_set(self, cluster: Cluster | None = None) -> str:
        name = f"{self.name}/march"
        record = {"name": name, "view": self.rank, "location": "/sets/a", "rows": 3, "as_served": False}
        (cluster or self.cluster).client()._link.connection().save_training_set(record | {"profile": "{}"})
        return name

    def readers(self, kind: str = "views") -> list[str]:
        return [of["who"] for of in json.loads(self.send("GET", f"/v1/{kind}/{self.rank}/facts")[2])["readers"]]

    def deprecations(self) -> dict[str, list[Document]]:
        report = json.loads(self.cluster.run("health", "--only", self.name, "--json").output)
        return {part: [of for of in report[part] if of["kind"] == "deprecated"] for part in ("problems", "notices")}

    def expect(self, problems: list[str], notices: list[str]) -> dict[str, list[Document]]:
        """Waits for these deprecation findings, each as `view/REASON` or `group/REASON`."""

        def names(found: list[Document]) -> list[str]:
            return sorted(f"{'view' if 'view' in of else 'group'}/{of['reason']}" for of in found)

        return until(self.deprecations, lambda of: (names(of["problems"]), names(of["notices"])) == (problems, notices))

    def has_view(self) -> bool:
        return self.rank in self.cluster.must("list", "--kind", "view")


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Testbed(tmp_path_factory.mktemp("retirement")) as testbed:
        yield testbed.cluster()


@pytest.fixture
def team(shared: Cluster, request: pytest.FixtureRequest) -> Team:
    return Team(shared, request.node.name[5:45])


def test_the_steps_of_the_guide(shared: Cluster) -> None:
    fields, commands, headers = re.findall(r"```\w+\n(.*?)```", GUIDE.read_text(), re.DOTALL)[:3]
    team = Team(shared, "shop")
    shared.apply(team.view | {"models": ["ranker@1"]})
    rest = "\n".join(f"{name}: {json.dumps(value)}" for name, value in team.view.items() if name != "kind")
    (shared.dir / "definitions").mkdir()
    (shared.dir / "definitions/rank.yaml").write_text(fields.replace("# …", rest))
    apply, describe, drop = (line.partition("#")[0].split()[1:] for line in commands.splitlines())
    shared.must(*apply)
    assert "per second" in shared.must(*describe)
    found = team.send("POST", f"/v1/views/{team.rank}/read", KEYS, Stoa_Preview="true")[1]
    assert all(found[name] == value for name, value in (line.split(": ", 1) for line in headers.splitlines()))
    shared.must(*drop)
    assert not team.has_view()


def test_http_responses_carry_the_notice(team: Team) -> None:
    rows = {"rows": [{"customer_id": 1, "at": ago(), "n": 7}]}
    requests = {
        "view": [("POST", f"/v1/views/{team.rank}/read", KEYS), ("GET", f"/v1/views/{team.rank}/row?customer_id=1")],
        "group": [("POST", f"/v1/groups/{team.rank}/{action}", KEYS) for action in ("read", "delete")]
        + [("POST", f"/v1/groups/{team.rank}/write", rows)],
    }

    def notices(kind: str) -> set[tuple[int, str | None, str | None, str]]:
        responses = (team.send(*request) for request in requests[kind])
        return {
            (status, of["Deprecation"], of["Sunset"], urllib.parse.unquote(of.get("Stoa-Deprecation", "")))
            for status, of, _ in responses
        }

    none = {(200, None, None, "")}
    until(lambda: notices("view") | notices("group"), none.__eq__)
    for kind, other in (("view", "group"), ("group", "view")):
        team.cluster.apply(getattr(team, kind) | {"deprecated": PAST}, getattr(team, other) | {"owner": "anna"})
        assert notices(kind) == {(200, "@0", "Wed, 01 Jan 2020 00:00:00 GMT", f"{kind} {team.rank} {NOTICE}")}
        assert notices(other) == none


def test_a_native_client_warns_once(team: Team) -> None:
    def open_and_read(client: stoa.Client) -> list[str]:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            for _ in range(2):
                client.view(team.rank).get([1])
                client.group(team.rank)
        assert all((of.category, of.filename) == (FutureWarning, __file__) for of in caught)
        return [str(of.message) for of in caught]

    assert open_and_read(team.cluster.client()) == []
    team.cluster.apply(team.view | {"deprecated": PAST}, team.group | {"deprecated": PAST})
    for client in (team.cluster.client(), team.cluster.client(api_key=team.service)):
        assert open_and_read(client) == [f"view {team.rank} {NOTICE}", f"group {team.rank} {NOTICE}"]
    assert team.cluster.must("get", team.rank, "customer_id=1").count(f"view {team.rank} {NOTICE}") == 1


def test_a_running_service_learns_of_a_deprecation(team: Team) -> None:
    blocking, concurrent = (team.cluster.client().view(team.rank) for _ in range(2))
    team.cluster.apply(team.view | {"deprecated": PAST})
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")

        def read() -> int:
            blocking.get([1])
            asyncio.run(concurrent.get_async([1]))
            return len(caught)

        until(read, lambda count: count >= 2)
        read()
    assert [str(of.message) for of in caught] == [f"view {team.rank} {NOTICE}"] * 2


def test_data_health_reports_reads_after_the_removal_date(team: Team) -> None:
    team.expect([], [])
    team.cluster.apply(team.view | {"deprecated": PAST})
    team.expect([], ["view/scheduled"])
    team.serve()
    [problem] = team.expect(["view/overdue"], [])["problems"]
    assert (problem["owner"], problem["severity"]) == ("ranking", "warning")
    assert "service" not in json.dumps(problem), "only owners may see readers"

    team.cluster.apply(team.view | {"deprecated": FUTURE})
    team.expect([], ["view/scheduled"])
    team.cluster.apply(team.view | {"deprecated": PAST})
    team.expect(["view/overdue"], [])
    describe, drop = (command.split() for command in re.findall("`stoa (.*?)`", problem["remedy"]))
    assert "service" in team.cluster.must(*describe)
    assert team.cluster.accepting(*drop).code == 0
    team.expect([], [])


def test_another_project_hears_of_a_deprecated_feature_group(team: Team) -> None:
    other = Team(team.cluster, "consumer")
    other.cluster.must("drop", "view", other.rank)
    borrowed = view("consumer/rank", f"{team.name}/rank.n")
    team.cluster.apply(grant(f"{team.name}/rank", other.name), borrowed, team.group | {"deprecated": PAST})
    [notice] = other.expect([], ["view/group"])["notices"]
    assert f"group {team.rank}, which {NOTICE}" in notice["cause"]
    team.cluster.must("dump", team.rank, f"{team.name}.parquet")
    team.expect([], ["group/scheduled", "view/group"])
    other.serve()
    team.expect(["group/overdue"], ["view/group"])


def test_previews_and_statistics_are_not_readers(team: Team) -> None:
    team.cluster.write(f"{team.name}/rank", {1: 7}, key=team.owner)
    for kind in ("views", "groups"):
        request = "POST", f"/v1/{kind}/{team.rank}/read", KEYS | {"linearizable": True}
        status, _, body = team.send(*request, Stoa_Preview="true")
        assert (status, json.loads(body)["rows"][0]["values"]) == (200, {"n": 7})
        assert team.send("GET", f"/v1/{kind}/{team.rank}/statistics")[0] == 200
        assert team.send(*request, Stoa_Preview="yes")[0] == 400
    assert team.send("GET", f"/v1/views/{team.rank}/row?customer_id=1", Stoa_Preview="true")[0] == 200
    assert team.readers() + team.readers("groups") == []

    assert team.send("POST", f"/v1/views/{team.rank}/read", KEYS, Stoa_Preview="false")[0] == 200
    [reader] = team.readers()
    assert "ci" in reader


def test_plans_name_readers_and_training_sets(team: Team) -> None:
    kept = team.cluster.definitions(team.project, team.group)
    assert "--accept" not in team.cluster.must("plan", kept, "--delete")
    team.serve()
    saved = team.save_training_set()
    outputs = [
        repr(team.cluster.client().plan(kept, delete=True)),
        plan := team.cluster.must("plan", kept, "--delete"),
        team.send("POST", "/v1/definitions/plan?delete=true", kept.read_bytes())[2],
        team.cluster.must("drop", "view", team.rank, "--dry-run"),
        team.cluster.run("apply", kept, "--delete").output,
        team.send("POST", "/v1/definitions/apply?delete=true", kept.read_bytes())[2],
    ]
    assert team.has_view()
    outputs.append(team.cluster.must("apply", kept, "--delete", acceptance_in(plan)))
    for output in outputs:
        assert re.search(r"breaks its recent readers: .*service.* ago\)", output), output
        assert f"deletes its named training sets: {saved}" in output
    assert not team.has_view()
    assert team.cluster.run("drop", "view", team.rank, "--dry-run").code == 1


@pytest.mark.parametrize("caller", ["cli", "python", "http"])
def test_a_drop_is_refused_until_each_kind_of_its_consequences_is_accepted(shared: Cluster, caller: str) -> None:
    team = Team(shared, f"dropped_by_{caller}")

    def drop(kind: str, accept: list[str], *, if_unused: bool) -> tuple[bool, str]:
        if caller == "cli":
            options = [f"--accept={one}" for one in accept] + ["--if-unused"] * if_unused
            code, output = shared.run("drop", kind, team.rank, *options)
            return code == 0, output
        if caller == "http":
            query = f"if_unused={str(if_unused).lower()}&accept={','.join(accept)}"
            status, headers, body = team.send("DELETE", f"/v1/{kind}s/{team.rank}?{query}")
            assert status == 204 or (status, json.loads(body)["code"]) == (409, "Unaccepted"), body
            return status == 204, body + urllib.parse.unquote(headers.get("Stoa-Warning", ""))
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            try:
                consequences = shared.client().drop(kind, team.rank, if_unused=if_unused, accept=accept)
            except stoa.Unaccepted as error:
                return False, str(error)
        return True, str([*consequences, *(of.message for of in caught)])

    def expect(kind: str, text: str, *accept: str, if_unused: bool = False, is_dropped: bool = False) -> None:
        found, output = drop(kind, list(accept), if_unused=if_unused)
        assert (found, text in output) == (is_dropped, True), output
        assert (team.rank in shared.must("list", "--kind", kind)) != is_dropped

    saved = team.save_training_set()
    expect("view", saved, if_unused=True)
    shared.must("drop", "training-set", saved)
    expect("view", "", if_unused=True, is_dropped=True)

    shared.apply(team.view)
    team.serve()
    expect("view", "service")
    expect("view", "service", "break-readers", is_dropped=True)
    shared.write(f"{team.name}/rank", {1: 7}, key=team.owner)
    shared.must("dump", team.rank, f"{team.name}.parquet")
    expect("group", "breaks its recent readers: admin", if_unused=True)
    expect("group", "deletes 1 row", "break-readers")
    expect("group", "deletes 1 row", "break-readers", "delete-rows", is_dropped=True)


def test_if_unused_keeps_a_feature_group_whose_view_has_lost_its_grant(shared: Cluster) -> None:
    team, theirs = Team(shared, "lender"), "borrower/rank@1"
    shared.apply(project("borrower"), grant("lender/rank", "borrower"), view("borrower/rank", "lender/rank.n"))
    shared.must("drop", "view", team.rank)
    shared.must("drop", "grant", team.rank, "--to", "borrower")
    code, output = shared.run("drop", "group", team.rank, "--if-unused")
    assert code == 1 and f"view {theirs} is dropped" in output, output
    shared.must("drop", "view", theirs)
    shared.must("drop", "group", team.rank, "--if-unused")


def test_a_drop_in_a_terminal_asks_if_the_view_is_in_use(team: Team) -> None:
    drop, question = ("drop", "view", team.rank), "Accept these consequences? [y/N]"
    assert converse(team.cluster, drop).code == 0
    team.cluster.apply(team.view)
    team.serve()
    code, output = converse(team.cluster, drop, (question, ""))
    assert (code, team.has_view()) == (1, True)
    assert output.index("service") < output.index(question)
    assert (converse(team.cluster, drop, (question, "y")).code, team.has_view()) == (0, False)
    team.cluster.apply(team.view)
    assert (converse(team.cluster, (*drop, "--yes")).code, team.has_view()) == (0, False)


def test_the_last_model_can_be_removed(team: Team) -> None:
    team.cluster.apply(team.view | {"models": ["ranker@1"]})
    for options in ((), ("--dry-run",)):
        code, output = team.cluster.run("drop", "view", team.rank, *options)
        assert (code, "apply it with `models: []`" in output) == (1, True)
    assert "1 defined" in team.cluster.apply(team.view | {"models": []})
    assert "0 defined" in team.cluster.apply(team.view | {"models": []})
    team.cluster.must("drop", "view", team.rank)
    assert "1 defined" in team.cluster.apply(team.view | {"models": []})


def test_a_node_that_is_down_may_have_had_readers(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, group("shop/rank"), view("shop/rank"))
    cluster.kill(3)
    drop, reason = ("drop", "view", "shop/rank@1"), "readers, which could not be checked: node 3"
    assert until(lambda: cluster.run(*drop, "--if-unused"), lambda result: reason in result.output).code == 1
    assert reason in cluster.must(*drop, "--accept=break-readers")


@pytest.mark.full
def test_a_drop_at_home_finds_readers_in_other_clusters(federation: tuple[Cluster, Cluster]) -> None:
    home, member = federation
    for name, primary, mirror in (("away", member, home), ("mirrored", home, member)):
        team = Team(home, name, cluster=primary.name, mirrors=[mirror.name])
        home.apply(team.view | {"deprecated": PAST})
        team.serve(member)
        saved = team.save_training_set(primary)
        code, output = home.run("drop", "view", team.rank, "--if-unused")
        assert (code, "service" in output, saved in output, "could not" in output) == (1, True, True, False), output
        assert [
            of["cluster"] for of in team.expect(["view/overdue"], ["view/scheduled"] * (primary is home))["problems"]
        ] == [member.name]
        assert team.send("POST", f"/v1/views/{team.rank}/read", KEYS)[1]["Deprecation"] == "@0"
