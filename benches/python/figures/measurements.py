"""Gives each figure of the results file the name that the templates use."""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from constants import SourceError

from .figure import TIMES, Figure, Table, Target, Value, Values
from .outputs import Json, MissingFigureError, Report, printed_target, search

CLIENT_IS_BUSY = "the client had its core"
# The last point of a latency curve is at this share of the peak. See `CURVE_PERCENT` in benches/src/targets/reads.rs.
CURVE_END = 0.9
MIB, GIB = 1 << 20, 1 << 30


def values(results: Json) -> Values:
    benchmarks = results["benchmarks"]
    found: Values = {f"machine.{name}": str(value) for name, value in results["machine"].items()}
    steal = [each["output"]["machine"]["taken_by_the_host"] for name, each in benchmarks.items() if name in REPORTS]
    found["machine.steal"] = f"{max(float(text.split()[0]) for text in steal):g}%"
    for name, benchmark in benchmarks.items():
        try:
            if name in REPORTS:
                report = Report(benchmark["output"])
                for section in REPORTS[name]:
                    found |= _within(section.__name__, section(report))
                report.check_all_targets_were_read()
            else:
                found |= _within(OTHERS[name].__name__, OTHERS[name](benchmark["output"]))
        except MissingFigureError as error:
            raise SourceError(f"{name}: {error}\nIf it failed, use `benches/figures run --repeat {name}`.") from None
    return found


def _within(prefix: str, found: Values) -> Values:
    return {f"{prefix}.{name}": value for name, value in found.items()}


def reads(report: Report) -> Values:
    cpu = report.target("P1", "server CPU vs. a TLS echo", "CPU time per read")
    node_us, _ = report.sides("P1", "server CPU vs. a TLS echo")
    found: Values = {
        "cpu_us": Figure(node_us, "µs", cpu.subject, void=cpu.void),
        "cpu_vs_echo": cpu,
        "vs_copy": report.target("P9", "vs. a copy", "the cost of a row lookup"),
        "vs_small_table": report.target("P9", "vs. a small table", "the cost of a row lookup"),
    }
    for key, name in {"hashes": "Redis HMGET", "valkey": "Valkey MGET", "memcached": "memcached"}.items():
        ratio = report.target("P1", name, f"reads compared with {name}")
        found |= _within(key, _comparison(ratio, *report.sides("P1", name)))
    stoa, redis, void = _redis_mget(report)
    ratio = Figure(stoa / redis, TIMES, "reads compared with Redis MGET", void=void)
    return found | _within("redis", _comparison(ratio, stoa, redis))


def _redis_mget(report: Report) -> tuple[float, float, str | None]:
    """This comparison has no target, so it is only a note. A void one has no rates, but the latency curves do."""
    [note] = search(report.notes("P1"), r"^(.*Redis MGET.*)$")
    if void := note.partition(" is void: ")[2]:
        stoa, redis = (report.curve(name)[-1]["rate"] / CURVE_END for name in ("Stoa", "Redis MGET"))
        return stoa, redis, void
    redis, stoa = map(float, search([note], r"(\d+) requests/s; Stoa serves (\d+)"))
    return stoa, redis, None


def _comparison(ratio: Figure, stoa: float, baseline: float) -> Values:
    """If Stoa's client is the bottleneck, the node is at least as fast as measured."""
    is_client_bound = (ratio.void or "").startswith(CLIENT_IS_BUSY)
    of_stoa = Figure(stoa, "", ratio.subject, void=ratio.void, is_lower_bound=is_client_bound)
    return {"stoa": of_stoa, "baseline": Figure(baseline), "ratio": ratio}


