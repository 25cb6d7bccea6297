"""The console in Chromium behind a reverse proxy that serves a node under a sub-path."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qsl, urljoin, urlsplit

import pytest
import requests
from playwright.sync_api import Browser, Page, expect

import test_console
from cluster import Cluster
from mock_server import serving
from test_access import issuer
from test_console import change, enter, open_tab, press, region

PREFIX = "/tools/stoa"
browser = test_console.browser


class Proxy(ThreadingHTTPServer):
    """Strips PREFIX from requests and rewrites nothing in responses."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.url = f"http://127.0.0.1:{self.server_port}{PREFIX}"
        self.upstream_port = 0
        self.sends_header = True
        self.stray_paths: list[str] = []


class Forwarder(BaseHTTPRequestHandler):
    server: Proxy

    def do_GET(self) -> None:
        if not f"{self.path}/".startswith(f"{PREFIX}/"):
            self.server.stray_paths.append(self.path)
            self.send_error(404)
            return
        headers = dict(self.headers) | ({"X-Forwarded-Prefix": PREFIX} if self.server.sends_header else {})
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with closing(HTTPConnection("127.0.0.1", self.server.upstream_port)) as upstream, suppress(ConnectionError):
            upstream.request(self.command, self.path.removeprefix(PREFIX) or "/", body or None, headers)
            response = upstream.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())

    do_POST = do_DELETE = do_GET


@pytest.fixture(scope="module")
def proxy() -> Iterator[Proxy]:
    with Proxy() as proxy:
        Thread(target=proxy.serve_forever, daemon=True).start()
        yield proxy
        proxy.shutdown()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, proxy: Proxy) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("sub-path")
    (directory / "secret").write_text("sesame\n")
    with serving(lambda url, path, headers, body: sign_in_page(path) or issuer(url, path, headers, body)) as url:
        oidc = f'oidc: {{issuer: "{url}", audience: stoa, keys: "{url}/keys"}}\n'
        with Cluster(directory, f'login: {{url: "{proxy.url}", secret_file: secret}}', oidc) as cluster:
            cluster.load_example()
            proxy.upstream_port = cluster.ports[1]
            yield cluster


def sign_in_page(path: str) -> str | None:
    return "Issuer sign-in page" if path.startswith(("/authorize", "/favicon.ico")) else None


@pytest.fixture(scope="module")
def key(cluster: Cluster) -> str:
    return cluster.key("shop", "owner")


@pytest.fixture(params=[True, False], ids=["with header", "without header"])
def page(request: pytest.FixtureRequest, browser: Browser, cluster: Cluster, proxy: Proxy) -> Iterator[Page]:
    """Fails the test on an uncaught error or a request outside the sub-path."""
    errors: list[str] = []
    proxy.sends_header, proxy.stray_paths = request.param, []
    with browser.new_context(base_url=f"{proxy.url}/") as context:
        page = context.new_page()
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
    assert not errors + proxy.stray_paths


def sign_in(page: Page, url: str, key: str) -> None:
    page.goto(url)
    enter(page, {"API key or token": key})
    press(page, "Sign in")
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()


def check_links(page: Page, proxy: Proxy, title: str) -> None:
    expect(page.locator("h1")).to_contain_text(title)
    expect(page.locator(".skeleton")).to_have_count(0)
    links = page.locator("[href]").evaluate_all("all => all.map(one => one.getAttribute('href'))")
    assert [link for link in links if not urljoin(page.url, link).startswith(f"{proxy.url}/")] == []


