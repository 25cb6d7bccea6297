"""Nodes on x86-64 and arm64 compute the same bits, and open each other's files. `.ci/nightly arm64` runs this."""

import json
import math
import os
import random
import re
import signal
import struct
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from itertools import product
from typing import Any

import pyarrow as pa
import pytest

from documents import CUSTOMER, group, project, view
from recovery_cluster import Cluster
from stoa._program import PROGRAM
from testbed import Testbed
from waiting import until

X86, ARM = str(PROGRAM), os.environ.get("STOA_TEST_ARM64", "")
BENCH = os.environ.get("STOA_TEST_BENCH", "")
pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(not (ARM and BENCH), reason="needs STOA_TEST_ARM64 and STOA_TEST_BENCH; see .ci/arm64"),
]

# An emulated node is slow. The small log limit makes replicas write snapshots.
CONFIG: dict[str, Any] = {
    "raft": {"heartbeat_ms": 1000, "election_ms_min": 4000, "election_ms_max": 6000},
    "log": {"segment_mib": 4, "replay_mib_max": 1},
}
KEYS = 400

NANS = struct.unpack("<3d", struct.pack("<3Q", 0x7FF8 << 48, 0xFFF8 << 48, 0x7FFA_BCDE << 32))
NOT_FINITE = [*NANS, math.inf, -math.inf]
# Zeros, subnormal numbers of all three widths, ties of float16, and its largest value.
HALVES = [0.0, -0.0, 5e-324, 1e-45, -1e-40, 2**-25, -(2**-24), 2**-14, 1 + 2**-11, 1 + 3 * 2**-11, 0.1, -65504.0]
SINGLES = [*HALVES, 3.4e38, -3.4e38, 2.0**24 + 1]
DOUBLES = [*SINGLES, sys.float_info.max, -sys.float_info.max, 1e200, -1e-310, 2.0**63, -(2.0**63), 1.0, -2.5, 1.005]
INTEGERS = [0, 1, -1, 7, -3, 2**53 + 1, 2**63 - 1, -(2**63)]

FIELDS = [{"name": "x", "type": "Float64"}, {"name": "y", "type": "Float32"}, {"name": "n", "type": "Int64"}]
AGGREGATES = [
    {"name": f"{function}_{of}", "function": function, "of": of, "window": "30d"}
    | ({"limit": 4} if function in ("last", "most_frequent", "distinct") else {})
    | ({"among": 50} if function == "most_frequent" else {})
    for function in ("count", "sum", "mean", "stddev", "min", "max", "last", "most_frequent", "distinct")
    for of in "xyn"
] + [{"name": "negative", "function": "sum", "of": "x", "window": "30d", "filter": "y < 0"}]
QUANTIZED = [
    {"name": "half", "type": "Float32", "storage": "float16"},
    {"name": "halves", "type": "FixedArray<Float32, 19>", "storage": "float16"},
    {"name": "scaled", "type": "FixedArray<Float32, 19>", "storage": "int8_scaled"},
    {"name": "padding", "type": "Binary"},
]
FEATURES = [f"shop/events.{one['name']}" for one in FIELDS + AGGREGATES]
FEATURES += [f"shop/vectors.{one['name']}" for one in QUANTIZED[:3]]

EXACT = [
    *(f"a {operator} b" for operator in ("+", "-", "*", "/", "%", "<", "=")),
    *(f"i {operator} j" for operator in ("+", "-", "*", "/", "%")),
    *(f"{name}(a)" for name in ("abs", "floor", "ceil", "round", "sqrt", "radians", "degrees")),
    *(f"{name}(a, b)" for name in ("least", "greatest", "coalesce", "nullif")),
    *(f"CAST({of} AS {to})" for of in "ai" for to in ("Int64", "Float32", "Float64", "Bool")),
    *(f"round({of}, {digits})" for of in "ai" for digits in (2, -1, 15)),
    *(f"{name}(u, v)" for name in ("dot", "list_cosine_similarity", "list_dot_product", "list_distance")),
    "-a",
    "a * b + a",
    "CAST((coalesce(a, 0.5) - 0.1) / 0.3 AS Float32)",
    "hash_bucket(s, 1000)",
    "upper(s) || i",
    "s < 'z'",
]
ROUNDED = [
    *(f"{name}(a)" for name in ("exp", "ln", "log10", "log1p", "sin", "cos", "tan", "asin", "acos", "atan")),
    "power(a, b)",
    "atan2(a, b)",
]


