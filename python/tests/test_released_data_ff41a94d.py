"""The cluster, history, named training set and backup that release ff41a94d wrote. See tests/fixtures/README.md."""

import tarfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import stoa
from support import command, local_cluster

FIXTURE = Path(__file__).resolve().parents[2] / "tests/fixtures/ff41a94d.tar.zst"
START = datetime(2027, 1, 1, tzinfo=UTC)
# The first orders leave the 365-day window of `spend` after this time. Training sets are not affected.
WINDOW_END = START + timedelta(days=364)
ITEMS, BUYERS, BRANDS, ORDERS = 200, 100, 7, 3000
# A replacing load kept the first 150 items and doubled their prices.
CURRENT_PRICES = [2 * item if item < 150 else None for item in range(ITEMS)]
PREVIOUS_PRICES = list(range(ITEMS))
# The labels of the named training set are one day after START, and there is one order per minute.
ORDERS_BEFORE_LABELS = 24 * 60


def order(number: int) -> dict[str, Any]:
    keys = {"buyer_id": number % BUYERS, "brand_id": number % BRANDS}
    return keys | {"at": START + timedelta(minutes=number), "order_id": number, "amount": number % 97 / 4}


def spend(item: int, buyer: int, orders: int = ORDERS) -> float:
    """The buyer's spend on the item's brand, within the first `orders` orders."""
    return sum(one["amount"] for one in map(order, range(buyer, orders, BUYERS)) if one["brand_id"] == item % BRANDS)


@pytest.fixture(autouse=True)
def unpacked(here: Path) -> None:
    with pa.input_stream(FIXTURE, compression="zstd") as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
        archive.extractall(here, filter="data")


def check_online(client: stoa.Client, prices: list[Any]) -> None:
    # Every item, and then every buyer's row for every brand.
    pairs = [(item, item % BUYERS) for item in range(ITEMS)]
    pairs += [(item, buyer) for item in range(BRANDS) for buyer in range(BUYERS)]
    keys = {"item_id": [item for item, _ in pairs], "buyer_id": [buyer for _, buyer in pairs]}
    found = client.view("fourth/rank@1").get(keys, max_age=0, timeout=60).to_dict()
    assert list(found) == ["price", "spend"]
    assert found["price"] == [prices[item] for item, _ in pairs]
    if datetime.now(UTC) < WINDOW_END:
        assert found["spend"] == [None if prices[item] is None else spend(item, buyer) for item, buyer in pairs]
    assert not client.group("fourth/surveys@1").online
    assert [(one.name, one.rows) for one in client.training_sets()] == [("fourth/first", ITEMS)]


def check_history(client: stoa.Client) -> None:
    orders = client.group("fourth/orders@1").history.read().to_arrow()
    assert orders.sort_by("order_id").to_pylist() == [order(number) for number in range(ORDERS)]
    labels = {"buyer_id": list(range(BUYERS)), "at": [START + timedelta(days=1)] * BUYERS}
    surveys = client.view("fourth/surveys@1").training_set(labels, time="at").to_arrow()
    assert surveys["score"].to_pylist() == [buyer % 5 for buyer in range(BUYERS)]


def check_named_set(client: stoa.Client) -> None:
    found = client.training_set("fourth/first").to_arrow()
    assert found["item_id"].to_pylist() == list(range(ITEMS))
    # The labels predate the replacement, so they still find the items that it removed.
    assert found["price"].to_pylist() == CURRENT_PRICES[:150] + PREVIOUS_PRICES[150:]
    assert found["spend"].to_pylist() == [spend(item, item % BUYERS, ORDERS_BEFORE_LABELS) for item in range(ITEMS)]
    [saved] = client.training_sets()
    assert Path(saved.location) == Path("stoa-data/stoa-history/_training_sets/fourth/first").absolute()


def test_the_cluster_keeps_its_rows_history_and_previous_generation() -> None:
    with local_cluster("stoa-data") as client:
        check_named_set(client)
        check_online(client, CURRENT_PRICES)
        items = client.group("fourth/items@1")
        assert [(load.mode, load.counts["written"]) for load in items.loads()] == [("replace", 150)]
        check_history(client)

        assert items.rollback("previous").rows == ITEMS
        check_online(client, PREVIOUS_PRICES)


def test_the_backup_restores_rows_and_training_sets() -> None:
    with local_cluster("empty") as client:
        command(client, "restore", "backup")
        check_online(client, CURRENT_PRICES)
