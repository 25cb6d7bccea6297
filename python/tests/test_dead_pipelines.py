"""Drift finds rare values that disappear, and loads of unchanged data do not meet a freshness target."""

import json
import subprocess
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import stoa
from stoa._load_job import LoadJob
from support import command, eventually
from test_drift import VECTOR, compare

ZEROS = np.zeros(48)
# For each type: a value that few rows have, and the value of all others.
RARE = {
    "flag": ("Bool", lambda _: True, False, "constant"),
    "valid": ("Bool", lambda _: False, True, "constant"),
    "refund": ("Float64", lambda n: 20.0 + n, 0.0, "zeroed"),
    "loss": ("Float64", lambda n: -1.0 - n, 0.0, "zeroed"),
    "half": ("Float32", lambda n: 0.5 + n % 9, 0.1, "constant"),
    "claims": ("Int64", lambda n: 1 + n % 3, 0, "zeroed"),
    "error_code": ("Int64", lambda n: 2**60 + 1 + n % 3, 2**60, "constant"),
    "fee": ("Decimal128(2)", lambda n: Decimal(n + 200) / 100, Decimal(1), "constant"),
    "banned_on": ("Date", lambda n: np.datetime64(19_000 + n, "D").item(), np.datetime64(0, "D").item(), "zeroed"),
    "note": ("String", lambda n: f"note {n}", "", "collapsed"),
    "tags": ("Array<String>", lambda n: [f"tag{n}"], [], "zeroed"),
    "scores": ("Array<Int64>", lambda n: [n + 1] * 2, [0, 0], "zeroed"),
    "vector": (VECTOR, lambda n: ZEROS + 1 + n, ZEROS, "zeroed"),
    "details": ("Json", lambda n: json.dumps({"n": n}), "{}", "constant"),
    "blob": ("Binary", lambda n: b"x" * (1 + n % 5), b"", "zeroed"),
    "ratio": ("Float64", float, np.nan, "non_finite"),
}
SPARSE = ("flag", "refund", "claims", "fee", "banned_on", "note", "tags", "details", "blob")
RARE |= {f"{name}_or_null": (*RARE[name][:2], None, "nulls") for name in SPARSE}
# Features with several usual values, and one that few rows have.
ENUMERATIONS = {
    "payment": ("String", ["card", "cash", "invoice"], "voucher"),
    "status": ("Int32", [1, 2, 5], 3),
    "channels": ("Array<String>", [["web"], ["app"], ["shop"]], ["fax"]),
}


def sample(random, rows, share):
    """Columns in which about this share of the rows has a rare value."""
    columns = {}
    for name, (kind, rare, usual, _) in RARE.items():
        values = [rare(n) if is_rare else usual for n, is_rare in enumerate(random.random(rows) < share)]
        # The first value gives a column of nulls its type.
        columns[name] = kind, np.array(values) if kind == VECTOR else pa.array([rare(0), *values])[1:]
    for name, (kind, usual, rare) in ENUMERATIONS.items():
        columns[name] = kind, [rare if draw < share else usual[int(draw * 1e6) % 3] for draw in random.random(rows)]
    return columns


def test_rare_values_that_disappear_are_drift(client):
    random = np.random.default_rng(0)
    found = compare(client, "dead", sample(random, 4_000, 0.01), sample(random, 4_000, 0))
    wanted = {name: cause for name, (*_, cause) in RARE.items()} | dict.fromkeys(ENUMERATIONS, "vanished")
    assert found == {name: ("major", cause) for name, cause in wanted.items()}


@pytest.mark.parametrize(
    ("seed", "keys", "rows", "share"),
    [
        (0, 2_000, 2_000, 0.01),
        *(
            pytest.param(seed, *case, marks=pytest.mark.full)
            for seed, case in enumerate([(4_000, 4_000, 0.003), (8_000, 300, 0.01), (300, 6_000, 0.04)], 1)
        ),
    ],
)
def test_resampled_rare_values_raise_no_alert(client, seed, keys, rows, share):
    random = np.random.default_rng(seed)
    found = compare(client, f"alive_{seed}", sample(random, keys, share), sample(random, rows, share))
    assert {name: of for name, of in found.items() if of[1] not in (None, "too_few_rows")} == {}