def start(cluster: Cluster, *programs: str) -> None:
    """Starts each node with its own program. The first one is also the CLI."""
    for node, program in zip(cluster.nodes, programs, strict=True):
        cluster.program = program
        cluster.start(node)
    cluster.program = programs[0]
    cluster.wait_until_healthy()


def fill(cluster: Cluster, seed: int) -> None:
    """Writes ordinary numbers to half of the keys, because one extreme value would hide all others in a sum."""
    rng, now = random.Random(seed), datetime.now(UTC)

    def number(key: int, odd: list[float]) -> float:
        return rng.choice(odd) if key % 2 else rng.gauss(0, 1) * 10 ** rng.randint(-4, 3)

    def vector(key: int, odd: list[float]) -> list[float]:
        some = rng.sample(odd, 3)
        return [number(key, some) for _ in range(19)]

    keys = list(range(KEYS))
    events = keys * 10
    tables = {
        "events": {
            "customer_id": events,
            "at": [now - timedelta(days=rng.uniform(0, 20)) for _ in events],
            "x": [number(key, DOUBLES + NOT_FINITE) for key in events],
            "y": pa.array([number(key, SINGLES + NOT_FINITE) for key in events], pa.float32()),
            "n": [rng.choice(INTEGERS) if key % 2 else rng.randrange(1000) for key in events],
        },
        "vectors": {
            "customer_id": keys,
            "at": [now] * KEYS,
            "half": pa.array([number(key, HALVES + NOT_FINITE) for key in keys], pa.float32()),
            "halves": pa.array([vector(key, HALVES + NOT_FINITE) for key in keys], pa.list_(pa.float32(), 19)),
            "scaled": pa.array([vector(key, SINGLES) for key in keys], pa.list_(pa.float32(), 19)),
            "padding": [rng.randbytes(8000) for _ in keys],
        },
    }
    with cluster.client() as client:
        for name, columns in tables.items():
            client.group(f"shop/{name}@1").write(pa.table(columns), progress=False)


def filled(testbed: Testbed, *programs: str) -> Cluster:
    cluster = testbed.cluster(start=False, **CONFIG)
    start(cluster, *programs)
    groups = group("shop/events", FIELDS, aggregates=AGGREGATES), group("shop/vectors", QUANTIZED)
    cluster.apply(project("shop"), CUSTOMER, *groups, view("shop/all", *FEATURES))
    fill(cluster, seed=1)
    return cluster


def bits(value: Any) -> Any:
    """Makes equality distinguish signed zeros and the payloads of NaNs."""
    if isinstance(value, dict):
        return {name: bits(item) for name, item in value.items()}
    if isinstance(value, list):
        return [bits(item) for item in value]
    return struct.pack(">d", value).hex() if isinstance(value, float) else value


def rows(cluster: Cluster, zone: str) -> list[dict[str, Any]]:
    """All values, as the node of one zone computes them from its replicas."""
    with cluster.client(zone=zone) as client:
        answer = client.view("shop/all@1").get({"customer_id": list(range(KEYS))}, max_age=0, timeout=60)
        found = answer.to_arrow().to_pylist()
    assert all(row["count_n"] >= 10 and row["scaled"] for row in found)
    return bits(found)


def digests(cluster: Cluster) -> dict[str, list[tuple[str, str]]]:
    """Waits until all replicas agree at one log position. Returns each partition's digests of feature groups."""

    def ask() -> dict[str, list[str]]:
        return json.loads(subprocess.run([BENCH, "digests"], env=cluster.env, stdout=subprocess.PIPE).stdout or "{}")

    found = until(ask, lambda found: found and all(of == [of[0]] * 3 for of in found.values()))
    # Number 0 covers the partition's time and sessions, which change without writes.
    groups = {partition: re.findall(r"\(([1-9]\d*)\)?, (\d+)\)", of[0]) for partition, of in found.items()}
    assert [len(of) for of in groups.values()] == [2] * cluster.partitions, found
    return groups


