"""Runs the Java client's example programs."""

import shutil
import subprocess
from pathlib import Path

import httpx
import pytest

_JAVA = Path(__file__).parents[2] / "java"
_PROGRAMS = "LinearScorer", "LoggedRequests", "MatrixReader", "OfflineRows"


def compile_programs(work):
    """Returns the command that runs one of them. It ends with the class path."""
    if not (shutil.which("mvn") and shutil.which("javac")):
        pytest.skip("needs Maven and a JDK")
    shutil.copy(_JAVA / "pom.xml", work)
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
    subprocess.run(["mvn", "--batch-mode", "-q", goal, "-Dmdep.outputFile=classpath"], cwd=work, check=True)
    path = f"{work / 'classes'}:{(work / 'classpath').read_text()}"
    programs = [_JAVA / f"src/test/java/stoa/client/{name}.java" for name in _PROGRAMS]
    sources = [*_JAVA.glob("src/main/java/**/*.java"), *programs]
    subprocess.run(["javac", "-encoding", "UTF-8", "-cp", path, "-d", work / "classes", *sources], check=True)
    return ["java", "--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", path]


def url_of(client):
    return f"http://{httpx.URL(client.console).netloc.decode()}"
