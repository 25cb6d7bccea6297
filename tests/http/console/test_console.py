"""The console in Chromium, against real nodes. With STOA_CONSOLE_DIR, its files come from there."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, Route, expect, sync_playwright

from cluster import REPOSITORY, Cluster, until
from lineage_graphs import clear_edges, random_lineage

AXE = Path(__file__).parents[1] / "node_modules/axe-core/axe.min.js"
MARKUP = '<img src=x onerror="alert(1)">, <b>bold</b>}'
ODD_KEY = 'it\'s "$HOME" `id` \\n é!'
LARGE = 2**63 - 1
CRM = f"""
{{kind: project, name: crm, access: {{owners: [admin]}}}}
---
{{kind: entity, name: person, keys: [{{name: handle, type: String}}, {{name: id, type: Int64}}]}}
---
kind: feature_group
project: crm
name: people
version: 1
entity: person
features:
  - {{name: points, type: Int64, description: {json.dumps(MARKUP)}, tags: [a, b]}}
  - {{name: email, type: String, personal: true}}
"""
SOURCE = "{kind: source, project: shop, name: feed, topic: shop.products, format: json, group: shop/products@1}"
expect.set_options(timeout=60_000)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    if not (chromium := shutil.which("chromium")):
        pytest.skip("needs chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("console"), http="guests: true") as cluster:
        cluster.load_example()
        cluster.apply(CRM)
        cluster.apply(SOURCE)
        rows = [{"handle": ODD_KEY, "id": LARGE - 2, "points": LARGE, "email": "anna@example.com"}]
        cluster.ask(
            "POST", "/v1/groups/crm/people@1/write", cluster.key("crm", "owner"), json={"rows": rows}
        ).raise_for_status()
        yield cluster


@pytest.fixture
def page(browser: Browser, cluster: Cluster) -> Iterator[Page]:
    """Every test fails by an uncaught error, a breach of the content policy, or a request to another host."""
    faults: list[str] = []
    with browser.new_context(base_url=cluster.url()) as context:
        page = context.new_page()
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("request", lambda sent: None if sent.url.startswith(cluster.url() + "/") else faults.append(sent.url))
        page.add_init_script("addEventListener('securitypolicyviolation', e => { throw Error(e.violatedDirective) })")
        if directory := os.environ.get("STOA_CONSOLE_DIR"):
            serve_from(page, cluster, Path(directory))
        yield page
    assert not faults


def serve_from(page: Page, cluster: Cluster, directory: Path) -> None:
    headers = {"Content-Security-Policy": cluster.ask("GET", "/").headers["Content-Security-Policy"]}

    def serve(route: Route) -> None:
        route.fulfill(path=directory / (route.request.url.partition("/console/")[2] or "index.html"), headers=headers)

    page.route(re.compile(r":\d+/(docs|console/.*)?$"), serve)


def press(within: Page | Locator, *buttons: str) -> None:
    for name in buttons:
        within.get_by_role("button", name=name, exact=True).click()


def enter(within: Page | Locator, fields: dict[str, str]) -> None:
    for label, text in fields.items():
        within.locator("label", has_text=re.compile(f"^{label}")).locator("input, textarea").fill(text)


def region(page: Page, name: str) -> Locator:
    return page.get_by_role("region", name=name, exact=True)


def open_tab(page: Page, title: str) -> None:
    page.get_by_role("tab", name=title).click()


def sign_in(page: Page, key: str) -> None:
    page.goto("/#/sign-in")
    enter(page, {"API key or token": key})
    press(page, "Sign in")
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def change(page: Page, action: str, fields: dict[str, str], difference: str) -> None:
    press(page, action)
    enter(page.get_by_role("dialog"), fields)
    press(page, "Review")
    expect(page.locator(".difference, dialog [role=alert], dialog .empty")).to_contain_text(difference)
    press(page, "Apply")
    expect(page.get_by_role("dialog")).to_have_count(0)


def check_accessibility(page: Page) -> None:
    expect(page.locator(".skeleton")).to_have_count(0)
    found = page.evaluate("axe.run({preload: false, resultTypes: ['violations']}).then(all => all.violations)")
    assert not [(one["id"], one["nodes"][0]["html"]) for one in found if one["impact"] in ("serious", "critical")]
    assert page.evaluate("document.documentElement.scrollWidth") <= page.viewport_size["width"], page.url
    is_cut = "table => table.getBoundingClientRect().right > innerWidth || table.scrollWidth > innerWidth"
    assert not page.locator("table").evaluate_all(f"all => all.some({is_cut})"), page.url


def test_the_program_has_every_file(cluster: Cluster) -> None:
    if "STOA_CONSOLE_DIR" in os.environ:
        pytest.skip("the files come from a directory")
    for file in (REPOSITORY / "server/console").iterdir():
        if file.suffix in (".js", ".css", ".svg"):
            assert cluster.ask("GET", f"/console/{file.name}").content == file.read_bytes(), file.name


def test_a_feature_is_found_and_read_by_keyboard(page: Page) -> None:
    page.goto("/#/change")
    page.keyboard.press("/")
    expect(page.get_by_role("searchbox")).to_be_focused()
    page.keyboard.type("units type:Int32")
    expect(page.get_by_role("listitem")).to_have_text([re.compile("units_28d.*Int32.* ago.*1 view")])
    page.keyboard.press("ArrowDown")
    # A late response keeps the focus.
    shown = page.locator("a:focus").element_handle()
    page.get_by_role("searchbox").dispatch_event("input")
    shown.wait_for_element_state("hidden")
    page.keyboard.press("Enter")
    expect(region(page, "Statistics")).to_contain_text("Rows3")
    expect(region(page, "Example read")).to_contain_text(re.compile(r"units_28d\d+present"))
    enter(page, {"product_id": "-99"})
    page.keyboard.press("Enter")
    expect(region(page, "Example read")).to_contain_text("not found")
    press(page, "Rust")
    expect(region(page, "In your code")).to_contain_text("(-99_i64).into()")
    enter(page, {"product_id": ""})
    page.keyboard.press("Enter")
    expect(region(page, "In your code")).to_contain_text("push_nullable(&[None])")
    expect(region(page, "Example read")).to_contain_text("not found")
    open_tab(page, "Lineage")
    expect(region(page, "Lineage").get_by_role("link", name="shop/rank@1")).to_be_visible()


def test_visitors_are_refused_what_they_may_not_see(page: Page, cluster: Cluster) -> None:
    page.goto("/#/?q=email")
    expect(page.get_by_text("No results")).to_be_visible()
    page.goto("/#/group/crm/people@1")
    expect(page.get_by_role("alert")).to_contain_text(re.compile("not visible to you|Permission denied"))
    key = cluster.key("crm", "reader")
    sign_in(page, key)
    assert key not in page.content() + page.url
    assert page.evaluate("[document.cookie, localStorage.length, sessionStorage.length]") == ["", 0, 0]
    page.goto("/#/feature/crm/people@1.email")
    expect(page.get_by_text("No permission to read these values")).to_be_visible()
    assert page.get_by_role("button", name="Edit details").count() == 0
    press(page, "Sign out")
    expect(page.get_by_role("heading", name="This page cannot be shown")).to_be_visible()


def test_odd_text_and_large_integers_survive_page_forms_and_code(page: Page, cluster: Cluster) -> None:
    if not shutil.which("curl"):
        pytest.skip("needs curl")
    key = cluster.key("crm", "owner")
    sign_in(page, key)
    page.goto("/#/feature/crm/people@1.points")
    change(page, "Edit details", {"Tags": "c, no"}, "tags: [c")
    change(page, "Edit details", {"Tags": ""}, "tags: [c")
    expect(page.locator(".lead")).to_have_text(MARKUP)
    assert page.locator(".value").inner_text() == str(LARGE)
    command = ["sh", "-c", region(page, "In your code").locator("pre").inner_text()]
    assert str(LARGE) in subprocess.check_output(command, env={**os.environ, "STOA_API_KEY": key}, text=True)
    press(page, "Python")
    expect(region(page, "In your code")).to_contain_text("No view to read")


def test_an_owner_changes_the_catalog_by_forms(page: Page, cluster: Cluster) -> None:
    page.goto("/#/group/shop/products@1?tab=features")
    change(page, "Add a feature", {"Name": "weight", "Type": "Float32"}, "name: weight")
    page.get_by_role("link", name="weight").click()
    expect(page.locator("h1")).to_have_text("weight")
    change(page, "Grant", {"To project": "crm"}, "grant")
    change(page, "New view", {"Name": "parcels"}, "shop/parcels@1")
    change(page, "Deprecate", {"Removal date": "2040-01-01"}, "2040-01-01")
    assert "2040" in cluster.ask("GET", "/v1/views/shop/parcels@1").json()["deprecated"]
    press(page, "Drop")
    enter(page, {"Type": "shop/parcels@1"})
    press(page, "Confirm drop")
    open_tab(page, "Definition")
    page.get_by_role("row", name="view shop/parcels@1").get_by_role("button", name="Undo drop").click()
    press(page, "Bring back")
    expect(page.locator("h1")).to_contain_text("parcels")
    press(page, "Drop")
    enter(page, {"Type": "shop/parcels@1"})
    press(page, "Confirm drop")
    open_tab(page, "Access")
    press(page, "Show grants", "Drop grant")
    enter(page, {"Type": "crm"})
    press(page, "Confirm drop", "New API key")
    assert not re.search("parcels|kind: grant", cluster.ask("GET", "/v1/definitions?project=shop").text)
    enter(page, {"Name": "ranker"})
    press(page, "Create key")
    key = page.locator("dialog pre").inner_text()
    until("the key", lambda: cluster.ask("GET", "/v1/session", key).ok)
    press(page, "Close", "Revoke key", "Revoke permanently")
    until("its end", lambda: not cluster.ask("GET", "/v1/session", key).ok)


def test_a_change_does_not_overwrite_a_quicker_one(page: Page, cluster: Cluster) -> None:
    page.goto("/#/project/shop?tab=definition")
    press(page, "Edit YAML")
    enter(page, {"YAML": "{kind: project, name: shop, owner: slow}"})
    press(page, "Review")
    expect(page.locator(".difference")).to_contain_text("+ owner: slow")
    cluster.ask("POST", "/v1/definitions/apply", data="{kind: project, name: shop, owner: quick}").raise_for_status()
    with page.expect_response("**/apply") as applied:
        press(page, "Apply")
    assert applied.value.status == 412
    press(page, "Review")
    expect(page.get_by_role("alert")).to_contain_text("changed while you edited")


def test_a_source_is_reached_from_its_group_and_shows_its_state(page: Page, cluster: Cluster) -> None:
    page.goto("/#/group/shop/products@1?tab=ingestion")
    expect(region(page, "Sources")).to_contain_text("shop/feedno worker")
    open_tab(page, "Lineage")
    expect(region(page, "Lineage")).to_contain_text("topicshop.products")
    region(page, "Lineage").get_by_role("link", name="shop/feed").click()
    notice = page.get_by_role("main").get_by_role("status")
    expect(notice).to_contain_text("stoa ingest")
    cluster.ask("POST", "/v1/sources/shop/feed/pause").raise_for_status()
    expect(notice).to_contain_text("stoa source resume")
    open_tab(page, "Lineage")
    expect(region(page, "Lineage").get_by_role("link", name="shop/rank@1")).to_be_visible()
    page.get_by_role("link", name="Sources").click()
    expect(page.get_by_role("row", name="shop/feed")).to_contain_text("paused")


def test_what_a_worker_reports_is_shown_as_text(page: Page, cluster: Cluster) -> None:
    partition = {"partition": 0, "offset": 900, "end_offset": 2100, "lag": 1200, "delay_seconds": 0.25}
    source = cluster.ask("GET", "/v1/sources/shop/feed").json() | {
        "state": "stalled",
        "problem": MARKUP,
        "lag": 1200,
        "delay_seconds": 180.0,
        "dead_letters": 3,
        "workers": [{"name": MARKUP, "problem": MARKUP}],
        "partitions": [partition | {"worker": MARKUP}],
    }
    page.route("**/v1/sources", lambda route: route.fulfill(json={"sources": [source]}))
    page.route("**/v1/sources/shop/feed", lambda route: route.fulfill(json=source))
    page.goto("/#/sources")
    cells = ["shop/feed", f"stalled{MARKUP}", "shop.products", "shop/products@1", "1,200", "3 min behind", "3"]
    expect(page.get_by_role("cell")).to_have_text(cells)
    page.get_by_role("link", name="shop/feed").click()
    cells = ["0", "900", "2,100", "1,200", "250 ms behind", MARKUP]
    expect(region(page, "Partitions").get_by_role("cell")).to_have_text(cells)
    expect(region(page, "Workers").get_by_role("cell")).to_have_text([MARKUP, MARKUP])
    expect(page.get_by_role("main").get_by_role("status")).to_contain_text(MARKUP)
    field = {"column": "price", "path": MARKUP, "rows": 2000, "match_rate": 0.25, "rows_since_match": 1500}
    source |= {"fields": [field], "warnings": [MARKUP]}
    page.reload()
    expect(region(page, "Match rates").get_by_role("cell")).to_have_text(["price", MARKUP, "25.0 %", "2,000", "1,500"])
    expect(page.get_by_role("note")).to_have_text(MARKUP)


def test_the_overview_leads_to_a_histogram_by_keyboard(page: Page) -> None:
    page.goto("/")
    shop = page.get_by_role("article", name="Project shop")
    expect(shop).to_contain_text(re.compile(r"rank@1.*3 features · 0 training sets.*products@1"))
    expect(page.get_by_role("article")).to_have_count(1)
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    page.get_by_role("tab", name="Overview").press("ArrowRight")
    expect(region(page, "Features").get_by_role("img", name="Distribution of price")).to_be_visible()
    expect(region(page, "Features")).to_contain_text("Sample of 3 online rows")
    region(page, "Features").get_by_role("link", name="units_28d").click()
    histogram = page.get_by_role("slider", name="Histogram of units_28d")
    histogram.press("End")
    expect(histogram).to_have_attribute("aria-valuetext", re.compile(r"Live 33.3 % \(1\)"))
    expect(histogram).not_to_have_attribute("aria-valuenow", "0")


@pytest.mark.full
def test_a_training_set_is_selected_and_its_values_are_shown_as_text(page: Page, cluster: Cluster) -> None:
    made = {"rows": 500, "as_served": False, "created_us": 0, "created_by": MARKUP, "may_read": True}
    sets = [made | {"name": "shop/april"}, made | {"name": "shop/march"}]
    page.route("**/v1/training-sets?*", lambda route: route.fulfill(json={"training_sets": sets}))

    def compare(route: Route) -> None:
        report = cluster.ask("GET", "/v1/views/shop/rank@1/statistics?features=title").json()
        (title,) = report["features"]
        level = "major" if "march" in route.request.url else "none"
        title |= {"training": title["live"], "drift": {"psi": 0.5, "level": level}}
        title["drift_cause"] = {"code": "renamed", "message": MARKUP, "ignored": False} if level == "major" else None
        title["values"] = [{"value": MARKUP, "count": 3, "training_share": 0.25}]
        route.fulfill(json=report)

    page.route("**/statistics?*against=*", compare)
    page.goto("/#/view/shop/rank@1?tab=training-sets")
    expect(region(page, "Training sets")).to_contain_text(MARKUP)
    region(page, "Training sets").get_by_role("link", name="shop/april").click()
    row = region(page, "Features").get_by_role("row").filter(has=page.get_by_role("link", name="title"))
    expect(row).to_contain_text(f"{MARKUP}0 %no drift")
    page.get_by_label("Compare with").select_option("shop/march")
    expect(row).to_contain_text(f"major drift PSI 0.50{MARKUP}")
    page.reload()
    expect(row).to_contain_text("major drift")
    row.get_by_role("link", name="title").click()
    expect(region(page, "Distribution")).to_contain_text(re.compile(f"major drift.*{re.escape(MARKUP)}100 %25 %"))
    page.get_by_label("Compare with").select_option("Nothing")
    page.reload()
    expect(region(page, "Distribution")).to_contain_text("Other100 %")


@pytest.mark.full
def test_history_is_configured_and_survives_other_edits(page: Page, cluster: Cluster) -> None:
    page.goto("/#/group/shop/products@1?tab=history")
    expect(region(page, "History")).to_contain_text("Only the newest values")
    press(page, "Configure history")
    page.get_by_label("Keep history").check()
    enter(page, {"Retention": "90d"})
    press(page, "Review", "Apply")
    expect(region(page, "History")).to_contain_text(re.compile("no archiver.*90 days.*stoa archive"))
    change(page, "Edit details", {"Owner": "archivists"}, "archivists")
    assert "history: 90d" in cluster.ask("GET", "/v1/definitions?project=shop").text
    page.goto("/#/")
    region(page, "Data health").get_by_role("listitem").filter(has_text="archiver").get_by_role("link").click()
    expect(region(page, "History")).to_be_focused()
    press(page, "Configure history")
    expect(page.get_by_label("Retention")).to_have_value("90d")
    page.get_by_label("Keep history").uncheck()
    press(page, "Review", "Apply")
    expect(region(page, "History")).to_contain_text("Only the newest values")


def test_every_operation_has_a_form_and_reads_can_be_tried(page: Page, cluster: Cluster) -> None:
    page.goto("/docs")
    for path, more in (("row", {"keys": "product_id=1"}), ("read", {"Body": '{"keys": {"product_id": 1}}'})):
        operation = page.locator("details", has_text="/v1/views/{project}/{name}/" + path)
        operation.locator("summary").click()
        enter(operation, {"project": "shop", "name": "rank@1", "Stoa-Deadline-Ms": "30000", **more})
        press(operation, "Send")
        expect(operation.locator("pre")).to_contain_text('"price": "present"')
    operation.get_by_label("Accept").select_option("application/vnd.apache.arrow.stream")
    press(operation, "Send")
    expect(operation.get_by_role("link", name="Download response")).to_be_visible()
    page.locator("details").evaluate_all("all => all.forEach(one => one.open = true)")
    paths = cluster.ask("GET", "/openapi.json").json()["paths"]
    expect(page.locator("form")).to_have_count(sum(map(len, paths.values())))


@pytest.mark.parametrize(("theme", "width"), [("light", 1280), ("dark", 360)])
def test_pages_fit_and_axe_finds_no_serious_fault(page: Page, theme: str, width: int) -> None:
    if not AXE.exists():
        pytest.skip("needs `npm ci` in tests/http")
    page.set_viewport_size({"width": width, "height": 800})
    page.emulate_media(color_scheme="dark" if theme == "dark" else "light")
    page.add_init_script(path=AXE)

    titles = {"docs": "Try", "#/": "Find", "#/sign-in": "Sign", "#/cluster": "Cluster", "#/change": "Projects"}
    titles |= {"#/sources": "Sources", "#/source/shop/feed": "feed"}
    titles |= {"#/project/shop": "shop", "#/group/shop/products@1?language=java": "products"}
    if os.environ.get("STOA_TEST_FULL"):
        titles |= {f"#/feature/shop/products@1.{name}": name for name in ("price", "title")}
    for address, title in {**titles, "#/view/shop/rank@1": "rank"}.items():
        page.goto(f"/{address}")
        expect(page.locator("h1")).to_contain_text(title)
        check_accessibility(page)
        for tab in page.get_by_role("tab").all()[1:] if os.environ.get("STOA_TEST_FULL") else []:
            tab.click()
            check_accessibility(page)
    press(page, "Drop")
    check_accessibility(page)


def test_a_killed_node_is_shown_as_down_and_comes_back(page: Page, cluster: Cluster) -> None:
    page.goto("/#/cluster")
    health = page.get_by_role("article", name="Node 3").locator(".badge")
    expect(health).to_have_text("healthy")
    open_tab(page, "Traffic")
    chart = page.get_by_role("slider", name="Requests")
    expect(chart).to_have_attribute("aria-valuetext", re.compile(r"reads \d"))
    chart.press("Home")
    expect(chart).to_have_attribute("aria-valuenow", "0")
    open_tab(page, "Nodes")
    cluster.kill(3)
    expect(health).to_have_text("down")
    expect(page.get_by_role("main").get_by_role("status")).to_contain_text(re.compile("[Nn]ode 3"))
    cluster.start(3)
    expect(health).to_have_text("healthy")


def test_a_view_shows_its_on_demand_features_and_reads_with_inputs(page: Page, cluster: Cluster) -> None:
    expression = f"CASE WHEN bonus > 1 THEN '{MARKUP}' END"
    view = {"kind": "feature_view", "project": "crm", "name": "offer", "version": 1, "entities": ["person"]}
    view["features"] = [{"group": "crm/people@1", "feature": "points"}]
    view |= {"inputs": [{"name": "bonus", "type": "Int8"}], "on_demand": [{"name": "text", "expression": expression}]}
    cluster.apply(json.dumps(view))
    sign_in(page, cluster.key("crm", "reader"))
    page.goto("/#/view/crm/offer@1?tab=features")
    expect(region(page, "On-demand features")).to_contain_text(expression)
    open_tab(page, "Lineage")
    expect(region(page, "Lineage")).to_contain_text("input crm/offer@1.bonus")
    open_tab(page, "Overview")
    enter(example := region(page, "Example read"), {"handle": "nobody", "id": "1", "bonus": "2"})
    press(example, "Read")
    expect(example).to_contain_text(MARKUP)
    expect(region(page, "In your code")).to_contain_text('"inputs":{"bonus":"2"}')


def test_a_view_shows_its_links_and_hidden_features(page: Page, cluster: Cluster) -> None:
    cluster.apply("""{kind: feature_view, project: crm, name: peer, version: 1,
      entities: [person, {entity: person, as: peer, keys: {id: {feature: peer_id}}}],
      features: [{group: crm/people@1, feature: points, of: person, as: peer_id, hidden: true},
                 {group: crm/people@1, feature: points, of: peer}]}""")
    sign_in(page, cluster.key("crm", "reader"))
    page.goto("/#/view/crm/peer@1?tab=features")
    expect(region(page, "Chained lookups")).to_contain_text("peer_id")
    expect(region(page, "Hidden features")).to_contain_text("peer_id")
    open_tab(page, "Lineage")
    expect(region(page, "Lineage")).to_contain_text("lookup crm/peer@1.peer")


def test_a_feature_group_shows_its_loads_and_why_it_is_not_served(page: Page, cluster: Cluster, tmp_path: Path) -> None:
    group = {"kind": "feature_group", "project": "crm", "name": "visits", "version": 1, "entity": "person"}
    group["features"] = [{"name": "visits", "type": "Int64"}]
    cluster.apply(json.dumps(group))
    (file := tmp_path / "visits.csv").write_text("handle,id,visits\na,1,5\nb,2,many\n")
    cluster.stoa("load", "crm/visits@1", file, "--on-bad", "skip", "--name", MARKUP)
    key, listed = cluster.key("crm", "reader"), json.loads(cluster.stoa("loads", "crm/visits@1", "--json"))
    assert cluster.ask("GET", "/v1/groups/crm/visits@1/loads", key).json() == listed
    cluster.apply(json.dumps(group | {"online": False, "history": True}))
    sign_in(page, key)
    page.goto("/#/group/crm/visits@1?tab=ingestion")
    cells = [listed["loads"][0]["started"], "finished", "merge", "admin", MARKUP, "2 read, 1 written, 1 rejected"]
    expect(region(page, "Loads").get_by_role("cell")).to_contain_text(cells)
    expect(page.get_by_role("main")).to_contain_text("crm/visits@1 is offline-only")


def test_lineage_edges_connect_their_boxes_and_avoid_all_others(page: Page) -> None:
    lineage, picture, unfolded = {}, region(page, "Lineage"), 0
    page.route("**/lineage", lambda route: route.fulfill(json=lineage))
    for seed, size in enumerate((1, 2, 3, 3, 5, 10)):
        lineage |= random_lineage(seed, size)
        with page.expect_response("**/lineage"):
            page.goto(f"/#/source/shop/feed?tab=lineage&seed={seed}")
        edges = clear_edges(picture)
        expect(picture.locator(".self title")).to_have_text(lineage["name"])
        if (rest := picture.get_by_role("link", name="more…")).count():
            rest.first.click()
            edges, unfolded = clear_edges(picture), unfolded + 1
        assert edges == {(link["from"], link["to"]) for link in lineage["above"]}, seed
    assert unfolded


ORDERS = f"""
kind: feature_group
project: crm
name: orders
version: 1
entity: person
event_id: {{columns: [order_id], horizon: 49h, limit: 2000}}
features: [{{name: order_id, type: Int64}}, {{name: amount, type: Float64}}, {{name: label, type: String}}]
aggregates:
  - {{name: spread, function: stddev, of: amount, window: 90m, hop: 90s, filter: {json.dumps(f"label = '{MARKUP}'")}}}
  - {{name: total, function: count, window: lifetime}}
  - {{name: usual, function: most_frequent, of: label, limit: 3, among: 20, window: 7d}}
  - {{name: labels, function: last, of: label, limit: 5, window: 1d, align: recent}}
  - {{name: amounts, function: last, of: amount, limit: 5, window: 1d, align: recent}}