@pytest.mark.full
def test_deep_links_forms_snippets_and_tabs_work(page: Page, proxy: Proxy, key: str) -> None:
    sign_in(page, "#/feature/shop/products@1.units_28d", key)
    expect(region(page, "Example read")).to_contain_text(re.compile(r"units_28d\d+present"))
    code = region(page, "In your code").locator("pre")
    assert f"{proxy.url}/v1/" in (curl := code.inner_text())
    assert b"present" in subprocess.check_output(["sh", "-c", curl], env={**os.environ, "STOA_API_KEY": key})
    press(page, "Java")
    expect(code).to_contain_text(f'.discover("{proxy.url}/")')
    tag = f"tag{proxy.sends_header:d}"
    change(page, "Edit details", {"Tags": tag}, tag)
    check_links(page, proxy, "units_28d")
    open_tab(page, "Lineage")
    region(page, "Lineage").get_by_role("link", name="shop/rank@1").click()
    check_links(page, proxy, "rank")
    for tab, title in {"Cluster": "Cluster", "Projects": "Projects", "Catalog": "Find", "API": "Try"}.items():
        page.get_by_role("navigation", name="Main").get_by_role("link", name=tab).click()
        check_links(page, proxy, title)
        expect(page.locator("nav [aria-current]")).to_have_text(tab)

    operation = page.locator("details", has_text="/v1/views/{project}/{name}/row")
    operation.locator("summary").click()
    enter(operation, {"project": "shop", "name": "rank@1", "Stoa-Deadline-Ms": "30000", "keys": "product_id=1"})
    press(operation, "Send")
    expect(operation.locator("pre")).to_contain_text('"price": "present"')
    page.get_by_role("main").press("/")
    expect(page.get_by_role("searchbox")).to_be_focused()


def test_single_sign_on_returns_to_the_sub_path(page: Page, proxy: Proxy) -> None:
    page.goto("./")
    page.get_by_role("link", name="Use your organization's account").click()
    page.wait_for_url(re.compile("/authorize"))
    query = dict(parse_qsl(urlsplit(page.url).query))
    page.goto(f"{query['redirect_uri']}?code={query['code_challenge']}&state={query['state']}")
    assert page.url == f"{proxy.url}/"
    expect(page.locator(".who")).to_have_text("user:anna")
    cookies = [(cookie["name"], cookie["path"]) for cookie in page.context.cookies()]
    assert cookies == [("stoa_session", PREFIX if proxy.sends_header else "/")]
    press(page, "Sign out")
    check_links(page, proxy, "Sign in")
    assert page.context.cookies() == []


@pytest.mark.parametrize("page", [True], indirect=True)
def test_the_header_makes_the_trailing_slash_optional(page: Page, proxy: Proxy, key: str) -> None:
    sign_in(page, f"{proxy.url}#/view/shop/rank@1", key)
    check_links(page, proxy, "rank")
    assert page.url == f"{proxy.url}/#/view/shop/rank@1"


def test_openapi_and_cache_validators_follow_the_prefix(cluster: Cluster) -> None:
    headers = {"X-Forwarded-Prefix": f"{PREFIX}/"}
    expected = cluster.ask("GET", "/openapi.json").json() | {"servers": [{"url": PREFIX}]}
    assert cluster.ask("GET", "/openapi.json", headers=headers).json() == expected
    cached = {"If-None-Match": cluster.ask("GET", "/", headers=headers).headers["ETag"]}
    assert cluster.ask("GET", "/", headers=cached | headers).status_code == 304
    assert cluster.ask("GET", "/", headers=cached).status_code == 200


def test_an_invalid_prefix_is_ignored(cluster: Cluster, key: str) -> None:
    other_hosts = ["//other.invalid", "/\\other.invalid", "/\t/other.invalid", "https://other.invalid"]
    malformed = ["", "/", "stoa", "/a/../b", "/%2e%2e", '/a"><b>', "/a;Secure", "/a,/b", "/a?b", "/é", "/a" * 129]
    for prefix in other_hosts + malformed:
        headers = {"X-Forwarded-Prefix": prefix}
        for path in ("/", "/openapi.json", "/missing"):
            assert cluster.ask("GET", path, headers=headers).text == cluster.ask("GET", path).text, prefix
        assert "; Path=/; " in cluster.ask("POST", "/v1/session", key, headers=headers).headers["Set-Cookie"], prefix


def test_the_header_does_not_affect_redirects(cluster: Cluster, proxy: Proxy) -> None:
    def get(path: str, cookies: dict[str, str]) -> requests.Response:
        headers = {"X-Forwarded-Prefix": "/other"}
        return cluster.ask("GET", path, headers=headers, cookies=cookies, allow_redirects=False)

    started = get("/login", {})
    query = dict(parse_qsl(urlsplit(started.headers["Location"]).query))
    assert query["redirect_uri"] == f"{proxy.url}/login/done"
    done = get(f"/login/done?code={query['code_challenge']}&state={query['state']}", dict(started.cookies))
    assert done.headers["Location"] == f"{PREFIX}/"
