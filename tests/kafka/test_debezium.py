"""Real Debezium on PostgreSQL. Run by `.ci/nightly streams`."""

import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, date, datetime

import pytest

from kafka_services.debezium import JSON, Debezium
from kafka_services.pipeline import Pipeline
from kafka_services.postgres import postgres
from kafka_services.tools import full

pytestmark = full
KEEP_NULLS = {"value.converter": JSON, "value.converter.replace.null.with.default": "false"}
WITHOUT_SCHEMAS = {"value.converter": JSON, "value.converter.schemas.enable": "false"}
_markers = itertools.count(-7_000_001, -1)


@pytest.fixture
def database():
    with postgres() as database:
        yield database


@pytest.fixture
def debezium(database, broker, tmp_path):
    return Debezium(database, broker.address, tmp_path)


def catch_up(database, *pipelines, table="prices"):
    """Inserts a marker row, and waits until it and all earlier changes are ingested."""
    marker = next(_markers)
    database.run(f"insert into {table} (product_id) values ({marker})")
    for each in pipelines:
        each.wait("the marker", lambda each=each: marker in each.rows())
        each.drain()


def prices_in_topic(pipeline):
    prices = {}
    for event in (json.loads(each.value()) for each in pipeline.broker.read(pipeline.topic) if each.value()):
        if event["op"] == "t":
            prices.clear()
        elif event["op"] == "d":
            prices.pop(event["before"]["product_id"], None)
        else:
            prices[event["after"]["product_id"]] = event["after"]["price"]
    return prices


@contextmanager
def writing(database, products):
    """Changes each product only once, so that no later change hides a lost one."""
    done = threading.Event()
    statements = [
        "update prices set price = 0, at = now() where product_id = {0};",
        "update prices set price = 1, at = at - interval '1 day' where product_id = {0};",
        "update prices set product_id = product_id + 100000 where product_id = {0};",
        "delete from prices where product_id = {0};",
        "begin; delete from prices where product_id = {0}; insert into prices values ({0}, 2); commit;",
    ]

    def write():
        while not done.is_set():
            database.run("".join(f"{each.format(next(products))} select pg_sleep(0.02);" for each in statements * 2))

    with ThreadPoolExecutor(1) as pool:
        task = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        task.result()


def test_feature_groups_equal_the_table_after_every_kind_of_snapshot_and_a_crash(pipeline, database, debezium):
    database.run("""
        create table prices (product_id bigint primary key, price int, at timestamptz default now());
        create table signals (id text primary key, type text, data text);
        insert into prices select n, 5 from generate_series(1, 3000) n
    """)
    pipeline.create(format="debezium")
    timed = Pipeline(pipeline.store, pipeline.broker, pipeline.dir)
    timed.topic = pipeline.topic
    timed.define(format="debezium", group={"event_time": "at"})
    pipeline.start(sources=[pipeline.source, timed.source])
    products = itertools.count(2)
    properties = (
        KEEP_NULLS | WITHOUT_SCHEMAS | {"signal.data.collection": "public.signals", "skipped.operations": "none"}
    )

    def check_topic():
        catch_up(database, pipeline, timed)
        assert pipeline.prices() == timed.prices() == prices_in_topic(pipeline)

    def check_table():
        assert pipeline.prices() == timed.prices() == database.mapping("select product_id, price from prices")

    def check():
        check_topic()
        check_table()

    def snapshot(kind, finished):
        data = json.dumps({"type": kind, "data-collections": ["public.prices"]})
        with writing(database, products):
            database.run(f"insert into signals values ('{kind}', 'execute-snapshot', '{data}')")
            pipeline.wait(f"the {kind} snapshot", finished)
        check()

    with debezium.running({pipeline.topic: properties}):
        with writing(database, products):
            debezium.wait_for_streaming()
        check()
        update = "update prices set price = price + 1, at = now() where product_id = 1"
        with database.transaction("insert into prices values (0, 0)", update):
            database.run(update)
        check()
        snapshot(
            "incremental", lambda: debezium.has_logged("incremental snapshotting of table 'public.prices' finished")
        )
        snapshot("blocking", lambda: debezium.has_logged("Streaming resumed"))
    # No offset was saved, so the connector takes another snapshot.
    with debezium.running({pipeline.topic: properties}):
        with writing(database, products):
            debezium.wait_for_streaming()
        check_topic()
        # Debezium never sends the deletes from while it was down. This is the guide's remedy.
        export = pipeline.dir / "export.csv"
        for each, columns in [(pipeline, "product_id, price"), (timed, "product_id, price, at")]:
            export.write_text(database.run(f"copy prices ({columns}) to stdout csv header"))
            pipeline.store.stoa("load", each.group, export, "--replace")
        check_table()
        database.run("truncate prices; insert into prices values (1, 9)")
        catch_up(database, pipeline, timed)
        for each in (pipeline, timed):
            assert each.status()["dead_letters"] == 1
            each.control("replay", "--truncates")
        check()


