"""`stoa rebuild` with sources. STOA_PYTHON names a Python with the package."""

import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from kafka_services.pipeline import PAST_MS, Record
from kafka_services.store import Store
from test_change_capture import repeat_snapshot

pytestmark = pytest.mark.skipif("STOA_PYTHON" not in os.environ, reason="slow, and needs the Python package")

COUNT = {"name": "events", "function": "count", "window": "1d"}
SPEND = {"name": "spend", "function": "sum", "of": "amount", "window": "1d"}
SHOES = COUNT | {"name": "shoes", "filter": "category = 'shoes'"}
FIELDS = {"amount": "Int64"}


def order(product=1, **fields):
    return {"product_id": product, "amount": 1, "price": {"gross": 10}, "item": {"category": "shoes"}, **fields}


def values(pipeline, name="events"):
    return {product: row[name] for product, row in pipeline.rows().items()}


def arguments(pipeline, *options):
    return ["rebuild", pipeline.group, "--brokers", pipeline.broker.address, *options]


def refusal(pipeline, *options):
    done = pipeline.store.run(*arguments(pipeline, *options))
    assert done.returncode == 1, done.stdout
    return done.stderr


def needs_rebuild(pipeline):
    return f"`stoa rebuild {pipeline.group}`" in pipeline.store.run("health", "--group", pipeline.group).stdout


def redefine(pipeline, *definition, **source):
    """Follows the advice of `stoa apply`, and returns the options for the rebuild."""
    with pytest.raises(AssertionError, match=f"stoa rebuild {pipeline.group} -f FILE"):
        pipeline.define(*definition, **source)
    return "-f", pipeline.store.dir / "definitions.yaml"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """An erasure would affect the feature groups of other tests."""
    with Store(tmp_path_factory.mktemp("cluster")) as store:
        yield store


@pytest.fixture
def spawn(pipeline):
    processes = []

    def start(*words):
        environment = pipeline.store.env() | {"TMPDIR": str(pipeline.dir)}
        processes.append(subprocess.Popen([os.environ["STOA_PROGRAM"], *words], env=environment))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.wait()


def compare(pipeline, *features):
    view = {"kind": "feature_view", "project": pipeline.project, "name": "all", "version": 1, "entities": ["product"]}
    pipeline.store.apply(
        json.dumps(view | {"features": [{"group": pipeline.group, "feature": one} for one in features]})
    )
    assert "all agree with history" in pipeline.store.stoa("compare", f"{pipeline.project}/all@1")
    pipeline.store.stoa("drop", "view", f"{pipeline.project}/all@1", "--yes")


def test_a_corrected_path_applies_to_old_records_and_dead_letters_but_not_to_erased_keys(pipeline):
    group, erased = {"aggregates": [SPEND]}, 987_654_321
    pipeline.create(features=FIELDS, group=group, fields={"amount": "price.net"})
    pipeline.send(order(), order(price={"net": "x", "gross": 100}), order(), order(erased), b"{")
    pipeline.start()
    assert pipeline.drain()["dead_letters"] == 2
    pipeline.store.stoa(
        "forget", "product", f"product_id={erased}", "--yes", "--receipt", pipeline.dir / "receipt.json"
    )
    pipeline.define(FIELDS, group, fields={"amount": "price"})
    assert "cannot use 3 records" in refusal(pipeline, "--kafka-only")
    pipeline.define(FIELDS, group, fields={"amount": "price.gross"})
    assert "pass --kafka-only" in refusal(pipeline)
    assert values(pipeline, "spend") == {1: 0}
    assert "1 records remain dead letters" in pipeline.store.stoa(*arguments(pipeline, "--kafka-only"))
    assert values(pipeline, "spend") == {1: 120}
    pipeline.send(order())
    pipeline.drain()
    assert "1 still unusable" in pipeline.command("replay").stdout
    assert values(pipeline, "spend") == {1: 130}

    pipeline.broker.delete_records(pipeline.topic, 1)
    (pipeline.dir / "old.csv").write_text("product_id,amount\n1,5\n")
    pipeline.store.stoa("load", pipeline.group, pipeline.dir / "old.csv", "--force")
    refused = refusal(pipeline, "--kafka-only")
    assert "has deleted its records" in refused and "old.csv are not in Kafka" in refused


