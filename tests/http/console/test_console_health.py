"""Data health in the console: real faults on real nodes, and mocked reports for states that are hard to reach."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

import test_console
from cluster import Cluster
from data_faults import BRANDS, NOTES, STOCK, Shop
from test_console import AXE, MARKUP, change, check_accessibility, open_tab, press, region

KINDS = ("stale", "failing", "drifting", "empty", "missing_rows", "quota")
HEALTHY = "Your data is healthy"
browser, page = test_console.browser, test_console.page


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("console_health"), http="guests: true") as cluster:
        cluster.apply("{kind: project, name: shop}")
        yield cluster


@pytest.fixture
def report(page: Page) -> dict[str, Any]:
    """What the page gets as the report. While it is empty, requests fail."""
    report = {"status": "healthy", "evaluated_us": 0, "problems": [], "unknown": []}
    report |= {"totals": dict.fromkeys(KINDS, 0), "evaluated": dict.fromkeys(KINDS, 5)}
    page.route("**/v1/data-health*", lambda route: route.fulfill(status=200 if report else 503, json=report))
    page.add_init_script("const wait = setTimeout; setTimeout = (f, ms, ...rest) => wait(f, ms / 40, ...rest)")
    return report


def follow(page: Page, kind: str, owner: str, section: str) -> Locator:
    """Follows the link of a problem on the overview, and returns the section that it must reveal."""
    page.goto("/#/")
    problems = region(page, "Data health").get_by_role("listitem")
    problems.filter(has_text=re.compile(f"^{kind}.*Owner: {owner}$")).get_by_role("link").first.click()
    expect(target := region(page, section)).to_be_focused()
    expect(page.locator(".skeleton")).to_have_count(0)
    expect(target.get_by_role("heading").first).to_be_in_viewport()
    return target


def test_nothing_unknown_is_green(page: Page, report: dict[str, Any]) -> None:
    page.goto("/")
    panel = region(page, "Data health")
    verdict, green = panel.get_by_role("status"), panel.locator(".serves")
    expect(verdict).to_contain_text(HEALTHY)
    expect(green).to_have_count(1 + len(KINDS))
    report["evaluated"]["stale"] = 0
    expect(panel).to_contain_text("Stale – no freshness targets")
    healthy = dict(report)
    for kind, still_green in (("drifting", 4), ("all", 0)):
        report |= {"status": "unknown", "unknown": [{"kind": kind, "subject": "", "reason": MARKUP}]}
        expect(green).to_have_count(still_green)
        expect(verdict).to_contain_text("unknown")
        expect(panel.get_by_text(MARKUP)).to_be_visible()
    report |= healthy
    expect(verdict).to_contain_text(HEALTHY)
    report.clear()
    expect(panel.get_by_role("alert")).to_contain_text("503")
    expect(green).to_have_count(0)
    expect(page.get_by_role("article", name="Project shop")).to_be_visible()


def test_500_problems_can_be_narrowed_down_while_the_report_changes(page: Page, report: dict[str, Any]) -> None:
    for n in range(500):
        kind, group = KINDS[n % 5], f"shop/{'long' * 15}{n}@1"
        problem = {"kind": kind, "reason": "check", "severity": "error" if n < 3 else "warning", "project": "shop"}
        problem |= {"subject": group, "group": group, "owner": f"<i>team{n % 50}</i>"}
        report["problems"].append(problem | {"cause": MARKUP, "remedy": MARKUP})
        report["totals"][kind] += 1
    page.set_viewport_size({"width": 360, "height": 800})
    page.add_init_script(path=AXE)
    page.goto("/")
    panel = region(page, "Data health")
    rows = panel.get_by_role("listitem")
    expect(panel.get_by_role("status")).to_contain_text("500 problems need attention")
    expect(rows).to_have_count(6)
    expect(rows.first).to_contain_text(f"{MARKUP}{MARKUP}Owner: <i>team0</i>")
    check_accessibility(page)
    press(panel, "Failing 100 5 checked", "Show more (100 total)")
    expect(rows.locator(".badge")).to_have_text(["Failing"] * 30)
    expect(rows.nth(6).get_by_role("link")).to_be_focused()
    panel.get_by_label("Filter problems").fill("TEAM11")
    expect(rows).to_have_count(10)
    del report["problems"][11]
    expect(rows).to_have_count(9)
    expect(panel).to_contain_text("The list omits 1 problem.")
    expect(panel.get_by_label("Filter problems")).to_be_focused()


def test_drift_leads_to_its_training_set_and_a_source_to_its_status(page: Page, report: dict[str, Any]) -> None:
    drift = {"kind": "drifting", "view": "p/v@1", "group": "p/g@1", "training_set": "p/may"}
    problems = {
        "feature/p/g@1.price?against=p%2Fmay&show=distribution": drift | {"feature": "price"},
        "view/p/v@1?against=p%2Fmay&show=features": drift,
        "source/p/feed": {"kind": "failing", "reason": "source", "group": "p/g@1", "source": "p/feed"},
        "group/p/g@1?show=loads": {"kind": "failing", "reason": "load", "group": "p/g@1"},
        "view/p/v@1?show=statistics": {"kind": "deprecated", "reason": "overdue", "view": "p/v@1"},
        "cluster": {"kind": "quota", "reason": "mirrors", "project": ""},
    }
    report["problems"] = list(problems.values())
    report["totals"] |= {"drifting": 2, "failing": 2, "quota": 1}
    page.goto("/")
    expect(links := region(page, "Data health").get_by_role("link")).to_have_count(len(problems))
    assert links.evaluate_all("all => all.map(link => link.hash.slice(2))") == list(problems)


@pytest.mark.full
def test_each_fault_shows_on_the_overview_and_leads_to_its_cause(page: Page, cluster: Cluster) -> None:
    page.add_init_script(path=AXE)
    panel = region(page, "Data health")
    with Shop(cluster) as shop:
        shop.wait_healthy()
        page.goto("/")
        expect(panel.get_by_role("status")).to_contain_text(HEALTHY)
        expect(panel.get_by_role("listitem")).to_have_count(0)
        for fault in [shop.stop_job(), shop.prices_in_cents(), shop.lose_keys(), shop.fill_quota()]:
            shop.wait_for(fault)
        expect(panel.get_by_role("status")).to_contain_text("4 problems need attention")

        for kind, owner, section, cause in [
            ("Stale", "logistics", "Freshness", rf"{STOCK}stale\d+ \w+ ago20s"),
            ("Missing rows", "ranking", "Coverage", f"{BRANDS}88 % risen3[0-9.]+ %"),
            ("Memory quota", "research", "Memory", f"1 MiB.*writes refused.*{NOTES} [0-9.]+ MiB"),
            ("Failing", "pricing", "Checks", "price_rangefailing.*price BETWEEN 0 AND 500"),
        ]:
            expect(follow(page, kind, owner, section)).to_contain_text(re.compile(cause))
            check_accessibility(page)
        open_tab(page, "Ingestion")
        loads = ["failed price_range140 of 140 rows failed", "1 passed"]
        expect(region(page, "Loads").get_by_role("row")).to_contain_text(loads)

        shop.repair()
        page.goto("/#/project/shop")
        expect(panel.get_by_role("status")).to_contain_text(HEALTHY)


def test_an_empty_group_leads_to_its_loads_and_a_stale_feature_to_its_target(page: Page, cluster: Cluster) -> None:
    cluster.apply("""
{kind: project, name: ads}
---
{kind: entity, name: ad, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: ads, name: bids, version: 1, entity: ad, owner: bidding,
 features: [{name: bid, type: Int64, freshness: 26h, owner: scoring}],
 checks: [{name: positive, expression: "bid > 0", mostly: 0.9995}]}
