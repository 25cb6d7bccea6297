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

PAGE = REPOSITORY / "java/README.md"


def first_block(language: str) -> str:
    return re.findall(rf"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]


def replace_once(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1, text
    return text.replace(old, new)


def shell(command: str, directory: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    env = {"MAVEN_OPTS": SHORT_RUN, **os.environ, **variables}
    done = subprocess.run(
        ["bash", "-c", command], cwd=directory, env=env, capture_output=True, text=True, timeout=900, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def private_repository(directory: Path) -> str:
    """Maven's options for installing into `directory`, and only reading the machine's repository."""
    options = f"-Dmaven.repo.local={directory} -Dmaven.repo.local.tail={Path.home() / '.m2/repository'}"
    return f"{os.environ.get('MAVEN_ARGS', '')} {options}"


def test_the_readme_program_writes_and_reads_the_quickstart_cluster(tmp_path: Path) -> None:
    install, build, start, *shown = (line.removeprefix("$ ") for line in first_block("console").splitlines())
    [port] = free_ports(1)
    project = tmp_path / "ranking"
    (project / "src/main/java").mkdir(parents=True)
    (project / "src/main/java/Ranking.java").write_text(replace_once(first_block("java"), ":8080", f":{port}"))
    (project / "pom.xml").write_text(first_block("xml"))

    # The page's command for a checkout builds the files of a release. The project gets another Maven repository, so
    # that it finds the client only if the page's `install-file` works.
    checkout = shutil.copytree(REPOSITORY / "java", tmp_path / "java", ignore=shutil.ignore_patterns("target"))
    [from_checkout] = re.findall(r"`(mvn [^`\n]* install)`", PAGE.read_text())
    shell(from_checkout, checkout, MAVEN_ARGS=private_repository(tmp_path / "release"))
    [jar] = (tmp_path / "release/stoa/stoa-client").glob("*/*.jar")
    shutil.copy(jar, project)
    shutil.copy(jar.with_suffix(".pom"), project)
    shell(f"{install} && {build}", project, MAVEN_ARGS=private_repository(tmp_path / "repository"))
    assert str(tmp_path / "repository/stoa/stoa-client") in (project / "target/classpath").read_text()

    with dev_terminal(os.environ["STOA_PROGRAM"], f"--http={port}", directory=tmp_path):
        shell('"$STOA_PROGRAM" apply -f stoa-data/example/shop.yaml', tmp_path)
        shell('"$STOA_PROGRAM" load shop/products@1 stoa-data/example/products.csv', tmp_path)
        done = shell(start, project)
    assert done.stdout.splitlines() == shown
    # The JDK's default log format names the class that logged.
    assert "stoa.client" not in done.stderr, done.stderr