def test_data_health_fails_from_the_correction_of_a_source_until_the_rebuild(pipeline):
    def define(category, **more):
        source = {"fields": {"amount": "price.gross"}, "filter": f"item.category = '{category}'"}
        pipeline.define(FIELDS, {"aggregates": [SPEND]}, **source, **more)

    pipeline.create(features=FIELDS, group={"aggregates": [SPEND]})
    define("hats")
    pipeline.send(order(), order(), order(item={"category": "hats"}))
    pipeline.ingest()
    define("hats", description="Neither this nor the change before the first record is a correction.")
    assert not needs_rebuild(pipeline)
    define("shoes")
    pipeline.wait("the problem", lambda: needs_rebuild(pipeline) or None)
    pipeline.store.stoa("backup", pipeline.dir / "backup", "--project", pipeline.project)
    pipeline.store.stoa("restore", pipeline.dir / "backup", "--overwrite", "--yes")
    pipeline.wait("the problem after a restore", lambda: needs_rebuild(pipeline) or None)
    pipeline.store.stoa(*arguments(pipeline, "--kafka-only"))
    assert values(pipeline, "spend") == {1: 20}
    pipeline.wait("the end of the problem", lambda: not needs_rebuild(pipeline) or None)


def test_records_that_a_rebuild_keeps_stay_uncorrected_and_a_correction_changes_the_inputs_of_models(pipeline, spawn):
    stoa, accept = pipeline.store.stoa, ("--accept", "change-model-inputs")
    group = {"aggregates": [COUNT, SPEND], "history": True}
    pipeline.create(features=FIELDS, group=group)
    view = {"kind": "feature_view", "project": pipeline.project, "name": "all", "version": 1, "entities": ["product"]}
    features = [{"group": pipeline.group, "feature": one} for one in ("events", "spend")]
    file = pipeline.dir / "corrected.yaml"
    file.write_text(
        (pipeline.store.dir / "definitions.yaml")
        .read_text()
        .replace('"format"', '"fields": {"amount": "price.gross"}, "format"')
    )
    pipeline.store.apply(json.dumps(view | {"features": features, "models": ["ranker@7"]}))
    spawn("archive", "--to", pipeline.dir / "history", "--group", pipeline.group)
    pipeline.send(order(), order(), order())
    pipeline.start()
    pipeline.drain()
    refused = refusal(pipeline, "-f", file)
    assert "changes spend, an input of model ranker@7" in refused and "changes events" not in refused

    pipeline.define(FIELDS, group, fields={"amount": "price.gross"})
    pipeline.wait("the problem", lambda: needs_rebuild(pipeline) or None)
    assert "--accept change-model-inputs" in refusal(pipeline)
    stoa(*arguments(pipeline, *accept))
    assert values(pipeline, "spend") == {1: 30}
    pipeline.wait("the end of the problem", lambda: not needs_rebuild(pipeline) or None)

    # Kafka loses a record, and the rebuild for a new aggregate takes it from history.
    pipeline.broker.delete_records(pipeline.topic, 1)
    pipeline.define(FIELDS, group)
    options = redefine(pipeline, FIELDS, {"aggregates": [COUNT, SPEND, SPEND | {"name": "top", "function": "max"}]})
    script = "import stoa, sys; stoa.connect().apply(sys.argv[1], accept=['rebuild', 'change-model-inputs'])"
    environment = pipeline.store.env() | {"STOA_KAFKA_BROKERS": pipeline.broker.address}
    subprocess.run([os.environ["STOA_PYTHON"], "-c", script, options[1]], env=environment, check=True)
    assert (values(pipeline, "spend"), values(pipeline, "top")) == ({1: 12}, {1: 10})
    # Only a pending correction makes this a consequence, and unlike data health, that shows at once.
    assert "--accept change-model-inputs" in refusal(pipeline, "--keep-archived")
    stoa(*arguments(pipeline, "--keep-archived", *accept))
    assert "--accept change-model-inputs" in refusal(pipeline)
    pipeline.wait("the remaining problem", lambda: needs_rebuild(pipeline) or None)
    stoa(*arguments(pipeline, "--allow-incomplete", *accept))
    pipeline.wait("its acceptance", lambda: not needs_rebuild(pipeline) or None)
    assert values(pipeline, "spend") == {1: 12}


