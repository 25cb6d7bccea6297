"""A frozen application of release ff41a94d. It starts a local cluster in the current directory."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import stoa
from stoa.types import Float64, Int64

AT = datetime(2024, 1, 1, tzinfo=UTC)


def serve(client: stoa.Client) -> None:
    client.apply(Path(__file__).with_name("shop.yaml"))
    products, orders, rank = client.group("shop/products@1"), client.group("shop/orders@1"), client.view("shop/rank@1")

    def read(*keys: int | None) -> dict[str, list[object]]:
        return rank.get({"product_id": list(keys)}, max_age=0, timeout=30).to_dict()

    with products.buffered_writer(linger=0.01) as writer:
        writer.write_row({"product_id": 1, "at": AT, "title": "Shirt", "units": 412, "brand_id": 7})
        writer.flush()
        assert writer.take_failed() == []
    for order, amount in [(1, 2.5), (2, 4.0), (1, 2.5)]:
        orders.write([{"brand_id": 7, "at": AT, "order_id": order, "amount": amount}])
    assert read(1, None) == {"units": [412, None], "revenue": [6.5, None]}

    jeans = {"product_id": 2, "at": AT, "title": "Jeans", "units": 97, "brand_id": 7}
    try:
        products.write([jeans | {"units": -1}])
        raise AssertionError("wrote a row that fails a check")
    except stoa.BadRows:
        pass

    products.write([jeans], replace=True)
    assert read(1, 2)["units"] == [None, 97]
    assert ("replace", "finished") in [(load.mode, load.outcome) for load in products.loads()]
    assert products.rollback("previous").rows == 1
    assert read(1, 2)["units"] == [412, None]


def train(client: stoa.Client) -> None:
    buyer = stoa.Entity("buyer", keys={"buyer_id": Int64})
    orders = stoa.FeatureGroup(
        "orders",
        project="sales",
        entity=buyer,
        event_time="at",
        event_id=stoa.EventId("order_id"),
        history=True,
        features=[stoa.Feature("order_id", Int64), stoa.Feature("amount", Float64)],
        aggregates=[stoa.Aggregate("spend", "sum", of="amount", window="7d")],
        checks=[stoa.Check("positive", "amount > 0")],
    )
    spending = stoa.FeatureView("spending", project="sales", entities=[buyer], features=[orders["spend"]])
    client.apply(stoa.Project("sales"), buyer, orders, spending)

    late = datetime.now(UTC) - timedelta(hours=1)
    group = client.group(orders)
    group.write({"buyer_id": [1, 1], "at": [late - timedelta(hours=1), late], "order_id": [1, 2], "amount": [3.0, 1.0]})
    assert group.online
    assert sorted(group.history.read().to_arrow()["amount"].to_pylist()) == [1.0, 3.0]
    training = client.view(spending).training_set({"buyer_id": [1], "at": [late]}, time="at", strictly_before=True)
    assert training.to_arrow()["spend"].to_pylist() == [3.0]


if __name__ == "__main__":
    local = stoa.local("stoa-data", fresh=True)
    serve(local)
    train(local)
    local.stop()
    print("ok")
