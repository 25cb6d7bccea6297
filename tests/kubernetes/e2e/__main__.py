"""The command line. `deploy/e2e.sh` documents it and provides the programs."""

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

from kubernetes_cluster import sandbox, tools
from kubernetes_cluster.control_plane import ControlPlane
from kubernetes_cluster.kubelet import Kubelet

from . import steps, workload_pod
from .faults import FAULTS
from .scenario import LENIENT, STRICT, Scenario
from .steps.lifecycle import programs

STEPS = {step.__name__: step for step in steps.STANDALONE + steps.FULL}


def main() -> None:
    options = parse_options()
    if options.list:
        for title, entries in (("Steps (* with --short)", STEPS), ("Faults", FAULTS)):
            print(title)
            for name, step in entries.items():
                print(f"{'*' if step in steps.SHORT else ' '} {name:20} {step.__doc__}")
        return
    tools.extend_path()
    if not sandbox.available():
        sys.exit(f"error: {sandbox.REQUIREMENT}")
    if options.dry_run:
        print(*choose(options))
        return
    if missing := [name for name in ControlPlane.PROGRAMS if not shutil.which(name)]:
        sys.exit(f"error: cannot find {', '.join(missing)}")
    sandbox.enter()
    start, logs = time.monotonic(), Path(tempfile.mkdtemp(prefix="stoa-e2e-"))
    print(f"Seed {options.seed}. Logs are in {logs}, and are kept if the test fails.")
    with ControlPlane(logs) as plane, Kubelet(plane) as kubelet:
        run(options, plane, kubelet)
    shutil.rmtree(logs)
    print(f"Passed in {time.monotonic() - start:.0f} s")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="deploy/e2e.sh", add_help=False)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--inject", choices=FAULTS)
    parser.add_argument("--list", action="store_true")
    # Reports mistakes before the script spends minutes on building, and prints the namespaces.
    parser.add_argument("--dry-run", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.steps if name not in STEPS]:
        parser.error(f"unknown step {unknown[0]!r}; choose from {', '.join(STEPS)}")
    return options


def choose(options: argparse.Namespace) -> dict[str, list[steps.Step]]:
    """The steps of each release, by its namespace."""
    chosen = [step for name, step in STEPS.items() if name in options.steps]
    if options.inject:
        chosen.append(FAULTS[options.inject])
    elif not chosen:
        chosen = steps.SHORT if options.short else list(STEPS.values())
    releases = {step.__name__.replace("_", "-"): [step] for step in chosen if step in steps.STANDALONE}
    if shared := [step for step in chosen if step not in steps.STANDALONE]:
        releases["features"] = list(dict.fromkeys([STEPS["install"], *shared]))
    return releases


def run(options: argparse.Namespace, plane: ControlPlane, kubelet: Kubelet) -> None:
    plane.add_machine(workload_pod.MACHINE, "a", {"unschedulable": True})
    kubelet.add_image(workload_pod.IMAGE, {"workload": Path(os.environ["STOA_WORKLOAD_PROGRAM"])})
    kubelet.add_image("stoa:old", programs())
    for namespace, chosen in choose(options).items():
        scenario = Scenario(plane, kubelet, namespace, options.seed, LENIENT if options.short else STRICT)
        try:
            for step in chosen:
                scenario.run(step)
        except Exception:
            scenario.print_diagnosis()
            print(f"Failed with seed {options.seed}. Logs are in {plane.logs}.")
            raise
        scenario.print_summary()
        scenario.close()


if __name__ == "__main__":
    main()
