"""The committed references and the OpenAPI document are current."""

import json
import os
import re

import references
from cluster import Cluster
from placeholders import Placeholders
from references import ROOT, TEMPLATES


def test_generated_pages_are_current():
    for page, text in references.pages().items():
        assert page.read_text() == text, "run target/site-python/bin/python docs/site/references.py"


def test_the_openapi_document_is_the_one_that_nodes_serve(tmp_path):
    """The site uses a copy, so that it builds without compiling Stoa."""
    with Cluster(tmp_path) as cluster:
        served = cluster.ask("GET", "/openapi.json").json()
    copy = ROOT / "docs/site/openapi.json"
    if "STOA_UPDATE_DOCS" in os.environ:
        copy.write_text(json.dumps(served, indent=1, ensure_ascii=False) + "\n")
    assert json.loads(copy.read_text()) == served, "run this test with STOA_UPDATE_DOCS=1"


def test_the_configuration_reference_has_the_keys_that_nodes_accept():
    """The rows of the template are written by hand. Keys are compared by name, without their sections."""
    runtime = ROOT / "server/runtime/src"
    source = "".join(file.read_text() for file in [runtime / "config.rs", *runtime.glob("config/*.rs")])
    structs = "".join(re.findall(r"(?ms)^#\[serde\([^\n]*deny_unknown_fields.*?^}", source))
    accepted = re.findall(r"(?m)^    (?:pub )?(\w+):", re.sub(r"#\[serde\(skip\)\]\n.*", "", structs))
    keys = re.findall(r"(?m)^\| `([a-z][\w.\[\]]*)` \|", (ROOT / "docs/reference/configuration.md").read_text())
    assert set(re.findall(r"\w+", " ".join(keys))) == set(accepted)


def test_the_configuration_reference_takes_every_range_from_the_code():
    template = (TEMPLATES / "configuration.md.in").read_text()
    keys = re.findall(r"(?m)^\| `([^`]+)` \|.*\{\{(?:range|high)\}\}", template)
    # The highest version is described in words.
    assert {*keys, "cluster.version_max"} == set(Placeholders(ROOT).ranges)
