"""What the console's pages share: tabs, owners, the layout on a phone, and reads that add no reader."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, Route, expect

import test_console
from cluster import Cluster, until
from test_console import AXE, MARKUP, change, check_accessibility, enter, open_tab, press, region, sign_in

LONG = "a_name_that_is_much_wider_than_the_screen_of_any_phone_can_show"
CATALOG = f"""
{{kind: project, name: lab, owner: '{MARKUP}', access: {{owners: [admin]}}}}
---
{{kind: project, name: partner, access: {{owners: [admin]}}}}
---
{{kind: entity, name: item, keys: [{{name: id, type: Int64}}]}}
---
{{kind: feature_group, project: lab, name: plain, version: 1, entity: item, freshness: 1d,
  features: [{{name: a, type: Int64}}, {{name: b, type: Int64, owner: finance}}, {{name: {LONG}, type: String}}],
  checks: [{{name: {LONG}, expression: "{LONG} <> ''"}}]}}
---
{{kind: feature_group, project: lab, name: owned, version: 1, entity: item, owner: ingest,
  features: [{{name: c, type: Int64}}]}}
---
{{kind: feature_view, project: lab, name: {LONG}, version: 1, entities: [item],
  features: [{{group: lab/plain@1, feature: {LONG}}}, {{group: lab/plain@1, feature: a, hidden: true}}],
  on_demand: [{{name: twice, expression: "a * 2 + length({LONG})"}}]}}
