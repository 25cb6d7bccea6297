"""Runs every block of docs/tutorial.md, and compares the output that the page shows.

`sh` is the first terminal, where a command runs until the next one. `console` has commands and some of their output
lines, in which … matches anything. `text` is all that the preceding `python` prints. `yaml` quotes the definitions.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from dev_terminal import dev_terminal
from page_blocks import run, run_console
from ports import free_ports

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/tutorial"
PAGE = (ROOT / "docs/tutorial.md").read_text()


def blocks(text):
    return re.findall(r"```(\w*)\n(.*?)```", text, re.DOTALL)


def test_the_tutorial_quotes_its_definitions():
    quoted = [code for language, code in blocks(PAGE) if language == "yaml"]
    definitions = "".join(file.read_text() for file in EXAMPLE.glob("*.yaml"))
    assert quoted and all(code in definitions for code in quoted)


@pytest.mark.full
def test_the_tutorial_prints_what_it_shows(here, monkeypatch):
    assert shutil.which("stoa-ingest"), "this test needs stoa-ingest on the PATH"
    directory = here / "examples/tutorial"
    directory.mkdir(parents=True)
    for path in [ROOT / "deploy", ROOT / "examples/demo", *EXAMPLE.glob("*.yaml")]:
        (here / path.relative_to(ROOT)).symlink_to(path)
    port, controller_port, http_port = map(str, free_ports(3))
    monkeypatch.chdir(directory)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("STOA_KAFKA_PORT", port)
    monkeypatch.setenv("STOA_KAFKA_CONTROLLER_PORT", controller_port)
    monkeypatch.setenv("STOA_KAFKA_DOWNLOADS", str(ROOT / "target/kafka"))

    required, optional = PAGE.split("## 10. Optional")
    assert "kafka.sh" not in required
    with ExitStack() as stack:
        stack.callback(run, "../../deploy/kafka.sh stop")
        dev = None
        for worker, part in [("missing", required), ("stoa-ingest", optional)]:
            monkeypatch.setenv("STOA_INGEST_PROGRAM", worker)
            for language, code in blocks(part):
                if language == "sh":
                    assert dev is None or dev.stop() == 0
                    program, command, *options = shlex.split(code.replace(":9092", f":{port}"))
                    assert command == "dev"
                    dev = stack.enter_context(dev_terminal(program, *options, "--http", http_port))
                elif language == "console":
                    run_console(code)
                elif language == "python":
                    printed = subprocess.check_output([sys.executable, "-c", code], text=True)
                elif language == "text":
                    assert printed == code
                else:
                    assert language == "yaml"
