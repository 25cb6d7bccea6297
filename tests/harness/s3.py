"""A real S3 server on loopback: SeaweedFS with one bucket and static credentials."""

import json
import os
import shutil
import subprocess
from contextlib import suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from ports import free_ports
from stoa.errors import Unavailable
from stoa.offline._tables.storage import Storage
from waiting import until

_FLAGS = (
    "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=64 "
    "-volume.max=256 -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3.config=s3.json -s3.iam=false "
    "-s3.port.iceberg=0 -s3.localSocket=s3.sock"
)
# Runs the server until standard input closes, which also happens if the test process is killed.
_SUPERVISOR = '"$@" & read -r _; kill -KILL $!; wait'
_SERVICES = ("master", "volume", "filer", "s3")


class S3:
    """Sets the AWS variables of this process. The master outlives `kill`, because a new one delays writes by 15 s."""

    def __init__(self, directory, monkeypatch):
        installed = Path(__file__).parents[2] / "target/seaweedfs/bin/weed"
        self._program = installed if installed.exists() else shutil.which("weed")
        if not self._program:
            (pytest.fail if os.getenv("CI") else pytest.skip)("SeaweedFS is not installed; run .ci/install")
        self._directory = directory
        ports = iter(free_ports(8))
        self._ports = {service: (next(ports), next(ports)) for service in _SERVICES}
        keys = {"accessKey": "test-access-key", "secretKey": "test-secret-key"}
        identity = {"name": "test", "credentials": [keys], "actions": ["Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{self._ports['s3'][0]}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", keys["accessKey"])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", keys["secretKey"])
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        monkeypatch.setenv("STOA_S3_RETRY_SECONDS", "1")
        self._master, self._server = self._spawn("-volume=false", "-master.peers=none"), None
        self.restart()

    def url(self, prefix):
        return f"s3://stoa/{prefix}"

    def process_group(self):
        return self._server.pid

    def kill(self):
        if self._server:
            self._server.communicate()
        self._server = None

    def restart(self):
        self.kill()
        peers = "-master.peers=127.0.0.1:{}.{}".format(*self._ports["master"])
        self._server = self._spawn("-s3", "-master=false", peers)
        until(self._accepts_writes)

    def close(self):
        self.kill()
        self._master.communicate()

    def _spawn(self, *flags):
        command = ["/bin/sh", "-c", _SUPERVISOR, "sh", self._program, *_FLAGS.split(), *flags]
        for service, (http, grpc) in self._ports.items():
            command += [f"-{service}.port={http}", f"-{service}.port.grpc={grpc}"]
        home = dict.fromkeys(("HOME", "TMPDIR"), str(self._directory))
        with (self._directory / "weed.log").open("ab") as log:
            return subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=log, stderr=log, cwd=self._directory, env=home, process_group=0
            )

    def _accepts_writes(self):
        with suppress(OSError, Unavailable):
            filer = HTTPConnection("127.0.0.1", self._ports["filer"][0], timeout=10)
            filer.request("POST", "/buckets/stoa/")
            filer.getresponse().read()
            filer.close()
            # A new master accepts the first write immediately and delays the second.
            for _ in range(2):
                Storage(self.url("probe")).write("probe", b"x")
            return True
        return False
