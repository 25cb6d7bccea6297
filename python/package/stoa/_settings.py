"""A client's connection settings: the cluster's addresses, and the caller's identity."""

import os
import re
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path

DEV_DIRECTORY = "stoa-data"


@dataclass(frozen=True)
class Settings:
    seeds: list[str]
    certs: str
    principal: str = "admin"
    zone: str = ""
    project: str = ""
    api_key: str | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)

    def environment(self) -> dict[str, str]:
        """The environment for the `stoa` binary.

        Other users can read a process's arguments, but not its environment.
        """
        own = {f"STOA_{name.upper()}": value for name, value in asdict(self).items()}
        own |= {"STOA_SEEDS": ",".join(self.seeds), "STOA_PYTHON": sys.executable}
        return {name: value for name, value in (os.environ | own).items() if value is not None}


def dev_cluster_settings(directory: Path) -> Settings | None:
    """The settings for the cluster that `stoa dev` has created in a directory, or None if there is none."""
    if not (directory / "made-by-stoa-dev").is_file():
        return None
    nodes = "\n".join(file.read_text() for file in sorted(directory.glob("node-*.yaml")))
    seeds, zones = (re.findall(rf"^{name}: *[\"']?([^\"'\s]+)", nodes, re.MULTILINE) for name in ("listen", "zone"))
    return Settings(seeds, str(directory.absolute() / "certs"), zone=zones[0]) if zones else None
