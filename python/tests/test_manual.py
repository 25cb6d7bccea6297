"""The manual refers only to headings and flags that exist. tests/tests/cli/quickstart.rs checks file links."""

import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "java/README.md"]
FLAG = r"(?<![\w-])--[a-z][a-z-]*"


@cache
def anchors(page):
    prose = re.sub(r"(?s)```.*?```", "", page.read_text())
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in re.findall(r"(?m)^#+ (.*)", prose)}


def test_links_lead_to_headings():
    broken = [
        f"{page.relative_to(ROOT)}: {file}#{anchor}"
        for page in PAGES
        for file, anchor in re.findall(r"\]\(([\w./-]+\.md)?#([^)]+)\)", page.read_text())
        if anchor not in anchors(page.parent / (file or page.name))
    ]
    assert not broken


def test_commands_have_the_flags_that_pages_give_them():
    common, *sections = re.split(r"(?m)^#+ `?stoa (?=\w)", (ROOT / "docs/reference/cli.md").read_text())
    flags = {}
    for section in sections:
        flags.setdefault(re.match(r"[\w-]+", section)[0], {"--help"}).update(re.findall(FLAG, common + section))
    assert "--replace" in flags["load"] - flags["get"]
    unknown = [
        f"{page.relative_to(ROOT)}: stoa {command} {flag}"
        for page in PAGES
        if page.parent.name != "internals"  # These also describe hidden flags.
        for command, rest in re.findall(r"(?m)(?:^ *|`|\$ )stoa ([a-z][a-z-]*) ([^`|&#\n]*)", page.read_text())
        for flag in re.findall(FLAG, rest)
        if flag not in flags.get(command, ())
    ]
    assert not unknown