def test_a_path_or_filter_that_matches_nothing_is_refused(pipeline):
    source = {"fields": {"amount": "price.gross"}, "filter": "item.category = 'shoes'"}
    pipeline.create(features=FIELDS, group={"aggregates": [SPEND]}, **source)
    pipeline.send(order(), order(price={}), order(item={"category": "hats"}))
    pipeline.ingest()
    correct, file = (pipeline.store.dir / "definitions.yaml").read_text(), pipeline.dir / "typo.yaml"
    options = "--kafka-only", "-f", file
    pipeline.store.stoa(*arguments(pipeline, "--kafka-only", "--dry-run"))
    for word, typo, message in [("shoes", "Shoes", "rejected all 3 records"), ("gross", "gros", "has never matched")]:
        file.write_text(correct.replace(word, typo))
        assert message in refusal(pipeline, *options, "--dry-run") and message in refusal(pipeline, *options)
        assert values(pipeline, "spend") == {1: 10}
    assert pipeline.store.stoa(*arguments(pipeline, *options, "--allow-incomplete")).count("has never matched") == 1
    assert values(pipeline, "spend") == {1: 0}


def test_a_field_is_added_under_load_after_a_killed_attempt_and_rolled_back(pipeline, spawn):
    pipeline.create(2, features=FIELDS, group={"aggregates": [COUNT], "history": True})
    spawn("archive", "--to", pipeline.dir / "history", "--group", pipeline.group)
    pipeline.start()
    done, producer = threading.Event(), pipeline.broker.producer()
    group = {"aggregates": [SHOES, COUNT]}
    options = redefine(pipeline, {"category": "String"} | FIELDS, group, fields={"category": "item.category"})

    def produce():
        sent = 0
        while not done.wait(0.05):
            pipeline.send(Record(order(), partition=sent % 2), producer=producer)
            sent += 1
            # A dump fails if the switch interrupts it.
            with suppress(AssertionError):
                seen.append(values(pipeline).get(1, 0))
        return sent

    seen = []
    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(produce)
        try:
            killed = spawn(*arguments(pipeline, *options))
            staging = f"{pipeline.group}: a rebuild has been staging"
            pipeline.wait(
                "the staging", lambda: staging in pipeline.store.run("status").stdout or killed.poll() == 0 or None
            )
            killed.kill()
            killed.wait()
            pipeline.store.stoa(*arguments(pipeline, *options))
            switched = len(seen)
            pipeline.wait("further reads", lambda: len(seen) > switched + 2 or None)
        finally:
            done.set()
    pipeline.drain()
    assert values(pipeline) == values(pipeline, "shoes") == {1: sent.result()}
    assert seen == sorted(seen)
    compare(pipeline, "events", "shoes", "category")

    pipeline.store.stoa("rollback", pipeline.group, "--yes")
    pipeline.drain()
    assert values(pipeline) == {1: sent.result()}
    compare(pipeline, "events")


def test_events_from_kafka_and_history_count_once_beyond_the_limit_of_their_ids(pipeline, spawn):
    group = {"aggregates": [COUNT], "history": True, "event_time": "at"}
    at, shape = datetime.now(UTC) - timedelta(hours=1), {"explode": "items", "fields": {"amount": "items.amount"}}
    times = [(at + timedelta(seconds=number)).isoformat() for number in range(30)]
    pipeline.create(features=FIELDS, group=group, **shape)
    spawn("archive", "--to", pipeline.dir / "history", "--group", pipeline.group)
    numbers = [*range(10, 30), 12, 25]
    pipeline.send(*({"product_id": 1, "at": times[n], "items": [{"amount": n}, {"amount": 100 + n}]} for n in numbers))
    pipeline.start()
    pipeline.drain()
    compare(pipeline, "events")
    (pipeline.dir / "old.csv").write_text("product_id,at,amount\n" + "".join(f"1,{times[n]},{n}\n" for n in range(20)))
    pipeline.store.stoa("history", "backfill", pipeline.group, pipeline.dir / "old.csv", "--force")
    pipeline.broker.delete_records(pipeline.topic, 5)
    options = redefine(pipeline, FIELDS, group | {"event_id": {"columns": ["amount"], "limit": 2}}, **shape)
    pipeline.store.stoa(*arguments(pipeline, *options))
    assert values(pipeline) == {1: 50}
    assert "pass --keep-archived" in refusal(pipeline)
    pipeline.store.stoa(*arguments(pipeline, "--keep-archived"))
    assert values(pipeline) == {1: 50}
    compare(pipeline, "events")


