"""The commands of docs/guides/kafka.md, and the script that starts their broker."""

import os
import re
import shutil
import socket
import subprocess

from cluster import until
from kafka_services.downloads import DOWNLOADS, REPOSITORY
from kafka_services.tools import full, program
from ports import free_ports

SCRIPT = REPOSITORY / "deploy/kafka.sh"


@full
def test_five_commands_lead_from_a_topic_to_a_read(tmp_path):
    [commands] = re.findall(r"```sh\n(.*?)```", (REPOSITORY / "docs/guides/kafka.md").read_text(), re.DOTALL)
    assert len(commands.splitlines()) == 5
    for name in ("deploy", "examples"):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    (tmp_path / "bin").mkdir()
    shutil.copy(program("STOA_PROGRAM"), tmp_path / "bin/stoa")
    (tmp_path / "bin/stoa-ingest").symlink_to(program("STOA_INGEST_PROGRAM"))
    port, controller_port, http_port = map(str, free_ports(3))
    env = {
        **{name: value for name, value in os.environ.items() if not name.startswith("STOA_")},
        "PATH": f"{tmp_path}/bin:{os.environ['PATH']}",
        "STOA_DEV_RANDOM_PORTS": "1",
        "STOA_KAFKA_PORT": port,
        "STOA_KAFKA_CONTROLLER_PORT": controller_port,
        "STOA_KAFKA_DOWNLOADS": str(DOWNLOADS),
    }
    script = "set -e; trap 'kill %1 || true; wait' EXIT\n" + commands.replace(":9092", f":{port}")

    log = tmp_path / "dev.log"
    with (
        log.open("w") as out,
        subprocess.Popen(["stoa", "dev", "--http", http_port], cwd=tmp_path, env=env, stdout=out) as dev,
    ):
        try:
            until("stoa dev", lambda: "In another terminal" in log.read_text())
            done = subprocess.run(["bash", "-c", script], cwd=tmp_path, env=env, capture_output=True, text=True)
        finally:
            dev.kill()
            subprocess.run(["deploy/kafka.sh", "stop"], cwd=tmp_path, env=env, check=True)
    shutil.rmtree(tmp_path / "stoa-data")
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"price\W+8\.49\W+4\.25\W+stock\W+40\W+7\b", done.stdout), done.stdout + done.stderr


def test_starting_a_running_broker_changes_nothing(broker):
    pid = (broker.dir / "pid").read_text()
    broker.start()
    assert (broker.dir / "pid").read_text() == pid


def test_the_script_says_when_its_port_is_in_use(tmp_path):
    [port] = free_ports(1)
    env = {**os.environ, "STOA_KAFKA_PORT": str(port), "STOA_KAFKA_DIR": str(tmp_path)}
    with socket.create_server(("127.0.0.1", port)):
        done = subprocess.run([SCRIPT, "start"], env=env, capture_output=True, text=True)
    assert done.returncode == 1
    assert f"port {port} is in use" in done.stderr
    assert subprocess.run([SCRIPT, "stop"], env=env).returncode == 0
