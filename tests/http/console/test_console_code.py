"""The console's Python code runs with the `stoa` package. tests/java does the same for its Java code."""

import json
import os
import subprocess
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

import test_console
from cluster import REPOSITORY, Cluster
from test_console import LARGE, ODD_KEY, enter, press, region, sign_in

KEYS = {
    "text": ("String", ODD_KEY + " \\u000a 😀"),
    "big": ("Int64", LARGE - 2),
    "flag": ("Bool", False),
    "day": ("Date", "1969-12-31"),
    "seen": ("Timestamp", "2026-03-01T17:05:00.000007Z"),
    "blob": ("Binary", "00ff"),
}
# The type, what the user types, and a condition that holds if the value arrives.
INPUTS = {
    "count": ("Int8", "010", "count = 10"),
    "rate": ("Float64", "-2", "rate = -2"),
    "vector": ("FixedArray<Float32, 2>", "[3, 0.5]", "dot(vector, vector) = 9.25"),
    "ids": ("Array<Int64>", f"[{LARGE}]", f"list_extract(ids, 1) = {LARGE}"),
    "words": ("Array<String>", '["a", "7"]', "list_extract(words, 2) = '7'"),
    "moment": ("Timestamp", "2026-03-01T17:05:00Z", "hour(moment) = 17"),
    "absent": ("String", "", "absent IS NULL"),
}
VIEW = {"kind": "feature_view", "project": "lab", "version": 1, "entities": ["mix"]}
VIEW["features"] = [{"group": "lab/scores@1", "feature": "score"}]
CATALOG = [
    {"kind": "project", "name": "lab", "access": {"owners": ["admin"]}},
    {"kind": "entity", "name": "mix", "keys": [{"name": name, "type": of[0]} for name, of in KEYS.items()]},
    {"kind": "feature_group", "project": "lab", "name": "scores", "version": 1, "entity": "mix"}
    | {"features": [{"name": "score", "type": "Int64"}]},
    VIEW | {"name": "earlier", "deprecated": {"on": "2040-01-01"}},
    VIEW
    | {"name": "offer", "inputs": [{"name": name, "type": of[0]} for name, of in INPUTS.items()]}
    | {"on_demand": [{"name": f"has_{name}", "expression": of[2]} for name, of in INPUTS.items()]},
]
browser, page = test_console.browser, test_console.page


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("console_code"), http="guests: true", partitions=1) as cluster:
        cluster.load_example()
        cluster.apply("\n---\n".join(map(json.dumps, CATALOG)))
        rows = [{name: of[1] for name, of in KEYS.items()} | {"score": 7}]
        key = cluster.key("lab", "writer")
        cluster.ask("POST", "/v1/groups/lab/scores@1/write", key, json={"rows": rows}).raise_for_status()
        yield cluster


def examples(page: Page, cluster: Cluster, language: str) -> Iterator[tuple[str, dict[str, str], list[str]]]:
    """The code of several pages, each with its environment and the first lines that it must print, in lower case."""
    code = region(page, "In your code").locator("pre")

    page.goto("/#/view/shop/rank@1")
    press(page, language)
    enter(page, {"product_id": ""})
    press(page, "Read")
    expect(code).to_contain_text("null" if language == "Java" else "None")
    yield code.inner_text(), {}, [f"title {'null' if language == 'Java' else 'none'} not_found"]

    sign_in(page, key := cluster.key("lab", "reader"))
    env = {"STOA_API_KEY": key}
    page.goto(f"/#/group/lab/scores@1?language={language.lower()}")
    expect(code).to_contain_text("lab/offer@1")
    yield code.inner_text(), env, ["score 7 present"]

    page.goto(f"/#/view/lab/offer@1?language={language.lower()}")
    enter(page, {name: of[1] for name, of in INPUTS.items()})
    press(page, "Read")
    expect(code).to_contain_text(str(LARGE))
    yield code.inner_text(), env, ["score 7 present", *(f"has_{name} true present" for name in INPUTS)]


@pytest.mark.full
def test_python_code_reads_with_every_type_of_key_and_input(page: Page, cluster: Cluster) -> None:
    python = os.environ.get("STOA_PYTHON", REPOSITORY / "target/wheel-check/bin/python")
    if not os.path.exists(python) or subprocess.call([python, "-c", "import stoa"]):
        pytest.skip("needs the Python package: set STOA_PYTHON, or run STOA_STAGES='install build' python/check")
    settings = os.environ | {"STOA_SEEDS": ",".join(cluster.seeds), "STOA_CERTS": str(cluster.certs)}
    for code, env, expected in examples(page, cluster, "Python"):
        printed = subprocess.check_output([python, "-c", code], env=settings | env, text=True, timeout=300)
        assert printed.lower().splitlines()[: len(expected)] == expected, code
