"""Runs benchmarks, keeps the output of those that finish, and writes the results file."""

import hashlib
import html
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from .benchmarks import BENCHMARKS, REPORT, SALES_DAY, Benchmark

ROOT = Path(__file__).resolve().parents[3]
RESULTS = Path("benches/results/results.json")
MINUTES_MAX = 30
PROGRAMS = ("stoa", "stoa-bench")
BASELINES = ("redis-server", "valkey-server", "memcached")
FINISHED = "finished.json"


class RunError(Exception):
    """The run cannot start or has no complete results."""


def clean_commit(root: Path, pages: Iterable[Path]) -> str:
    """The current commit. Only what a run writes may differ from it, so that a later run can add to the results."""
    written = [f":!{path}" for path in (RESULTS.parent, *pages)]
    if changes := subprocess.check_output(["git", "status", "--porcelain", "--", *written], cwd=root, text=True):
        raise RunError(f"the results must belong to a commit. Commit or remove these changes:\n{changes}")
    return subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=root, text=True).strip()


def check_requirements(benchmarks: Sequence[Benchmark]) -> None:
    """Finds now what would otherwise fail or change a benchmark in the middle of the run."""
    problems = [f"{name} is not on the PATH" for name in BASELINES if not shutil.which(name)]
    if os.geteuid() != 0:
        problems.append("the benchmarks need root, for thread priorities and to drop the page cache")
    if subprocess.run([sys.executable, "-c", "import deltalake, duckdb, pandas, stoa"], capture_output=True).returncode:
        problems.append(f"{sys.executable} lacks pandas or the stoa package with its offline extra; set STOA_PYTHON")
    if SALES_DAY in benchmarks and not (ROOT / "target/packages/SHA256SUMS").exists():
        problems.append("target/packages has no release; build one with deploy/packaging/release")
    if problems:
        raise RunError("\n  ".join(["see docs/internals/benchmarking.md for what a run needs:", *problems]))


def build(target: Path) -> Path:
    """Builds one package at a time, because building them together changes the features of shared crates."""
    for package in PROGRAMS:
        if subprocess.run(["cargo", "build", "--release", "--locked", "--package", package], cwd=ROOT).returncode:
            raise RunError(f"{package} could not be built")
    return target / "release"


def describe_machine() -> dict[str, Any]:
    cpu = re.search(r"(?m)^model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "cpu": cpu[1] if cpu else platform.machine(),
        "cores": os.process_cpu_count(),
        "memory_gib": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 30,
        "kernel": platform.release(),
    } | {name: _version(name) for name in BASELINES}


def _version(program: str) -> str:
    found = re.search(r"\d+(\.\d+)+", subprocess.check_output([program, "--version"], text=True))
    return found[0] if found else "unknown"


class Run:
    """The benchmarks of one commit, machine and build. Each has a directory for its output and log."""

    def __init__(self, commit: str, machine: dict[str, Any], programs: Path, work: Path) -> None:
        self._programs = programs
        self._header = {"commit": commit, "machine": machine}
        identity = hashlib.sha256(json.dumps([self._header, platform.node()]).encode())
        for name in PROGRAMS:
            identity.update((programs / name).read_bytes())
        self.directory = work / f"{commit[:8]}-{identity.hexdigest()[:8]}"

    def discard(self, names: Iterable[str]) -> None:
        for name in names:
            (self.directory / name / FINISHED).unlink(missing_ok=True)

    def measure(self, benchmarks: Iterable[Benchmark], seconds_max: float = MINUTES_MAX * 60) -> list[str]:
        """Runs those that have not finished, even after a failure.

        Returns the failures of optional benchmarks. If another has failed, it raises them all instead.
        """
        deadline, failures, is_complete = time.monotonic() + seconds_max, [], True
        for benchmark in benchmarks:
            directory, needed = self.directory / benchmark.name, benchmark.optional_seconds
            if (directory / FINISHED).exists():
                _log(f"{benchmark.name}: has finished before")
            elif needed and time.monotonic() + needed > deadline:
                _log(f"{benchmark.name}: left out for lack of time. The same command adds it")
            else:
                _log(f"{benchmark.name}: {benchmark.command}")
                if not self._measure(benchmark, directory):
                    failures.append(f"{benchmark.name} failed; its output and log are in {directory}")
                    is_complete &= needed is not None
                    _log(failures[-1])
        if not is_complete:
            raise RunError("\n".join([*failures, "The same command repeats only what failed."]))
        return failures

    def publish(self, file: Path) -> None:
        """Writes the results file, and replaces the charts beside it."""
        names = [benchmark.name for benchmark in (*BENCHMARKS, SALES_DAY)]
        finished = [self.directory / name for name in names if (self.directory / name / FINISHED).exists()]
        benchmarks = {each.name: json.loads((each / FINISHED).read_text()) for each in finished}
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(self._header | {"benchmarks": benchmarks}, indent=1, ensure_ascii=False) + "\n")
        for chart in list(file.parent.glob("*.svg")):
            chart.unlink()
        for directory in finished:
            if (directory / REPORT).exists():
                self._draw_charts(directory)
            for chart in directory.glob("*.svg"):
                shutil.copy(chart, file.with_name(f"{directory.name}-{chart.name}"))

    def _measure(self, benchmark: Benchmark, directory: Path) -> bool:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        start = time.monotonic()
        status = self._execute(benchmark.command, directory)
        seconds = round(time.monotonic() - start)
        # A benchmark without a JSON report exits with status 1 if it misses a target.
        if status != 0 and not (status == 1 and " MISSED\n" in (directory / "stdout.txt").read_text()):
            return False
        text = (directory / benchmark.output).read_text()
        output: Any = json.loads(text) if text.startswith("{") else text.splitlines()
        if benchmark.output == REPORT:
            # The charts show these, which would be most of the file.
            del output["timelines"]
        partial = directory / f"{FINISHED}.partial"
        partial.write_text(json.dumps({"command": benchmark.command, "seconds": seconds, "output": output}))
        partial.rename(directory / FINISHED)
        return True

    def _execute(self, command: str, directory: Path) -> int:
        program, *arguments = shlex.split(command)
        if program == "python":
            words = [sys.executable, str(ROOT / arguments[0]), *arguments[1:]]
        else:
            words = [str(self._programs / program), *arguments]
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        # The user's value may be relative to another directory.
        environment["STOA_PYTHON"] = sys.executable
        with (directory / "stdout.txt").open("w") as out, (directory / "stderr.txt").open("w") as log:
            child = subprocess.Popen(words, cwd=directory, env=environment, stdout=out, stderr=log)
            try:
                return child.wait()
            finally:
                # If it were killed, it could not stop its servers.
                child.terminate()
                child.wait()

    def _draw_charts(self, directory: Path) -> None:
        command = [str(self._programs / "stoa-bench"), "report", REPORT, "--html", "report.html"]
        if subprocess.run(command, cwd=directory, stdout=subprocess.DEVNULL).returncode:
            raise RunError(f"the charts of {directory / REPORT} could not be drawn")
        page = (directory / "report.html").read_text()
        for svg, title in re.findall(r"(?s)<figure>\n(.*?)<figcaption>(.*?)</figcaption>", page):
            name = "-".join(re.findall(r"\w+", html.unescape(title).lower().removesuffix(" requests/s")))
            (directory / f"{name}.svg").write_text(svg)


def _log(message: str) -> None:
    print(time.strftime("%T"), message, flush=True)
