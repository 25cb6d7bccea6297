"""Orders with line items and duplicates equal plain SQL, online and in training, through kills and a rebuild.

STOA_TEST_RECORDS sets the number of orders.
"""

import json
import os
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import duckdb
import pytest

import documents
from node_processes import stop
from waiting import until

ORDERS = int(os.environ.get("STOA_TEST_RECORDS", 20_000))
CUSTOMERS, PRODUCTS = ORDERS // 10, ORDERS // 50
PATIENCE = 240 + ORDERS // 1000
DAY_MS = 86_400_000
KEYS = {"customers": "customer_id", "products": "product_id"}
# Each aggregate, and the same in SQL. All orders are within the window.
AGGREGATES = {
    "lines": ({"function": "count"}, "count(*)"),
    "revenue": ({"function": "sum", "of": "amount"}, "sum(amount)"),
    "bulk": ({"function": "count", "filter": "qty > 2"}, "count(*) FILTER (qty > 2)"),
    "spread": ({"function": "stddev", "of": "amount"}, "stddev_samp(amount)"),
    "units": ({"function": "sum", "of": "qty", "window": "lifetime"}, "sum(qty)"),
    "largest": ({"function": "max", "of": "amount"}, "max(amount)"),
}
INITIAL = list(AGGREGATES)[:-1]


def generate(path):
    """Writes 20 days of records. The best seller has more line items than a key remembers IDs."""
    rng, start, lines = random.Random(1), int(time.time()) * 1000 - 21 * DAY_MS, []
    for order in range(ORDERS):
        items = [
            {"product_id": int(PRODUCTS * rng.random() ** 2), "qty": rng.randint(1, 4), "price": rng.randrange(9999)}
            for _ in range(rng.randint(1, 3))
        ]
        at = start + order * 20 * DAY_MS // ORDERS - rng.randrange(60_000)
        record = {"order_id": order, "customer_id": rng.randrange(CUSTOMERS), "ms": at, "items": items}
        lines.append(json.dumps(record | {"type": "order"}))
        if rng.random() < 0.02:
            lines.append(json.dumps(record | {"type": "quote", "order_id": ORDERS + order}))
        if rng.random() < 0.05:
            lines.append(rng.choice(lines[-1000:]))
    path.write_text("\n".join(lines))
    return lines


def group(name, aggregates):
    return documents.group(
        f"shop/{name}",
        [{"name": field, "type": "Int64"} for field in ("order_id", "line", "qty", "amount")],
        entity=name[:-1],
        event_time={"column": "ms", "unit": "ms"},
        event_id=["order_id", "line"],
        history=True,
        aggregates=[{"name": each, "window": "30d"} | AGGREGATES[each][0] for each in aggregates],
    )


def source(name):
    return {
        **{"kind": "source", "project": "shop", "name": name, "group": f"shop/{name}@1"},
        **{"topic": "orders", "format": "json", "filter": "type = 'order'", "explode": "items"},
        "computed": {"line": "$index", "amount": "items.price * items.qty"},
    }


def define_lines(sql, path):
    sql.execute(f"""
        CREATE OR REPLACE TABLE lines AS
        SELECT DISTINCT customer_id, item.product_id, ms, order_id, line, item.qty, item.price * item.qty AS amount
        FROM (SELECT *, unnest(items) AS item, generate_subscripts(items, 1) - 1 AS line FROM read_json('{path}'))
        WHERE type = 'order'""")


def assert_equal(sql, found, expected, keys, aggregates):
    same = [f"f.{name} IS NOT DISTINCT FROM e.{name}" for name in aggregates if name != "spread"]
    same.append("abs(coalesce(f.spread, -1) - coalesce(e.spread, -1)) < 1e-6")
    query = f"FROM {found} f FULL JOIN ({expected}) e USING ({keys})"
    wrong = sql.sql(f"{query} WHERE NOT ({' AND '.join(same)})")
    assert not len(wrong), wrong
    assert len(sql.sql(query)) > PRODUCTS / 2


def check_online(cluster, sql, name, aggregates):
    path, key = cluster.dir / "dump.parquet", KEYS[name]
    cluster.must("dump", f"shop/{name}@1", path, "--overwrite")
    columns = ", ".join(f"{AGGREGATES[each][1]} AS {each}" for each in aggregates)
    assert_equal(sql, f"'{path}'", f"SELECT {key}, {columns} FROM lines GROUP BY 1", key, aggregates)


