"""The Java client stays source and binary compatible with the previous release, whose client works with these nodes."""

import shutil
import subprocess
from pathlib import Path

import pytest

from cluster import REPOSITORY, Cluster
from test_java import maven
from test_rows import ok

pytestmark = pytest.mark.skipif(not (shutil.which("mvn") and shutil.which("javac")), reason="needs Maven and a JDK")

FILES = Path(__file__).with_name("previous_release")
SOURCES = "java/src/main/java"
PLUGIN = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0"
SHORT_RUN = "-XX:TieredStopAtLevel=1"


def run(*command: str | Path) -> str:
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def dependencies(pom: Path, work: Path) -> str:
    shutil.copy(pom, work / "pom.xml")
    maven(work, f"{PLUGIN}:build-classpath", "-Dmdep.outputFile=classpath")
    return (work / "classpath").read_text()


def build(sources: Path, classpath: str, jar: Path) -> Path:
    classes = jar.with_suffix("")
    run("javac", f"-J{SHORT_RUN}", "-encoding", "UTF-8", "-cp", classpath, "-d", classes, *sources.rglob("*.java"))
    return Path(shutil.make_archive(str(classes), "zip", classes)).rename(jar)


@pytest.fixture(scope="module")
def work(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("java-compat")


@pytest.fixture(scope="module")
def libraries(work: Path) -> str:
    return dependencies(REPOSITORY / "java/pom.xml", work)


@pytest.fixture(scope="module")
def current(work: Path, libraries: str) -> Path:
    return build(REPOSITORY / SOURCES, libraries, work / "current.jar")


@pytest.fixture(scope="module")
def released(work: Path, libraries: str) -> Path:
    commit, archive = (REPOSITORY / "tests/previous-release").read_text().strip(), work / "released.zip"
    if subprocess.call(["git", "archive", "-o", archive, commit, SOURCES], cwd=REPOSITORY) != 0:
        pytest.skip(f"needs commit {commit} in the Git history")
    shutil.unpack_archive(archive, archive.with_suffix(".src"))
    return build(archive.with_suffix(".src"), libraries, archive.with_suffix(".jar"))


def test_japicmp_finds_no_break(work: Path, libraries: str, released: Path, current: Path) -> None:
    jars: list[str | Path] = ["--old", released, "--new", current]
    classpaths = ["--old-classpath", libraries, "--new-classpath", libraries]
    errors = ["--only-incompatible", "--error-on-binary-incompatibility", "--error-on-source-incompatibility"]
    japicmp = ["-cp", dependencies(FILES / "japicmp.xml", work), "japicmp.JApiCmp"]
    run("java", SHORT_RUN, *japicmp, *jars, *classpaths, *errors)


def test_the_released_client_reads_and_writes(libraries: str, released: Path, tmp_path: Path) -> None:
    program = build(FILES, f"{released}:{libraries}", tmp_path / "program.jar")
    rows = [
        {"product_id": 1, "at": "2024-01-01T00:00:00Z", "title": "Shirt", "units": 412},
        {"product_id": 2, "at": "2024-01-01T00:00:00Z", "title": "Jeans", "units": None},
    ]
    with Cluster(tmp_path, partitions=1) as cluster:
        cluster.stoa("apply", FILES / "shop.yaml")
        key = cluster.key("shop", "writer")
        ok(cluster.ask("POST", "/v1/groups/shop/products@1/write", key, json={"rows": rows}))
        options = [SHORT_RUN, "--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", f"{program}:{released}:{libraries}"]
        assert run("java", *options, "Consumer", cluster.url(), key) == "ok\n"
