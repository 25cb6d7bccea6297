"""Runs the marked examples of each page in order, on a new cluster that has the quickstart's definitions and rows.

`<!-- test -->` before a `console` or `python` block runs it. A page's Python blocks share their variables. Before a
`text` block, it compares that block with what the preceding Python block printed. `<!-- test: FILE -->` writes any
block to that file.
"""

import os
import re
import sys
from pathlib import Path

import pytest

from dev_terminal import dev_terminal
from page_blocks import assert_shown, run, run_console
from ports import free_ports

ROOT = Path(__file__).parents[2]
MARKED_BLOCK = re.compile(r"<!-- test(?:: (\S+))? -->\n+```(\w*)\n(.*?)```", re.DOTALL)
PAGES = [page for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))] if "<!-- test" in page.read_text()]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_each_marker_precedes_a_block_that_can_run(page):
    blocks = MARKED_BLOCK.findall(page.read_text())
    assert len(blocks) == len(re.findall(r"(?m)^ *<!-- test", page.read_text()))
    assert all(file or language in ("console", "python", "text") for file, language, _ in blocks)


@pytest.mark.full
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_examples_print_what_the_page_shows(page, here, monkeypatch, capsys):
    [http_port] = free_ports(1)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    variables = {"__name__": "__main__"}
    with dev_terminal("stoa", "--all", "--http", str(http_port)):
        run("stoa apply -f stoa-data/example/shop.yaml && stoa load shop/products@1 stoa-data/example/products.csv")
        for file, language, code in MARKED_BLOCK.findall(page.read_text().replace(":8080", f":{http_port}")):
            if file:
                (here / file).parent.mkdir(parents=True, exist_ok=True)
                (here / file).write_text(code)
            elif language == "console":
                run_console(code)
            elif language == "python":
                capsys.readouterr()
                exec(code, variables)
            else:
                assert_shown(code.splitlines(), capsys.readouterr().out, "the preceding Python block")
