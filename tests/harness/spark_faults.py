"""Faults in the tasks of a Spark load. Executors import this module."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path


def split_into_parts_of(monkeypatch, rows):
    monkeypatch.setattr("stoa._spark.checked.PART_ROWS_MIN", rows)


def inject(monkeypatch, fault):
    """Each task that would call `write(part, tables)` calls `fault(write, part, tables)` instead."""
    from stoa._spark.checked import CheckedFrame

    original = CheckedFrame.map_parts
    monkeypatch.setattr(CheckedFrame, "map_parts", lambda self, write: original(self, partial(fault, write)))


def retries_and_twins(write, part, tables):
    """The first attempt fails, halfway or after all its work. The second runs twice at once, like a speculative task.

    Spark itself never starts a speculative attempt on the host of the original.
    """
    from pyspark import TaskContext

    tables = list(tables)
    if TaskContext.get().attemptNumber() == 0:
        write(part, tables if part % 2 else _interrupted(tables, _fail))
        _fail()
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(write, [part] * 2, [tables] * 2))[1]


def fail_part_1(write, part, tables):
    return write(part, _interrupted(tables, _fail) if part == 1 else tables)


def kill_during_part_1(marker, node, write, part, tables):
    """Kills a node and this task's executor, once."""

    def kill():
        with suppress(FileExistsError):
            marker.touch(exist_ok=False)
            # The parent of a Python worker is PySpark's daemon.
            executor = int(Path(f"/proc/{os.getppid()}/stat").read_text().rsplit(") ", 1)[1].split()[1])
            assert b"CoarseGrainedExecutorBackend" in Path(f"/proc/{executor}/cmdline").read_bytes()
            for process in (node, executor, os.getpid()):
                os.kill(process, signal.SIGKILL)

    return write(part, _interrupted(tables, kill) if part == 1 else tables)


def _interrupted(tables, interrupt):
    for table in tables:
        yield table[: len(table) // 2]
        interrupt()
        yield table[len(table) // 2 :]


def _fail():
    raise OSError("injected failure")
