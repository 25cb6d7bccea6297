"""The contents of the release artifacts, and a run of the archive, the wheels and the jar without the checkout."""

import filecmp
import re
import shutil
import subprocess
import tarfile
from zipfile import ZipFile

import pytest
import yaml

from artifacts import INSTALLED, NOTICES, PACKAGES, PROGRAMS, VERSION, artifact, installed, write_prices
from kubernetes_cluster.tools import REPOSITORY, run, wait_for

pytestmark = installed

STOA, PYTHON = INSTALLED / "bin/stoa", INSTALLED / "python/bin/python"
HTTP_PORT = 23080
JAVA = """
import stoa.client.*;

class Check {
    public static void main(String[] arguments) throws Exception {
        Read read = Read.view("shop/offer@1").keys("product_id", 1);
        try (StoaClient client = StoaClient.builder().discover(arguments[0]).build();
                Answer answer = client.read(read, java.time.Duration.ofSeconds(60))) {
            System.out.print(answer.column("stock").getLong(0, 0));
        }
    }
}
"""
FEAST = """
import datetime, feast, pandas
config = feast.RepoConfig(project="plugin", provider="local", registry="registry.db", online_store={"type": "stoa"})
store = feast.FeatureStore(config=config)
rows = pandas.DataFrame({"item": [1], "units": [42], "at": [datetime.datetime.now(datetime.UTC)]})
rows.to_parquet("sales.parquet")
item = feast.Entity(name="item", value_type=feast.ValueType.INT64)
source = feast.FileSource(path="sales.parquet", timestamp_field="at")
store.apply([item, feast.FeatureView(name="sales", entities=[item], source=source)])
store.write_to_online_store("sales", rows)
print(store.get_online_features(["sales:units"], [{"item": 1}]).to_dict()["units"])
"""


def isolated(directory):
    """A command prefix that hides the checkout and the environment."""
    hide = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs empty "$0" && exec "$@"', REPOSITORY]
    return [*hide, "env", "-i", "-C", directory, f"HOME={directory}", "PATH=/usr/bin:/bin"]


def newest_glibc(*files):
    """The minor version of the newest glibc that a binary needs."""
    return max(map(int, re.findall(r"GLIBC_2\.(\d+)", run("objdump", "-p", *files))))


@pytest.fixture(scope="module")
def in_cluster(tmp_path_factory):
    """Runs a command in the directory of a `stoa dev` from the archive."""
    directory = tmp_path_factory.mktemp("archive")
    prefix, log = isolated(directory), directory / "log"
    write_prices(directory)
    with log.open("w") as output, subprocess.Popen([*prefix, STOA, "dev", f"--http={HTTP_PORT}"], stdout=output) as dev:
        try:
            wait_for("the cluster", lambda: dev.poll() is not None or f":{HTTP_PORT}" in log.read_text())
            run(*prefix, STOA, "apply", "prices.yaml")
            run(*prefix, STOA, "load", "shop/prices@1", "prices.csv", "--no-wait-for-history")
            yield lambda *command: run(*prefix, *command)
        finally:
            dev.terminate()


def test_every_file_has_a_checksum():
    listed = artifact("SHA256SUMS").read_text().split()[1::2]
    assert sorted([*listed, "SHA256SUMS"]) == sorted(path.name for path in PACKAGES.iterdir())


def test_all_artifacts_have_one_version():
    chart = yaml.safe_load(run("helm", "show", "chart", artifact("*.tgz")))
    jar = ZipFile(artifact("*.jar")).read("META-INF/maven/stoa/stoa-client/pom.properties").decode()
    versions = {
        **{name: run(INSTALLED / "bin" / name, "--version").split()[1] for name in PROGRAMS},
        **{wheel.name: re.split("[-+]", wheel.name)[1] for wheel in PACKAGES.glob("*.whl")},
        "extension": run(PYTHON, "-Ic", "import stoa; print(stoa.__version__)").strip(),
        "deb": run("dpkg-deb", "--field", artifact("*.deb"), "Version").strip(),
        "jar": re.search("version=(.*)", jar)[1],
        "chart": chart["version"],
        "app": chart["appVersion"],
    }
    assert versions == dict.fromkeys(versions, VERSION)