def writes(report: Report) -> Values:
    found: Values = {}
    for key, rows, callers in [("one", 1, 64), ("hundred", 100, 32), ("thousand", 1000, 16)]:
        name = f"{rows}-row writes, "
        shared, separate, redis = (
            report.run(name + writer)
            for writer in (
                f"{callers} callers of one client",
                f"{callers} independent clients",
                f"Redis SET on {callers} connections",
            )
        )
        writer = "buffered" if rows == 1 else f"{callers} callers of one client"
        ratio = report.target("P4", name + writer, "buffered writes" if rows == 1 else f"writes of {rows:,} rows")
        runs = {"shared": shared, "separate": separate, "redis": redis}
        runs |= {"buffered": report.run(name + writer)} if rows == 1 else {}
        for column, run in runs.items():
            found[f"{key}.{column}"] = Figure(run["rows_per_s"], "", ratio.subject, void=run["void"] or ratio.void)
        found[f"{key}.ratio"] = ratio
    found["one.unbuffered_ratio"] = Figure(_number(found["one.shared"]) / _number(found["one.redis"]), TIMES)
    found["sustained"] = Figure(float(*report.note("P4", r"two full rewrites, at (\d+) rows/s")), "rows/s")
    found["amplification"] = report.target("P4", "write amplification", "write amplification")
    return found


def _number(value: Value) -> float:
    assert isinstance(value, Figure)
    return value.value


def during_writes(report: Report) -> Values:
    subject = "read latency during writes"
    read_rate, write_rate = report.note("P5", r"End to end: (\d+) reads/s of one node beside (\d+) rows/s")
    ratio = report.target("P5", "end to end", subject)
    return {
        "read_rate": Figure(float(read_rate)),
        "write_rate": Figure(float(write_rate)),
        "p99": Figure(report.sides("P5", "end to end")[0] / 1000, "ms", subject, void=ratio.void),
        "ratio": ratio,
        "ratio_in_process": report.target("P5", "in process", subject),
    }


def restart(report: Report) -> Values:
    has_timed_out = any(note.startswith("warm page cache: not right within") for note in report.notes("P7"))
    return {"time": replace(report.target("P7", "warm page cache", "restart time"), is_lower_bound=has_timed_out)}


def memory(report: Report) -> Values:
    line = r"(-?\d+) bytes per row plus (-?\d+) MiB"
    loaded, _, rewritten, fixed = report.note("P3", rf"{line} after its load, and {line} after sustained writes")
    return {
        "partition": report.target("P3", "bytes of a row", "memory per row"),
        "loaded": Figure(loaded, "bytes"),
        "rewritten": Figure(rewritten, "bytes"),
        "fixed": Figure(fixed, "MiB"),
    }


def capacity(report: Report) -> Values:
    """The measured terms of the example in templates/figures/capacity.md.in, and the results that depend on them."""
    rows, rows_written, keys_per_zone, rows_per_read, nodes = 200e6, 20_000, 2e6, 100, 3
    found = memory(report)
    row_bytes = round(max(_number(found["loaded"]), _number(found["rewritten"]), 1))
    machine_gib = rows * row_bytes / GIB / 0.56
    keys_per_core = _redis_mget(report)[0] * rows_per_read / 2
    key_bytes = round(report.note("P1", r"its response (\d+)")[0] / rows_per_read)
    batched_us, single_us = (
        report.run(name)["more"]["server_us_per_row"] / nodes
        for name in ("100-row writes, 32 independent clients", "1-row writes, 64 independent clients")
    )
    return {
        "row_bytes": Figure(row_bytes),
        "row_gib": Figure(rows * row_bytes / GIB),
        "machine_gib": Figure(machine_gib),
        "node_gib": Figure(1 << math.ceil(machine_gib).bit_length()),
        "keys_per_core": Figure(keys_per_core),
        "read_cores": Figure(math.ceil(keys_per_zone / keys_per_core)),
        "batched_us": Figure(batched_us),
        "single_us": Figure(single_us),
        "write_cores": Figure(math.ceil(rows_written * batched_us / 1e6)),
        "key_bytes": Figure(key_bytes),
        "gbit_per_s": Figure(keys_per_zone * key_bytes * 8 / 1e9),
    }


