"""The stand-in for a container image: chosen programs over the host's system directories."""

import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from .runtime import Mount
from .sandbox import SCRATCH

_SYSTEM = ("/bin", "/lib", "/lib64", "/usr", "/etc/alternatives", "/etc/ld.so.cache", "/etc/ssl/certs")
_DEVICES = ("/dev/null", "/dev/random", "/dev/urandom", "/dev/zero")


def image_mounts(programs: Mapping[str, Path | str], host_paths: Sequence[Path]) -> list[Mount]:
    directory = Path(tempfile.mkdtemp(prefix="image-", dir=SCRATCH))
    directory.chmod(0o755)
    sources = {path: path for path in (*_SYSTEM, *_DEVICES, *map(str, host_paths)) if Path(path).exists()}
    sources["/usr/local/bin"] = str(directory)
    for name, program in programs.items():
        # A copy, so that rebuilding the program does not affect a running test.
        (directory / name).write_bytes(program.read_bytes() if isinstance(program, Path) else program.encode())
        (directory / name).chmod(0o755)
    return [Mount(source=source, target=target, read_only=True) for target, source in sources.items()]