def test_replicas_agree_and_data_directories_move_between_architectures(testbed: Testbed) -> None:
    cluster = filled(testbed, X86, ARM, X86)
    # The metadata group is partition 1.
    for node in cluster.nodes:
        until(lambda node=node: list(cluster.dir.glob(f"node-{node}/snapshots/[2-9]/[1-9]*/manifest")))
    before, expected = digests(cluster), rows(cluster, "a")
    assert rows(cluster, "b") == expected

    cluster.kill(1, 2)
    cluster.kill(3, by=signal.SIGTERM)
    start(cluster, ARM, X86, ARM)
    assert digests(cluster) == before
    assert [rows(cluster, zone) for zone in "abc"] == [expected] * 3

    fill(cluster, seed=2)
    assert digests(cluster) != before
    assert rows(cluster, "a") == rows(cluster, "b") != expected


@pytest.mark.parametrize(("writer", "reader"), [(X86, ARM), (ARM, X86)], ids=["to_arm64", "to_x86_64"])
def test_a_backup_moves_between_architectures(testbed: Testbed, writer: str, reader: str) -> None:
    source = filled(testbed, writer, writer, writer)
    expected = rows(source, "a")
    source.must("backup", testbed.backups)
    source.kill()

    target = testbed.cluster(start=False, **CONFIG)
    start(target, reader, reader, reader)
    target.until_ok("restore", testbed.backups, "--dry-run")
    target.must("restore", testbed.backups)
    assert rows(target, "a") == expected


def test_expressions_are_equal_and_transcendental_functions_within_rounding(testbed: Testbed) -> None:
    cluster, rng = testbed.cluster(start=False, **CONFIG), random.Random(3)
    start(cluster, X86, ARM, X86)
    array = "FixedArray<Float32, 19>"
    types = {"a": "Float64", "b": "Float64", "i": "Int64", "j": "Int64", "s": "String", "u": array, "v": array}
    expressions = {f"e{number}": text for number, text in enumerate(EXACT + ROUNDED)}
    computed = view("shop/numbers") | {
        "inputs": [{"name": name, "type": kind} for name, kind in types.items()],
        "on_demand": [{"name": name, "expression": text} for name, text in expressions.items()],
    }
    cluster.apply(project("shop"), CUSTOMER, group("shop/numbers"), computed)

    pairs = list(product([*DOUBLES, "NaN", "inf", "-inf", None], repeat=2))
    pairs += [(rng.gauss(0, 1) * 10 ** rng.randint(-2, 3), rng.gauss(0, 3)) for _ in range(1000)]
    inputs: dict[str, list[Any]] = {"a": [a for a, _ in pairs], "b": [b for _, b in pairs]}
    inputs |= {name: rng.choices(INTEGERS, k=len(pairs)) for name in "ij"}
    inputs |= {name: [[rng.gauss(0, 1) for _ in range(19)] for _ in pairs] for name in "uv"}
    inputs["s"] = ["".join(rng.choices("aZ0ßéж😀", k=rng.randrange(40))) for _ in pairs]
    request = {"keys": {"customer_id": list(range(len(pairs)))}, "inputs": inputs}

    def evaluate(node: int) -> list[dict[str, Any]]:
        path = "/v1/views/shop/numbers@1/read"
        response = until(lambda: cluster.http(path, request, node=node), lambda r: r.status not in (404, 503))
        assert response.status == 200, response
        return [row["values"] for row in json.loads(response.body)["rows"]]

    on_x86, on_arm = evaluate(1), evaluate(2)
    for name, text in expressions.items():
        assert sum(row[name] is not None for row in on_x86) > 300, text
        for pair, ours, theirs in zip(pairs, on_x86, on_arm, strict=True):
            x86, arm = ours[name], theirs[name]
            is_close = text in ROUNDED and None not in (x86, arm) and abs(x86 - arm) <= 2 * math.ulp(x86)
            assert is_close or bits(x86) == bits(arm), f"{text} with (a, b) = {pair}: {x86} on x86-64, {arm} on arm64"
