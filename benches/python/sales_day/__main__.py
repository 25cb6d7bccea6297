"""Installs the release and runs the rehearsal with its interpreter. Until then, only the standard library is used."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from .options import REPOSITORY, parse

HARNESS_PACKAGES = ("confluent-kafka", "matplotlib", "pytest")


def main() -> int:
    options = parse()
    installed = options.installed or install(options.release)
    if Path(sys.prefix).resolve() != (installed / "python").resolve():
        python = f"{installed}/python/bin/python"
        os.execv(python, [python, "-m", "sales_day", *sys.argv[1:], f"--installed={installed}"])

    from .rehearsal import rehearse

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    return 0 if rehearse(options, installed) else 1


def install(release: Path) -> Path:
    if not (release / "SHA256SUMS").exists():
        sys.exit(f"{release} has no release; build one with deploy/packaging/release")
    installed = REPOSITORY / "target/sales-day-release"
    shutil.rmtree(installed, ignore_errors=True)
    pins = [f"--constraint={REPOSITORY}/python/{name}.txt" for name in ("requirements", "requirements-full")]
    subprocess.run([REPOSITORY / "deploy/packaging/install", release, installed, *pins, *HARNESS_PACKAGES], check=True)
    return installed


sys.exit(main())
