"""The command line."""

import argparse
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
# The model counts every order in the one-day windows, and the record is checked in memory.
MINUTES_MAX = 240


@dataclass(frozen=True)
class Options:
    customers: int
    minutes: float
    reads: int
    orders: int
    labels: int
    seed: int
    nice: int
    inject: list[str]
    release: Path
    installed: Path | None
    out: Path


def parse() -> Options:
    parser = argparse.ArgumentParser(
        prog="stoa-bench sales-day",
        description="Rehearse a sales day on the whole platform, with faults, and check every value that is read.",
        epilog="Exit status: 1 if a step or a correctness check fails. Missed performance targets are only reported.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--customers", type=int, default=5_000_000, help="number of customers")
    add("--minutes", type=float, default=20, help="length of the day; a phase is extended until its work is done")
    add("--reads", type=int, default=200, help="peak reads per second, of both rankers together")
    add("--orders", type=int, default=20, help="peak orders per second")
    add("--labels", type=int, default=1_000_000, help="most rows in the training set")
    add("--seed", type=int, default=1, help="seed of the requests and orders")
    add("--nice", type=int, default=10, help="niceness of batch jobs, the archiver and S3; use 0 on a busy machine")
    add("--inject", action="append", default=[], choices=["wrong-value", "lost-write"], help="make the run fail")
    add("--release", type=_path, default=REPOSITORY / "target/packages", help="output of deploy/packaging/release")
    add("--installed", type=_path, help="output of deploy/packaging/install, instead of --release")
    add("--out", type=_path, default=REPOSITORY / "target/sales-day", help="directory for the results and logs")
    options = Options(**vars(parser.parse_args()))
    for name, least in {"customers": 10_000, "reads": 10, "orders": 10, "labels": 1_000}.items():
        if getattr(options, name) < least:
            parser.error(f"--{name} must be at least {least}")
    if not 1 <= options.minutes <= MINUTES_MAX:
        parser.error(f"--minutes must be from 1 to {MINUTES_MAX}")
    return options


def _path(text: str) -> Path:
    return Path(text).resolve()