@pytest.mark.full
def test_a_larger_sample_decides_on_one_row_in_a_thousand(client):
    random, rows = np.random.default_rng(0), 30_000

    def flags(**shares):
        return {name: ("Bool", random.random(rows) < share) for name, share in shares.items()}

    alive = {f"alive{n}": 0.001 for n in range(20)}
    found = compare(client, "rarest", flags(dead=0.001, **alive), flags(dead=0, **alive))
    assert found == {"dead": ("major", "constant")} | dict.fromkeys(alive, ("none", None))


def health(client, group):
    try:
        return json.loads(command(client, "health", "--group", group.name, "--json"))
    except subprocess.CalledProcessError as unhealthy:
        return json.loads(unhealthy.output or '{"freshness": []}')


def await_age(client, group, holds):
    """Waits until the time that the freshness target is judged by satisfies a condition, and returns it."""
    times = []

    def is_reached():
        times[:] = [one["as_of_us"] for one in health(client, group)["freshness"]]
        return times and times[0] and holds(times[0])

    eventually(is_reached)
    return times[0]


@pytest.mark.full
@pytest.mark.parametrize(
    ("flags", "options"),
    [
        ({"changes": True}, {"ttl": "7d"}),
        *(
            pytest.param(*case, marks=pytest.mark.full)
            for case in [
                ({"changes": True}, {}),
                ({"changes": True, "on_bad": "skip"}, {"ttl": "7d"}),
                ({"replace": True}, {}),
                ({"replace": True}, {"ttl": "7d"}),
                ({}, {"ttl": "7d"}),
                ({"replace": True}, {"ttl": "7d", "history": True, "online": False}),
                ({"replace": True}, {"event_time": "at", "history": True, "online": False}),
            ]
        ),
    ],
)
def test_syncing_an_unchanged_table_does_not_make_it_fresh(client, define, here, flags, options):
    group, _ = define({"x": "Int64"}, freshness="1s", **options)

    def rows(ids, x):
        times = {"at": pa.array([x] * len(ids), pa.timestamp("us", "UTC"))} if "event_time" in options else {}
        return pa.table({"id": ids, "x": [x + n for n in ids], **times})

    def sync():
        group.write(here / "t", **flags)

    write_deltalake(here / "t", rows(range(50), 10**15))
    write_deltalake(here / "t", rows(range(50, 100), 10**15), mode="append")
    sync()
    first = await_age(client, group, lambda _: True)
    sync()
    await_age(client, group, lambda us: us == first)
    DeltaTable(here / "t").optimize.compact()
    sync()
    await_age(client, group, lambda us: us == first)
    write_deltalake(here / "t", rows(range(100), 10**15 + 1), mode="overwrite")
    sync()
    await_age(client, group, lambda us: us > first)


def write_in_parts(group, rows):
    with LoadJob(group, {}, input="parts", identity=str(rows)) as job:
        job.finish([job.token.write([rows], 0)])


@pytest.mark.full
@pytest.mark.parametrize(
    ("write", "options"),
    [(stoa.Group.write, {}), (write_in_parts, {}), (stoa.Group.write, {"ttl": "7d", "history": True, "online": False})],
    ids=["frame", "parts", "offline"],
)
def test_an_unchanged_frame_does_not_make_a_group_fresh(client, define, write, options):
    group, _ = define({"x": "Int64"}, freshness="1s", **options)
    write(group, {"id": range(1_500), "x": [1] * 1_500})
    first = await_age(client, group, lambda _: True)
    write(group, {"id": range(1_500), "x": [1] * 1_500})
    if group.online:
        eventually(lambda: "their input has not changed" in str(health(client, group).get("problems")))
    assert await_age(client, group, lambda _: True) == first
    write(group, {"id": range(1_500), "x": [2] * 1_500})
    await_age(client, group, lambda us: us > first)


@pytest.mark.full
def test_an_export_that_repeats_the_last_one_is_reported_with_its_cause(client, define, here):
    group, _ = define({"x": "Int64"}, freshness="1s", ttl="7d")
    for day, ids in enumerate([range(100), range(99, -1, -1)]):
        pq.write_table(pa.table({"id": ids, "x": ids}), here / f"{day}.parquet")
        command(client, "load", group.name, str(here / f"{day}.parquet"))
    eventually(lambda: "their input has not changed" in str(health(client, group).get("problems")))
    repeated = await_age(client, group, lambda _: True)
    # A few rows are a row write, whose values an application has computed anew.
    group.write({"id": range(100), "x": range(100)})
    await_age(client, group, lambda us: us > repeated)
