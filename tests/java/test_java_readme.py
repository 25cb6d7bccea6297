"""The first program of java/README.md runs with the page's commands, and prints what the page shows."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from cluster import REPOSITORY
from dev_terminal import dev_terminal
from ports import free_ports
from test_java_compat import SHORT_RUN

pytestmark = pytest.mark.skipif(not (shutil.which("mvn") and shutil.which("javac")), reason="needs Maven and a JDK")


def first_block(language: str) -> str:
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / "java/README.md").read_text(), re.DOTALL)[0]


def replace_once(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1, text
    return text.replace(old, new)


def shell(command: str, directory: Path) -> str:
    env = {"MAVEN_OPTS": SHORT_RUN, **os.environ}
    done = subprocess.run(
        ["bash", "-c", command], cwd=directory, env=env, capture_output=True, text=True, timeout=900, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_readme_program_writes_and_reads_the_quickstart_cluster(tmp_path: Path) -> None:
    build, start, *shown = (line.removeprefix("$ ") for line in first_block("console").splitlines())
    project = shutil.copytree(REPOSITORY / "java", tmp_path / "java", ignore=shutil.ignore_patterns("target"))
    [port] = free_ports(1)
    (project / "Ranking.java").write_text(replace_once(first_block("java"), ":8080", f":{port}"))
    # `install` would leave the jar in the machine's Maven repository.
    shell(replace_once(build, " install ", " package "), project)
    with dev_terminal(os.environ["STOA_PROGRAM"], f"--http={port}", directory=tmp_path):
        shell('"$STOA_PROGRAM" apply -f stoa-data/example/shop.yaml', tmp_path)
        shell('"$STOA_PROGRAM" load shop/products@1 stoa-data/example/products.csv', tmp_path)
        assert shell(start, project).splitlines() == shown
