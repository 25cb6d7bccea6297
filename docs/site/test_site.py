"""The built site in Chromium, from the file system and at the width of a phone. Run `build` first."""

import shutil
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from references import ROOT

SITE = (ROOT / "target/site").as_uri()
expect.set_options(timeout=60_000)


@pytest.fixture(scope="module")
def page():
    chromium = shutil.which("chromium")
    assert chromium, "needs chromium"
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=chromium).new_page(viewport={"width": 375, "height": 700})
        faults = []
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("requestfailed", lambda request: faults.append(request.url))
        page.route(lambda url: not url.startswith(SITE), lambda route: route.abort())
        yield page
        assert not faults


def test_search_finds_a_setting(page):
    page.goto(f"{SITE}/index.html")
    page.locator("label.nav-overlay-icon").click()
    page.get_by_placeholder("Search").fill("clock_drift_ppm_max")
    page.keyboard.press("Enter")
    page.locator("#search-results").get_by_role("link", name="Configuration reference").click()
    expect(page.locator(".highlighted").first).to_have_text("clock_drift_ppm_max")
    assert page.evaluate("document.documentElement.scrollWidth") == 375


def test_the_alert_rules_can_be_downloaded(page):
    page.goto(f"{SITE}/operations/monitoring.html")
    page.get_by_role("link", name="alert rules").click()
    link = page.get_by_role("link", name="Download this file").evaluate("link => link.href")
    assert Path.from_uri(link).read_text() == (ROOT / "deploy/prometheus/alerts.yml").read_text()


def test_diagrams_are_drawn(page):
    drawn = next(file for file in sorted(ROOT.glob("target/site/**/*.html")) if "highlight-mermaid" in file.read_text())
    page.goto(drawn.as_uri())
    expect(page.locator(".highlight-mermaid svg .node").first).to_be_visible()