def test_a_truncate_fails_the_connector_of_a_compacted_topic_unless_it_is_skipped(pipeline, database, debezium):
    database.run("create table prices (product_id bigint primary key, price int); insert into prices values (1, 5)")
    pipeline.broker.create_topic(pipeline.topic, config={"cleanup.policy": "compact"})
    pipeline.define(format="debezium")
    pipeline.start()
    with debezium.running({pipeline.topic: {"skipped.operations": "none"}}):
        debezium.wait_for_streaming()
        catch_up(database, pipeline)
        database.run("truncate prices; insert into prices values (2, 6)")
        pipeline.wait("the failure", lambda: "Task threw an uncaught" in debezium.log.read_text())
        assert "Compacted topic cannot accept message without key" in debezium.log.read_text()
        debezium.stop()
    # This is the guide's remedy.
    with debezium.running({pipeline.topic: {}}):
        debezium.wait_for_streaming()
        catch_up(database, pipeline)
        assert {1, 2} <= pipeline.prices().keys()
        export = pipeline.dir / "export.csv"
        export.write_text(database.run("copy prices to stdout csv header"))
        pipeline.store.stoa("load", pipeline.group, export, "--replace", "--max-shrink", "1")
        catch_up(database, pipeline)
    assert pipeline.prices() == database.mapping("select product_id, price from prices")


def test_only_events_with_an_envelope_show_a_truncate(pipeline, database, debezium):
    database.run("create table prices (product_id bigint primary key, price int); insert into prices values (1, 5)")
    flat = Pipeline(pipeline.store, pipeline.broker, pipeline.dir)
    for each in (pipeline, flat):
        each.create(format="debezium")
    pipeline.start(sources=[pipeline.source, flat.source])
    truncates = {"skipped.operations": "none"}
    flatten = {"transforms": "flatten,route", "transforms.flatten.type": "io.debezium.transforms.ExtractNewRecordState"}
    with debezium.running({pipeline.topic: truncates, flat.topic: truncates | flatten}):
        debezium.wait_for_streaming(2)
        database.run("truncate prices")
        catch_up(database, pipeline, flat)
    assert [each.status()["dead_letters"] for each in (pipeline, flat)] == [1, 0]
    pipeline.control("replay", "--truncates")
    assert pipeline.prices() == database.mapping("select product_id, price from prices")
    assert 1 in flat.prices()


def test_orders_count_once_although_the_connector_crashes(pipeline, database, debezium):
    database.run("create table prices (id serial primary key, product_id bigint, at timestamptz default now())")
    orders = {"name": "orders", "function": "count", "window": "1d"}
    group = {"event_time": "at", "event_id": "id", "aggregates": [orders]}
    pipeline.create(format="debezium", features={"id": "Int64"}, group=group)
    pipeline.start()
    for count in (2, 18, 0):
        with debezium.running({pipeline.topic: {}}):
            debezium.wait_for_streaming()
            database.run("insert into prices (product_id) values (1);" * count)
            catch_up(database, pipeline)
            if count == 2:
                debezium.stop()
    events = [json.loads(each.value())["payload"] for each in pipeline.broker.read(pipeline.topic)]
    assert sum(event["after"]["product_id"] == 1 for event in events) > 20
    assert pipeline.rows()[1]["orders"] == 20


