"""Compares a Spark write with a Parquet load of the same files, and the driver's memory with that for a tenth of them.

Each write has a new driver and two new executor processes. Their startup and one small write are not timed. Memory is
the peak resident size of the driver's Python process plus that of its JVM. Needs what batch_loads.py does, and pyspark.
"""

import argparse
import multiprocessing
import os
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pyspark
from pyspark.sql import SparkSession

import stoa
from batch_loads import Bench, cpu_seconds, parquet, write_inputs

RATE_MIN, MEMORY_MAX = 0.5, 1.2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    parts = [(parquet, given.rows), (spark, given.rows), (spark, given.rows // 10)]
    with tempfile.TemporaryDirectory() as directory:
        inputs = {rows: write_inputs(Path(tempfile.mkdtemp(dir=directory)), rows) for _, rows in parts[1:]}
        rounds = [[run(part, rows, inputs[rows]) for part, rows in parts] for _ in range(given.rounds)]
    medians = [list(map(statistics.median, zip(*runs, strict=True))) for runs in zip(*rounds, strict=True)]
    for (part, rows), (wall_s, cpu_s, *memory) in zip(parts, medians, strict=True):
        driver = ", driver: Python {:.0f} MiB, JVM {:.0f} MiB".format(*memory) if memory else ""
        print(f"{part.__name__:8} {rows:11,} rows {wall_s:7.2f} s, {cpu_s:7.2f} s of CPU{driver}")
    base, large, small = medians
    rate, growth = base[0] / large[0], sum(large[2:]) / sum(small[2:])
    print(f"spark: {rate:.2f} x as fast as parquet; target {RATE_MIN} x: {'met' if rate >= RATE_MIN else 'MISSED'}")
    print(f"driver memory: {growth:.2f} x; target {MEMORY_MAX} x: {'met' if growth <= MEMORY_MAX else 'MISSED'}")


def run(part: Callable[[Bench], tuple[float, ...]], rows: int, inputs: tuple[Path, Path]) -> tuple[float, ...]:
    with tempfile.TemporaryDirectory() as directory:
        client = stoa.local(directory)
        try:
            return part(Bench(client, rows, *inputs))
        finally:
            client.stop()


def spark(bench: Bench) -> tuple[float, ...]:
    with tempfile.TemporaryDirectory() as home, ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as driver:
        return driver.submit(drive, bench.group(), bench.parquet, bench.rows, home).result()


def drive(group: stoa.Group, files: Path, rows: int, home: str) -> tuple[float, ...]:
    """Returns the elapsed and CPU seconds, and the MiB of Python and the JVM."""
    # Executors write below SPARK_HOME.
    for name in ("bin", "jars"):
        Path(home, name).symlink_to(Path(pyspark.__file__).with_name(name))
    os.environ.update(SPARK_HOME=home, SPARK_SCALA_VERSION="2.13", SPARK_LOCAL_IP="127.0.0.1")
    os.environ.update(PYSPARK_PYTHON=sys.executable)
    settings = {"spark.ui.enabled": False, "spark.ui.showConsoleProgress": False}
    with SparkSession.builder.master("local-cluster[2,1,1024]").config(map=settings).getOrCreate() as session:
        frame = session.read.parquet(str(files))
        group.write(frame.where("id < 1000").repartition(2))
        cpu, wall = cpu_seconds(os.getppid()), time.perf_counter()
        report = group.write(frame)
        seconds = time.perf_counter() - wall, cpu_seconds(os.getppid()) - cpu
        assert report.rows_written == rows, report
        return *seconds, peak_mib(os.getpid()), peak_mib(session.sparkContext._gateway.proc.pid)


def peak_mib(process: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process}/status").read_text())[0]) / 1024


if __name__ == "__main__":
    main()
