"""Runs every block of docs/tutorial.md, and compares the output that the page shows.

`sh` keeps running until the end. `console` has commands and some of their output lines, in which … matches anything.
`text` is all that the preceding `python` prints. `yaml` quotes the definitions.
"""

import io
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack, redirect_stdout
from pathlib import Path

import pytest

from ports import free_ports
from support import eventually

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/tutorial"
BLOCKS = re.findall(r"```(\w*)\n(.*?)```", (ROOT / "docs/tutorial.md").read_text(), re.DOTALL)
# Includes the first download of Kafka.
COMMAND_SECONDS_MAX = 600


def start(command, stack):
    arguments = shlex.split(command)
    log = Path(f"{arguments[1]}.log")
    stack.callback(lambda: print(log.read_text()))
    with log.open("w") as out:
        stack.callback(stack.enter_context(subprocess.Popen(arguments, stdout=out, stderr=out)).kill)
    if arguments[1] == "dev":
        eventually(lambda: "In another terminal" in log.read_text())


def run(command, shown=()):
    done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
    output = done.stdout + done.stderr
    assert done.returncode == int(command.partition("# exit status ")[2] or 0), f"{command}\n{output}"
    remaining = iter(output.splitlines())
    for line in shown:
        pattern = ".*".join(map(re.escape, line.split("…")))
        assert any(re.fullmatch(pattern, actual) for actual in remaining), f"{command}\nlacks: {line}\n{output}"


def test_the_tutorial_quotes_its_definitions():
    quoted = [code for language, code in BLOCKS if language == "yaml"]
    assert quoted and all(code in (EXAMPLE / "shop.yaml").read_text() for code in quoted)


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

    scope = {}
    with ExitStack() as stack:
        stack.callback(run, "../../deploy/kafka.sh stop")
        for language, code in BLOCKS:
            if language == "sh":
                start(code.replace(":9092", f":{port}").replace("stoa dev", f"stoa dev --http {http_port}"), stack)
            elif language == "console":
                for command, *shown in map(str.splitlines, re.split(r"(?m)^\$ ", code)[1:]):
                    run(command, shown)
            elif language == "python":
                with redirect_stdout(io.StringIO()) as printed:
                    exec(code, scope)
            elif language == "text":
                assert printed.getvalue() == code
            else:
                assert language == "yaml"
