"""Private network, mount and PID namespaces. When the test exits, the kernel removes everything that it started."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from . import network
from .tools import run

REQUIREMENT = "the test cluster needs Linux, root, iproute2 and util-linux"
# In memory, and visible only inside the sandbox.
SCRATCH = Path("/run")

_UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
_MARKER = "STOA_TEST_SANDBOX"


def available() -> bool:
    if not all(map(shutil.which, ["unshare", "setpriv", "ip"])):
        return False
    return subprocess.run([*_UNSHARE, "true"], capture_output=True).returncode == 0


def enter() -> None:
    """Restarts this program inside the sandbox, where the call returns."""
    if not (os.environ.pop(_MARKER, None) and os.getpid() == 1):
        # The user's own clusters and proxies must play no part.
        env = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("KUBE", "HELM_")) and not name.lower().endswith("_proxy")
        }
        command = ["setpriv", "--pdeathsig=KILL", *_UNSHARE, sys.executable, *sys.orig_argv[1:]]
        os.execvpe(command[0], command, env | {_MARKER: "1"})
    # PID 1 receives only the signals that it handles.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    run("mount", "-n", "-t", "tmpfs", "scratch", SCRATCH)
    network.create_bridge()
    (SCRATCH / "resolv.conf").write_text(f"nameserver {network.GATEWAY}\n")
    resolver = Path("/etc/resolv.conf").resolve()
    if resolver.is_relative_to(SCRATCH):
        # With systemd-resolved, the link's target has just been hidden.
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    run("mount", "--bind", SCRATCH / "resolv.conf", resolver)