def check_training(cluster, sql, name, aggregates):
    view, key = f"shop/{name}_{len(aggregates)}", KEYS[name]
    cluster.apply(documents.view(view, *(f"shop/{name}.{each}" for each in aggregates)) | {"entities": [name[:-1]]})
    columns = ", ".join(f"{AGGREGATES[each][1]} OVER so_far AS {each}" for each in aggregates)
    sql.execute(f"""
        CREATE OR REPLACE TABLE expected AS
        SELECT DISTINCT ON ({key}, ms) {key}, epoch_ms(ms + 1) AT TIME ZONE 'UTC' AS t, {columns} FROM lines
        WINDOW so_far AS (PARTITION BY {key} ORDER BY ms) QUALIFY order_id % 20 = 0""")
    labels = sql.sql(f"SELECT {key}, t FROM expected").to_arrow_table()
    sql.register("trained", cluster.client().view(f"{view}@1").training_set(labels, time="t").to_arrow())
    assert_equal(sql, "trained", "FROM expected", f"{key}, t", aggregates)


@pytest.mark.full
@pytest.mark.timeout(5 * PATIENCE)
def test_orders_count_once_through_kills_a_backfill_and_a_rebuild(testbed, cluster):
    kafka, sql, path, began = testbed.kafka(), duckdb.connect(), testbed.dir / "orders.jsonl", time.monotonic()
    cluster.env["STOA_INGEST_PROGRAM"] = shutil.which("stoa-ingest")
    brokers = "--brokers", kafka.address
    records = generate(path)
    tenths = [records[len(records) * n // 10 : len(records) * (n + 1) // 10] for n in range(10)]
    kafka.create("orders", partitions=4)
    product = {"kind": "entity", "name": "product", "keys": [{"name": "product_id", "type": "Int64"}]}
    groups = [group(name, INITIAL) for name in KEYS]
    cluster.apply(documents.project("shop"), documents.CUSTOMER, product, *groups, *map(source, KEYS))
    starts = {"worker": lambda: cluster.spawn("ingest", "ingest", *brokers), "archiver": cluster.archiver}
    running = {name: start() for name, start in starts.items()}

    def restart(name):
        stop(running[name])
        running[name] = starts[name]()

    def restart_node():
        cluster.kill(1)
        cluster.up()

    def produce(tenth, meanwhile):
        half = len(tenths[tenth]) // 2
        kafka.produce("orders", map(json.loads, tenths[tenth][:half]))
        with ThreadPoolExecutor(1) as pool:
            sending = pool.submit(kafka.produce, "orders", map(json.loads, tenths[tenth][half:]))
            meanwhile()
            sending.result()
        sent = sum(map(len, tenths[1 : tenth + 1]))
        until(progress, lambda seen: seen == [(sent, 0)] * len(KEYS), PATIENCE)
        print(f"{time.monotonic() - began:.0f} s: {sent} records")

    def progress():
        output = cluster.run("source", "status", "--json").output
        sources = json.JSONDecoder().raw_decode(output)[0]["sources"] if output.startswith("{") else []
        return [(sum(each["offset"] for each in one["partitions"]), one["dead_letters"]) for one in sources]

    def expect(first, end):
        path.write_text("\n".join(record for tenth in tenths[first:end] for record in tenth))
        define_lines(sql, path)

    def rebuild(name):
        return "rebuild", f"shop/{name}@1", "-f", cluster.definitions(group(name, AGGREGATES)), *brokers

    def kill_rebuild():
        process = cluster.spawn("rebuild", *rebuild("products"))
        until(lambda: cluster.run("status").output, lambda text: "rebuild" in text, PATIENCE)
        assert process.poll() is None, cluster.log("rebuild")
        stop(process)

    # The first tenth is older than the topic.
    produce(1, lambda: None)
    produce(2, lambda: restart("worker"))
    produce(3, restart_node)
    produce(4, lambda: restart("archiver"))
    produce(5, lambda: cluster.must("partition", "split", cluster.first_partition(), "--wait", PATIENCE))
    produce(6, kill_rebuild)
    expect(1, 7)
    for name in KEYS:
        check_online(cluster, sql, name, INITIAL)

    expect(0, 3)
    for name, key in KEYS.items():
        export = testbed.dir / f"{name}.parquet"
        sql.execute(f"COPY (SELECT {key}, ms, order_id, line, qty, amount FROM lines) TO '{export}'")
        cluster.must("history", "backfill", f"shop/{name}@1", export, timeout=PATIENCE)
        cluster.must("history", "refill", f"shop/{name}@1", timeout=PATIENCE)
    expect(0, 7)
    for name in KEYS:
        check_online(cluster, sql, name, INITIAL)
        check_training(cluster, sql, name, INITIAL)

    produce(7, lambda: cluster.must(*rebuild("products"), timeout=PATIENCE))
    produce(8, lambda: cluster.must(*rebuild("customers"), timeout=PATIENCE))
    produce(9, lambda: restart("worker"))
    expect(0, 10)
    for name in KEYS:
        check_online(cluster, sql, name, AGGREGATES)
        check_training(cluster, sql, name, AGGREGATES)
    print(f"{time.monotonic() - began:.0f} s: {ORDERS} orders with {len(sql.table('lines'))} line items are exact")
