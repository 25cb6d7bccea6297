"""The console's Java code compiles and runs with the client."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import Page

import test_console_code
from cluster import REPOSITORY, Cluster
from test_console_code import examples
from test_java_compat import SHORT_RUN, SOURCES, build, dependencies

pytestmark = pytest.mark.skipif(not (shutil.which("mvn") and shutil.which("javac")), reason="needs Maven and a JDK")
browser, cluster, page = test_console_code.browser, test_console_code.cluster, test_console_code.page


@pytest.mark.full
def test_java_code_reads_with_every_type_of_key_and_input(page: Page, cluster: Cluster, tmp_path: Path) -> None:
    libraries = dependencies(REPOSITORY / "java/pom.xml", tmp_path)
    classpath = f"{build(REPOSITORY / SOURCES, libraries, tmp_path / 'client.jar')}:{libraries}"
    source = tmp_path / "Example.java"
    for code, env, expected in examples(page, cluster, "Java"):
        source.write_text(code, encoding="ascii")
        options = [word for word in code.split() if word.startswith("--add-opens")]
        command = ["java", SHORT_RUN, *options, "-cp", classpath, source]
        printed = subprocess.check_output(command, env=os.environ | env, text=True, timeout=300)
        assert printed.lower().splitlines()[: len(expected)] == expected, code
