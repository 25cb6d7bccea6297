"""The build backend for pip and uv: builds the `stoa` program, and then lets maturin build the wheel.

Both builds use one target directory, so the extension reuses the crates of the program. `build.rs` cannot do that,
because Cargo locks the target directory while a build script runs.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import maturin
from maturin import (
    build_editable,
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    get_requires_for_build_wheel,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

REPOSITORY = Path(__file__).resolve().parents[1]

os.environ["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"


def build_wheel(
    wheel_directory: str, config_settings: Mapping[str, Any] | None = None, metadata_directory: str | None = None
) -> str:
    # `build.rs` builds the program if maturin gets a `--target`, or has to install Rust first.
    arguments = maturin.get_maturin_pep517_args(config_settings)
    if shutil.which("cargo") and not any(argument.startswith("--target") for argument in arguments):
        os.environ["CARGO_TARGET_DIR"] = os.path.abspath(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target")
        if "STOA_PROGRAM" not in os.environ:
            os.environ["STOA_PROGRAM"] = build_program()
    return maturin.build_wheel(wheel_directory, config_settings, metadata_directory)


def build_program() -> str:
    """Builds the program and returns its path."""
    command = ["cargo", "build", "--release", "--locked", "--package=stoa", "--message-format=json-render-diagnostics"]
    messages = map(json.loads, subprocess.check_output(command, cwd=REPOSITORY).splitlines())
    return next(message["executable"] for message in messages if message.get("executable"))