""")
    expect(follow(page, "Empty", "bidding", "Loads")).to_contain_text("No loads")
    cells = follow(page, "Stale", "scoring", "Freshness").get_by_role("cell")
    expect(cells).to_have_text(["bid", "stale", "never", "26h", "1 % of the rows"])
    change(page, "Add a feature", {"Name": "budget", "Type": "Int64"}, "name: budget")
    cells = region(page, "Checks").get_by_role("cell")
    expect(cells).to_have_text(["positive", "no recent failures", "bid > 0", "refuse the load if under 99.95 % pass"])
    cluster.ask("DELETE", "/v1/groups/ads/bids@1?accept=delete-rows,break-readers").raise_for_status()


def test_a_personal_mark_without_effect_is_shown_with_its_remedy(page: Page, cluster: Cluster) -> None:
    cluster.apply("""
{kind: entity, name: person, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: shop, name: people, version: 1, entity: person, event_time: none, features: [
  {name: income, type: Int32, personal: true}]}""")
    for address, section in (("/#/project/shop", "Data health"), ("/#/group/shop/people@1", "Problems")):
        page.goto(address)
        expect(region(page, section)).to_contain_text(re.compile("has no effect on income.*Add access"))
    cluster.stoa("drop", "group", "shop/people@1", "--yes")
