"""How much memory this process may use."""

import os
from pathlib import Path


def available_bytes(root: Path = Path("/")) -> int:
    """The lowest of the machine's memory and the limits of the process's control groups and their ancestors."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            mount, names = "sys/fs/cgroup", ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            mount, names = "sys/fs/cgroup/memory", ["memory.limit_in_bytes"]
        else:
            continue
        # A container may see its own group as the root.
        group = Path(path.lstrip("/"))
        texts = (_read(root / mount / one / name) for one in (group, *group.parents) for name in names)
        limits += [int(text) for text in texts if text.isdigit()]
    return min(limits)


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:
        return ""
