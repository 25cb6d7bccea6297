"""The benchmarks of a run, in its order."""

import shlex
from dataclasses import dataclass, replace
from typing import Self

REPORT = "report.json"


@dataclass(frozen=True)
class Benchmark:
    name: str
    command: str
    """It runs in an empty directory."""
    tiny_options: str
    """Values that replace or add to the command's options in a smoke test."""
    output: str = "stdout.txt"
    """The file that has its results."""
    optional_seconds: int | None = None
    """If set, the benchmark is left out unless the run has this much time left."""

    def tiny(self) -> Self:
        words, options = shlex.split(self.command), shlex.split(self.tiny_options)
        for option, value in zip(options[::2], options[1::2], strict=True):
            if option in words:
                words[words.index(option) + 1] = value
            else:
                words += [option, value]
        return replace(self, command=shlex.join(words))


def targets(name: str, only: str) -> Benchmark:
    return Benchmark(name, f"stoa-bench targets --only {only} --json {REPORT}", "--scale 0.001", REPORT)


# Targets that share a cluster are one benchmark.
BENCHMARKS = (
    targets("reads-and-writes", "P1,P3,P4,P5,P7,P9"),
    targets("zones", "P2,P10,P11"),
    targets("failover", "P6"),
    targets("overload", "P13"),
    targets("workloads", "WORKLOADS"),
    Benchmark(
        "backup",
        "stoa-bench backup --rows 3000000 --seconds 5",
        "--rows 10000 --seconds 1",
        optional_seconds=100,
    ),
    Benchmark(
        "training",
        "python benches/python/training.py --labels 1000000 --rounds 3 --feast-labels 0 --no-scale --json",
        "--labels 1000 --rounds 1",
        optional_seconds=80,
    ),
    Benchmark(
        "http",
        "stoa-bench http --rows 1000000 --seconds 2 --repetitions 3 --json",
        "--rows 1000 --seconds 1 --repetitions 1",
        optional_seconds=80,
    ),
)
SALES_DAY = Benchmark("sales-day", "stoa-bench sales-day --out .", "--customers 10000 --minutes 1", "results.json")
