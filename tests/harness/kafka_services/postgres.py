"""PostgreSQL with logical decoding."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import until
from kafka_services.tools import program
from ports import free_ports


class Postgres:
    def __init__(self, programs: Path, port: int) -> None:
        self.port = port
        self.psql = [str(programs / "psql"), "-XqAt", "-vON_ERROR_STOP=1", f"postgres://postgres@127.0.0.1:{port}"]

    def run(self, statements: str) -> str:
        return subprocess.run(self.psql, input=statements, stdout=subprocess.PIPE, text=True, check=True).stdout

    def mapping(self, query: str) -> dict[int, Any]:
        """The second column of a query by its first."""
        return dict(json.loads(self.run(f"select json_agg(json_build_array(k, v)) from ({query}) q (k, v)")))

    @contextmanager
    def transaction(self, first: str, last: str = "") -> Iterator[None]:
        """Runs `first` before the block, and `last` and the commit after it."""
        with subprocess.Popen(self.psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as session:
            print(f"begin; {first}; select 'open';", file=session.stdin, flush=True)
            assert session.stdout and session.stdout.readline() == "open\n"
            yield
            session.communicate(f"{last}; commit;")
        assert session.returncode == 0


@contextmanager
def postgres() -> Iterator[Postgres]:
    """STOA_TEST_POSTGRES names the directory of its programs."""
    programs, [port] = Path(program("STOA_TEST_POSTGRES")), free_ports(1)
    # PostgreSQL does not run as root, and other users cannot enter pytest's directories.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as data:
        if user:
            shutil.chown(data, user)
        options = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-locale"]
        subprocess.run([programs / "initdb", *options, data], cwd=data, user=user, check=True)
        options = ["-h", "127.0.0.1", "-p", str(port), "-k", "", "-F", "--wal_level=logical", "--timezone=UTC"]
        with subprocess.Popen([programs / "postgres", "-D", data, *options], cwd=data, user=user) as server:
            try:
                database = Postgres(programs, port)
                until("PostgreSQL", lambda: subprocess.run(database.psql, input=b"").returncode == 0)
                yield database
            finally:
                server.send_signal(signal.SIGQUIT)
