"""Starts a command as PID 1 of its own namespaces, on a root file system that holds only its mounts.

`start` runs this file as a script, which builds the container and then executes the command.
"""

import ctypes
import json
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypedDict

_NEW_MOUNT, _NEW_UTS, _NEW_PID, _NEW_NET = 0x20000, 0x4000000, 0x20000000, 0x40000000
_READ_ONLY, _REMOUNT, _BIND, _RECURSIVE, _PRIVATE = 1, 32, 4096, 16384, 1 << 18

_libc = ctypes.CDLL(None, use_errno=True)


class Mount(TypedDict):
    source: str
    target: str
    read_only: bool


class Spec(TypedDict):
    command: list[str]
    env: dict[str, str]
    working_dir: str
    hostname: str
    network: str
    root: str
    read_only: bool
    files: dict[str, str]
    mounts: list[Mount]


def start(spec: Spec, log: Path) -> subprocess.Popen[bytes]:
    def spawn() -> subprocess.Popen[bytes]:
        _call("unshare", _NEW_PID)
        command = [sys.executable, "-I", "-S", __file__, json.dumps(spec)]
        with log.open("ab") as output:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    # The new PID namespace applies to all later children of the calling thread, so the thread is used once.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(spawn).result()


def _execute(spec: Spec) -> None:
    _call("setns", os.open(spec["network"], os.O_RDONLY), _NEW_NET)
    _call("unshare", _NEW_MOUNT | _NEW_UTS)
    socket.sethostname(spec["hostname"])
    _mount("none", Path("/"), _RECURSIVE | _PRIVATE)
    root = Path(spec["root"])
    root.mkdir(exist_ok=True)
    _mount("tmpfs", root)
    root.chmod(0o755)
    for name in ("dev", "dev/shm", "etc", "proc", "sys", "tmp"):
        (root / name).mkdir()
    (root / "dev/fd").symlink_to("/proc/self/fd")
    _mount("tmpfs", root / "dev/shm")
    (root / "tmp").chmod(0o1777)
    _mount("proc", root / "proc")
    _mount("sysfs", root / "sys", _READ_ONLY)
    for name, text in spec["files"].items():
        (root / name.lstrip("/")).write_text(text)
    for mount in sorted(spec["mounts"], key=lambda mount: mount["target"]):
        _bind(mount, root)
    if spec["read_only"]:
        _mount("none", root, _REMOUNT | _BIND | _READ_ONLY)
    os.chroot(root)
    os.chdir(spec["working_dir"])
    # Python ignores them, and the command would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execve(spec["command"][0], spec["command"], spec["env"])


def _bind(mount: Mount, root: Path) -> None:
    target = root / mount["target"].lstrip("/")
    if Path(mount["source"]).is_dir():
        target.mkdir(parents=True, exist_ok=True)
    elif not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    _mount(mount["source"], target, _BIND)
    if mount["read_only"]:
        _mount("none", target, _REMOUNT | _BIND | _READ_ONLY)


def _mount(source: str, target: Path, flags: int = 0) -> None:
    """`source` is a path to bind, or the type of a virtual file system."""
    _call("mount", source.encode(), bytes(target), source.encode(), ctypes.c_ulong(flags), None)


def _call(function: str, *arguments: object) -> None:
    if getattr(_libc, function)(*arguments):
        raise OSError(ctypes.get_errno(), f"{function}{arguments}: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    _execute(json.loads(sys.argv[1]))