def test_a_key_change_does_not_silently_drop_a_large_column(pipeline, database, debezium):
    database.run("""
        create table prices (product_id bigint primary key, price int, notes text);
        alter table prices alter notes set storage external;
        insert into prices values (1, 5, repeat('x', 9000))
    """)
    pipeline.create(format="debezium", features={"price": "Int32", "notes": "String"})
    pipeline.start()
    with debezium.running({pipeline.topic: {}}):
        debezium.wait_for_streaming()
        database.run("update prices set product_id = 2")
        catch_up(database, pipeline)
        [reason] = pipeline.reasons().values()
        assert "REPLICA IDENTITY to FULL" in reason
        database.run("alter table prices replica identity full; update prices set price = price")
        catch_up(database, pipeline)
    assert pipeline.rows()[2] == {"price": 5, "notes": "x" * 9000}


LARGE = {"embedding": [1.0] * 768, "weights": [2.0] * 600, "days": [date(2024, 2, 29)] * 600}
LARGE_TYPES = {"embedding": "FixedArray<Float32, 768>", "weights": "Array<Float64>", "days": "Array<Date>"}


def create_large_row(database, table, columns=""):
    """PostgreSQL stores the arrays outside the row."""
    database.run(f"""
        create extension vector;
        create table {table} (
            product_id bigint primary key, price int, embedding vector(768), weights float8[], days date[] {columns}
        );
        alter table {table} alter weights set storage external, alter days set storage external;
        insert into {table} values (
            1, 5, array_fill(1, '{{768}}')::vector, array_fill(2, '{{600}}'), array_fill('2024-02-29'::date, '{{600}}')
        )
    """)


def test_the_connector_of_the_guide_keeps_large_arrays_nulls_defaults_and_bytes(pipeline, database, debezium):
    create_large_row(database, "stock", ", discount int default 10, photo bytea")
    database.run("insert into stock (product_id, discount) values (2, null), (3, default)")
    pipeline.topic = "db.public.stock"
    pipeline.create(
        format="debezium", features={"price": "Int32", "discount": "Int32", "photo": "Binary"} | LARGE_TYPES
    )
    pipeline.start()
    with debezium.running_guide():
        debezium.wait_for_streaming()
        database.run("""
            insert into stock (product_id, discount, photo) values (4, null, '\\xd76df8'), (5, default, null);
            update stock set price = 6;
            update stock set product_id = 6 where product_id = 1;
            update stock set weights = null
        """)
        catch_up(database, pipeline, table="stock")
    rows = {product: row for product, row in pipeline.rows().items() if product > 0}
    assert rows == {
        2: {"price": 6},
        3: {"price": 6, "discount": 10},
        4: {"price": 6, "photo": bytes.fromhex("d76df8")},
        5: {"price": 6, "discount": 10},
        6: {"price": 6, "discount": 10, "embedding": LARGE["embedding"], "days": LARGE["days"]},
    }
    assert pipeline.status()["dead_letters"] == 0


def test_an_update_does_not_erase_large_arrays(pipeline, database, debezium):
    create_large_row(database, "prices")
    plain, days = (Pipeline(pipeline.store, pipeline.broker, pipeline.dir) for _ in range(2))
    for each in (pipeline, plain):
        each.create(format="debezium", features={"price": "Int32"} | LARGE_TYPES)
    days.topic = pipeline.topic
    days.define(format="debezium", features={"price": "Int32", "days": "Array<Date>"})
    pipeline.start(sources=[pipeline.source, plain.source, days.source])
    with debezium.running({pipeline.topic: {}, plain.topic: KEEP_NULLS | WITHOUT_SCHEMAS}):
        debezium.wait_for_streaming(2)
        database.run("""
            update prices set price = 6;
            alter table prices add shelf int not null default 1;
            create unique index shelved on prices (product_id, shelf);
            alter table prices replica identity using index shelved;
            update prices set shelf = 2;
            update prices set shelf = 3
        """)
        catch_up(database, pipeline, plain, days)
        assert days.rows()[1] == {"price": 6, "days": LARGE["days"]}
        for each in (pipeline, plain):
            assert each.rows()[1] == {"price": 5} | LARGE
            remedy = "REPLICA IDENTITY to FULL, do not flatten the events, and update the row again"
            assert [remedy in reason for reason in each.reasons().values()] == [True] * 3
        database.run("alter table prices replica identity full; update prices set price = price")
        catch_up(database, pipeline, plain)
    assert pipeline.rows()[1] == plain.rows()[1] == {"price": 6} | LARGE