def zones(report: Report) -> Values:
    rate, failed = report.note("P2", r"^Target run, (\d+) requests/s .*?; (\d+) failed;")
    rolling_failed, rolling_reads, rolling_rate = report.note("P11", r"^(\d+) of (\d+) calls, (\d+) a second")
    p99 = report.target("P2", "p99 before the failure", "read p99 over three zones")
    found: Values = {
        "rate": Figure(float(rate)),
        "p99": p99,
        "on_time": report.target("P2", "complete within 10 ms, whole run", "read latency when a zone fails"),
        "failed": Figure(failed),
        "visible": report.target("P10", "p99", "the time until a write is readable"),
        "rolling.complete": report.target("P11", "calls complete", "reads during restarts"),
        "rolling.failed": Figure(rolling_failed),
        "rolling.reads": Figure(rolling_reads),
        "rolling.rate": Figure(rolling_rate),
    }
    # The target is relative to an echo if that allows more than the absolute one.
    if p99.unit == TIMES:
        stoa_ms, _ = report.sides("P2", "p99 before the failure")
        found |= {"p99": replace(p99, value=stoa_ms, unit="ms", target=None), "p99_vs_echo": p99}
    return found


def failover(report: Report) -> Values:
    return {
        "killed": report.target("P6", "by kill -9, the longest", "failover time"),
        "frozen": report.target("P6", "by silence, the longest", "failover time"),
        "failed_reads": report.target("P6", "local reads that failed", "reads during a failover"),
    }


def overload(report: Report) -> Values:
    columns = {
        "bursts": ("goodput in turns", "goodput under overload"),
        "sustained": ("goodput of the long run", "goodput under overload"),
        "p99": ("p99 of what is answered", "latency under overload"),
        "recovery": ("all are answered again after", "recovery from overload"),
    }
    return {
        f"{key}_{times}.{column}": report.target("P13", f"{times} x, {sender}: {name}", subject)
        for key, sender in {"client": "the client", "frames": "bare frames"}.items()
        for times in (3, 10)
        for column, (name, subject) in columns.items()
    }


def workloads(report: Report) -> Values:
    names = {
        "1 row": "batch of 1",
        "100 rows": "batch of 100",
        "1,000 rows": "batch of 1000",
        "100 rows of 500 features": "wide",
        "100 embeddings of 128 floats": "embeddings",
        "The demo's ranking view": "ranking",
        "YCSB A, 50% durable writes": "YCSB A, 50 % reads",
        "YCSB B, 5% durable writes": "YCSB B, 95 % reads",
    }
    rows: list[list[Figure | str]] = []
    for label, name in names.items():
        run = report.run(name)
        node_us, client = (run["more"][key] for key in ("nearest_node_us_per_request", "client_share_of_core"))
        numbers = [run["rate"], round(client * 100), node_us, run["p50_us"] / 1000, run["p99_us"] / 1000]
        rows.append([label, *(Figure(number, "", f"the workload `{name}`", void=run["void"]) for number in numbers)])
    header = ["Workload", "Peak requests/s", "Client's core busy, %", "Node CPU per request, µs", "p50, ms", "p99, ms"]
    return {"table": Table(header, rows)}


