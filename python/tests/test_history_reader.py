"""The native source of history rows, its start position, and loads that wait for it."""

import re
import threading
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa import Feature, _arrow, _local, _native
from stoa._consequences import KINDS
from support import command, eventually
from test_reads import VALUES

# Nodes retain 4 MiB for consumers, so loads wait at 2 MiB. Whatever nobody retains is compacted at once.
SMALL_LOG = "log: {segment_mib: 1, live_mib_max: 32, replay_mib_max: 1}\n"
CONSUMER = "stoa_history"

_numbers = count()


class Cluster:
    """Has no archiver, so that tests can play that part."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.start()
        self.client.apply(stoa.Project("p"), stoa.Entity("e", keys={"id": "Int64"}))
        for config in self.directory.glob("node-*.yaml"):
            config.write_text(config.read_text() + SMALL_LOG)
        self.restart()

    def start(self):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_local, "_has_offline_extra", lambda: False)
            self.client = stoa.local(self.directory)
        self.native = self.client._link.connection()

    def restart(self):
        self.client.stop()
        self.start()

    def define(self, *features, name=None, entity="e", **more):
        features = features or [Feature("x", "Binary")]
        group = stoa.FeatureGroup(name or f"g{next(_numbers)}", project="p", entity=entity, features=features, **more)
        self.client.apply(group, accept=["clear-features", "expire-rows"])
        return self.client.group(group)

    def reader(self, group, position=None, first_order=1):
        return self.native.history_reader(group.name, position, first_order)

    def partitions(self):
        return re.findall(r"shared\W+(\d+)", command(self.client, "partition", "list"))

    def compact(self, group):
        """Writes to a group until every log has lost the entries that it had before."""
        before, partitions = group.changes().position, len(self.partitions())

        def is_compacted():
            group.write(bulk(2), rows_per_batch=8, wait_for_history=False, name=str(next(_numbers)))
            return len({gap[0] for gap in drain(self.reader(group, before))[1]}) == partitions

        eventually(is_compacted)


@pytest.fixture(scope="module")
def shared():
    with TemporaryDirectory() as directory:
        cluster = Cluster(directory)
        yield cluster
        cluster.client.stop()


@pytest.fixture
def cluster(shared):
    yield shared
    for history in shared.native.histories():
        shared.client.drop("group", history["group"], accept=KINDS)


def at(hour):
    return datetime(2024, 3, 2, hour, tzinfo=UTC)


def write(group, frame):
    """Without a name, a small write can be resent, and then appears twice in the stream."""
    group.write(frame, name=str(next(_numbers)))


def bulk(mib):
    """Enough rows to count as a bulk load."""
    return pa.table({"id": range(mib << 10), "x": [bytes(1000)] * (mib << 10)})


def drain(reader):
    """The chunks up to a new barrier, as supplied positions and rows, and the gaps."""
    reader.set_barrier()
    chunks, gaps = [], []
    while not reader.passed_barrier():
        more, lost = reader.read(600, 1 << 30)
        chunks += [(supplied, _arrow.record_batch(buffers)) for supplied, buffers in more]
        gaps += lost
    for _, batch in chunks:
        batch.validate(full=True)
    return chunks, gaps


def rows_of(chunks):
    return sorted((row for _, batch in chunks for row in batch.to_pylist()), key=lambda row: row["_order"])


def ids_of(reader):
    chunks, gaps = drain(reader)
    assert gaps == []
    return sorted(id for _, batch in chunks for id in batch["id"].to_pylist())


@pytest.mark.full
def test_chunks_have_the_values_of_reads(cluster):
    random = np.random.default_rng(1)
    features = [Feature(f"f{place}", kind) for place, kind in enumerate(VALUES)] + [
        Feature("half", "Float32", storage="float16"),
        Feature("halves", "FixedArray<Float32, 3>", storage="float16"),
        Feature("scaled", "FixedArray<Float32, 3>", storage="int8_scaled"),
    ]
    cluster.client.apply(stoa.Entity("pair", keys={"id": "Int16", "name": "String"}))
    group = cluster.define(*features, entity="pair", history=True)
    # Batches with and without nulls follow each other at every bit offset.
    for first, rows, period in [(0, 29, 2), (100, 45, 3), (200, 150, 2), (400, 7, 3)]:
        frame = {"id": range(first, first + rows), "name": ["é"] * rows}
        for feature in features:
            pair = VALUES[feature.type] if not feature.storage else random.random((2, 3)).tolist()
            pair = pair[0][:2] if feature.name == "half" else pair
            frame[feature.name] = [[*pair, None][row % period] for row in range(rows)]
        write(group, frame)
    [(supplied, batch)], _ = drain(cluster.reader(group))
    assert supplied == list(range(len(features)))
    names = [feature.name for feature in features]
    assert batch.schema.names == [
        "id",
        "name",
        "_event_time",
        *names,
        "_sequence",
        "_deleted",
        "_arrival_time",
        "_order",
    ]
    stored = group.scan().to_arrow().sort_by("id")
    for name in stored.column_names:
        assert batch.sort_by("id")[name].to_pylist() == stored[name].to_pylist(), name


@pytest.mark.full
def test_rows_are_coalesced_in_stream_order_and_resume_at_a_position(cluster):
    group = cluster.define(Feature("a", "Int32"), Feature("b", "String"), event_time="ts", history=True)
    reader, began = cluster.reader(group, first_order=10), cluster.native.now_us()
    for number in range(20):
        write(group, {"id": [1], "ts": [at(1)], "a": [number]} | ({"b": ["odd"]} if number % 2 else {}))
    group.delete([1], at=at(2))
    chunks, _ = drain(reader)
    assert sorted(supplied for supplied, _ in chunks) == [[], [0], [0, 1]]
    rows = rows_of(chunks)
    assert [(row["_order"], row.get("a"), row["_deleted"]) for row in rows[:21]] == [
        *((10 + number, number, False) for number in range(20)),
        (30, None, True),
    ]
    arrivals = [pa.scalar(row["_arrival_time"]).value for row in rows]
    assert arrivals == sorted(arrivals) and began - 10**6 < arrivals[0] < arrivals[-1] < cluster.native.now_us() + 10**6
    write(group, {"id": [2], "ts": [at(1)], "a": [7]})
    resumed = cluster.reader(group, reader.position(), reader.next_order())
    assert [(row["id"], row["_order"]) for row in rows_of(drain(resumed)[0])] == [(2, 10 + len(rows))]


def test_schema_changes_are_followed_with_and_without_rows(cluster):
    group = cluster.define(Feature("a", "Int8"), Feature("b", "Int8"), name="evolving", history=True)
    write(group, {"id": [1], "a": [-1], "b": [1]})
    reader = cluster.reader(group)
    features = [Feature("a", "Int64"), Feature("b", "Int8", dropped=True), Feature("c", "Float32", default=0.5)]
    write(cluster.define(*features, name="evolving", history=True), {"id": [1], "a": [2**40]})
    chunks, _ = drain(reader)
    assert [(supplied, batch["a"].to_pylist()) for supplied, batch in chunks] == [([0], [-1]), ([0], [2**40])]

    cluster.define(*features, name="evolving", history=True, ttl=timedelta(days=1))
    eventually(lambda: reader.read(0.1, 1) and reader.definition()["ttl_us"] == 86_400 * 10**6)
    described = reader.definition()["features"]
    assert [feature["dropped"] for feature in described] == [False, True, False]
    default = _native.decode_value(described[2]["type"], bytes.fromhex(described[2]["default"]))
    assert _arrow.record_batch(default).to_pydict() == {"value": [0.5]}


def test_the_backlog_counts_what_was_written_since_the_creation_and_not_acknowledged(cluster):
    other = cluster.define()
    write(other, {"id": range(4), "x": [bytes(50_000)] * 4})
    group = cluster.define(history=True)
    reader = cluster.reader(group)
    id = reader.definition()["id"]
    eventually(lambda: cluster.native.history_backlog().get(id, 1) < 0.01)
    write(other, {"id": range(4), "x": [bytes(50_000)] * 4})
    eventually(lambda: cluster.native.history_backlog()[id] > 0.04)
    assert ids_of(reader) == []
    group.acknowledge(CONSUMER, reader.position())
    eventually(lambda: cluster.native.history_backlog()[id] < 0.01)


def test_history_that_is_enabled_later_starts_there(cluster):
    group = cluster.define(name="later")
    write(group, {"id": [1], "x": [b"before"]})
    cluster.define(name="later", history=True)
    write(group, {"id": [2], "x": [b"after"]})
    assert ids_of(cluster.reader(group)) == [2]


def test_a_recreated_group_is_not_found(cluster):
    group = cluster.define(name="recreated", history=True)
    reader = cluster.reader(group)
    cluster.client.drop("group", group.name, accept=KINDS)
    cluster.define(name="recreated", history=True)
    with pytest.raises(stoa.NotFound):
        reader.read(60, 1)
    with pytest.raises(stoa.NotFound):
        cluster.reader(group, reader.position())
    with pytest.raises(stoa.InvalidInput, match="position"):
        cluster.reader(group, b"nonsense")


def test_a_baseline_has_the_time_of_each_value_and_tombstones(cluster):
    group = cluster.define(Feature("a", "Int32"), Feature("b", "Int32", default=9), event_time="ts")
    group.write({"id": [1, 2, 3], "ts": [at(1)] * 3, "a": [1] * 3, "b": [1] * 3})
    group.write({"id": [1, 3], "ts": [at(5)] * 2, "a": [5, 5]})
    group.delete([2, 3], at=at(3))
    reader = cluster.reader(group)
    drain(reader)
    position, rows = reader.position(), []
    reader.start_baseline()
    while reader.in_baseline():
        assert not reader.passed_barrier()
        rows += [row for _, buffers in reader.read(60, 1)[0] for row in _arrow.record_batch(buffers).to_pylist()]
    assert sorted(
        (row["id"], row["_event_time"].hour, row.get("a"), row.get("b"), row["_deleted"]) for row in rows
    ) == [
        (1, 1, None, 1, False),
        (1, 5, 5, None, False),
        (2, 3, None, None, True),
        (3, 3, None, 9, False),
        (3, 5, 5, None, False),
    ]
    assert reader.position() == position
    write(group, {"id": [4], "ts": [at(1)], "a": [1]})
    assert ids_of(reader) == [4]


def test_a_grant_is_enough_for_the_definition_of_a_view(cluster):
    secret = stoa.FeatureGroup(
        "g", project="closed", entity="e", ttl="1d", features=[Feature("own", "Int8"), Feature("shared", "Int8")]
    )
    seller = stoa.Role(entity="e", as_="seller", keys={"id": "seller_id"})
    feature = stoa.ViewFeature(secret, "shared", of="seller", as_="sold")
    view = stoa.FeatureView("v", project="p", entities=[seller], features=[feature])
    closed = stoa.Project("closed", access={"owners": ["admin"]})
    cluster.client.apply(closed, secret, stoa.Grant(group=secret, features=["shared"], to="p"), view)
    with stoa.connect(cluster.client.seeds, certs=cluster.client.certs, principal="app", project="p") as app:
        native = app._link.connection()
        definition = native.view("p/v@1").definition()
        [group] = definition["groups"]
        column = {"name": "sold", "group": group["id"], "feature": 1, "keys": ["seller_id"]}
        assert definition["columns"] == [column | {"links": [], "round": 0, "hidden": False}]
        assert (group["ttl_us"], group["features"][1]["name"]) == (86_400 * 10**6, "shared")
        assert native.cluster_id() == cluster.native.cluster_id()
        with pytest.raises(stoa.Forbidden):
            native.history_reader(group["name"], None, 1)


@pytest.mark.full
def test_history_starts_at_the_creation_despite_compaction_splits_and_restarts(cluster):
    other = cluster.define()
    cluster.compact(other)
    group = cluster.define(history=True)
    write(group, {"id": range(100), "x": [b"before"] * 100})
    other.write(bulk(1))
    reader = cluster.reader(group)
    command(cluster.client, "partition", "split", cluster.partitions()[0], "--wait=60")
    write(group, {"id": range(100, 200), "x": [b"split"] * 100})
    command(cluster.client, "partition", "merge", cluster.partitions()[1], "--wait=60")
    write(group, {"id": range(200, 300), "x": [b"merged"] * 100})
    assert ids_of(reader) == list(range(300))
    cluster.restart()
    cluster.define(history=True)
    assert ids_of(cluster.reader(group)) == list(range(300))


@pytest.mark.full
def test_entries_that_were_lost_before_the_first_read_are_a_gap(cluster):
    group = cluster.define(history=True)
    write(group, {"id": [1], "x": [b"lost"]})
    cluster.compact(cluster.define())
    chunks, gaps = drain(cluster.reader(group))
    assert gaps and not chunks


@contextmanager
def slow_archiver(cluster, group):
    """Reads only while the backlog is full, so that any load that does not wait overruns it. Yields the gaps."""
    reader, gaps, done = cluster.reader(group), [], threading.Event()
    id = reader.definition()["id"]

    def archive():
        while not done.wait(0.3):
            if cluster.native.history_backlog().get(id, 0) >= 0.5:
                gaps.extend(drain(reader)[1])
                group.acknowledge(CONSUMER, reader.position())

    thread = threading.Thread(target=archive)
    thread.start()
    try:
        yield reader, gaps
    finally:
        done.set()
        thread.join()
    gaps.extend(drain(reader)[1])


@pytest.mark.full
@pytest.mark.parametrize("is_own", [True, False])
def test_a_load_waits_for_the_archivers_of_its_pool(cluster, is_own):
    group, phases, backlogs = cluster.define(history=True), set(), []

    def watch(phase, *_):
        phases.add(phase)
        backlogs.extend(cluster.native.history_backlog().values())

    with slow_archiver(cluster, group) as (reader, gaps):
        report = (group if is_own else cluster.define()).write(bulk(8), rows_per_batch=32, progress=watch)
    assert (report.rows_written, report.notes, gaps) == (8 << 10, [], [])
    assert reader.next_order() - 1 == is_own * report.rows_written
    assert "waiting for history" in phases and 0.5 <= max(backlogs) < 1


@pytest.mark.full
def test_without_an_archiver_a_load_stops_resumably_or_goes_on(cluster):
    group, options = cluster.define(history=True), {"rows_per_batch": 32, "history_timeout": 0}
    pq.write_table(bulk(3), "rows.parquet")
    for source in ["rows.parquet", bulk(3)]:
        with pytest.raises(stoa.Unavailable, match=r"`stoa archive`, or use wait_for_history=False"):
            group.write(source, name="bulk", **options)
    assert ids_of(cluster.reader(group))
    group.write({"id": [-1], "x": [b"small writes never wait"]}, name="small", **options)

    report = group.write("rows.parquet", name="bulk", wait_for_history=False, **options)
    assert 0 < report.rows_before < 3 << 10 and group.scan().to_arrow().num_rows == 1 + (3 << 10)
    [note] = cluster.define().write(bulk(1), **options).notes
    assert "not being archived" in note


@pytest.mark.full
def test_a_stopped_consumer_does_not_displace_what_an_archiver_needs(cluster):
    other = cluster.define()
    other.register_consumer("stopped")
    try:
        before = other.changes().position
        other.write(bulk(4), rows_per_batch=8)
        group = cluster.define(history=True)
        # One partition gets far more than an even share of the limit.
        for _ in range(48):
            write(group, {"id": [1], "x": [bytes(40 << 10)]})
        eventually(lambda: drain(cluster.reader(other, before))[1])
        assert ids_of(cluster.reader(group)) == [1] * 48
    finally:
        other.remove_consumer("stopped")