---
{{kind: project, name: partner, access: {{owners: [admin]}}}}
---
{{kind: grant, project: crm, group: orders@1, features: [spread], to: partner}}
---
kind: feature_group
project: crm
name: other
version: 1
entity: person
features: [{{name: a, type: Int8}}, {{name: b, type: Int8}}, {{name: c, type: Int8}}, {{name: d, type: Int8}}]
---
# `d` has the same position as `spread`, but nothing here depends on `amount`.
kind: feature_view
project: crm
name: unrelated
version: 1
entities: [person]
features: [{{group: crm/orders@1, feature: total}}, {{group: crm/other@1, feature: d}}]
"""


def test_aggregates_show_their_definition_only_to_their_project(page: Page, cluster: Cluster) -> None:
    cluster.apply(ORDERS)
    sign_in(page, key := cluster.key("crm", "reader"))
    page.goto("/#/group/crm/orders@1?tab=features")
    spread, table = ["stddev", "amount", "90m", "90s", f"label = '{MARKUP}'"], region(page, "Aggregates")
    cells = ["spread", *spread, "total", "count", "events", "lifetime", "–", "none"]
    cells += ["usual", "most_frequent limit 3, among the newest 20", "label", "7d", "6h", "none"]
    for name in ("label", "amount"):
        cells += [f"{name}s", "last limit 5, aligned as recent", name, "1d", "1h", "none"]
    expect(table.get_by_role("cell")).to_have_text(cells)
    expect(table).to_contain_text("event ID: order_id. Each key remembers its newest 2,000 IDs for 2d 1h.")
    table.get_by_role("link", name="spread").click()
    expect(region(page, "Aggregate").locator("dd")).to_have_text(spread)
    open_tab(page, "Lineage")
    assert ("feature crm/orders@1.amount", "feature crm/orders@1.spread") in clear_edges(region(page, "Lineage"))
    assert cluster.ask("GET", "/v1/groups/crm/orders@1/lineage?feature=amount", key).json()["below"] == []
    press(page, "Sign out")
    expect(page.get_by_role("heading", name="This page cannot be shown")).to_be_visible()
    sign_in(page, key := cluster.key("partner", "reader"))
    page.goto("/#/feature/crm/orders@1.spread")
    expect(page.locator("h1")).to_have_text("spread")
    expect(region(page, "Aggregate")).to_have_count(0)
    assert not re.search("amount|label|order_id", cluster.ask("GET", "/v1/groups/crm/orders@1", key).text)
