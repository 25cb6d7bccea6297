"""Runs the day, checks it and reports the results."""

import json
import os
import shutil
import tempfile
import time
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

from . import checks, feature_log, shop, timeline
from .checks import Check
from .day import Day
from .deployment import Deployment
from .figures import Figures
from .options import Options


def rehearse(options: Options, installed: Path) -> bool:
    """Returns whether all correctness checks passed."""
    out = options.out
    out.mkdir(parents=True, exist_ok=True)
    for name in ("results.json", "timeline.svg"):
        (out / name).unlink(missing_ok=True)
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=out)))
        stack.callback(keep_logs, work, out)
        deployment = Deployment(installed, work, options.nice, stack)
        record = Day(options, deployment, stack).run()

        print(time.strftime("%T"), "Checking", flush=True)
        figures = Figures(record)
        print_phases(figures)
        reads, values = shown(checks.reads(record)), shown(checks.values(record))
        failed_writes = record.failed_write_times.tolist()
        errors = {"Failed reads": reads.times, "Wrong reads": values.times, "Failed writes": failed_writes}
        timeline.draw(out / "timeline.svg", record, figures, errors)
        writes = shown(checks.writes(record, deployment.client))
        replicas = shown(checks.replicas(deployment.nodes.digests))
        training = shown(checks.training(record, deployment.client, options.labels))
        logged = deployment.client.view(shop.VIEW).log.read(progress=False).to_arrow().to_pandas()
        log = shown(feature_log.compare(logged, record.recordings, record.model))
        dropped = sum(recording.dropped_log_rows for recording in record.recordings)
        print(f"      The loggers dropped {dropped:,} rows")
        deployment.nodes.must("backup", "verify", deployment.backups)

        outcomes = reads, values, writes, replicas, training, log
        passed = all(check.passed() for check in outcomes)
        results = {
            "passed": passed,
            "version": deployment.nodes.must("--version"),
            "machine": json.loads(os.environ["STOA_BENCH_MACHINE"]),
            "options": {name: value for name, value in asdict(options).items() if not isinstance(value, Path)},
            "orders": len(record.model.orders),
            "duplicates": record.duplicates,
            "failed_writes": len(failed_writes),
            "dropped_log_rows": dropped,
            "checks": [asdict(check) for check in outcomes],
            "phases": [asdict(phase) | {"missed": phase.missed()} for phase in figures.phases],
        }
        (out / "results.json").write_text(json.dumps(results, indent=2) + "\n")
    return passed


def print_phases(figures: Figures) -> None:
    rankers = (f"{name} p50 / p99, ms" for name in figures.latency)
    table = [["Phase", "Seconds", "Reads/s", *rankers, "Freshness p99, ms", "Node MiB / allowed", "Missed targets"]]
    table.append(["---"] * len(table[0]))
    table += [
        [
            phase.name,
            f"{phase.seconds:.0f}",
            f"{phase.reads_per_second:.0f}",
            *(f"{phase.read_p50_ms[name]:.1f} / {p99:.1f}" for name, p99 in phase.read_p99_ms.items()),
            f"{phase.freshness_p99_ms:.0f}",
            f"{phase.memory_mib:.0f} / {phase.memory_allowed_mib:.0f}",
            ", ".join(phase.missed()) or "None",
        ]
        for phase in figures.phases
    ]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for row in table:
        print("|", " | ".join(map(str.ljust, row, widths, strict=True)), "|")


def shown(check: Check) -> Check:
    counts = f"{check.failed:,} of {check.checked:,} failed"
    counts += f"; {check.concurrent:,} differ by a concurrent change" if check.concurrent else ""
    print(
        f"{'PASS' if check.passed() else 'FAIL'}  {check.name}: {counts}", *check.examples, sep="\n      ", flush=True
    )
    return check


def keep_logs(work: Path, out: Path) -> None:
    for log in (*work.glob("*.log"), *work.glob("*/*.log")):
        shutil.copy(log, out)
    print(f"Results and logs are in {out}")