def backup(lines: list[str]) -> Values:
    memory_subject, latency = "the memory of backups and restores", "read latency during backups"
    targets = {
        "rate": ("backup rate / load rate", TIMES, "backup speed"),
        "restore_rate": ("restore rate / load rate", TIMES, "restore speed"),
        "incremental_size": ("incremental size, % of full", "%", "the size of incremental backups"),
        "p99": ("backup read p99 ratio", TIMES, latency),
        "incremental_p99": ("incremental read p99 ratio", TIMES, latency),
        "restore_p99": ("restore read p99 ratio", TIMES, "read latency during restores"),
    }
    found: Values = {key: printed_target(lines, *target) for key, target in targets.items()}
    peaks = [
        printed_target(lines, f"{name} peak MiB", "MiB", memory_subject)
        for name in ("backup", "incremental", "restore")
    ]
    failed = printed_target(lines, "failed reads", "", "reads during backups and restores")
    return found | {
        "rows": Figure(int(*search(lines, r"^options .*\brows: (\d+)"))),
        "load_rate": Figure(float(*search(lines, r"^load +\S+ +(\d+) ")), "rows/s"),
        "row_bytes": Figure(float(*search(lines, r"^size .*\((\S+) per row\)")), "bytes"),
        "memory": max(peaks, key=lambda peak: peak.value),
        "failed_reads": replace(failed, value=round(failed.value)),
    }


def training(output: Json) -> Values:
    speed = output["to_duckdb"]
    stoa = output[f"stoa_{speed['labels']}"]
    return {
        "labels": Figure(speed["labels"]),
        "time": Figure(stoa["seconds"], "s"),
        "memory": Figure(stoa["peak_gib"], "GiB"),
        "vs_duckdb": Figure(speed["ratio"], TIMES, "training set speed", Target(">=", speed["bar"], speed["holds"])),
    }


def http(output: Json) -> Values:
    found: Values = {"rows": Figure(output["options"]["rows"])}
    for name in ("native", "arrow", "json"):
        found[f"{name}.rate"] = Figure(output[name]["requests_per_s"])
        found[f"{name}.cpu_us"] = Figure(round(output[name]["server_us"]))
    for key, name, sign, subject in [
        ("vs_echo", "arrow_to_echo", ">=", "HTTP throughput"),
        ("flood", "abuse", "<=", "read latency during an HTTP flood"),
    ]:
        result = output[name]
        found[key] = Figure(result["ratio"], TIMES, subject, Target(sign, result["bar"], result["holds"]))
    return found


def sales_day(output: Json) -> Values:
    """The output names the missed targets, but not their limits. The table has only cells, which do not show those."""

    def judged(phase: Json, name: str, value: float) -> Figure:
        target = Target("<", math.inf, name not in phase["missed"])
        return Figure(value, "", f"{name} on the sales day", target)

    clients = list(output["phases"][0]["read_p99_ms"])
    phases: list[list[Figure | str]] = [
        [
            phase["name"],
            Figure(round(phase["reads_per_second"])),
            *(judged(phase, f"{client} p99", phase["read_p99_ms"][client]) for client in clients),
            judged(phase, "freshness", phase["freshness_p99_ms"]),
            judged(phase, "memory", phase["memory_mib"]),
            Figure(phase["memory_allowed_mib"]),
        ]
        for phase in output["phases"]
    ]
    latencies = [f"{name} p99, ms" for name in (*clients, "Freshness")]
    checks = [[check["name"], Figure(check["checked"]), Figure(check["failed"])] for check in output["checks"]]
    return {
        "customers": Figure(output["options"]["customers"]),
        "orders": Figure(output["options"]["orders"]),
        "failed_writes": Figure(output["failed_writes"]),
        "dropped_log_rows": Figure(output["dropped_log_rows"]),
        "phases": Table(["Phase", "Reads/s", *latencies, "Node memory, MiB", "Allowed, MiB"], phases),
        "checks": Table(["Check", "Checked", "Failed"], checks),
    }


# The functions that read each benchmark's output. A function's name is the first part of its figures' names.
REPORTS: dict[str, list[Callable[[Report], Values]]] = {
    "reads-and-writes": [reads, during_writes, writes, restart, memory, capacity],
    "zones": [zones],
    "failover": [failover],
    "overload": [overload],
    "workloads": [workloads],
}
OTHERS: dict[str, Callable[[Any], Values]] = {
    "backup": backup,
    "training": training,
    "http": http,
    "sales-day": sales_day,
}
