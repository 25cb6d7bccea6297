"""Runs the platform model. From tests/platform: python -m platform_model --seed 1 --count 10"""

import argparse
import os
import signal
import sys
import traceback
from pathlib import Path

from .checks import check, check_origins
from .registry import ACTIONS, parse
from .runner import THEMES, Runner, coverage, themes_of


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="the number of seeds")
    parser.add_argument("--actions", type=int, default=30, help="the number of actions for each seed")
    parser.add_argument("--themes", type=str.split, help=f"instead of the seed's choice among: {' '.join(THEMES)}")
    parser.add_argument("--without", type=str.split, default=[], help="themes and actions to leave out")
    parser.add_argument("--kafka", action="store_true", help="add a broker and workers; needs stoa-ingest on the PATH")
    parser.add_argument("--replay", type=parse, help="run these actions instead of drawing them")
    parser.add_argument("--shrink", action="store_true", help="minimize the actions of each failure")
    parser.add_argument("--patience", type=float, default=Runner.patience, help="seconds that errors and lag may last")
    parser.add_argument("--keep", type=Path, help="a directory for the logs of failed runs")
    parser.add_argument(
        "--origins-only",
        action="store_true",
        help="between actions, look only for values of another group, feature or key; shows what a failure leads to",
    )
    options = parser.parse_args()
    if unknown := {*(options.themes or []), *options.without} - {*THEMES, *ACTIONS, "kafka"}:
        parser.error(f"unknown themes or actions: {sorted(unknown)}")

    runner, runs = Runner(options.patience, options.keep, check_origins if options.origins_only else check), {}
    for seed in range(options.seed, options.seed + options.count):
        themes = themes_of(seed) if options.themes is None else options.themes
        themes = [theme for theme in themes if theme not in options.without] + ["kafka"] * options.kafka
        print(f"seed {seed}:", *themes, flush=True)
        if options.replay is None:
            run = runs[seed] = runner.generate(seed, options.actions, themes, options.without)
        else:
            run = runs[seed] = runner.replay(themes, options.replay)
        if run.failure:
            traceback.print_exception(run.failure, limit=-3, chain=False, file=sys.stdout)
        print(f"seed {seed} FAILED: {run}" if run.failure else f"seed {seed} passed", flush=True)
        if run.failure and options.shrink:
            print(f"seed {seed} shrunk: {runner.shrink(run)}", flush=True)
    if options.replay is None:
        print(coverage(runs.values()))
    failed = [seed for seed, run in runs.items() if run.failure]
    print(f"{len(failed)} of {len(runs)} seeds failed", *failed)
    return bool(failed)


if __name__ == "__main__":
    # A run must not connect to a cluster that the user's environment names.
    for name in [name for name in os.environ if name.startswith("STOA_")]:
        del os.environ[name]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
