"""Runs a program from the Java client's tests, which answers each line of input with one line."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import REPOSITORY
from test_java_compat import SOURCES, build, dependencies, run


def compile_program(name: str, work: Path, commit: str | None = None) -> str:
    """Builds it with the client of a commit or of the working tree, and returns the class path."""
    work.mkdir()
    if commit:
        # The pattern also matches clients/java, where earlier commits have the client.
        run("git", "archive", "-o", work / "sources.zip", commit, f"*{SOURCES}/*")
        shutil.unpack_archive(work / "sources.zip", work / "sources")
    else:
        shutil.copytree(REPOSITORY / SOURCES, work / "sources")
    shutil.copy(REPOSITORY / f"java/src/test/java/stoa/client/{name}.java", work / "sources")
    libraries = dependencies(REPOSITORY / "java/pom.xml", work)
    return f"{build(work / 'sources', libraries, work / 'program.jar')}:{libraries}"


@contextmanager
def java(classpath: str, *arguments: str | Path) -> Iterator[Callable[[str], str]]:
    command = ["java", "--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", classpath, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def ask(line: str) -> str:
            assert process.stdout
            print(line, file=process.stdin, flush=True)
            reply: str = process.stdout.readline()
            assert reply, "the Java program failed"
            return reply

        try:
            yield ask
        finally:
            process.kill()