---
{{kind: source, project: lab, name: feed, topic: {LONG}, format: json, group: lab/owned@1}}
---
{{kind: grant, project: lab, group: plain@1, features: [a], to: partner}}
"""
VIEW = f"view/lab/{LONG}@1"
browser, page = test_console.browser, test_console.page


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("console_pages"), partitions=1) as cluster:
        cluster.apply(CATALOG)
        yield cluster


@pytest.fixture(scope="module")
def key(cluster: Cluster) -> str:
    key = cluster.key("lab", "owner")
    rows = [{"id": 1, "a": 1, "b": 2, LONG: LONG * 3}]
    cluster.ask("POST", "/v1/groups/lab/plain@1/write", key, json={"rows": rows}).raise_for_status()
    return key


def selected(page: Page) -> Locator:
    return page.get_by_role("tab", selected=True)


def owner(within: Page | Locator) -> Locator:
    return within.locator("dt:text-is('Owner') + dd")


def test_tabs_work_by_keyboard_and_have_addresses(page: Page, key: str) -> None:
    sign_in(page, key)
    page.goto(f"/#/{VIEW}")
    page.get_by_role("button", name="Drop").press("Tab")
    moves = [("ArrowRight", "Features"), ("End", "Lineage"), ("ArrowRight", "Overview"), ("ArrowLeft", "Lineage")]
    for pressed, title in [*moves, ("Home", "Overview"), ("End", "Lineage"), ("ArrowLeft", "Training sets")]:
        page.keyboard.press(pressed)
        expect(selected(page)).to_have_text(title)
        expect(selected(page)).to_be_focused()
        expect(page.get_by_role("tabpanel")).to_have_accessible_name(title)
    page.keyboard.press("Tab")
    expect(page.get_by_role("tabpanel")).to_be_focused()
    assert page.url.endswith(f"{VIEW}?tab=training-sets")
    page.reload()
    expect(selected(page)).to_have_text("Training sets")

    page.get_by_role("link", name="lab", exact=True).click()
    expect(page.locator("h1")).to_have_text("lab")
    open_tab(page, "Memory")
    page.go_back()
    expect(selected(page)).to_have_text("Training sets")
    page.goto(str(page.get_by_role("tab", name="Health").get_attribute("href")))
    expect(selected(page)).to_have_text("Health")
    page.goto(f"/#/{VIEW}?tab=unknown")
    expect(selected(page)).to_have_text("Overview")


def test_a_tab_loads_once_and_only_when_it_is_selected(page: Page, key: str) -> None:
    samples: list[str] = []
    page.on("request", lambda sent: samples.append(sent.url) if "/statistics?" in sent.url else None)
    sign_in(page, key)
    page.goto(f"/#/{VIEW}")
    expect(region(page, "Example read")).to_contain_text("present")
    assert not samples
    page.get_by_label("id", exact=True).fill("77")
    for title in ("Features", "Overview", "Features"):
        open_tab(page, title)
    expect(region(page, "Features")).to_contain_text("Sample of 1 online row")
    assert len(samples) == 1
    open_tab(page, "Overview")
    expect(page.get_by_label("id", exact=True)).to_have_value("77")


@pytest.mark.full
@pytest.mark.parametrize("address", [VIEW, "group/lab/plain@1", "project/lab"])
def test_a_link_to_a_section_selects_its_tab(page: Page, key: str, address: str) -> None:
    sign_in(page, key)
    page.goto(f"/#/{address}")
    expect(selected(page)).to_be_visible()
    tab_of: dict[str, str] = {}
    for title in page.get_by_role("tab").all_inner_texts():
        open_tab(page, title)
        expect(page.locator(".skeleton:visible")).to_have_count(0)
        tab_of = (
            dict.fromkeys(page.get_by_role("region").evaluate_all("all => all.map(s => s.ariaLabel)"), title) | tab_of
        )
    assert len(set(tab_of.values())) >= 4
    for section, title in reversed(tab_of.items()):
        page.goto(f"/#/{address}?show={section.lower()}")
        expect(selected(page)).to_have_text(title)
        expect(region(page, section)).to_be_visible()


def test_the_most_specific_owner_is_shown(page: Page, cluster: Cluster, key: str) -> None:
    inherited = f"{MARKUP} from project"
    sign_in(page, key)
    owners = {VIEW: inherited, "feature/lab/plain@1.a": inherited, "feature/lab/plain@1.b": "finance"}
    owners |= {"source/lab/feed": "ingest", "project/lab": MARKUP, "feature/lab/owned@1.c": "ingest"}
    for address, expected in owners.items():
        page.goto(f"/#/{address}")
        expect(page.locator("h1")).to_have_text(re.split("[/.]", address)[-1])
        expect(owner(page.locator(".summary"))).to_have_text(expected)
    page.goto("/#/?q=plain&kind=group")
    expect(owner(page.get_by_role("listitem"))).to_have_text(inherited)
    page.goto("/#/group/lab/plain@1?tab=features")
    expect(region(page, "Features").locator("td:last-child")).to_have_text([inherited, "finance", inherited])

    # An edit of other fields must not copy the project's owner.
    change(page, "Edit details", {"Tags": "checked"}, "checked")
    assert cluster.ask("GET", "/v1/groups/lab/plain@1", key).json()["owner"] == ""


def test_a_grant_does_not_show_the_owner_of_the_project(page: Page, cluster: Cluster) -> None:
    sign_in(page, cluster.key("partner", "reader"))
    page.goto("/#/group/lab/plain@1")
    expect(owner(page)).to_have_text("not visible")
    page.goto("/#/project/partner")
    expect(owner(page.locator(".summary"))).to_have_text("not set")


def test_an_owner_is_found_among_more_projects_than_a_search_returns(page: Page, key: str) -> None:
    def cut(route: Route) -> None:
        route.fulfill(json={"found": [], "total": 1001})

    page.route("**/v1/search?kind=project&limit=*", cut)
    sign_in(page, key)
    page.goto(f"/#/{VIEW}")
    expect(owner(page)).to_contain_text(MARKUP)


@pytest.mark.full
def test_long_names_fit_the_narrowest_phone(page: Page, key: str) -> None:
    if not AXE.exists():
        pytest.skip("needs `npm ci` in tests/http")
    page.set_viewport_size({"width": 320, "height": 640})
    page.add_init_script(path=AXE)
    sign_in(page, key)
    for address in (VIEW, "group/lab/plain@1", f"feature/lab/plain@1.{LONG}", "source/lab/feed", "project/lab"):
        page.goto(f"/#/{address}")
        expect(page.locator("h1")).to_have_text(re.split("[/.]", address)[-1])
        for tab in page.get_by_role("tab").all():
            tab.click()
            check_accessibility(page)


def test_only_applications_are_readers_and_a_drop_names_them(page: Page, cluster: Cluster, key: str) -> None:
    def readers() -> list[str]:
        paths = (f"/v1/views/lab/{LONG}@1/facts", "/v1/groups/lab/plain@1/facts")
        return [reader["who"] for path in paths for reader in cluster.ask("GET", path, key).json()["readers"]]

    sign_in(page, key)
    for address in (VIEW, "group/lab/plain@1"):
        page.goto(f"/#/{address}")
        expect(page.locator("h1")).to_have_text(address.split("/")[-1])
        expect(region(page, "Example read")).to_contain_text("present")
        open_tab(page, "Features")
        expect(region(page, "Features")).to_contain_text("Sample of 1 online row")
    page.goto("/docs")
    operation = page.locator("details", has_text="/v1/views/{project}/{name}/row")
    operation.locator("summary").click()
    enter(operation, {"project": "lab", "name": f"{LONG}@1", "Stoa-Deadline-Ms": "30000", "keys": "id=1"})
    press(operation, "Send")
    expect(operation.locator("pre")).to_contain_text("present")
    assert readers() == []

    cluster.ask("GET", f"/v1/views/lab/{LONG}@1/row?id=1", cluster.key("lab", "reader")).raise_for_status()
    who = until("the reader", readers)[0]
    page.goto(f"/#/{VIEW}")
    press(page, "Drop")
    enter(page, {"Type": f"lab/{LONG}@1"})
    press(page, "Confirm drop")
    expect(page.locator("dialog .notice")).to_contain_text(f"breaks its recent readers: {who} (")
    assert cluster.ask("GET", f"/v1/views/lab/{LONG}@1", key).ok
