"""The cluster, history, log, named set and backup that release 2ec62424 wrote. See tests/fixtures/README.md."""

import shutil
import statistics
import tarfile
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pytest

from support import command, local_cluster

FIXTURE = Path(__file__).resolve().parents[2] / "tests/fixtures/2ec62424.tar.zst"
START = datetime(2027, 1, 5, tzinfo=UTC)
# The first clicks leave their 365-day window, which has hops of 5 days, after this time. History is not affected.
WINDOW_END = START + timedelta(days=360)
ITEMS, SHOPPERS, CLICKS, ERASED = range(120), range(40), range(2400), 7
PRICES = [item / 2 for item in ITEMS]
COLORS = [("blue", "green", "red")[item % 3] for item in ITEMS]


def click(number):
    at = START + timedelta(minutes=number)
    return {"shopper_id": number % len(SHOPPERS), "at": at, "item_id": number % len(ITEMS)}


def shopper(number):
    if number == ERASED:
        return {"clicks": None, "recent": None, "note": None}
    items = [click(one)["item_id"] for one in CLICKS[number :: len(SHOPPERS)]]
    return {"clicks": len(items), "recent": items[:-4:-1], "note": f"n{number}"}


@pytest.fixture(autouse=True)
def unpacked(here):
    with pa.input_stream(FIXTURE, compression="zstd") as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
        archive.extractall(here, filter="data")
    # They expire, and the nodes create new ones.
    shutil.rmtree("stoa-data/certs")


def read(client, view, keys):
    return client.view(view).get(list(keys), max_age=0, timeout=60).to_arrow()


def check_online(client):
    assert read(client, "fifth/rank@1", ITEMS).to_pydict() == {"price": PRICES, "color": COLORS}
    fitted = read(client, "fifth/rank@2", ITEMS).to_pydict()
    mean, deviation = statistics.mean(PRICES), statistics.pstdev(PRICES)
    assert fitted["price_scaled"] == pytest.approx([(price - mean) / deviation for price in PRICES])
    assert fitted["color_one_hot"] == [[column == item % 3 for column in range(3)] for item in ITEMS]
    names = ["clicks", "recent", "note"] if datetime.now(UTC) < WINDOW_END else ["note"]
    found = read(client, "fifth/shopper@1", SHOPPERS).select(names).to_pylist()
    assert found == [{name: shopper(number)[name] for name in names} for number in SHOPPERS]
    assert [(one.name, one.rows) for one in client.training_sets()] == [("fifth/plain", len(ITEMS))]


def check_erased_click_is_refused(client):
    client.group("fifth/clicks@1").write([click(ERASED)])
    check_online(client)


def check_history(client):
    plain = client.training_set("fifth/plain").to_arrow()
    assert [plain[name].to_pylist() for name in ("item_id", "price", "color")] == [list(ITEMS), PRICES, COLORS]
    clicks = client.group("fifth/clicks@1").history.read().to_arrow().select(list(click(0))).sort_by("at")
    assert clicks.to_pylist() == [one for one in map(click, CLICKS) if one["shopper_id"] != ERASED]
    log = client.view("fifth/rank@1").log.read().to_arrow().select(["shopper_id", "item_id", "price", "score"])
    assert sorted(tuple(row.values()) for row in log.to_pylist()) == [
        (number, item, PRICES[item], item / 4) for number in range(10) if number != ERASED for item in range(5)
    ]


def test_the_cluster_keeps_its_data_and_finishes_the_purge():
    # They still have the erased values.
    logs = list(Path("stoa-data").glob("node-*/wal/*.wal"))
    with local_cluster("stoa-data") as client:
        check_history(client)
        check_online(client)
        assert "fifth/plain" in command(client, "describe", "fifth/rank@2")

        # The nodes may have finished it by themselves.
        client.purge_erasures(timeout=120)
        assert [(one.entity, one.state) for one in client.erasures()] == [("shopper", "complete")]
        assert len(logs) == 3 and not any(log.exists() for log in logs)
        check_erased_click_is_refused(client)
        check_history(client)

        # Without `event_time`, the later write wins.
        client.group("fifth/notes@1").write({"shopper_id": [1], "note": ["later"]})
        assert read(client, "fifth/shopper@1", [1])["note"].to_pylist() == ["later"]


def test_the_backup_restores_the_rows_and_the_erasure():
    with local_cluster("empty") as client:
        command(client, "restore", "backup")
        check_erased_click_is_refused(client)
