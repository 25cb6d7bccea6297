"""Trends and logs in the console. The nodes start with stored checks; tests/platform/test_trends.py runs real ones."""

import math
import re
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

import test_console
from cluster import Cluster, until
from test_console import AXE, check_accessibility, open_tab, press, region
from trend_files import MAJOR, MODERATE, NONE, Point, encode, find_view_ids

HOUR_US = 3_600_000_000
LONG = "days_since_the_last_order_that_was_delivered_late_to_a_customer"
VIEW = "{kind: feature_view, project: lab, version: 1, entities: [item], features: [%s], %s}"
FEATURES = ", ".join(f"{{group: lab/items@1, feature: {name}}}" for name in ("brand", "price", LONG))
CATALOG = f"""
{{kind: project, name: lab}}
---
{{kind: entity, name: item, keys: [{{name: id, type: Int64}}]}}
---
{{kind: feature_group, project: lab, name: items, version: 1, entity: item,
  features: [{{name: brand, type: String}}, {{name: price, type: Float64}}, {{name: {LONG}, type: Int64}}]}}
---
{VIEW % (FEATURES, "name: rank, logging: {sample: 0.1, retention: 90d}")}
---
{VIEW % (FEATURES, "name: unchecked")}
"""
browser, page = test_console.browser, test_console.page


def checks() -> dict[str, list[Point]]:
    """Every 6 hours for 30 days. The price has been in cents for a day, and the brand had many nulls for a while."""
    now_us = time.time_ns() // 1000
    found: dict[str, list[Point]] = {"brand": [], "price": [], LONG: []}
    for age in range(119, -1, -1):
        at_us, noise = now_us - 6 * age * HOUR_US, abs(math.sin(age)) / 50
        level, psi, nulls = (MODERATE, 0.15, 0.2) if 60 <= age < 70 else (NONE, noise, 0.05 + noise)
        found["brand"].append(Point(at_us, level, False, psi, nulls, None))
        level, psi, mean = (MAJOR, 4.5, 2500.0) if age < 4 else (NONE, noise, 25.0)
        found["price"].append(Point(at_us, level, False, psi, 0, mean))
        if not 30 <= age < 50:
            found[LONG].append(Point(at_us, MAJOR, True, None, 0, 40 - age / 4))
    return found


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("console_trends"), http="guests: true", partitions=1) as cluster:
        cluster.apply(CATALOG)
        stored = checks()
        for view_id in until("the view's ID", lambda: find_view_ids(cluster.dir / "node-1", "lab", "rank")):
            for node in cluster.processes:
                (directory := cluster.dir / f"node-{node}/trends").mkdir(exist_ok=True)
                (directory / str(view_id)).write_bytes(encode(view_id, "lab", "rank", stored))
        assert cluster.ask("GET", "/v1/views/lab/rank@1/trends").json()["features"]
        yield cluster


def test_a_view_shows_its_most_drifted_feature_and_the_keyboard_selects_a_check(page: Page) -> None:
    page.add_init_script(path=AXE)
    page.goto("/#/view/lab/rank@1")
    open_tab(page, "Trends")
    trends = region(page, "Trends")
    drift, mean = (trends.get_by_role("slider", name=f"{title} of price") for title in ("Drift (PSI)", "Mean"))
    expect(drift).to_have_attribute("aria-valuetext", re.compile("^4.50 major drift "))
    expect(trends).to_contain_text("Drift in 4 of 120 checks shown.")
    expect(trends.get_by_role("row")).to_contain_text(["brandno drift–5 %", "pricemajor drift2,5000 %", "ignored40"])
    for _ in range(4):
        drift.press("ArrowLeft")
    expect(drift).to_have_attribute("aria-valuetext", re.compile("^0.02 no drift "))
    expect(mean).to_have_attribute("aria-valuetext", re.compile("^25 "))
    check_accessibility(page)

    press(trends, LONG)
    pause = re.compile("^M[^M]+M[^M]+$")
    expect(trends.get_by_role("slider", name="Mean").locator(".line")).to_have_attribute("d", pause)
    press(trends, "brand")
    expect(trends).to_contain_text("Drift in 10 of 120 checks shown.")
    press(trends, "2 days")
    page.set_viewport_size({"width": 360, "height": 800})
    page.emulate_media(color_scheme="dark")
    page.reload()
    expect(trends).to_contain_text("Drift in 0 of 9 checks shown.")
    expect(trends.get_by_role("heading", level=3)).to_have_text(["brand", "Drift (PSI)", "Nulls"])
    press(trends, LONG)
    check_accessibility(page)


def test_a_feature_shows_its_trend_in_the_view_of_its_training_set(page: Page) -> None:
    page.goto("/#/feature/lab/items@1.price?tab=trends")
    expect(region(page, "Trends")).to_contain_text(re.compile("No checks yet.*stoa training-set --name"))
    sets = [{"name": "lab/march", "view": "lab/rank@1", "created_us": 0, "may_read": True}]
    page.route("**/v1/training-sets?*", lambda route: route.fulfill(json={"training_sets": sets}))
    page.reload()
    expect(region(page, "Trends")).to_contain_text(re.compile("view lab/rank@1.*Drift in 4 of 120 checks"))
    expect(region(page, "Trends").get_by_role("table")).to_have_count(0)


def test_a_view_without_checks_says_what_it_needs(page: Page) -> None:
    page.goto("/#/view/lab/unchecked@1?tab=trends")
    expect(region(page, "Trends")).to_contain_text(re.compile("No checks yet.*stoa training-set --name"))
    expect(page.locator("dt", has_text="Logging")).to_have_count(0)


def test_a_view_and_its_log_link_to_each_other(page: Page, cluster: Cluster) -> None:
    page.goto("/#/view/lab/rank@1")
    setting, back = (page.locator(f"dt:text-is('{term}') + dd") for term in ("Logging", "Log of"))
    expect(setting).to_have_text(re.compile(r"lab/rank_log@1.*sample: 0.1,\s+retention: 90d"))
    setting.get_by_role("link").click()
    expect(back).to_be_visible()
    expect(page.get_by_role("button", name="Drop")).to_be_visible()
    expect(page.get_by_role("button", name="Add a feature")).to_have_count(0)
    back.get_by_role("link", name="lab/rank@1").click()
    expect(setting).to_be_visible()
    page.route("**/v1/definitions?*", lambda route: route.fulfill(status=503))
    page.reload()
    expect(setting).to_have_text("lab/rank_log@1 (setting unavailable)")
    page.unroute("**/v1/definitions?*")

    cluster.apply(VIEW % (FEATURES, "name: retired, logging: true"))
    page.goto("/#/view/lab/retired@1")
    expect(setting).to_have_text("lab/retired_log@1")
    cluster.ask("DELETE", "/v1/views/lab/retired@1?accept=break-readers,delete-training-sets").raise_for_status()
    setting.get_by_role("link").click()
    expect(back).to_have_text("lab/retired@1 (dropped)")
