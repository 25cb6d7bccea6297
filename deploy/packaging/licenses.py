"""Prints the licenses of the third-party code and data in the programs and the Python extension.

Fails on a license that is not accepted, or whose text cannot be found.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

Crate = dict[str, Any]

REPOSITORY = Path(__file__).resolve().parents[2]
SHIPPED = {"Cargo.toml": ["stoa", "stoa-controller", "stoa-python"], "connectors/kafka/Cargo.toml": ["stoa-ingest"]}
# One list of licenses serves the releases of both architectures.
TARGETS = ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"]
ACCEPTED = {
    "Apache-2.0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "MPL-2.0",
    "Unicode-3.0",
    "Zlib",
}
LICENSE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# Parts of bundled C libraries that are not compiled, and the GPL that zstd offers as an alternative.
NOT_APPLICABLE = re.compile(r"/(contrib|debian|packaging|perl)/|^zstd/COPYING$")
INTRODUCTION = """Third-party licenses

Stoa's programs and Python extension include the components below, unmodified.
The source code of each crate is at https://crates.io/crates/NAME/VERSION."""


def main() -> None:
    crates = [crate for manifest, names in SHIPPED.items() for crate in linked_crates(manifest, names)]
    apache = read(REPOSITORY / "LICENSE").partition("END OF TERMS AND CONDITIONS")[0]
    components: dict[str, set[str]] = defaultdict(set)
    components[apache].add("The Rust standard library (MIT OR Apache-2.0)")
    components[demo_data_notice()].add("The data of `stoa demo`")
    for crate in crates:
        expression = crate["license"] or "none"
        title = f"{crate['name']} {crate['version']} ({expression})"
        if not permits(expression, ACCEPTED):
            sys.exit(f"error: {title} has a license that is not in ACCEPTED in {__file__}")
        texts = license_texts(crate, crates)
        if not texts and not permits(expression, {"Apache-2.0"}):
            sys.exit(f"error: {title} has no license file")
        for name, text in (texts or {"Apache-2.0": apache}).items():
            components[text].add(f"{title}: {name}")
    print(INTRODUCTION)
    for titles, text in sorted((sorted(titles), text) for text, titles in components.items()):
        print("", "=" * 80, *titles, "-" * 80, text, sep="\n")


def linked_crates(manifest: str, names: list[str]) -> list[Crate]:
    def cargo(*arguments: str) -> str:
        command = ["cargo", *arguments, "--quiet", "--locked", "--manifest-path", manifest]
        return subprocess.check_output(command, cwd=REPOSITORY, text=True)

    selection = [*(f"--package={name}" for name in names), *(f"--target={target}" for target in TARGETS)]
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", *selection)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    platforms = (f"--filter-platform={target}" for target in TARGETS)
    crates = json.loads(cargo("metadata", "--format-version=1", *platforms))["packages"]
    # A build dependency such as openssl-src holds C code that is linked.
    return [
        crate
        for crate in crates
        if crate["source"] and ((crate["name"], crate["version"]) in linked or crate["name"].endswith("-src"))
    ]


def permits(expression: str, licenses: set[str]) -> bool:
    """Whether complying with `licenses` satisfies an SPDX expression."""
    while group := re.search(r"\(([^()]*)\)", expression):
        expression = expression.replace(group[0], min(licenses) if permits(group[1], licenses) else "none")
    choices = re.split(" OR |/", expression)
    return any(all(name.strip(" +") in licenses for name in choice.split(" AND ")) for choice in choices)


def license_texts(crate: Crate, crates: list[Crate]) -> dict[str, str]:
    """By path. A crate that is published without its license gets those of the other crates of its repository."""
    texts = license_files(crate)
    if crate["repository"] and all("/" in path for path in texts):
        for sibling in crates:
            if sibling["repository"] == crate["repository"]:
                texts = license_files(sibling) | texts
    return texts


def license_files(crate: Crate) -> dict[str, str]:
    root = Path(crate["manifest_path"]).parent
    paths = [path for path in root.rglob("*") if LICENSE_FILE.match(path.name) and path.is_file()]
    names = [str(path.relative_to(root)) for path in paths]
    return {name: read(root / name) for name in names if not NOT_APPLICABLE.search(name)}


def demo_data_notice() -> str:
    page = read(REPOSITORY / "examples/demo/data/SOURCE.md")
    origin = page.split("\n\n")[1]
    return origin + "\n\n" + page[page.index("> MIT License") :]


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")


if __name__ == "__main__":
    main()
