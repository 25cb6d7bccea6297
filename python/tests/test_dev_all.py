"""`stoa dev --all` and `stoa.local()` run the archiver for as long as the cluster. tests/kafka covers `--brokers`."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tomllib
import venv
import zipfile
from contextlib import closing
from importlib import metadata
from pathlib import Path

import pytest

import stoa
from dev_terminal import dev_terminal, running_processes
from kafka_broker import Kafka
from local_nodes import STOA
from ports import free_ports
from stoa._program import PROGRAM
from support import process_of
from waiting import until

ROOT = Path(__file__).parents[2]
ARCHIVER = "stoa.offline"
HISTORY, ARCHIVER_LOG = Path("stoa-data/stoa-history"), Path("stoa-data/archive.log")
ENTITY = stoa.Entity("e", keys={"id": "Int64"})
GROUP = stoa.FeatureGroup("g", project="p", entity=ENTITY, features=[stoa.Feature("x", "Int8")], history=True)


def write(key):
    with closing(stoa.connect()) as client:
        client.apply(stoa.Project("p"), ENTITY, GROUP)
        client.group(GROUP).write({"id": [key], "x": [0]})


def archived():
    with closing(stoa.connect()) as client:
        history = client.group(GROUP).history
        keys = history.read().to_arrow()["id"].to_pylist()
        assert (Path(history.location), history.gaps) == (HISTORY.resolve() / "p/g_v1", [])
        return keys


def refusal(*options, **variables):
    done = subprocess.run([PROGRAM, "dev", *options], env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 1 and "Traceback" not in done.stderr and not Path("stoa-data").exists(), done
    return done.stderr


@pytest.mark.full
def test_history_continues_after_the_archiver_or_the_command_has_ended():
    # The archiver must use neither the cluster nor the identity that these name.
    elsewhere = {"STOA_SEEDS": f"127.0.0.1:{free_ports(1)[0]}", "STOA_API_KEY": "other", "STOA_PRINCIPAL": "other"}
    with dev_terminal(STOA, "--all", variables=elsewhere) as dev:
        assert f"to {HISTORY}; its log is {ARCHIVER_LOG}" in dev.output()
        write(1)
        assert archived() == [1]
        os.kill(dev.child(ARCHIVER), signal.SIGKILL)
        write(2)
        assert archived() == [1, 2]
        output = dev.output()
        assert "warning: the archiver exited (signal: 9 (SIGKILL))\n  It restarts in 1 s." in output
        write(3)
        assert (dev.stop(), dev.output()) == (0, output)
        assert "Traceback" not in ARCHIVER_LOG.read_text()

    with dev_terminal(STOA, "--all") as dev:
        assert archived() == [1, 2, 3]
        write(4)
        # Even an archiver that cannot react is killed.
        os.kill(dev.child(ARCHIVER), signal.SIGSTOP)
        dev.stop(signal.SIGKILL)

    with dev_terminal(STOA) as dev:
        write(5)
        assert dev.children() == {} and "archiver" not in dev.output()
        stoa.local().close()
        assert archived() == [1, 2, 3, 4, 5]
        processes = running_processes()
        [attached] = (pid for pid, (_, line) in processes.items() if f"{HISTORY.parent.resolve()} --attach" in line)
        added = {attached, *(pid for pid, (parent, _) in processes.items() if parent == attached)}
        dev.stop(signal.SIGKILL)
        until(lambda: not added & running_processes().keys())

    with dev_terminal(STOA, "--all", "--fresh") as dev:
        assert not HISTORY.exists()
        write(6)
        assert archived() == [6]
        dev.stop(signal.SIGHUP)


def test_fresh_keeps_history_that_no_development_cluster_wrote():
    HISTORY.mkdir(parents=True)
    with dev_terminal(STOA, "--all", "--fresh"):
        assert HISTORY.exists()


def test_a_local_cluster_has_one_archiver_which_loads_no_table_library_while_idle(monkeypatch):
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    client = stoa.local()
    try:
        log = until(ARCHIVER_LOG.read_text, lambda log: "no feature group has history yet" in log)
        loaded = set(re.findall(r"\| +([\w.]+)\n", log))
        assert "stoa.offline" in loaded and not {"deltalake", "duckdb", "pyarrow", "pyspark"} & loaded

        stoa.local().close()
        processes = running_processes().values()
        assert sum(parent == process_of(client.directory) and ARCHIVER in line for parent, line in processes) == 1
        assert not any(f"{client.directory} --attach-archiver" in line for _, line in processes)
    finally:
        client.stop()


def test_the_error_of_an_archiver_that_keeps_failing_is_shown(here):
    python = here / "python"
    python.write_text(f'#!/bin/sh\n[ "$1" = -c ] && exec "{sys.executable}" "$@"\necho first; echo broken; exit 3\n')
    python.chmod(0o755)
    with dev_terminal(STOA, "--all", variables={"STOA_PYTHON": str(python)}) as dev:
        warning = f"the archiver exited (exit status: 3): broken\n  It restarts in 2 s. Its log is {ARCHIVER_LOG}."
        until(dev.output, lambda output: warning in output)
        write(1)
        assert dev.stop() == 0


def python_without(directory, *packages):
    """A virtual environment with all of this one's packages but those."""
    venv.create(directory, symlinks=True)
    [site] = directory.glob("lib/python*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if not path.name.startswith(packages):
            (site / path.name).symlink_to(path)
    return str(directory / "bin/python")


def write_wheel(name):
    """Stands in for the download of a package, and makes this environment's copy importable."""
    version = metadata.version(name)
    with zipfile.ZipFile(f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        info = f"{name}-{version}.dist-info"
        wheel.writestr(f"{name}.pth", sysconfig.get_path("purelib"))
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/RECORD", "")


def test_the_printed_command_installs_the_offline_extra(here):
    python = python_without(here / "venv", "deltalake", "duckdb")
    message = refusal("--all", STOA_PYTHON=python)
    assert "cannot start the archiver: history and training sets need deltalake and duckdb" in message
    write_wheel("deltalake")
    write_wheel("duckdb")
    subprocess.run(
        [python, "-m", *shlex.split(message.partition("run: ")[2]), "--no-index", "--find-links=."], check=True
    )
    with dev_terminal(PROGRAM, "--all", variables={"STOA_PYTHON": python}):
        write(1)
        assert archived() == [1]


def test_a_missing_package_or_worker_is_reported_with_a_command_for_this_checkout(here):
    for python in (python_without(here / "venv", "stoa"), "/missing/python"):
        path, extra = re.search(r'`pip install "(.*)\[(.*)\]"`', refusal("--all", STOA_PYTHON=python)).groups()
        project = tomllib.loads((ROOT / path / "pyproject.toml").read_text())["project"]
        assert project["name"] == "stoa" and extra in project["optional-dependencies"]

    path = re.search(r"cargo install --locked --path (\S+)", refusal("--brokers=127.0.0.1:1", PATH=str(here)))[1]
    assert tomllib.loads((ROOT / path / "Cargo.toml").read_text())["package"]["name"] == "stoa-ingest"


def test_a_local_cluster_is_archived_if_the_packages_are_beside_the_script(here):
    python = python_without(here / "venv", "stoa", "deltalake", "duckdb")
    script = f"import sys; sys.path[0] = {sysconfig.get_path('purelib')!r}; import stoa; stoa.local().stop()"
    subprocess.run([python, "-c", script], check=True)
    assert "The archiver copies" in Path("stoa-data/dev.log").read_text()


def test_brokers_are_refused_for_a_running_cluster_that_does_not_read_them():
    with dev_terminal(STOA, "--all"), pytest.raises(stoa.InvalidInput, match="without a Kafka worker"):
        stoa.local(brokers="127.0.0.1:1")


@pytest.mark.full
def test_a_local_cluster_restarts_with_a_worker_and_archives_its_rows(here, request):
    assert shutil.which("stoa-ingest"), "this test needs stoa-ingest on the PATH"
    kafka = Kafka(here / "kafka")
    request.addfinalizer(kafka.stop)
    kafka.start()
    script = [ROOT / "deploy/kafka.sh", "produce", "rows"]
    subprocess.run(script, env=kafka.env, input=json.dumps({"id": 2, "x": 0}) + "\n", text=True, check=True)
    request.addfinalizer(stoa.local().stop)
    write(1)

    client = stoa.local(brokers=kafka.address)
    cluster = process_of(client.directory)
    stoa.local(brokers=kafka.address)
    assert process_of(client.directory) == cluster
    Path("source.yaml").write_text("{kind: source, project: p, name: s, topic: rows, format: json, group: p/g@1}")
    subprocess.run([STOA, "apply", "source.yaml"], check=True)
    subprocess.run([STOA, "source", "status", "--wait=120"], check=True)
    assert sorted(archived()) == [1, 2]