def test_a_rebuild_respects_the_start_of_a_source_replacements_and_finished_loads(pipeline, spawn):
    group, stoa, file = {"aggregates": [SPEND], "history": True}, pipeline.store.stoa, pipeline.dir / "old.csv"
    pipeline.create(features=FIELDS, group=group, start="latest")
    spawn("archive", "--to", pipeline.dir / "history", "--group", pipeline.group)
    pipeline.send(order())
    pipeline.start()
    pipeline.drain()
    pipeline.send(order(amount=2))
    file.write_text("product_id,amount\n1,4\n")
    stoa("load", pipeline.group, file, "--force")
    stoa(*arguments(pipeline, *redefine(pipeline, FIELDS, {"aggregates": [COUNT, SPEND]}, start="latest")))
    stoa("load", pipeline.group, file, "--force")
    assert values(pipeline, "spend") == {1: 6}

    stoa("load", pipeline.group, file, "--replace")
    pipeline.send(order(amount=8))
    stoa(*arguments(pipeline))
    assert values(pipeline, "spend") == {1: 12}
    file.write_text("product_id,amount\n1,16\n")
    stoa("load", pipeline.group, file, "--force")
    stoa("rollback", pipeline.group, "--yes")
    assert values(pipeline, "spend") == {1: 12}
    compare(pipeline, "spend")


@pytest.mark.parametrize("history", [False, True])
def test_events_of_an_earlier_stream_are_neither_lost_nor_doubled_nor_taken_for_corrected(pipeline, spawn, history):
    group, stoa = {"aggregates": [SPEND], "history": history}, pipeline.store.stoa
    pipeline.create(features=FIELDS, group=group)
    if history:
        spawn("archive", "--to", pipeline.dir / "history", "--group", pipeline.group)
    pipeline.send(Record(order(), timestamp=PAST_MS), Record(b"{", timestamp=PAST_MS))
    worker = pipeline.start()
    pipeline.drain()
    worker.stop()
    file = pipeline.store.dir / "definitions.yaml"
    file.write_text(file.read_text().replace('"format"', '"stream": "copy", "format"'))
    plan = pipeline.store.run("plan", file)
    assert "deletes 1 Kafka checkpoint" in plan.stdout and "stoa rebuild" not in plan.stdout + plan.stderr
    pipeline.define(FIELDS, group, stream="copy")
    assert "could count twice" in refusal(pipeline, "--kafka-only", "--keep-archived")

    start = datetime.fromtimestamp(PAST_MS // 1000 + 1, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    pipeline.define(FIELDS, group, stream="moved", start=start, fields={"amount": "price.gross"})
    pipeline.send(order())
    assert "1 belong to an earlier `stream`" in pipeline.command("replay").stdout
    assert "an earlier source, topic or stream" in refusal(pipeline, "--kafka-only")
    stoa(*arguments(pipeline, "--kafka-only", "--keep-archived" if history else "--allow-incomplete"))
    assert values(pipeline, "spend") == {1: 11 if history else 10}


def test_a_source_that_was_dropped_for_its_wrong_key_is_corrected_despite_a_letter_without_a_stream(pipeline):
    group, corrected = {"aggregates": [COUNT]}, {"fields": {"product_id": "id"}}
    pipeline.create(features=FIELDS, group=group)
    pipeline.broker.create_topic(pipeline.dead_letter_topic, config={"max.message.bytes": "2000"})
    pipeline.send(os.urandom(10_000), order(id=2))
    pipeline.start()
    pipeline.drain()
    pipeline.store.stoa("drop", "source", pipeline.source, "--yes")
    pipeline.define(FIELDS, group, **corrected)
    pipeline.reach("stopped", "resume it with the earlier definition")
    pipeline.define(FIELDS, group)
    pipeline.control("resume")
    pipeline.drain()
    pipeline.define(FIELDS, group, **corrected)
    assert "1 records remain dead letters" in pipeline.store.stoa(*arguments(pipeline, "--kafka-only"))
    assert values(pipeline) == {2: 1}


def test_a_rebuild_counts_the_new_rows_of_a_repeated_snapshot(pipeline):
    repeat_snapshot(pipeline)
    pipeline.store.stoa(*arguments(pipeline, "--kafka-only"))
    assert values(pipeline) == {1: 11, 2: 2} | dict.fromkeys(range(3, 12), 1)
