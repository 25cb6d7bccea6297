"""The command line. `deploy/kubelet.sh` documents it and provides the files."""

import argparse
import subprocess
import sys
import time
from pathlib import Path

from kubernetes_cluster import sandbox, tools

from .cluster import VirtualCluster


def main() -> None:
    parser = argparse.ArgumentParser(prog="virtual_cluster")
    parser.add_argument("cache", type=Path)
    parser.add_argument("machines", type=int, choices=(1, 2, 3))
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    sys.exit(up(options.cache, options.machines, options.command or ["sleep", "infinity"]))


def up(cache: Path, machines: int, command: list[str]) -> int:
    """Returns the exit status of the command."""
    tools.extend_path()
    if not sandbox.available():
        sys.exit(f"error: {sandbox.REQUIREMENT}")
    sandbox.enter()
    start = time.monotonic()
    print(f"Starting the cluster. Logs are in {cache / 'logs'}.")
    with VirtualCluster(cache, machines) as cluster:
        # For `deploy/kubelet.sh enter`.
        (sandbox.SCRATCH / "cluster-kubeconfig").symlink_to(cluster.kubeconfig.relative_to(sandbox.SCRATCH))
        print(f"The cluster is ready after {time.monotonic() - start:.0f} s.")
        process = subprocess.Popen(command)
        while process.poll() is None:
            cluster.check()
            time.sleep(1)
        return process.returncode


if __name__ == "__main__":
    main()