def test_the_artifacts_include_their_licenses():
    own, notices = (REPOSITORY / "LICENSE").read_bytes(), artifact(NOTICES).read_bytes()
    for name in (b"\nopenraft ", b"\nkube ", b"\npyo3 ", b"librdkafka/LICENSE", b"openssl/LICENSE", b"completejourney"):
        assert name in notices
    for pattern, count, text in (("LICENSE", 2, own), (NOTICES, 1, notices)):
        assert (INSTALLED / "bin" / pattern).read_bytes() == text
        in_wheels = INSTALLED.glob(f"python/lib/*/site-packages/*stoa-*.dist-info/licenses/{pattern}")
        assert [path.read_bytes() for path in in_wheels] == [text] * count
    assert ZipFile(artifact("*.jar")).read("META-INF/LICENSE") == own
    with tarfile.open(artifact("*.tgz")) as chart:
        assert chart.extractfile("stoa/LICENSE").read() == own


def test_no_binary_needs_a_newer_glibc_than_stated():
    """maturin derives the wheel's tag from the extension alone."""
    (package,) = INSTALLED.glob("python/lib/*/site-packages/stoa")
    tagged = int(re.search(r"manylinux_2_(\d+)", artifact("stoa-*.whl").name)[1])
    documented = int(re.search(r"glibc 2\.(\d+)", (REPOSITORY / "docs/operations/install.md").read_text())[1])
    assert newest_glibc(package / "_native.abi3.so", package / "bin/stoa") <= tagged <= documented
    assert newest_glibc(*(INSTALLED / "bin" / name for name in PROGRAMS)) <= documented


def test_the_archive_serves_rows(in_cluster):
    assert "12.34" in in_cluster(STOA, "get", "shop/offer@1", "product_id=1")


def test_the_archive_has_the_files_that_the_manual_uses():
    pages = "".join((REPOSITORY / f"docs/{name}.md").read_text() for name in ("guides/kafka", "operations/monitoring"))
    tutorial = (REPOSITORY / "docs/tutorial.md").read_text()
    paths = set(re.findall(r"(?<!python/)\b(?:deploy|examples)/[\w/]+\.[\w.]*\w", pages + tutorial))
    paths |= {f"examples/{path}" for path in re.findall(r"demo/data/\w+\.parquet", tutorial)}
    assert {"deploy/kafka.sh", "deploy/prometheus/alerts.yml", "examples/demo/data/product_catalog.parquet"} <= paths
    assert [path for path in sorted(paths) if not (INSTALLED / "bin" / path).exists()] == []


def test_the_wheel_reads_rows_and_has_the_program_of_the_archive(in_cluster):
    read = "import stoa.offline; print(stoa.connect().view('shop/offer@1').get({'product_id': [1]}).to_pandas())"
    assert "12.34" in in_cluster(PYTHON, "-c", read)
    assert "12.34" in in_cluster(PYTHON.with_name("stoa"), "get", "shop/offer@1", "product_id=1")
    assert filecmp.cmp(*INSTALLED.glob("python/lib/*/site-packages/stoa/bin/stoa"), STOA, shallow=False)


def test_feast_writes_and_reads_through_the_plugin(in_cluster):
    assert in_cluster(PYTHON, "-c", FEAST).splitlines()[-1] == "[42]"


def test_the_jar_reads_rows(in_cluster, tmp_path):
    (tmp_path / "Check.java").write_text(JAVA)
    java = [shutil.which("java"), "--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", INSTALLED / "java/*"]
    assert in_cluster(*java, tmp_path / "Check.java", f"http://127.0.0.1:{HTTP_PORT}") == "77"
