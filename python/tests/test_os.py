"""The mechanisms that Linux and macOS share: a program that ends with its owner, and durable files."""

import errno
import fcntl
import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from stoa import _os

TIE = [sys.executable, "-IS", str(Path(_os.__file__).with_name("_tied.py"))]

# The program and its watcher hold the descriptor that is passed. The worker only holds standard input.
OWNER = """
import multiprocessing, os, runpy, subprocess, sys
sys.stdin = None  # `multiprocessing` would close it in the worker.
module, held, method, *tie = sys.argv[1:]
with runpy.run_path(module)["exit_pipe"]() as stdin:
    subprocess.Popen([*tie, "/bin/sleep", "600"], stdin=stdin, pass_fds=[int(held)])
    os.close(int(held))
    worker = multiprocessing.get_context(method).Process(target=os.read, args=(0, 1))
    worker.start()
    print("started", flush=True)
    worker.join()
"""


def is_closed(descriptor, within_s):
    return bool(select.select([descriptor], [], [], within_s)[0])


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_program_ends_with_its_killed_owner_although_a_worker_survives(method):
    read_end, held = os.pipe()
    command = [sys.executable, "-c", OWNER, _os.__file__, str(held), method, *TIE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=[held]) as owner:
        os.close(held)
        assert owner.stdout.readline() == b"started\n"
        assert not is_closed(read_end, 0.5) and owner.poll() is None
        owner.kill()
        assert is_closed(read_end, 30)
        assert not is_closed(owner.stdout, 0), "the worker has exited"
    os.close(read_end)


def test_a_tied_program_keeps_its_id_and_status_and_its_watcher_ends():
    with _os.exit_pipe() as stdin:
        script = "cat; echo $$; exit 7"
        program = subprocess.Popen([*TIE, "/bin/sh", "-c", script], stdin=stdin, stdout=subprocess.PIPE)
        assert program.wait(30) == 7
    assert program.communicate(timeout=30)[0] == b"%d\n" % program.pid


def test_a_program_is_killed_even_if_its_owner_exits_before_it_starts():
    assert subprocess.run([*TIE, "/bin/sleep", "600"], input=b"", timeout=30).returncode == -signal.SIGKILL


@pytest.mark.parametrize(
    ("failure", "expected"), [(None, ["full"]), (errno.ENOTSUP, ["full", "plain"]), (errno.EIO, ["full", "raised"])]
)
def test_a_sync_flushes_the_disk_cache_where_the_system_needs_that(monkeypatch, failure, expected):
    def control(descriptor, command):
        calls.append("full" if (descriptor, command) == (5, 51) else "wrong")
        if failure:
            raise OSError(failure, os.strerror(failure))

    calls = []
    with monkeypatch.context() as patch:
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: calls.append("plain"))
        try:
            _os.sync(5)
        except OSError:
            calls.append("raised")
    assert calls == expected
