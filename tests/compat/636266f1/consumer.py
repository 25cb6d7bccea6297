"""A frozen application of release 636266f1. It starts a local cluster in the current directory."""

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pandas as pd
import stoa
from stoa.types import Float64, Int64

AT = datetime(2024, 1, 1, tzinfo=UTC)


def serve(client: stoa.Client) -> None:
    definitions = Path(__file__).with_name("shop.yaml")
    assert [change.action for change in client.plan(definitions)] == ["create"] * 5
    assert client.apply(definitions).defined == 5
    assert client.names("view") == ["shop/rank@1", "shop/revenue@1"]
    products, rank = client.group("shop/products@1"), client.view("shop/rank@1")
    changes = products.changes("start")

    frame = pd.DataFrame({"product_id": [1, 2], "at": AT, "title": ["Shirt", "Jeans"], "units": [412, None]})
    assert products.write(frame, progress=False).rows_written == 2
    answer = rank.get({"product_id": [1, 2, 3]}, max_age=0, timeout=30)
    assert answer.to_dict() == {"title": ["Shirt", "Jeans", None], "units": [412, None, None]}
    assert list(answer.status("units")) == ["present", "null", "not_found"]
    assert answer.to_numpy(["units"], missing=-1).tolist() == [[412], [-1], [-1]]
    assert answer.to_pandas(details=True)["units.event_time"][0] == AT
    revenue = client.view("shop/revenue@1").get_async([1], inputs={"price": 0.5}, max_age=0, timeout=30)
    assert asyncio.run(revenue).to_arrow().to_pylist() == [{"units": 412, "revenue": 206.0}]
    batch = next(change for change in changes if isinstance(change, stoa.ChangeBatch))
    assert batch.rows["title"][0].as_py() in ("Shirt", "Jeans")

    Path("more.csv").write_text("product_id,at,title,units\n3,2024-01-01,Scarf,97\n4,2024-01-01,Hat,many\n")
    try:
        products.write("more.csv")
        raise AssertionError("wrote an invalid row")
    except stoa.BadRows as error:
        assert [bad.row for bad in error.report.bad] == [3]
    report = products.write("more.csv", on_bad="skip")
    assert (report.rows_read, report.rows_written, report.rows_bad) == (2, 1, 1)
    products.delete([2])
    assert sorted(title for rows in products.scan() for title in rows["title"].to_pylist()) == ["Scarf", "Shirt"]

    client.drop("view", "shop/revenue@1")
    try:
        client.view("shop/missing@1")
        raise AssertionError("opened a view that does not exist")
    except stoa.NotFound as error:
        assert isinstance(error, stoa.StoaError)


def train_and_erase(client: stoa.Client) -> None:
    buyer = stoa.Entity("buyer", keys={"buyer_id": Int64})
    orders = stoa.FeatureGroup(
        "orders",
        project="sales",
        entity=buyer,
        event_time="at",
        history=True,
        features=[stoa.Feature("amount", Float64)],
        aggregates=[stoa.Aggregate("spend", "sum", of="amount", window="7d")],
    )
    share = stoa.OnDemandFeature("share", "amount / spend")
    spending = stoa.FeatureView("spending", project="sales", entities=[buyer], features=[orders], on_demand=[share])
    client.apply(stoa.Project("sales"), buyer, orders, spending)
    assert client.plan(stoa.to_yaml(orders)) == []

    late = datetime.now(UTC) - timedelta(hours=1)
    early, view = late - timedelta(hours=1), client.view(spending)
    client.group(orders).write({"buyer_id": [1, 1, 2], "at": [early, late, late], "amount": [3.0, 1.0, 5.0]})
    training = view.training_set({"buyer_id": [1, 1], "at": [early, late]}, time="at", name="first")
    assert training.to_pandas()[["spend", "share"]].values.tolist() == [[3.0, 1.0], [4.0, 0.25]]
    assert [(saved.name, saved.rows) for saved in client.training_sets()] == [("sales/first", 2)]
    assert client.training_set("sales/first").to_arrow() == training.to_arrow()
    assert client.group(orders).history.gaps == []
    client.drop_training_set("sales/first")

    receipt = client.forget("buyer", buyer_id=[2])
    assert (receipt.entity, receipt.groups, receipt.problems) == ("buyer", {"sales/orders@1": 1}, [])
    assert view.get([1, 2], max_age=0, timeout=30).to_dict()["spend"] == [4.0, None]


if __name__ == "__main__":
    local = stoa.local("stoa-data", fresh=True)
    with stoa.connect(local.seeds, certs=local.certs) as remote:
        serve(remote)
    train_and_erase(local)
    local.stop()
    print("ok")
