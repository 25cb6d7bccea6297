"""The cluster, history, named training sets and backups that release 636266f1 wrote. See tests/fixtures/README.md."""

import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import stoa
from stoa._program import PROGRAM
from support import command, eventually

FIXTURE = Path(__file__).resolve().parents[2] / "tests/fixtures/636266f1.tar.zst"
# The cluster's metadata holds these addresses. No other test file uses them.
SEEDS = [f"127.9.7.{node}:7100" for node in (1, 2, 3)]
# The cluster and its backups record absolute locations. This one is valid wherever the fixture is unpacked.
HISTORY = "/proc/self/cwd/history"
BUYERS, DELETED, ERASED = range(20), 3, 7
LABELS = [(buyer, day) for buyer in BUYERS for day in (-5, 6, 20)]
# Tiers of day 2 that arrived after the training sets and the first backup. The second is only in the cluster's log.
LATE = {1: "archived", 2: "pending"}


def time_of(day: int) -> datetime:
    return datetime(2024, 1, 1, tzinfo=UTC) + timedelta(days=day)


def profile(buyer: int, day: int, late: dict[int, str]) -> dict[str, Any]:
    if buyer == ERASED or (buyer == DELETED and day >= 15):
        return {"tier": None, "score": None}
    if day < 1:
        return {"tier": "backfilled", "score": -1.0}
    return {"tier": late.get(buyer, f"t{buyer}"), "score": 100 + buyer if day >= 10 and buyer % 2 == 0 else buyer / 4}


def label(buyer: int, day: int) -> dict[str, Any]:
    return {"buyer_id": buyer, "at": time_of(day), "price": 0.5}


def training_row(buyer: int, day: int, late: dict[int, str]) -> dict[str, Any]:
    spend = None if buyer == ERASED else {-5: None, 6: buyer + 1, 20: 0}[day]
    total = None if spend is None else spend + 0.5
    return label(buyer, day) | profile(buyer, day, late) | {"spend": spend, "total": total}


@pytest.fixture(autouse=True)
def unpacked(here: Path) -> None:
    with pa.input_stream(FIXTURE, compression="zstd") as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
        archive.extractall(here, filter="data")


@contextmanager
def running(directory: Path) -> Iterator[stoa.Client]:
    """Runs the three nodes that a directory configures. They create new certificates."""
    certs = directory / "certs"
    with ExitStack() as stack:
        for config in directory.glob("node-*.yaml"):
            line = [str(PROGRAM), "node", "--end-with-stdin", "--config", config.name]
            stack.callback(stack.enter_context(subprocess.Popen(line, cwd=directory, stdin=subprocess.PIPE)).kill)
        eventually((certs / "client-admin.pem").exists)
        eventually(lambda: subprocess.call([PROGRAM, "list", "--seeds", SEEDS[0], "--certs", certs]) == 0)
        yield stack.enter_context(stoa.connect(SEEDS, certs=certs, principal="admin"))


def archive(client: stoa.Client, *options: str) -> None:
    command(client, "archive", "--once", "--name=fixture", f"--to={HISTORY}", *options)


def check_online(client: stoa.Client, late: dict[int, str]) -> None:
    assert client.plan("shop.yaml") == []
    rows = client.view("shop/profiles@1").get(list(BUYERS), max_age=0, timeout=60).to_arrow().to_pylist()
    assert rows == [profile(buyer, 20, late) for buyer in BUYERS]


def check_named_sets(client: stoa.Client) -> None:
    saved = [(one.name, one.rows, one.as_served) for one in client.training_sets()]
    assert saved == [("shop/january", len(LABELS), False), ("shop/served", len(BUYERS), True)]
    assert client.training_set("shop/january").to_arrow().to_pylist() == [training_row(*one, {}) for one in LABELS]
    served = client.training_set("shop/served").to_arrow().select(["tier", "score"])
    assert served.to_pylist() == [profile(buyer, 20, {}) for buyer in BUYERS]


def test_the_archiver_continues_and_named_training_sets_keep_their_rows() -> None:
    with running(Path("cluster")) as client:
        check_online(client, LATE)
        archive(client)
        check_named_sets(client)
        # This also fails if a table has a gap.
        latest = client.view("shop/all@1").training_set([label(*one) for one in LABELS], time="at", wait=False)
        assert latest.to_arrow().to_pylist() == [training_row(*one, LATE) for one in LABELS]


def test_the_backups_restore_rows_erasures_and_training_sets() -> None:
    Path("empty").mkdir()
    for config in Path("cluster").glob("node-*.yaml"):
        Path("empty", config.name).write_text(config.read_text().replace("636266f1", "00000002"))
    with running(Path("empty")) as client:
        command(client, "status", "--wait=60")
        command(client, "restore", "backup", "--backup=1")
        check_online(client, {})
        command(client, "restore", "backup", "--overwrite")
        client.group("shop/profile@1").write([{"buyer_id": ERASED, "at": time_of(1), "tier": "back", "score": 1.0}])
        check_online(client, LATE)
        archive(client, "--adopt=shop/profile@1", "--adopt=shop/orders@1")
        check_named_sets(client)
