"""A client's connection settings: the cluster's addresses, and the caller's identity."""

import os
import sys
from dataclasses import asdict, dataclass, field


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
