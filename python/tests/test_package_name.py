"""`stoa` on PyPI is an unrelated package, and `feast-stoa` is not ours there either. Nothing may install them."""

import json
import os
import re
import subprocess
import sys
import tomllib
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
VERSION = tomllib.loads((ROOT / "python/pyproject.toml").read_text())["project"]["version"]
PUBLIC_VERSION = VERSION.partition("+")[0]
PLUGIN = str(ROOT / "python/feast-stoa")

NAME = r"(?<![\w./-])(?:feast[-_])?stoa(?![\w/-]|\.\w)"
PINNED = re.compile(rf"(?<![\w-])stoa(\[[\w,]+\])?(=={re.escape(VERSION)}| @ )")
BY_NAME = re.compile(
    rf"\b(?:pip[3x]?|uv|poetry|pdm)\b[^`#\n]*\b(?:install|add|download|wheel)\b[^`#&;\n]*{NAME}"
    rf"|{NAME}(?:\[(?:offline|polars)|\s*[=~><]=\s*\d)"
)


def unsafe_requirements(text: str) -> list[str]:
    lines = (line for line in text.replace("\\\n", " ").split("\n") if "stoa" in line)
    return [match for line in lines for match in BY_NAME.findall(PINNED.sub("", line))]


def tracked_text_files() -> list[Path]:
    listed = subprocess.run(["git", "grep", "-Ilz", "stoa"], cwd=ROOT, capture_output=True, text=True)
    if listed.returncode != 0 and os.environ.get("CI") != "true":
        pytest.skip("needs a git checkout")
    assert listed.returncode == 0, listed.stderr
    return [ROOT / name for name in listed.stdout.split("\0")[:-1] if not name.endswith(Path(__file__).name)]


def dependencies(path: Path) -> list[str]:
    if path.name == "pyproject.toml":
        project = tomllib.loads(path.read_text()).get("project", {})
        return sum(project.get("optional-dependencies", {}).values(), project.get("dependencies", []))
    return path.read_text().splitlines() if path.name.startswith("requirements") else []


def write_wheel(directory: Path, name: str, version: str) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{name}-{version}-py3-none-any.whl"
    info = f"{name}-{version}.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    return path


@pytest.fixture
def index(tmp_path: Path) -> Path:
    """An index of empty packages, in which `stoa` has both our public version and a higher one."""
    for name, versions in {"stoa": [PUBLIC_VERSION, "99.0"], "feast": ["0.69.0"]}.items():
        directory = tmp_path / "index" / name
        wheels = [write_wheel(directory, name, version).name for version in versions]
        (directory / "index.html").write_text("".join(f'<a href="{wheel}">{wheel}</a>' for wheel in wheels))
    return tmp_path / "index"


def resolve(index: Path, *arguments: str) -> str | None:
    """Returns the version of `stoa` that pip would install, or None if it finds none."""
    command = [sys.executable, "-m", "pip", "--isolated", "--disable-pip-version-check", "install", "--quiet"]
    command += ["--dry-run", "--ignore-installed", "--no-build-isolation", "--report=-", "--index-url", index.as_uri()]
    environment = {**os.environ, "PIP_CONFIG_FILE": os.devnull}
    pip = subprocess.run([*command, *arguments], env=environment, capture_output=True, text=True)
    if "No matching distribution found for stoa" in pip.stderr:
        return None
    assert pip.returncode == 0, pip.stderr
    packages = [item["metadata"] for item in json.loads(pip.stdout)["install"]]
    return next(str(package["version"]) for package in packages if package["name"] == "stoa")


def test_no_file_installs_either_package_by_name() -> None:
    found = []
    for path in tracked_text_files():
        texts = [path.read_text(errors="replace"), *(f"pip install {line}" for line in dependencies(path))]
        found += [f"{path.relative_to(ROOT)}: {match}" for text in texts for match in unsafe_requirements(text)]
    assert found == []


@pytest.mark.parametrize(
    "text", ["pip install -U \\\n numpy stoa", "Run uv add feast-stoa.", "needs `stoa[offline]`", '"stoa==0.1.0"']
)
def test_the_scan_finds_an_unsafe_instruction(text: str) -> None:
    assert unsafe_requirements(text)


@pytest.mark.full
def test_the_plugin_never_selects_the_package_on_the_index(index: Path, tmp_path: Path) -> None:
    assert resolve(index, "stoa") == "99.0"
    assert resolve(index, PLUGIN) is None
    assert resolve(index, str(write_wheel(tmp_path, "stoa", VERSION)), PLUGIN) == VERSION


def test_the_built_package_has_the_version_of_the_crate_and_a_label() -> None:
    import stoa

    assert metadata.version("stoa") == VERSION == f"{stoa.__version__}+featurestore"
