"""The command line."""

import argparse
import json
import os
import signal
import sys
from pathlib import Path

from constants import SourceError

from . import pages
from .benchmarks import BENCHMARKS, SALES_DAY
from .figure import VOID
from .run import MINUTES_MAX, RESULTS, ROOT, Run, RunError, build, check_requirements, clean_commit, describe_machine


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="benches/figures",
        description="Measure the figures of the manual, and write them into its pages.",
        epilog="Exit status: 1 if a benchmark fails or a figure of README or capacity.md is void, but not if a target "
        "is missed. STOA_PYTHON names a Python with a release build of the stoa package and its offline extra.",
    )
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("render", help=f"generate the pages from {RESULTS}")
    run = commands.add_parser(
        "run",
        help=f"run the benchmarks for up to {MINUTES_MAX} minutes, write {RESULTS}, and generate the pages",
        description="Benchmarks that have finished on this commit and machine are not run again.",
    )
    add = run.add_argument
    add("--programs", type=Path, metavar="DIR", help="use stoa and stoa-bench from here, instead of building them")
    add("--sales-day", action="store_true", help="add the sales day, which needs the release in target/packages")
    names = [benchmark.name for benchmark in (*BENCHMARKS, SALES_DAY)]
    add("--repeat", action="append", default=[], choices=names, help="discard the kept output of this benchmark")
    add("--smoke", action="store_true", help="test this command with tiny sizes, and write only below target")
    return parser.parse_args()


def measure(options: argparse.Namespace) -> tuple[Path, list[str]]:
    """Returns the directory that has the results file and gets the pages, and the failures of optional benchmarks."""
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    commit = "smoke" if options.smoke else clean_commit(ROOT, pages.PAGES)
    benchmarks = [*BENCHMARKS, SALES_DAY] if options.sales_day else list(BENCHMARKS)
    check_requirements(benchmarks)
    programs = options.programs.resolve() if options.programs else build(target)
    run = Run(commit, describe_machine(), programs, target / "figures")
    run.discard(options.repeat)
    failures = run.measure([benchmark.tiny() for benchmark in benchmarks] if options.smoke else benchmarks)
    out = run.directory / "smoke" if options.smoke else ROOT
    run.publish(out / RESULTS)
    return out, failures


def main() -> int:
    options = parse()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        out, problems = measure(options) if options.command == "run" else (ROOT, [])
        texts = pages.render(json.loads((out / RESULTS).read_text()), ROOT)
    except (OSError, RunError, SourceError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit("Interrupted. The same command continues the run.")
    for page, text in texts.items():
        (out / page).parent.mkdir(parents=True, exist_ok=True)
        (out / page).write_text(text)
        print(f"Wrote {out / page}")
    if out == ROOT and any(VOID in texts[page] for page in pages.BLOCKS):
        problems.append(f"a main figure is void. {pages.PERFORMANCE} says why; use `run --repeat` to measure it again")
    for problem in problems:
        print(f"error: {problem}", file=sys.stderr)
    return 1 if problems else 0


sys.exit(main())
