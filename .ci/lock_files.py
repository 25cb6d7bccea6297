"""Fails if a separate workspace locks another version of a dependency than the root workspace does."""

import re
import sys
import tomllib
from pathlib import Path


def versions(workspace: str) -> dict[tuple[str, str], str]:
    """The locked versions, by package and semver-compatible range."""
    packages = tomllib.loads(Path(workspace, "Cargo.lock").read_text())["package"]
    return {(p["name"], re.findall(r"^(?:0\.)*\d+", p["version"])[0]): p["version"] for p in packages}


root = versions(".")
fixes = [
    f"cargo update --manifest-path {workspace}/Cargo.toml {key[0]}@{version} --precise {root[key]}"
    for workspace in ("connectors/kafka", "tests/fuzz")
    for key, version in versions(workspace).items()
    if root.get(key, version) != version
]
if fixes:
    sys.exit("\n".join(["The lock files disagree. Run these commands until this check passes:", *fixes]))
