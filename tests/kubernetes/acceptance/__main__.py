"""The command line. `deploy/acceptance.sh` documents it and provides the workload."""

import argparse
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from e2e.release import CHART
from kubernetes_cluster import tools
from kubernetes_cluster.api import Json

from . import steps, user_values
from .faults import FAULTS
from .namespace import Namespace
from .pods import Pods
from .release import Release
from .scenario import Scenario

STEPS = {step.__name__: step for step in steps.ALL}


def main() -> None:
    options = parse_options()
    if options.list:
        for name, step in STEPS.items():
            print(f"{name:20} {step.__doc__}")
        print("Faults:", *FAULTS)
        return
    tools.extend_path()
    if missing := [name for name in ("kubectl", "helm") if not shutil.which(name)]:
        sys.exit(f"error: cannot find {', '.join(missing)}")
    try:
        namespace, values = prepare(options)
    except tools.CommandError as error:
        sys.exit(f"error: {error}")
    except EOFError, KeyboardInterrupt:
        sys.exit("\nNothing was changed.")
    # So that the namespace is also removed after these. Under `nohup`, the test continues instead.
    for number in (signal.SIGHUP, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    start = time.monotonic()
    print(f"Namespace {namespace.name}")
    run(options, namespace, values)
    print(f"Passed in {time.monotonic() - start:.0f} s")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="deploy/acceptance.sh", add_help=False)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--chart", type=Path, default=CHART)
    parser.add_argument("--values", type=Path, action="append", default=[])
    parser.add_argument("--yes", action="store_true")
    parser.add_argument("--inject", choices=FAULTS)
    parser.add_argument("--list", action="store_true")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.steps if name not in STEPS]:
        parser.error(f"unknown step {unknown[0]!r}; choose from {', '.join(STEPS)}")
    if not options.list:
        options.workload = Path(os.environ["STOA_WORKLOAD_PROGRAM"])
        if missing := [path for path in (options.chart, options.workload, *options.values) if not path.exists()]:
            parser.error(f"{missing[0]} does not exist")
        if not options.workload.read_bytes().startswith(b"\x7fELF"):
            parser.error(f"STOA_WORKLOAD_PROGRAM must run in the image, but {options.workload} is no Linux program")
    return options


def prepare(options: argparse.Namespace) -> tuple[Namespace, Json]:
    """Returns the namespace to create and the user's values. It sends no request before the user agrees."""
    context = tools.run("kubectl", "config", "view", "--output=jsonpath={.current-context}").strip()
    if not context:
        sys.exit("error: there is no current context; set KUBECONFIG, or run `kubectl config use-context`")
    namespace = Namespace(context)
    server = namespace.kubectl("config", "view", "--minify", "--output=jsonpath={.clusters[0].cluster.server}")
    values, ignored = user_values.select(user_values.read(options.values))
    nodes = Release(namespace, Pods(), options.chart, values).render("templates/nodes.yaml")
    print(f"The current context is {context}, at {server}.")
    print("The image is", *set(re.findall(r"(?m)^ *image: (.*)", nodes)))
    if ignored:
        print(f"The test ignores these values: {', '.join(ignored)}")
    if not options.yes:
        confirm(namespace)
    namespace.kubectl("get", "--raw=/version")
    return namespace, values


def confirm(namespace: Namespace) -> None:
    print(f"The test creates the namespace {namespace.name}, with seven volumes, and a ClusterRole with its binding.")
    print("It deletes them when it ends.")
    if not sys.stdin.isatty():
        sys.exit("error: there is no terminal to ask; pass --yes to use this context")
    if input("Continue? [y/N] ").strip().lower() not in ("y", "yes"):
        sys.exit("Nothing was changed.")


def run(options: argparse.Namespace, namespace: Namespace, values: Json) -> None:
    with tempfile.TemporaryDirectory() as directory:
        chart, names = options.chart, options.steps or list(STEPS)
        if fault := FAULTS.get(options.inject):
            chart, names = fault.inject(chart, Path(directory)), [*options.steps, fault.step]
        with namespace.created(), closing(Scenario(namespace, chart, values, options.workload)) as scenario:
            try:
                for name, step in STEPS.items():
                    if name in ("install", *names):
                        scenario.run(step)
            except Exception:
                scenario.print_diagnosis()
                raise
            assert scenario.workload
            print(scenario.workload.summary())


if __name__ == "__main__":
    main()