def test_a_null_is_not_stored_as_a_default_nor_hexadecimal_read_as_base64(pipeline, database, debezium):
    database.run("create table prices (product_id bigint primary key, discount int default 10, photo bytea, price int)")
    plain = Pipeline(pipeline.store, pipeline.broker, pipeline.dir)
    for each in (pipeline, plain):
        each.create(format="debezium", features={"price": "Int32", "discount": "Int32", "photo": "Binary"})
    pipeline.start(sources=[pipeline.source, plain.source])
    with debezium.running({pipeline.topic: {"binary.handling.mode": "hex"}, plain.topic: WITHOUT_SCHEMAS}):
        debezium.wait_for_streaming(2)
        database.run("insert into prices values (1, null, null, 5), (2, 20, '\\xdeadbeef', 5), (3, 20, null, 5)")
        pipeline.wait("the last row", lambda: 3 in pipeline.rows())
        pipeline.drain()
        plain.wait("the dead letters", lambda: plain.status()["dead_letters"] == 3)
        debezium.stop()
    assert plain.rows() == {}
    assert all("value.converter.replace.null.with.default to false" in reason for reason in plain.reasons().values())
    assert pipeline.rows() == {3: {"price": 5, "discount": 20}}
    default, hexadecimal = pipeline.reasons().values()
    assert "value.converter.replace.null.with.default to false" in default
    assert "binary.handling.mode to bytes" in hexadecimal
    remedy = KEEP_NULLS | {"snapshot.mode": "always", "binary.handling.mode": "bytes"}
    with debezium.running({pipeline.topic: remedy, plain.topic: remedy | WITHOUT_SCHEMAS}):
        debezium.wait_for_streaming(2)
        catch_up(database, pipeline, plain)
    for rows in (pipeline.rows(), plain.rows()):
        assert [rows[1], rows[2]] == [{"price": 5}, {"price": 5, "discount": 20, "photo": bytes.fromhex("deadbeef")}]


def test_infinite_and_extreme_dates_in_every_encoding(pipeline, database, debezium):
    types = {"timestamptz": "Timestamp", "timestamp": "Timestamp", "timestamp(3)": "Timestamp", "date": "Date"}
    types |= {f"{name}[]": f"Array<{kind}>" for name, kind in types.items()}
    times = {"infinity": datetime.max, "-infinity": datetime.min, "0001-01-01": datetime.min}
    times |= {text: datetime.fromisoformat(text) for text in ("9999-12-31", "9999-12-31 23:59:59", "2024-02-29")}
    columns = ", ".join(f"c{n} {name}" for n, name in enumerate(types))
    database.run(f"create table prices (product_id bigint primary key, {columns})")
    expected = {}

    def insert():
        for text, time in times.items():
            values = [time.replace(tzinfo=UTC)] * 3 + [time.date()]
            literals = ", ".join([f"'{text}'"] * 4 + [f"'{{{text}}}'"] * 4)
            database.run(f"insert into prices values ({len(expected)}, {literals})")
            expected[len(expected)] = {f"c{n}": v for n, v in enumerate([*values, *([value] for value in values)])}

    pipelines, connectors = [], {}
    for mode, schemas in itertools.product(["adaptive", "connect", "isostring", "nanoseconds"], ["true", "false"]):
        pipelines.append(each := Pipeline(pipeline.store, pipeline.broker, pipeline.dir))
        each.create(format="debezium", features={f"c{n}": kind for n, kind in enumerate(types.values())})
        connectors[each.topic] = KEEP_NULLS | {"time.precision.mode": mode, "value.converter.schemas.enable": schemas}
    pipeline.start(sources=[each.source for each in pipelines])
    insert()
    with debezium.running(connectors):
        debezium.wait_for_streaming(len(connectors))
        insert()
        catch_up(database, *pipelines)
    for each in pipelines:
        assert each.reasons() == {}, connectors[each.topic]
        assert {product: row for product, row in each.rows().items() if row} == expected, connectors[each.topic]
