"""Scans and change streams."""

import multiprocessing
import os
import signal
import threading
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa import _arrow
from stoa._consequences import KINDS
from support import Define, command, eventually, frozen
from test_reads import VALUES

ROWS = 20_000


def at(hour: int) -> datetime:
    return datetime(2024, 3, 2, hour, tzinfo=UTC)


def ids_of(batches: Iterable[pa.RecordBatch]) -> list[int]:
    return sorted(id for batch in batches for id in batch["id"].to_pylist())


def take(changes: stoa.Changes, count: int) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = []
    while len(rows) < count:
        change = next(changes)
        assert isinstance(change, stoa.ChangeBatch)
        change.rows.validate(full=True)
        rows += change.rows.to_pylist()
    return sorted(rows, key=lambda row: (row["id"], row["ts"]))


@pytest.fixture(scope="module")
def many(define: Define) -> stoa.Group:
    group, _ = define({"x": "Int32"})
    group.write({"id": range(ROWS), "x": range(ROWS)})
    return group


def test_scans_dumps_and_changes_have_the_values_of_reads(client: stoa.Client, define: Define) -> None:
    kinds = {f"f{place}": kind for place, kind in enumerate(VALUES)}
    group, view = define(kinds, keys={"id": "Int16", "name": "String"}, event_time="ts")
    assert group.scan().to_arrow().column_names == ["id", "name", "ts", *kinds]
    changes, keys = group.changes(), {"id": [-1, 2, 3], "name": ["a", "é", "c"]}
    group.write(keys | {"ts": [at(1)] * 3} | {name: [*VALUES[kind], None] for name, kind in kinds.items()})
    scan = group.scan()
    table = scan.to_arrow().sort_by("id")
    table.validate(full=True)
    assert table.schema == scan.schema and table.schema.field("id").type == pa.int16()
    assert table.to_pydict() == keys | {"ts": [at(1)] * 3} | view.get(keys).to_dict()
    assert [row | {"_sequence": 0} for row in take(changes, 3)] == [
        row | {"_sequence": 0, "_deleted": False} for row in table.to_pylist()
    ]
    command(client, "dump", group.name, "dump.parquet")
    assert pq.read_table("dump.parquet").sort_by("id").equals(table)


def test_a_scan_resumes_from_its_cursor(many: stoa.Group, define: Define) -> None:
    scan = many.scan()
    first = [next(scan), next(scan)]
    assert first[0].schema.names == ["id", "_event_time", "x"]
    cursor = scan.cursor
    assert ids_of([*first, *many.scan(cursor=cursor)]) == ids_of([*first, *scan]) == list(range(ROWS))
    assert list(many.scan(cursor=scan.cursor)) == []
    with pytest.raises(stoa.InvalidInput, match="invalid cursor"):
        many.scan(cursor=cursor[:-1] + bytes([cursor[-1] ^ 1]))
    with pytest.raises(stoa.InvalidInput, match="cursor's feature group"):
        define({"x": "Int32"})[0].scan(cursor=cursor)


def test_a_snapshot_has_the_event_of_each_value_and_continues_with_changes(define: Define) -> None:
    group, _ = define({"a": "Int8", "b": "Int8"}, event_time="ts")
    group.register_consumer("mirror")
    group.write({"id": [1, 2], "ts": [at(1)] * 2, "a": [1, 2], "b": [3, 4]})
    group.write({"id": [1], "ts": [at(2)], "b": [None]})
    group.delete([2], at=at(3))
    scan = group.scan()
    assert scan.to_arrow().to_pylist() == [{"id": 1, "ts": at(2), "a": 1, "b": None}]

    def events(changes: stoa.Changes, count: int) -> list[dict[str, Any]]:
        return [{name: row[name] for name in row if name != "_sequence"} for row in take(changes, count)]

    changes = group.changes("snapshot")
    assert changes.position is None
    assert events(changes, 3) == [
        {"id": 1, "ts": at(1), "a": 1, "_deleted": False},
        {"id": 1, "ts": at(2), "b": None, "_deleted": False},
        {"id": 2, "ts": at(3), "_deleted": True},
    ]
    assert changes.poll(0.1) is None
    saved = changes.position
    assert saved is not None
    group.acknowledge("mirror", saved)
    group.write({"id": [3], "ts": [at(4)], "a": [5]})
    for each in (changes, group.changes(saved), group.changes(scan.position)):
        assert events(each, 1) == [{"id": 3, "ts": at(4), "a": 5, "_deleted": False}]
    group.remove_consumer("mirror")


def test_errors_have_their_types(client: stoa.Client, define: Define, many: stoa.Group) -> None:
    for after in ("yesterday", b"junk", define({"x": "Int8"})[0].changes().position):
        with pytest.raises(stoa.InvalidInput):
            many.changes(after)
    with pytest.raises(stoa.InvalidInput, match="timeout"):
        many.changes().poll(-1)
    project = stoa.Project("private", access=stoa.Access(owners=["admin"]))
    entity = stoa.Entity("patient", keys={"id": "Int64"})
    group = stoa.FeatureGroup("g", project=project, entity=entity, features=[stoa.Feature("x", "Int8", personal=True)])
    client.apply(project, entity, group)
    key = max(command(client, "key", "create", "k", "--project=private", "--role=reader").split(), key=len)
    with stoa.connect(client.seeds, certs=client.certs, api_key=key) as reader:
        opened = reader.group(group)
        for call in (lambda: next(opened.scan()), opened.changes, lambda: opened.register_consumer("c")):
            with pytest.raises(stoa.Forbidden):
                call()
        scan = opened.scan()
    with pytest.raises(stoa.StoaError, match="closed"):
        next(scan)
    opened = client.group(group)
    client.drop("group", opened.name, accept=KINDS)

    def is_gone() -> bool:
        try:
            return not opened.scan()
        except stoa.NotFound:
            return True

    eventually(is_gone)


def test_ctrl_c_ends_a_wait_and_loses_no_row(
    client: stoa.LocalClient, many: stoa.Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    signal.signal(signal.SIGINT, signal.default_int_handler)
    scan, changes = many.scan(), many.changes("snapshot")
    for stream in (scan, changes):
        with frozen(client), pytest.raises(KeyboardInterrupt):
            threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
            next(stream)
        # The rows have arrived, but were not returned.
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(_arrow, "record_batch", interrupt)
            next(stream)
    assert ids_of(many.scan(cursor=scan.cursor)) == ids_of(scan) == list(range(ROWS))
    batches = iter(lambda: changes.poll(0), None)
    assert ids_of(change.rows for change in batches) == list(range(ROWS))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_resumes_a_scan_but_cannot_use_its_parents(many: stoa.Group) -> None:
    def resume() -> None:
        with pytest.raises(stoa.StoaError, match="only in the process"):
            next(scan)
        assert len(ids_of([first, *many.scan(cursor=cursor)])) == ROWS

    scan = many.scan()
    first, cursor = next(scan), scan.cursor
    child = multiprocessing.get_context("fork").Process(target=resume)
    child.start()
    child.join()
    assert child.exitcode == 0 and len(ids_of([first, *scan])) == ROWS
